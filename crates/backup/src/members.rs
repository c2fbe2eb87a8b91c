//! The members of a cluster that `rusd restore` builds. The hosts don't communicate, and with
//! different lists they would form different clusters. Restarts ignore `--initial-cluster`, so each
//! host's copy may be stale. Only the backup is the same everywhere.
//!
//! | situation | members |
//! |---|---|
//! | the operator gives a list | that list |
//! | etcd wrote the backup, and `--initial-cluster` has other URLs | refused, unless all moved |
//! | the backup lists this host's peer URLs as a voter's | the backup's |
//! | it lists this host without a vote | refused |
//! | `--initial-cluster` has the backup's names, all at new URLs | `--initial-cluster` |
//! | otherwise, or if this host's newer data lack one of them | refused, with the lists |
//! | the members that they leave out could be a quorum | refused, with the lists |
//!
//! Only voters count as members here, so that a restore gives no standby or learner a vote.
//! A host's own data only cause a refusal, because other hosts may have lost theirs.

use rusd_config::urls::{Cluster, cluster_text};
use rusd_gocompat::shell_quote;
use rusd_identity::bootstrap::{
    BootstrapError, DEFAULT_TOKEN, InitialClusterFlags, same_urls, was_bootstrapped_with,
};
use rusd_identity::{StoredIdentity, member_id};
use rusd_storage::command::state::Image;
use rusd_storage::command::{MemberRecord, MemberRole};
use std::cmp::Ordering;

/// What a host knows about the members, besides its `--initial-cluster`.
#[derive(Debug, Default)]
pub struct MemberChoice {
    /// The operator has given the same list on all hosts.
    pub is_given: bool,
    /// `--force-new-cluster` is set.
    pub is_forced: bool,
    /// This host joined a running cluster, which needs no token, and has none set.
    pub lacks_token: bool,
    /// The data that the backup replaces.
    pub local: LocalMembers,
}

/// The membership in a host's data; empty if it has none.
#[derive(Debug, Default)]
pub struct LocalMembers {
    /// The members.
    pub members: Vec<MemberRecord>,
    /// The ids of removed members.
    pub removed: Vec<u64>,
    /// The applied revision.
    pub revision: i64,
}

/// Why the members can't be chosen.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum MembersError {
    #[error(transparent)]
    Flags(#[from] BootstrapError),
    #[error(
        "the backup does not list the current members. Repeat the command on all hosts, including \
         those that are done, with the same list.\nAccording to {evidence}:\n  --members={}\nIn \
         the backup:\n  --members={}",
        shell_quote(cluster_text(.current)),
        shell_quote(cluster_text(.saved))
    )]
    Changed { evidence: &'static str, current: Cluster, saved: Cluster },
    #[error(
        "this snapshot of etcd lists other members than --initial-cluster, and etcd's snapshots may \
         list former members. Repeat the command on all hosts, including those that are done, with \
         the same list.\nIn --initial-cluster:\n  --members={}\nIn the snapshot:\n  --members={}",
        shell_quote(cluster_text(.listed)),
        shell_quote(cluster_text(.saved))
    )]
    Unconfirmed { listed: Cluster, saved: Cluster },
    #[error(
        "this host has no --initial-cluster-token, but the cluster seems to have been bootstrapped \
         with one. Set that of the first hosts, or {DEFAULT_TOKEN} if they have none"
    )]
    NoToken,
    #[error(
        "in the backup this host is a {role}, and a restored cluster has only the voters ({}). \
         Restore those, and then add this host again. To restore on other hosts instead, name them \
         on each with --members=NAME=URL,...",
        cluster_text(.saved)
    )]
    NoVote { role: &'static str, saved: Cluster },
    /// The others would still have a quorum, and both clusters would accept writes.
    #[error(
        "with --force-new-cluster this member would remove the others at its next start. Remove \
         the flag from its configuration and from this command"
    )]
    Forced,
}

impl MemberChoice {
    /// Returns this host's identity in the restored cluster. `local_revision` compares the revision
    /// of its data with the backup's.
    pub(super) fn identity(
        &self,
        flags: &InitialClusterFlags<'_>,
        token: &str,
        backup: &Image,
        is_from_etcd: bool,
        local_revision: Ordering,
    ) -> Result<StoredIdentity, MembersError> {
        let mut listed = flags.cluster.to_vec();
        let mut cluster = if self.is_given {
            flags.verify()?;
            listed.clone()
        } else {
            listed.retain(|(name, urls)| without_vote(&backup.members, name, urls).is_none());
            self.choose(flags, &listed, backup, local_revision)?
        };
        let is_listed = || {
            cluster.len() == listed.len()
                && listed.iter().all(|(_, urls)| position(&cluster, urls).is_some())
        };
        if is_from_etcd && !is_listed() {
            return Err(MembersError::Unconfirmed { listed, saved: cluster });
        }
        if cluster.len() > 1 && self.is_forced {
            return Err(MembersError::Forced);
        }
        if cluster.len() > 1 && self.lacks_token && !self.is_given && had_token(backup, flags) {
            return Err(MembersError::NoToken);
        }
        // Names may change, and need not be unique.
        let own = position(&cluster, flags.advertised)
            .ok_or_else(|| BootstrapError::NoLocalName(flags.name.into()))?;
        cluster[own].0 = flags.name.into();
        let stored = StoredIdentity::of_new_cluster(flags.name, &cluster, token)
            .expect("this member was just named");
        Ok(StoredIdentity { member_id: member_id(&cluster[own].1, token, None), ..stored })
    }

    /// `listed` is `--initial-cluster` without the members that have no vote in the backup.
    fn choose(
        &self,
        flags: &InitialClusterFlags<'_>,
        listed: &Cluster,
        backup: &Image,
        local_revision: Ordering,
    ) -> Result<Cluster, MembersError> {
        let saved = started_voters(&backup.members);
        let role =
            without_vote(&backup.members, flags.name, flags.advertised).map(MemberRole::name);
        let chosen = if position(&saved, flags.advertised).is_some() {
            Some(saved.clone())
        } else if role.is_none() && have_all_moved(&saved, listed) {
            flags.verify()?;
            Some(listed.clone())
        } else {
            None
        };
        // A membership change creates no revision.
        let has_removed = backup.members.iter().any(|it| self.local.removed.contains(&it.id));
        let is_newer = local_revision.is_gt() || (local_revision.is_eq() && has_removed);
        let current = started_voters(&self.local.members);
        let votes_now = position(&current, flags.advertised).is_some();
        if let Some(role) = role.filter(|_| !(is_newer && votes_now)) {
            return Err(MembersError::NoVote { role, saved });
        }
        let is_known = || without_vote(&self.local.members, flags.name, flags.advertised).is_some();
        if is_newer && (votes_now || is_known()) {
            let remains = |urls: &[String]| {
                let mut members = self.local.members.iter();
                members.any(|it| it.peer_urls == urls && it.role().is_listed_as_voter())
            };
            return chosen
                .filter(|chosen| chosen.iter().all(|(_, urls)| remains(urls)))
                .filter(|chosen| !omits_quorum(chosen, &current))
                .ok_or(MembersError::Changed { evidence: "this host's data", current, saved });
        }
        let evidence = "this host's --initial-cluster, which may be outdated";
        let is_confirmed = local_revision.is_eq() && cluster_text(&current) == cluster_text(&saved);
        chosen
            .filter(|chosen| is_confirmed || !omits_quorum(chosen, listed))
            .ok_or(MembersError::Changed { evidence, current: listed.clone(), saved })
    }
}

/// The role of this host among `members`, if it is known to have no vote. A host that has moved is
/// known by its name.
fn without_vote(members: &[MemberRecord], name: &str, urls: &[String]) -> Option<MemberRole> {
    let all = Cluster::from_iter(members.iter().map(|it| (String::new(), it.peer_urls.clone())));
    let named =
        || members.iter().filter(|it| it.name == name).max_by_key(|it| it.role().has_vote());
    let member = position(&all, urls).map(|at| &members[at]).or_else(named)?;
    Some(member.role()).filter(|role| !role.has_vote())
}

/// Whether `chosen` is a minority of `all`. The others could serve beside it under another cluster
/// id, and neither side would be fenced.
fn omits_quorum(chosen: &Cluster, all: &[(String, Vec<String>)]) -> bool {
    chosen.len() * 2 < all.len()
        && chosen.iter().all(|(_, urls)| all.iter().any(|(_, listed)| listed == urls))
}

/// Omits members that were added but never started, and so have no name. They may not exist, and
/// would raise the quorum.
fn started_voters(members: &[MemberRecord]) -> Cluster {
    let named = members.iter().filter(|it| it.role().has_vote() && !it.name.is_empty());
    named.map(|member| (member.name.clone(), member.peer_urls.clone())).collect()
}

/// Finds the member with these URLs. Host names are resolved only if none matches literally.
fn position(cluster: &Cluster, own: &[String]) -> Option<usize> {
    let literal = cluster.iter().position(|(_, urls)| urls == own);
    literal.or_else(|| cluster.iter().position(|(_, urls)| same_urls(urls, own)))
}

/// Whether `listed` has the names of `saved` and none of its URLs, so that no listed host chooses
/// the backup's members.
fn have_all_moved(saved: &Cluster, listed: &[(String, Vec<String>)]) -> bool {
    saved.len() == listed.len()
        && listed.iter().all(|(name, urls)| {
            saved.iter().any(|(known, _)| known == name) && position(saved, urls).is_none()
        })
}

/// Whether the backup's cluster appears to have a token of its own: too few members were removed
/// for all initial ones to be gone, yet no id derives from the default token.
fn had_token(backup: &Image, flags: &InitialClusterFlags<'_>) -> bool {
    let ids = backup.members.iter().map(|member| &member.id).chain(&backup.removed_members);
    let listed = flags.cluster.iter().map(|(_, urls)| urls);
    let mut urls = backup.members.iter().map(|member| &member.peer_urls).chain(listed);
    backup.removed_members.len() < backup.members.len()
        && !urls.any(|urls| ids.clone().any(|id| was_bootstrapped_with(*id, urls, DEFAULT_TOKEN)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a1` is the member `a` at port 1, and `1` one that has never started.
    fn records(list: &str, token: &str) -> Vec<MemberRecord> {
        let record = |word: &str| {
            let (name, port) = word.split_at(word.len() - 1);
            let peer_urls = vec![format!("http://127.0.0.1:{port}")];
            let id = member_id(&peer_urls, token, None);
            MemberRecord { id, name: name.into(), peer_urls, ..MemberRecord::default() }
        };
        list.split_whitespace().map(record).collect()
    }

    fn text(list: &str) -> String {
        cluster_text(&started_voters(&records(list, "")))
    }

    /// Restores the first member of `listed`. Returns the members, or the refusal.
    fn restore(
        choice: &MemberChoice,
        listed: &str,
        members: Vec<MemberRecord>,
        local_revision: Ordering,
    ) -> Result<String, MembersError> {
        let cluster = started_voters(&records(listed, ""));
        let (name, advertised) = &cluster[0];
        let flags = InitialClusterFlags { name, advertised, cluster: &cluster };
        let backup = Image { members, ..Image::default() };
        let stored = choice.identity(&flags, DEFAULT_TOKEN, &backup, false, local_revision)?;
        assert_eq!(stored.member_id, member_id(advertised, DEFAULT_TOKEN, None));
        Ok(cluster_text(&stored.initial_cluster()))
    }

    fn advised(result: Result<String, MembersError>) -> String {
        match result {
            Err(MembersError::Changed { current, .. }) => cluster_text(&current),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_host_without_data_takes_the_members_from_the_backup() {
        let choice = MemberChoice::default();
        let restore = |listed, saved| restore(&choice, listed, records(saved, ""), Ordering::Less);
        for (listed, saved, expected) in [
            ("a1", "a1 b2 c3", "a1 b2 c3"),
            ("a1 b2 c3", "a1 b2 c4", "a1 b2 c4"),
            ("a1 b2 c3", "a1 b2", "a1 b2"),
            ("a1 b2 c3", "a1 b4 c5", "a1 b4 c5"),
            ("a1", "a1 2", "a1"),
            ("x1", "a1 b2", "x1 b2"),
            ("a1", "a1 a2", "a1 a2"),
            ("a2", "a1 a2", "a1 a2"),
            ("a4 b5 c6", "a1 b2 c3", "a4 b5 c6"),
        ] {
            assert_eq!(restore(listed, saved).expect(listed), text(expected));
        }
        assert_eq!(advised(restore("a1 b2 c3", "a1")), text("a1 b2 c3"));
        for listed in ["c4 a1 b2", "d4 a1 b2 c3", "a4 b5", "x4 y5 z6"] {
            assert_eq!(advised(restore(listed, "a1 b2 c3")), text(listed));
        }
    }

    #[test]
    fn newer_data_refuse_a_member_that_has_left() {
        let restore = |local, removed, revision| {
            let removed = records(removed, "").iter().map(|member| member.id).collect();
            let local = LocalMembers { members: records(local, ""), removed, revision: 0 };
            let choice = MemberChoice { local, ..MemberChoice::default() };
            restore(&choice, "a1", records("a1 b2 c3", ""), revision)
        };
        assert_eq!(advised(restore("a1 b2 c4", "", Ordering::Greater)), text("a1 b2 c4"));
        assert_eq!(advised(restore("a1 b2", "c3", Ordering::Equal)), text("a1 b2"));
        let grown = "a1 b2 c3 d4 e5 f6 g7";
        assert_eq!(advised(restore(grown, "", Ordering::Greater)), text(grown));
        for (local, removed, revision) in [
            ("a1 b2", "c3", Ordering::Less),
            ("a1 b2", "", Ordering::Equal),
            ("a1 b2 3", "c3", Ordering::Greater),
            ("a1 b2 c3 d4", "", Ordering::Greater),
            ("a9", "", Ordering::Greater),
        ] {
            assert_eq!(restore(local, removed, revision).expect(local), text("a1 b2 c3"));
        }
    }

    #[test]
    fn only_the_voters_of_a_backup_are_restored() {
        let with_roles = |voters: &str, others: &str, role| {
            let others = records(others, "").into_iter().map(|it| it.with_role(role));
            Vec::from_iter(records(voters, "").into_iter().chain(others))
        };
        for role in [MemberRole::PendingVoter, MemberRole::Learner, MemberRole::Standby] {
            let saved = || with_roles("a1", "d4 e5 f6", role);
            let empty = |listed| restore(&MemberChoice::default(), listed, saved(), Ordering::Less);
            for (listed, expected) in [("a1", "a1"), ("a1 d4 e5 f6", "a1"), ("a7 d8 e9", "a7")] {
                assert_eq!(empty(listed).expect(listed), text(expected));
            }
            for listed in ["d4 a1", "d8 a7"] {
                assert!(matches!(empty(listed), Err(MembersError::NoVote { .. })), "{listed}");
            }
        }
        // The sites were switched after the backup, so neither may assume which one is meant.
        let members = with_roles("d4", "a1", MemberRole::Standby);
        let local = LocalMembers { members, ..LocalMembers::default() };
        let choice = MemberChoice { local, ..MemberChoice::default() };
        for listed in ["a1", "d4 a1"] {
            let saved = with_roles("a1", "d4", MemberRole::Standby);
            assert_eq!(advised(restore(&choice, listed, saved, Ordering::Greater)), text("d4"));
        }
    }

    #[test]
    fn flags_that_would_split_the_cluster_are_refused() {
        let restore =
            |choice, token| restore(choice, "b2", records("a1 b2", token), Ordering::Less);
        let joined = MemberChoice { lacks_token: true, ..MemberChoice::default() };
        assert!(matches!(restore(&joined, "prod"), Err(MembersError::NoToken)));
        assert!(restore(&joined, DEFAULT_TOKEN).is_ok());
        let forced = MemberChoice { is_forced: true, ..MemberChoice::default() };
        assert!(matches!(restore(&forced, DEFAULT_TOKEN), Err(MembersError::Forced)));
    }
}
