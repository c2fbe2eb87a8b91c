//! What is copied: a cluster, or the keys of a backup.

use super::side::{Listing, Side};
use super::{LeaseTtls, Step, Stop};
use crate::kv::copy_record::BOOKKEEPING;
use crate::undo::Backup;
use crate::undo::spool::{Changes, Spool};
use rusd_client::pb::{Event, KeyValue};
use std::cell::RefCell;

/// The TTL of a lease that has ended at the source since its keys were read.
const ENDED_LEASE_TTL_SECS: i64 = 5;

/// The source of a copy.
pub enum Source<'a> {
    Cluster(Side<'a>),
    Backup(SavedKeys),
}

/// The range of a backup. It is read several times, so it is kept in a temporary file.
pub struct SavedKeys {
    name: String,
    revision: i64,
    count: i64,
    /// The key that was changed last.
    pub newest: Option<KeyValue>,
    leases: LeaseTtls,
    keys: RefCell<Changes>,
}

impl SavedKeys {
    pub fn new(name: String, backup: Backup, leases: LeaseTtls) -> Step<Self> {
        let mut spool = Spool::new();
        let mut newest: Option<KeyValue> = None;
        for key in backup.keys {
            let kv = KeyValue::from(key.map_err(|error| Stop::Failed(error.to_string()))?);
            if !kv.key.starts_with(BOOKKEEPING) {
                if newest.as_ref().is_none_or(|newest| newest.mod_revision < kv.mod_revision) {
                    newest = Some(kv.clone());
                }
                spool.add(&Event { kv: Some(kv), ..Event::default() })?;
            }
        }
        let count = spool.count.cast_signed();
        Ok(Self {
            name,
            revision: backup.revision,
            count,
            newest,
            leases,
            keys: spool.read()?.into(),
        })
    }
}

impl Source<'_> {
    /// The cluster, unless this is a backup.
    pub fn live(&self) -> Option<&Side<'_>> {
        match self {
            Self::Cluster(side) => Some(side),
            Self::Backup(_) => None,
        }
    }

    pub fn name(&self) -> String {
        match self {
            Self::Cluster(side) => side.address(),
            Self::Backup(saved) => saved.name.clone(),
        }
    }

    /// The cluster's ID, which is 0 for a backup, and the newest revision.
    pub async fn identity(&self) -> Step<(u64, i64)> {
        match self {
            Self::Cluster(side) => side.header().await.map(|it| (it.cluster_id, it.revision)),
            Self::Backup(saved) => Ok((0, saved.revision)),
        }
    }

    pub async fn revision(&self) -> Step<i64> {
        Ok(self.identity().await?.1)
    }

    pub async fn count(&self, revision: i64) -> Step<i64> {
        match self {
            Self::Cluster(side) => side.count(revision).await,
            Self::Backup(saved) => Ok(saved.count),
        }
    }

    /// Lists the keys from `first` on. Those of a cluster come without their values. A backup has
    /// only one listing at a time.
    pub fn list<'a>(&'a self, first: &'a [u8], revision: i64) -> Step<SourceKeys<'a>> {
        Ok(match self {
            Self::Cluster(side) => SourceKeys::Cluster(side.list(first, revision)),
            Self::Backup(saved) => {
                saved.keys.borrow_mut().rewind()?;
                SourceKeys::Backup(saved, first)
            }
        })
    }

    /// Logs in, and fails if the source does not respond.
    pub async fn connect(&self) -> Step {
        if let Some(side) = self.live() {
            side.log_in().await?;
        }
        self.revision().await.map(drop)
    }

    /// The TTL with which a lease was granted. On a mirror it may be that of a stand-in.
    pub async fn lease_ttl(&self, id: i64) -> Step<i64> {
        let granted = match self {
            Self::Cluster(side) => side.lease(id, false).await?.map(|it| it.ttl),
            Self::Backup(saved) => saved.leases.get(&id).copied(),
        };
        Ok(granted.unwrap_or(ENDED_LEASE_TTL_SECS))
    }
}

/// The source's keys in order.
pub enum SourceKeys<'a> {
    Cluster(Listing<'a>),
    Backup(&'a SavedKeys, &'a [u8]),
}

impl SourceKeys<'_> {
    pub async fn next(&mut self) -> Step<Option<KeyValue>> {
        match self {
            Self::Cluster(listing) => listing.next().await,
            Self::Backup(saved, first) => loop {
                match saved.keys.borrow_mut().next()?.and_then(|event| event.kv) {
                    Some(kv) if kv.key[..] < **first => {}
                    next => return Ok(next),
                }
            },
        }
    }
}
