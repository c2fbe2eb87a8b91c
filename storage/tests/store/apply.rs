//! Side effects of applying entries. The responses are tested by the scripts in
//! `storage/testscripts`.

use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::*;
use rusd_storage::{LogPosition, Rejection};
use rusd_testkit::store::{Member, bytes, put};

async fn member() -> (tempfile::TempDir, Member) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let member = Member::open(directory.path());
    (directory, member)
}

#[tokio::test]
async fn the_applied_position_is_reported_to_all() {
    let (_directory, mut member) = member().await;
    let published = member.opened.state.revision();
    member.put("a", "1").await.expect("a put");
    member.apply(Kind::LeaseGrant(LeaseGrant { id: 7, ttl_secs: 60 })).await.expect("a lease");
    assert_eq!(*published.borrow(), 2);
    assert_eq!(member.opened.state.applied(), Some(LogPosition { term: 1, index: 3 }));
    assert_eq!(*member.answers.advanced.lock(), [2, 3].map(|index| LogPosition { term: 1, index }));
}

/// Revision 0 asks for the hash of the current revision. etcd accepts a compaction at 0 once, and
/// the hash of that compaction must not be returned instead.
#[tokio::test]
async fn a_compaction_at_0_leaves_the_hash_alone() {
    let (_directory, mut member) = member().await;
    let hash = |member: &Member| member.opened.state.store().hash_kv(0).expect("a hash");
    member.put("a", "1").await.expect("a put");
    let before = hash(&member);
    member.apply(Kind::Compact(Compact { revision: 0 })).await.expect("nothing is compacted yet");
    while member.opened.state.store().compact_step().expect("a step") {}
    assert_eq!((hash(&member).0, hash(&member).2), (before.0, before.2));
    member.put("b", "2").await.expect("a put");
    assert_ne!(hash(&member).0, before.0);
}

mod members {
    use super::*;
    use rusd_storage::raft::types::{Membership, Node};
    use std::collections::{BTreeMap, BTreeSet};

    fn url(id: u64) -> String {
        format!("http://127.0.0.1:{id}")
    }
    fn membership(voters: &[u64], nodes: &[u64]) -> Membership {
        let nodes: BTreeMap<u64, Node> =
            nodes.iter().map(|id| (*id, Node { peer_urls: vec![url(*id)] })).collect();
        Membership::new(vec![voters.iter().copied().collect::<BTreeSet<u64>>()], nodes)
            .expect("every voter has a node")
    }
    fn record(id: u64) -> MemberRecord {
        MemberRecord {
            id,
            peer_urls: vec![url(id)],
            is_learner: true,
            pending_voter: true,
            ..MemberRecord::default()
        }
    }
    fn change(change: change_member::Change) -> Kind {
        Kind::ChangeMember(ChangeMember { change: Some(change) })
    }
    use change_member::Change;

    #[tokio::test]
    async fn a_member_and_its_record_come_and_go_in_one_entry() {
        let (directory, mut member) = member().await;
        let changed = member.opened.state.members_changed();
        let founding = rusd_storage::raft::types::Payload {
            command: None,
            membership: Some(membership(&[1], &[1])),
        };
        member.apply_payload(founding).await.expect("the node is well");
        assert_eq!(
            member.opened.state.members(),
            [MemberRecord { id: 1, peer_urls: vec![url(1)], ..MemberRecord::default() }]
        );
        assert!(changed.has_changed().expect("the state lives"));

        let added =
            member.apply_with(change(Change::Add(record(2))), membership(&[1], &[1, 2])).await;
        let Ok(Response::Members { members, .. }) = added else { panic!("{added:?}") };
        assert_eq!(
            members[1],
            record(2),
            "the record proposed, not one made up from the membership"
        );
        let again =
            member.apply_with(change(Change::Add(record(2))), membership(&[1], &[1, 2])).await;
        assert_eq!(again, Err(Rejection::MemberExists));

        member
            .apply_with(change(Change::Promote(2)), membership(&[1, 2], &[1, 2]))
            .await
            .expect("a learner");
        assert!(!member.opened.state.members()[1].is_learner);
        let name = PublishMember { id: 2, name: "two".into(), ..PublishMember::default() };
        member.apply(Kind::PublishMember(name)).await.expect("a member");
        member
            .apply(Kind::SetClusterVersion(SetClusterVersion { version: "3.7.0".into() }))
            .await
            .expect("a version");
        member
            .apply_with(change(Change::Remove(1)), membership(&[2], &[2]))
            .await
            .expect("a member");
        assert_eq!(
            member.apply_with(change(Change::Add(record(1))), membership(&[2], &[2])).await,
            Err(Rejection::MemberExists)
        );

        let last = LogPosition { term: 1, index: member.next - 1 };
        assert_eq!(member.opened.state.membership_position(), Some(last));
        let observed = |member: &Member| {
            let state = &member.opened.state;
            (
                state.members().iter().map(|one| (one.id, one.name.clone())).collect::<Vec<_>>(),
                state.cluster_version(),
                state.is_removed(1),
            )
        };
        for settled in [false, true] {
            if settled {
                member.settle().await;
            }
            member = member.restart(directory.path()).await;
            let last_position = member.opened.state.membership_position();
            assert_eq!(observed(&member).1, "3.7.0", "from the log, then from frames");
            assert!(observed(&member).2 && last_position == Some(last));
            assert!(observed(&member).0.contains(&(2, "two".into())));
        }
    }
}

/// A proposer treats its proposal as lost once an entry of a later term is applied, and retries. So
/// the old proposal must not take effect in a later term.
#[tokio::test]
async fn a_proposal_counts_in_the_term_it_was_made_for_and_in_no_other() {
    use prost::Message;
    use rusd_storage::raft::types::{Command, Payload};
    let (_directory, mut member) = member().await;
    for (term, value) in [(1, Some("1")), (2, Some("1")), (7, Some("1")), (0, Some("0"))] {
        let command = Some(Kind::Put(put("k", &term.to_string(), 0)));
        let proposal = Proposal { origin: 1, sequence: term, term, command, ..Proposal::default() };
        let payload = Payload {
            command: Some(Command::logged(proposal.encode_to_vec().into())),
            membership: None,
        };
        member.apply_payload(payload).await.expect("an entry of term 1");
        assert_eq!(member.value("k").as_deref(), value, "meant for term {term}");
    }
    let observed: Vec<u64> =
        member.answers.results.lock().iter().map(|(sequence, _)| *sequence).collect();
    assert_eq!(
        (observed, member.revision()),
        (vec![1, 0], 3),
        "an ignored proposal reports no result"
    );
}

#[tokio::test]
async fn a_command_of_a_newer_version_stops_the_member() {
    use rusd_storage::raft::types::{Command, Payload};
    let (_directory, mut member) = member().await;
    let nothing = |operation| Kind::Txn(Txn { success: vec![operation], ..Txn::default() });
    for unknown in [
        rusd_testkit::store::proposal(2, nothing(Operation { operation: None })),
        rusd_testkit::store::proposal(2, Kind::ChangeMember(ChangeMember { change: None })),
        Command::logged(bytes("\u{1}garbage")),
        Command::logged(bytes("")),
    ] {
        let payload = Payload { command: Some(unknown), membership: None };
        let error =
            member.apply_payload(payload).await.expect_err("skipping it would diverge").to_string();
        assert!(error.contains("unknown to this version"), "{error}");
        let directory = tempfile::tempdir().expect("a temporary directory");
        member = Member::open(directory.path());
    }
}

/// Each put that keeps its lease or value must know whether the transaction deletes its key.
/// Comparing 60,000 puts with 60,000 deletes one by one would delay all members for a minute.
#[tokio::test]
async fn many_deletes_and_many_puts_that_keep_their_leases_are_applied_in_time() {
    let (_directory, mut member) = member().await;
    member.put("k", "1").await.expect("a put");
    let delete = |key: u32| {
        operation::Operation::DeleteRange(DeleteRange {
            key: bytes(&format!("deleted{key}")),
            ..DeleteRange::default()
        })
    };
    let keep = operation::Operation::Put(Put { ignore_lease: true, ..put("k", "2", 0) });
    let operations = (0..60_000).map(delete).chain(std::iter::repeat_n(keep, 60_000));
    let success = operations.map(|operation| Operation { operation: Some(operation) }).collect();
    member
        .apply(Kind::Txn(Txn { success, ..Txn::default() }))
        .await
        .expect("nothing of it is deleted");
    assert_eq!(member.value("k").as_deref(), Some("2"));
}

/// Only a leader's clock sets a lease's remaining TTL. The next leader must be able to resume from
/// any stored value.
#[tokio::test]
async fn no_lease_has_more_time_than_there_can_be() {
    let (_directory, mut member) = member().await;
    member.apply(Kind::LeaseGrant(LeaseGrant { id: 7, ttl_secs: 60 })).await.expect("a lease");
    for (said, kept) in [(i64::MAX, 9_000_000_000), (i64::MIN, 0), (30, 30)] {
        let items = vec![lease_checkpoint::Item { id: 7, remaining_ttl_secs: said, granted: 0 }];
        member.apply(Kind::LeaseCheckpoint(LeaseCheckpoint { items })).await.expect("it is noted");
        assert_eq!(
            member.opened.state.lease(7, false).expect("it lives").0.remaining_ttl_secs,
            kept
        );
    }
}

/// The leader decides that a lease has expired. Before its revoke is applied, a client revokes the
/// lease and grants the same id again.
#[tokio::test]
async fn a_lease_that_expires_is_no_other_one_with_its_id() {
    let (directory, mut member) = member().await;
    let grant = || Kind::LeaseGrant(LeaseGrant { id: 7, ttl_secs: 60 });
    let expire = |granted| Kind::LeaseExpire(LeaseExpire { id: 7, granted });
    let granted =
        |member: &Member| member.opened.state.lease(7, false).map(|(lease, _)| lease.granted);
    member.apply(grant()).await.expect("a lease");
    let first = granted(&member).expect("it lives");
    assert_eq!(member.opened.state.oldest_reader(), FIRST_PROTOCOL);
    member.apply(expire(first)).await.expect("it is meant");
    member.apply(grant()).await.expect("a lease");
    member.apply(Kind::Put(put("k", "v", 7))).await.expect("a put");
    let second = granted(&member).expect("it lives");
    let mut member = member.restart(directory.path()).await;
    assert_eq!(
        (granted(&member), member.opened.state.oldest_reader()),
        (Some(second), LEASE_GRANTS_SINCE)
    );
    assert_eq!(member.apply(expire(first)).await, Err(Rejection::LeaseNotFound));
    assert_eq!(member.value("k").as_deref(), Some("v"));
    member.apply(expire(second)).await.expect("it is meant");
    assert_eq!((granted(&member), member.value("k")), (None, None));
}

#[tokio::test]
async fn an_entry_that_has_changed_since_its_proposal_is_not_applied() {
    use rusd_storage::command::{EncodedProposal, Proposal, proposal};
    use rusd_storage::raft::types::{Command, Payload};
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = Member::open(directory.path());
    let command = Some(proposal::Command::Put(put("key", "2", 0)));
    let encoded = EncodedProposal::with_checksum(&Proposal { command, ..Proposal::default() });
    let mut bytes = encoded.expect("valid").bytes().to_vec();
    for is_intact in [true, false] {
        let command = Some(Command::logged(bytes.clone().into()));
        assert_eq!(
            member.apply_payload(Payload { command, membership: None }).await.is_ok(),
            is_intact
        );
        assert_eq!(member.value("key").as_deref(), Some("2"));
        *bytes.last_mut().expect("a value") ^= 1;
    }
}
