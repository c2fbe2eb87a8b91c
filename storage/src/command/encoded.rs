//! Proposal validation. An entry that a member cannot process is a poison pill: it stops that
//! member again at every restart. So every proposal is checked here, and only here, against all
//! consumers of the log before it is appended:
//!
//! | consumer | what it cannot handle |
//! |---|---|
//! | apply | undecodable or unknown commands; txns nested deeper than [`NESTED_MAX`] |
//! | expansion of deltas | a delta without a guarded put; more than a proposal holds |
//! | openraft | a voter change without a member record change, or vice versa |
//! | forwarding, replication | more than one message holds ([`PROPOSAL_BYTES_MAX`]) |
//! | engine, snapshot, restart | no further limits: they split large data |
//!
//! Apply handles any other command, if necessary with a rejection that is identical on every
//! member.

use super::{
    ChangeMember, DeltaTxn, NESTED_MAX, Proposal, Txn, change_member, operation, proposal,
};
use bytes::Bytes;
use prost::Message;

/// Maximum size of an encoded proposal. It is far enough below the peer message limit to leave
/// space for the envelope, including a membership.
pub const PROPOSAL_BYTES_MAX: usize = 48 << 20;

/// A proposal may begin with this tag, of field 9 as `fixed32`, and the CRC-32C of the rest.
const CHECKSUM_TAG: u8 = 9 << 3 | 5;
const CHECKSUM_BYTES: usize = 5;

/// Whether an encoded proposal is as its proposer made it. One without a checksum passes.
pub fn is_intact(proposal: &[u8]) -> bool {
    match proposal.split_first_chunk::<CHECKSUM_BYTES>() {
        Some(([CHECKSUM_TAG, sum @ ..], rest)) => *sum == crc32c::crc32c(rest).to_le_bytes(),
        _ => true,
    }
}

/// Why a proposal must not be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidProposal {
    /// It could never be replicated.
    #[error("{0} bytes exceed the replication limit of {PROPOSAL_BYTES_MAX}")]
    TooLarge(usize),
    /// No member could apply it.
    #[error("{0}")]
    Unknown(&'static str),
}

/// What an entry carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryPayloadKind {
    /// A command.
    Command,
    /// A member record change, together with openraft's new membership.
    Members,
}

/// An encoded proposal that has passed validation.
#[derive(Clone, Debug)]
pub struct EncodedProposal(Bytes);

impl EncodedProposal {
    /// The entry by which a sole voter removes all other members. It is refused from any peer.
    pub fn keep_only(id: u64) -> Self {
        let change =
            super::ChangeMember { change: Some(super::change_member::Change::KeepOnly(id)) };
        let command = Some(proposal::Command::ChangeMember(change));
        Self(Proposal { command, ..Proposal::default() }.encode_to_vec().into())
    }

    /// Validates and encodes a local proposal. It is built from typed parts, so few checks remain.
    ///
    /// # Errors
    /// The proposal must not be appended.
    pub fn of(proposal: &Proposal, carries: EntryPayloadKind) -> Result<Self, InvalidProposal> {
        check(proposal, carries)?;
        let length = proposal.encoded_len();
        check_size(length)?;
        let mut bytes = Vec::with_capacity(length);
        proposal.encode_raw(&mut bytes);
        Ok(Self(bytes.into()))
    }

    /// Like [`Self::of`] for a command, with a checksum that stays with it up to every apply.
    ///
    /// # Errors
    /// The proposal must not be appended.
    pub fn with_checksum(proposal: &Proposal) -> Result<Self, InvalidProposal> {
        check(proposal, EntryPayloadKind::Command)?;
        let length = CHECKSUM_BYTES + proposal.encoded_len();
        check_size(length)?;
        let mut bytes = Vec::with_capacity(length);
        bytes.resize(CHECKSUM_BYTES, CHECKSUM_TAG);
        proposal.encode_raw(&mut bytes);
        let sum = crc32c::crc32c(&bytes[CHECKSUM_BYTES..]);
        bytes[1..CHECKSUM_BYTES].copy_from_slice(&sum.to_le_bytes());
        Ok(Self(bytes.into()))
    }

    /// Validates a proposal forwarded by another member by decoding it as apply will. Keys and
    /// values are zero-copy, so a put does not allocate.
    ///
    /// # Errors
    /// The proposal must not be appended.
    pub fn received(
        bytes: Bytes,
        carries: EntryPayloadKind,
    ) -> Result<(Self, Proposal), InvalidProposal> {
        check_size(bytes.len())?;
        let proposal = Proposal::decode(bytes.clone())
            .map_err(|_| InvalidProposal::Unknown("undecodable proposal"))?;
        check(&proposal, carries)?;
        Ok((Self(bytes), proposal))
    }

    /// The encoding.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// The encoding.
    pub fn into_bytes(self) -> Bytes {
        self.0
    }
}

fn check_size(length: usize) -> Result<(), InvalidProposal> {
    if length > PROPOSAL_BYTES_MAX { Err(InvalidProposal::TooLarge(length)) } else { Ok(()) }
}

fn check(proposal: &Proposal, carries: EntryPayloadKind) -> Result<(), InvalidProposal> {
    use proposal::Command;
    let members = matches!(proposal.command, Some(Command::ChangeMember(_)));
    if members != (carries == EntryPayloadKind::Members) {
        return Err(InvalidProposal::Unknown("voters and member records must change together"));
    }
    // No wildcard, so that adding a command forces a check that every consumer handles it.
    match &proposal.command {
        None => Err(InvalidProposal::Unknown("no command")),
        Some(Command::Txn(txn)) => check_txn(txn, 0),
        Some(Command::DeltaTxn(delta)) => delta.check(),
        Some(Command::ChangeMember(change)) => check_change(change, proposal.term),
        Some(Command::ChangeLimits(change)) if !change.is_known() => {
            Err(InvalidProposal::Unknown("unknown kind of limit"))
        }
        Some(
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Compact(_)
            | Command::LeaseGrant(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseExpire(_)
            | Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::PublishMember(_)
            | Command::SetClusterVersion(_)
            | Command::SetDowngrade(_)
            | Command::AuthEnable(_)
            | Command::AuthDisable(_)
            | Command::Authenticate(_)
            | Command::UserAdd(_)
            | Command::UserDelete(_)
            | Command::UserChangePassword(_)
            | Command::UserGrantRole(_)
            | Command::UserRevokeRole(_)
            | Command::RoleAdd(_)
            | Command::RoleDelete(_)
            | Command::RoleGrantPermission(_)
            | Command::RoleRevokePermission(_)
            | Command::RoleAddPermission(_)
            | Command::RaiseRevision(_)
            | Command::CompactRange(_)
            | Command::ChangeLimits(_),
        ) => Ok(()),
    }
}

impl DeltaTxn {
    /// Checks everything that does not depend on the bases.
    pub(crate) fn check(&self) -> Result<(), InvalidProposal> {
        check_txn(self.txn.as_ref().ok_or(InvalidProposal::Unknown("deltas without a txn"))?, 0)?;
        if self.deltas.iter().any(|delta| self.base_of(delta).is_none()) {
            return Err(InvalidProposal::Unknown("a delta without a guarded put"));
        }
        check_size(usize::try_from(self.plain_bytes()).unwrap_or(usize::MAX))
    }
}

fn check_txn(txn: &Txn, level: usize) -> Result<(), InvalidProposal> {
    if level > NESTED_MAX {
        return Err(InvalidProposal::Unknown("txns nested too deeply"));
    }
    txn.success.iter().chain(&txn.failure).try_for_each(|operation| match &operation.operation {
        None => Err(InvalidProposal::Unknown("empty txn operation")),
        Some(operation::Operation::Txn(nested)) => check_txn(&nested.0, level + 1),
        Some(_) => Ok(()),
    })
}

/// A change bound to a term would be skipped in another term, while the voters still changed.
fn check_change(change: &ChangeMember, term: u64) -> Result<(), InvalidProposal> {
    use change_member::Change;
    match &change.change {
        _ if term != 0 => {
            Err(InvalidProposal::Unknown("a membership change must not be bound to a term"))
        }
        Some(
            Change::Add(_)
            | Change::Remove(_)
            | Change::Promote(_)
            | Change::Update(_)
            | Change::Demote(_)
            | Change::Activate(_),
        ) => Ok(()),
        Some(Change::KeepOnly(_) | Change::KeepSite(_)) => {
            Err(InvalidProposal::Unknown("a forced single-member configuration cannot be proposed"))
        }
        None => Err(InvalidProposal::Unknown("empty membership change")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{
        ChangeLimits, Compact, Limit, Nested, Operation, Put, RoleGrantPermission,
    };
    use proposal::Command;

    fn proposal(command: Command) -> Proposal {
        Proposal { origin: 1, sequence: 2, command: Some(command), ..Proposal::default() }
    }

    /// Validates through both entry points, which must agree.
    fn validated(proposal: &Proposal, carries: EntryPayloadKind) -> Result<(), InvalidProposal> {
        let own = EncodedProposal::of(proposal, carries)
            .map(|encoded| assert_eq!(encoded.bytes()[..], proposal.encode_to_vec()));
        let received = EncodedProposal::received(proposal.encode_to_vec().into(), carries)
            .map(|(_, read)| assert_eq!(read, *proposal));
        assert_eq!(own, received);
        own
    }

    #[test]
    fn inapplicable_proposals_are_rejected() {
        assert_eq!(
            validated(
                &proposal(Command::Compact(Compact { revision: i64::MIN })),
                EntryPayloadKind::Command
            ),
            Ok(())
        );
        // Apply rejects it with an error that clients know.
        assert_eq!(
            validated(
                &proposal(Command::RoleGrantPermission(RoleGrantPermission::default())),
                EntryPayloadKind::Command
            ),
            Ok(())
        );
        let deep = |levels| {
            let innermost = Txn::default();
            (0..levels).fold(innermost, |txn, _| Txn {
                success: vec![Operation {
                    operation: Some(operation::Operation::Txn(Nested(txn))),
                }],
                ..Txn::default()
            })
        };
        assert_eq!(
            validated(&proposal(Command::Txn(deep(NESTED_MAX))), EntryPayloadKind::Command),
            Ok(())
        );
        let nothing = Txn { failure: vec![Operation { operation: None }], ..Txn::default() };
        let newer =
            ChangeLimits { set: vec![Limit { kind: 99, ..Limit::default() }], removed: Vec::new() };
        let nowhere = ChangeMember { change: None };
        let alone = ChangeMember { change: Some(change_member::Change::KeepOnly(1)) };
        for (invalid, carries) in [
            (Proposal::default(), EntryPayloadKind::Command),
            (proposal(Command::Txn(deep(NESTED_MAX + 1))), EntryPayloadKind::Command),
            (proposal(Command::Txn(nothing)), EntryPayloadKind::Command),
            (proposal(Command::ChangeLimits(newer)), EntryPayloadKind::Command),
            (proposal(Command::ChangeMember(nowhere)), EntryPayloadKind::Members),
            (proposal(Command::ChangeMember(alone)), EntryPayloadKind::Members),
        ] {
            assert!(
                matches!(validated(&invalid, carries), Err(InvalidProposal::Unknown(_))),
                "{invalid:?}"
            );
        }
        assert!(
            EncodedProposal::received(
                Bytes::from_static(b"\x01garbage"),
                EntryPayloadKind::Command
            )
            .is_err()
        );
    }

    #[test]
    fn voters_and_records_change_together() {
        let change = ChangeMember { change: Some(change_member::Change::Remove(7)) };
        let change = proposal(Command::ChangeMember(change));
        assert_eq!(validated(&change, EntryPayloadKind::Members), Ok(()));
        assert!(validated(&change, EntryPayloadKind::Command).is_err());
        assert!(
            validated(&Proposal { term: 3, ..change }, EntryPayloadKind::Members).is_err(),
            "it would be skipped in term 4"
        );
        assert!(
            validated(
                &proposal(Command::Compact(Compact { revision: 1 })),
                EntryPayloadKind::Members
            )
            .is_err()
        );
    }

    #[test]
    fn oversized_proposals_are_rejected() {
        let put = |length| {
            proposal(Command::Put(Put {
                key: "k".into(),
                value: vec![0; length].into(),
                ..Put::default()
            }))
        };
        let around = put(PROPOSAL_BYTES_MAX).encoded_len() - PROPOSAL_BYTES_MAX;
        assert_eq!(validated(&put(PROPOSAL_BYTES_MAX - around), EntryPayloadKind::Command), Ok(()));
        assert_eq!(
            validated(&put(PROPOSAL_BYTES_MAX - around + 1), EntryPayloadKind::Command),
            Err(InvalidProposal::TooLarge(PROPOSAL_BYTES_MAX + 1))
        );
    }
}
