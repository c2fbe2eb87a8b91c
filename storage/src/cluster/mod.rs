//! Cluster membership state: member records, removed ids, the cluster version and the downgrade
//! target.
//!
//! openraft's membership decides who votes. A log entry that changes it also carries the change of
//! the member record, so the two agree.

mod origin;

pub use origin::{IMPORTS_BEGIN, Origin};

use crate::command::{
    ChangeMember, MemberRecord, MemberRole, PublishMember, change_member::Change,
};
use crate::error::Rejection;
use std::collections::{BTreeMap, BTreeSet};

/// The members, as clients see them.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    members: BTreeMap<u64, MemberRecord>,
    removed: BTreeSet<u64>,
    version: String,
    downgrade: Option<String>,
    origin: Origin,
    incarnation: u64,
    oldest_reader: u32,
}

/// What a membership change did to the records. The state log stores it.
#[derive(Clone, Debug, PartialEq)]
pub enum MemberDelta {
    /// This record is new, or has changed.
    Member(MemberRecord),
    /// The member with this id was removed. The id is never used again.
    Removed(u64),
}

impl Cluster {
    /// Applies a membership change to the records. Rejects what etcd rejects.
    pub fn change(&mut self, change: &ChangeMember) -> Result<Vec<MemberDelta>, Rejection> {
        match &change.change {
            None => Ok(Vec::new()),
            Some(Change::Add(record)) => Ok(vec![self.add(record)?]),
            Some(Change::Remove(id)) => {
                self.must_exist(*id)?;
                self.remove(*id);
                Ok(vec![MemberDelta::Removed(*id)])
            }
            Some(Change::Promote(id)) => Ok(vec![self.promote(*id)?]),
            Some(Change::KeepOnly(id)) => self.keep_only(&[*id]),
            Some(Change::Demote(id)) => Ok(vec![self.set_role(*id, MemberRole::Standby)?]),
            Some(Change::Activate(id)) => Ok(vec![self.set_role(*id, MemberRole::Voter)?]),
            Some(Change::KeepSite(site)) => {
                let mut deltas = self.keep_only(&site.ids)?;
                for id in &site.ids {
                    let role =
                        if *id == site.voter { MemberRole::Voter } else { MemberRole::Standby };
                    deltas.push(self.set_role(*id, role)?);
                }
                Ok(deltas)
            }
            Some(Change::Update(update)) => {
                self.must_exist(update.id)?;
                self.urls_must_be_free(update)?;
                let record = self.members.get_mut(&update.id).ok_or(Rejection::MemberNotFound)?;
                record.peer_urls = sorted(&update.peer_urls);
                Ok(vec![MemberDelta::Member(record.clone())])
            }
        }
    }

    fn promote(&mut self, id: u64) -> Result<MemberDelta, Rejection> {
        match self.members.get(&id).ok_or(Rejection::MemberNotFound)?.role() {
            MemberRole::PendingVoter | MemberRole::Learner | MemberRole::Canary => {
                self.set_role(id, MemberRole::Voter)
            }
            MemberRole::Voter | MemberRole::Standby => Err(Rejection::MemberNotLearner),
        }
    }

    fn set_role(&mut self, id: u64, role: MemberRole) -> Result<MemberDelta, Rejection> {
        let record = self.members.get_mut(&id).ok_or(Rejection::MemberNotFound)?;
        record.set_role(role);
        Ok(MemberDelta::Member(record.clone()))
    }

    fn keep_only(&mut self, ids: &[u64]) -> Result<Vec<MemberDelta>, Rejection> {
        ids.iter().try_for_each(|id| self.must_exist(*id))?;
        let others: Vec<u64> =
            self.members.keys().copied().filter(|other| !ids.contains(other)).collect();
        others.iter().for_each(|other| self.remove(*other));
        Ok(others.into_iter().map(MemberDelta::Removed).collect())
    }

    fn add(&mut self, record: &MemberRecord) -> Result<MemberDelta, Rejection> {
        if self.members.contains_key(&record.id) || self.removed.contains(&record.id) {
            return Err(Rejection::MemberExists);
        }
        self.urls_must_be_free(record)?;
        let record = MemberRecord { peer_urls: sorted(&record.peer_urls), ..record.clone() };
        self.upsert(record.clone());
        Ok(MemberDelta::Member(record))
    }

    fn must_exist(&self, id: u64) -> Result<(), Rejection> {
        if self.members.contains_key(&id) { Ok(()) } else { Err(Rejection::MemberNotFound) }
    }

    fn urls_must_be_free(&self, record: &MemberRecord) -> Result<(), Rejection> {
        let taken = |other: &MemberRecord| {
            other.id != record.id
                && other.peer_urls.iter().any(|url| record.peer_urls.contains(url))
        };
        if self.members.values().any(taken) { Err(Rejection::PeerUrlExists) } else { Ok(()) }
    }

    /// Stores what a member publishes about itself: its name, client URLs, and protocol version.
    /// The first data dir id is bound to the member permanently, so that a wiped data dir is
    /// detected.
    pub fn publish(&mut self, publish: &PublishMember) -> Result<MemberRecord, Rejection> {
        let mut record = self.members.get(&publish.id).ok_or(Rejection::MemberNotFound)?.clone();
        if record.data_dir_id != 0 && record.data_dir_id != publish.data_dir_id {
            return Err(Rejection::OtherDataDir);
        }
        record.name.clone_from(&publish.name);
        record.client_urls.clone_from(&publish.client_urls);
        record.data_dir_id = publish.data_dir_id;
        record.protocol_version = publish.protocol_version;
        self.upsert(record.clone());
        Ok(record)
    }

    /// Adds a record for a member that is in openraft's membership but has no record yet. These are
    /// the bootstrap members, from entry (0,0); they publish their names later.
    pub fn add_bootstrap_member(
        &mut self,
        id: u64,
        peer_urls: &[String],
        is_learner: bool,
    ) -> Option<MemberRecord> {
        if self.members.contains_key(&id) || self.removed.contains(&id) {
            return None;
        }
        let record = MemberRecord {
            id,
            peer_urls: sorted(peer_urls),
            is_learner,
            ..MemberRecord::default()
        };
        self.upsert(record.clone());
        Some(record)
    }

    /// Stores a record, new or changed.
    pub fn upsert(&mut self, record: MemberRecord) {
        if self.incarnation == 0 && self.members.values().all(|member| member.data_dir_id == 0) {
            self.incarnation = record.data_dir_id;
        }
        self.members.insert(record.id, record);
    }
    /// Removes a member. Its id is never used again.
    pub fn remove(&mut self, id: u64) {
        self.members.remove(&id);
        self.removed.insert(id);
    }
    /// Sets the cluster version.
    pub fn set_version(&mut self, version: String) {
        self.version = version;
    }
    /// Sets the downgrade target version; empty ends the downgrade.
    pub fn set_downgrade(&mut self, target: String) {
        self.downgrade = Some(target);
    }
    /// Sets the origin.
    pub fn set_origin(&mut self, origin: Origin) {
        self.origin = origin;
    }
    /// The origin, if it was recorded.
    pub fn origin(&self) -> Origin {
        self.origin
    }
    /// Sets the incarnation id from an image, or at a forced start.
    pub fn set_incarnation(&mut self, incarnation: u64) {
        self.incarnation = incarnation;
    }
    /// The id of this incarnation of the cluster: the first data dir id that was published. That is
    /// random, the same on all members, and applied before any client is served. It is 0 before,
    /// and after an image of an older release.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }
    /// Raises the minimum peer protocol needed to read the log. Returns whether it changed.
    pub fn raise_oldest_reader(&mut self, protocol: u32) -> bool {
        let is_new = protocol > self.oldest_reader;
        self.oldest_reader = self.oldest_reader.max(protocol);
        is_new
    }
    /// The minimum peer protocol set by [`Self::raise_oldest_reader`], or 0.
    pub fn oldest_reader(&self) -> u32 {
        self.oldest_reader
    }
    /// All members, sorted by id.
    pub fn members(&self) -> Vec<MemberRecord> {
        self.members.values().cloned().collect()
    }
    /// Like [`Self::members`], without copies.
    pub fn records(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values()
    }
    /// Ids of all removed members, sorted.
    pub fn removed(&self) -> Vec<u64> {
        self.removed.iter().copied().collect()
    }
    /// Whether a member with this id was removed.
    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }
    /// The cluster version; empty until it is decided.
    pub fn version(&self) -> &str {
        &self.version
    }
    /// The downgrade target version: empty once the downgrade has ended, `None` if none was ever
    /// requested.
    pub fn downgrade(&self) -> Option<&str> {
        self.downgrade.as_deref()
    }
}

fn sorted(urls: &[String]) -> Vec<String> {
    let mut urls = urls.to_vec();
    urls.sort();
    urls
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, url: &str) -> MemberRecord {
        MemberRecord {
            id,
            peer_urls: vec![url.into()],
            is_learner: true,
            ..MemberRecord::default()
        }
    }

    #[test]
    fn a_wiped_member_cannot_publish() {
        let mut cluster = Cluster::default();
        cluster.upsert(member(1, "http://a"));
        let publish = |data_dir_id| PublishMember {
            id: 1,
            name: "one".into(),
            data_dir_id,
            ..PublishMember::default()
        };
        assert_eq!(cluster.publish(&publish(7)).map(|record| record.data_dir_id), Ok(7));
        assert_eq!(cluster.publish(&publish(7)).map(|record| record.data_dir_id), Ok(7));
        assert_eq!(cluster.publish(&publish(8)), Err(Rejection::OtherDataDir));
    }

    #[test]
    fn the_first_published_data_dir_id_is_the_permanent_incarnation() {
        let mut cluster = Cluster::default();
        [member(1, "http://a"), member(2, "http://b")]
            .into_iter()
            .for_each(|record| cluster.upsert(record));
        let publish = |cluster: &mut Cluster, id, data_dir_id| {
            cluster
                .publish(&PublishMember { id, data_dir_id, ..PublishMember::default() })
                .expect("a member");
            cluster.incarnation()
        };
        assert_eq!(
            [(1, 0), (2, 20), (1, 10)].map(|(id, data_dir_id)| publish(
                &mut cluster,
                id,
                data_dir_id
            )),
            [0, 20, 20]
        );
        cluster.remove(2);
        assert_eq!(publish(&mut cluster, 1, 10), 20);
        cluster.set_incarnation(0);
        assert_eq!(
            publish(&mut cluster, 1, 10),
            0,
            "once it is lost it must not become another one"
        );
    }

    #[test]
    fn removed_ids_never_return() {
        let mut cluster = Cluster::default();
        let add = |record| ChangeMember { change: Some(Change::Add(record)) };
        cluster.change(&add(member(1, "http://a"))).expect("new");
        assert_eq!(cluster.change(&add(member(2, "http://a"))), Err(Rejection::PeerUrlExists));
        cluster.change(&ChangeMember { change: Some(Change::Promote(1)) }).expect("a learner");
        assert_eq!(
            cluster.change(&ChangeMember { change: Some(Change::Promote(1)) }),
            Err(Rejection::MemberNotLearner)
        );
        cluster.change(&ChangeMember { change: Some(Change::Remove(1)) }).expect("a member");
        assert_eq!(cluster.change(&add(member(1, "http://b"))), Err(Rejection::MemberExists));
        assert!(cluster.is_removed(1) && cluster.members().is_empty());
    }
}
