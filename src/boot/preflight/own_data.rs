//! With `--rusd-drop-in`, a member checks its own data before it counts towards the conversion.
//!
//! A controller may replace any pod at any time. So these checks need neither a quorum of etcd nor
//! all members. They compare the stopped database with those of the other voters: etcd members, and
//! rusd members that wait too.
//!
//! A compaction makes hashes incomparable, and so does a conversion. That is no failure, because
//! converted members compare their states again. But it must not hide a difference that was seen
//! before. So a file records that difference, and only an equal hash removes the file.

use super::{CheckError, peers};
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use http::StatusCode;
use rusd_config::Config;
use rusd_etcdfiles::bolt::read::Database;
use rusd_identity::InitialMember;
use rusd_identity::bootstrap::member_dir;
use rusd_migration::takeover::{Survey, TakeOverError};
use rusd_server::verdict::etcd::{self, PAGE_TIMEOUT, PageError};
use rusd_storage::engine::write_durably;
use rusd_transport::Dialer;
use serde_json::{Value, json};
use std::sync::{Arc, Weak};
use std::{fs, io};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// In `member`, so that it goes with the data that it describes.
const DIFFERS_FILE: &str = "rusd-found-a-difference";
/// On the peer port. It has the status 409 until the checks have passed.
const CHECKED_PATH: &str = "/members/checked";

/// A stopped database of etcd.
pub struct OwnData {
    /// With the hash of its newest revision. The lock allows one scan at a time.
    database: Arc<Mutex<(Database, Option<peers::Hash>)>>,
    /// Cancelled once the checks have passed.
    pub passed: CancellationToken,
}

impl OwnData {
    /// `database` is etcd's, and locked.
    pub fn new(database: Database) -> Arc<Self> {
        let database = Arc::new(Mutex::new((database, None)));
        Arc::new(Self { database, passed: CancellationToken::new() })
    }

    /// Revision 0 is the newest.
    async fn hash(&self, revision: i64) -> io::Result<peers::Hash> {
        let mut locked = self.database.clone().lock_owned().await;
        let scan = move || {
            let (database, newest) = &mut *locked;
            let (hash, newest_revision, compact_revision) = match *newest {
                Some(it) if [0, it.newest_revision].contains(&revision) => return Ok(it),
                Some(it) if revision > it.newest_revision => {
                    return Err(io::Error::other("this member has stopped before that revision"));
                }
                _ => {
                    rusd_backup::hash::of_database(database, revision).map_err(io::Error::other)?
                }
            };
            let found = peers::Hash { hash: hash.into(), compact_revision, newest_revision };
            Ok(if revision == 0 { *newest.insert(found) } else { found })
        };
        tokio::task::spawn_blocking(scan).await?
    }

    /// The pages for the other members' checks. They do not keep the database open.
    pub fn pages(self: &Arc<Self>) -> Router {
        let (own, passed) = (Arc::downgrade(self), self.passed.clone());
        let status =
            move || if passed.is_cancelled() { StatusCode::OK } else { StatusCode::CONFLICT };
        Router::new()
            .route(CHECKED_PATH, get(move || std::future::ready(status())))
            .route(peers::STOPPED_HASH_PATH, get(move |body| hash_page(own.clone(), body)))
    }

    /// Compares the member list and the hash with those of the other voters.
    pub async fn check(
        &self,
        config: &Config,
        dialer: &Dialer,
        survey: &Survey,
    ) -> Result<(), CheckError> {
        let Survey { stored, voters, .. } = survey;
        let others = stored
            .founders
            .iter()
            .filter(|it| it.id != stored.member_id && voters.contains(&it.id));
        let mut comparisons =
            FuturesUnordered::from_iter(others.map(|other| self.compare(dialer, survey, other)));
        let mut tally = Tally::default();
        let (mut difference, mut failure) = (None, None);
        while !tally.is_quorum_of(voters.len())
            && let Some(compared) = comparisons.next().await
        {
            match compared {
                Ok(Comparison::Equal) => tally.equal += 1,
                Ok(Comparison::Impossible) => tally.incomparable += 1,
                Err(error @ CheckError::HashesDiffer { .. }) => {
                    tally.different += 1;
                    difference = Some(error);
                }
                Err(error @ (CheckError::MembersDiffer { .. } | CheckError::TakeOver(_))) => {
                    return Err(error);
                }
                Err(error) => failure = Some(error),
            }
        }
        let file = member_dir(config).join(DIFFERS_FILE);
        let has_differed = file.exists();
        if tally.passes(voters.len(), has_differed) {
            if has_differed {
                fs::remove_file(file)?;
            }
            return Ok(());
        }
        if let Some(error) = difference {
            write_durably(&file, &format!("{error}\n")).map_err(TakeOverError::Store)?;
            return Err(error);
        }
        Err(failure.filter(|_| !has_differed).unwrap_or(CheckError::HasDiffered(file)))
    }

    /// Compares at the older of the two newest revisions.
    async fn compare(
        &self,
        dialer: &Dialer,
        survey: &Survey,
        other: &InitialMember,
    ) -> Result<Comparison, CheckError> {
        let view = peers::quick_view(dialer, other).await?;
        let is_waiting =
            view.protocol.is_some() && view.members.iter().all(|it| it.client_urls.is_empty());
        let is_listed = view.members.iter().any(|it| it.id == survey.stored.member_id);
        if view.cluster_id == survey.stored.cluster_id && !is_listed && !is_waiting {
            return Err(TakeOverError::Removed.into());
        }
        peers::compare_lists(survey, other, &view)?;
        let path = match view.protocol {
            None => peers::HASH_PATH,
            Some(_) if is_waiting => peers::STOPPED_HASH_PATH,
            Some(_) => return Ok(Comparison::Impossible),
        };
        let (own, theirs) = tokio::join!(self.hash(0), peers::hash_from(dialer, other, path, 0));
        let (mut own, mut theirs) = (own?, theirs?);
        let revision = own.newest_revision.min(theirs.newest_revision);
        // A database that was never compacted has 0 or -1.
        let compacted = own.compact_revision.max(0);
        let is_comparable = |it: peers::Hash| it.compact_revision.max(0) == compacted;
        // etcd 3.5 hashes the compacted revision only while it is the newest.
        let is_hidden = revision <= compacted && own.newest_revision != theirs.newest_revision;
        if is_hidden || !is_comparable(theirs) {
            return Ok(Comparison::Impossible);
        }
        if revision < theirs.newest_revision {
            theirs = peers::hash_from(dialer, other, path, revision).await?;
        } else {
            own = self.hash(revision).await?;
        }
        if !is_comparable(theirs) {
            return Ok(Comparison::Impossible);
        }
        if own.hash == theirs.hash {
            return Ok(Comparison::Equal);
        }
        let other = peers::label(other);
        let hashes = format!("this member has hash {}, {other} has hash {}", own.hash, theirs.hash);
        Err(CheckError::HashesDiffer { revision, hashes })
    }
}

enum Comparison {
    Equal,
    Impossible,
}

/// How many other voters gave each result.
#[derive(Default)]
struct Tally {
    equal: usize,
    different: usize,
    incomparable: usize,
}

impl Tally {
    fn is_quorum_of(&self, voters: usize) -> bool {
        self.equal >= voters / 2
    }

    fn passes(&self, voters: usize, has_differed: bool) -> bool {
        let is_undisputed = self.different == 0 && !has_differed;
        self.is_quorum_of(voters) || (is_undisputed && self.equal + self.incomparable > 0)
    }
}

/// The response has the form of etcd's `/members/hashkv`.
async fn hash_page(own: Weak<OwnData>, body: Bytes) -> Result<Json<Value>, (StatusCode, String)> {
    let unavailable = |why: String| (StatusCode::SERVICE_UNAVAILABLE, why);
    let request: Value = serde_json::from_slice(&body).unwrap_or_default();
    let own = own.upgrade().ok_or_else(|| unavailable("the wait is over".into()))?;
    let found = own.hash(request["revision"].as_i64().unwrap_or(0)).await;
    let found = found.map_err(|error| unavailable(error.to_string()))?;
    Ok(Json(json!({
        "header": {"revision": found.newest_revision},
        "hash": found.hash,
        "compact_revision": found.compact_revision,
    })))
}

/// Whether the rusd at this URL has passed its checks. One without the page has none to pass.
pub async fn has_passed(dialer: &Dialer, url: &str) -> bool {
    match etcd::get(dialer, &[url.to_owned()], CHECKED_PATH, Bytes::new(), PAGE_TIMEOUT).await {
        Err(PageError::Status(status, _)) => status != StatusCode::CONFLICT,
        page => page.is_ok(),
    }
}

#[test]
fn only_a_quorum_of_equal_hashes_outweighs_a_difference() {
    let passes = |voters, [equal, different, incomparable]: [usize; 3], has_differed| {
        Tally { equal, different, incomparable }.passes(voters, has_differed)
    };
    assert!(passes(1, [0, 0, 0], false) && !passes(3, [0, 0, 0], false));
    assert!(passes(3, [0, 0, 1], false) && !passes(3, [0, 0, 2], true));
    assert!(passes(3, [1, 1, 0], true) && !passes(3, [0, 1, 1], false));
    assert!(passes(5, [2, 2, 0], true) && !passes(5, [1, 1, 2], false));
}
