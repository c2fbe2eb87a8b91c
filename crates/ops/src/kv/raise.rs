//! Raises a cluster's revision, before it gets keys from another cluster.
//!
//! A client remembers revisions of the old cluster. If the new one's are lower, a resumed watch
//! waits for a revision in the future, and gets neither events nor an error. And a stale update may
//! match a key's new revision by chance.
//!
//! The history before the raise must then be compacted. Otherwise a read at an old revision would
//! succeed, and find none of the keys.
//!
//! rusd raises its revision with one call, and compacts only the range. On etcd each revision takes
//! a write, and a compaction would also take the history of other tenants.

use super::backoff::with_backoff;
use super::cluster::Cluster;
use super::copy_record::{BOOKKEEPING, RECORDS, mirror_prefix};
use super::range::KeyRange;
use futures::{TryStreamExt, stream};
use prost::Message;
use rusd_client::pb::revisions::{
    CompactRangeRequest, CompactRangeResponse, IdentifyRequest, IdentifyResponse, RaiseRequest,
    RaiseResponse,
};
use rusd_client::pb::{
    CompactionRequest, CompactionResponse, KeyValue, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use rusd_ctl::client::{COMPACTED, Code, Method, PERMISSION_DENIED, RpcError, method};
use rusd_ctl::exit::{Exit, FAILED};
use rusd_ctl::print::stderr_line;

/// The margin above the old cluster's revision, if it is unknown how far that has gone or will go.
pub const WIDE_MARGIN: i64 = 10_000_000_000;
/// The least that `rusd restore` adds to the revision by default.
const RESTORE_BUMP: i64 = 1_000_000_000;
/// The margin where each revision takes a write.
const WRITTEN_MARGIN: i64 = 10_000;
/// The largest gap that is closed by writing. That takes about five minutes on etcd.
pub const MAX_WRITTEN_GAP: i64 = 1_000_000;
const CONCURRENT_WRITES: usize = 64;
/// The key that is written is attached to a lease, so that it goes away even after a crash. Each
/// lease covers a number of writes that take much less than its TTL.
const WRITES_PER_LEASE: i64 = 5000;
const PADDING_TTL_SECS: i64 = 300;
/// The key that is written for a backup. `rusd copy` never copies keys with its prefix.
const PADDING_KEY: &[u8] = b"rusd.copy/padding";

/// The reason in [`Raising::ByWriting`] for a server that lacks the call.
pub const WITHOUT_CALL: &str = "it is etcd or an older rusd";
/// What a plan says of a cluster that [`Raiser::compact_range`] will leave alone.
pub const NEEDS_COMPACTION: &str = "Warning: the target cannot compact these keys alone, and has other \
    keys whose history it keeps. So a client with an old revision would get wrong results from it. \
    Before clients use the keys, run the `etcdctl compact` that is printed at the end.";

/// The command that [`NEEDS_COMPACTION`] announces.
pub fn advise_compaction(revision: i64) -> String {
    format!("Before clients use these keys, run this on the target: etcdctl compact {revision}")
}

/// Why a revision was not raised.
#[derive(Debug, thiserror::Error)]
pub enum RaiseError {
    #[error(transparent)]
    Request(#[from] RpcError),
    #[error(
        "the target's revision is too low, and must rise by {gap}. That takes as many writes, \
         because {reason}, and {obstacle}. With lower revisions, a client that resumes a watch \
         gets neither events nor an error. Choose one:\n\
         - Use a rusd cluster, and log in there as root.\n\
         - Restore the cluster from its own snapshot with `etcdutl snapshot restore \
         --bump-revision={gap} --mark-compacted`, and then repeat this command.\n\
         - Add --allow-lower-revisions, and restart every client of these keys afterwards. For \
         Kubernetes that includes all controllers and kubelets."
    )]
    Impossible { gap: i64, reason: &'static str, obstacle: &'static str },
}

impl From<RaiseError> for Exit {
    fn from(error: RaiseError) -> Self {
        Self::Error(FAILED, error.to_string())
    }
}

/// How a cluster's revision can be raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Raising {
    ByCall,
    /// With the reason why the call is not available.
    ByWriting(&'static str),
}

impl Raising {
    /// The largest margin that is affordable.
    pub fn margin(self) -> i64 {
        if self == Self::ByCall { WIDE_MARGIN } else { WRITTEN_MARGIN }
    }

    /// Fails if the gap is too large.
    pub fn check(self, gap: i64) -> Result<(), RaiseError> {
        match self {
            Self::ByWriting(reason) if gap > MAX_WRITTEN_GAP => {
                Err(RaiseError::Impossible { gap, reason, obstacle: "they would take too long" })
            }
            _ => Ok(()),
        }
    }
}

/// A cluster whose revision may be raised.
#[derive(Clone, Copy)]
pub struct Raiser<'a>(pub &'a Cluster);

impl Raiser<'_> {
    /// Asks the cluster which method it allows.
    pub async fn method(self) -> Result<Raising, RpcError> {
        self.raise_by_call(0).await
    }

    async fn raise_by_call(self, revision: i64) -> Result<Raising, RpcError> {
        let raised = self.call::<RaiseResponse>(method::RAISE_REVISION, RaiseRequest { revision });
        Ok(match raised.await {
            Ok(_) => Raising::ByCall,
            Err(failure) => Raising::ByWriting(match failure.code {
                Code::Unimplemented => WITHOUT_CALL,
                Code::PermissionDenied => "the user is not root",
                Code::FailedPrecondition => "one of its members runs an older release",
                _ => return Err(failure),
            }),
        })
    }

    /// Raises the revision from `current` to at least `wanted`, perhaps by writing `padding_key`.
    /// With `allows_lower` it only warns if that is impossible, and returns false.
    pub async fn raise(
        self,
        (current, wanted): (i64, i64),
        padding_key: &[u8],
        allows_lower: bool,
    ) -> Result<bool, RaiseError> {
        match self.try_raise(current, wanted, padding_key).await {
            Err(RaiseError::Impossible { .. }) if allows_lower => {
                stderr_line("Warning: the revisions are lower than before. Restart every client.");
                Ok(false)
            }
            raised => raised.map(|()| true),
        }
    }

    async fn try_raise(self, current: i64, wanted: i64, key: &[u8]) -> Result<(), RaiseError> {
        let gap = wanted - current;
        let raising = self.raise_by_call(wanted).await?;
        raising.check(gap)?;
        let Raising::ByWriting(reason) = raising else {
            stderr_line(format_args!("Raised the revision to {wanted}."));
            if gap > RESTORE_BUMP / 2 {
                stderr_line(format_args!(
                    "Back up the target again. A restore from an older snapshot of it now needs \
                     --bump-revision={} or more.",
                    wanted.saturating_add(RESTORE_BUMP)
                ));
            }
            return Ok(());
        };
        stderr_line(format_args!("Raising the revision to {wanted}, with {gap} writes."));
        match self.pad(current, wanted, key).await {
            Err(failure) if failure.is(PERMISSION_DENIED) => {
                let obstacle = "the user may not write below rusd.copy/";
                Err(RaiseError::Impossible { gap, reason, obstacle })
            }
            padded => Ok(padded?),
        }
    }

    /// Writes one key until the cluster has reached a revision.
    pub async fn pad(self, mut current: i64, wanted: i64, key: &[u8]) -> Result<(), RpcError> {
        while current < wanted {
            let grant = LeaseGrantRequest { id: 0, ttl: PADDING_TTL_SECS };
            let LeaseGrantResponse { id, .. } = self.call(method::LEASE_GRANT, grant).await?;
            let put = PutRequest { key: key.to_vec(), lease: id, ..PutRequest::default() };
            let write =
                async |_| self.call::<PutResponse>(method::PUT, put.clone()).await.map(drop);
            let writes = stream::iter((0..WRITES_PER_LEASE.min(wanted - current)).map(Ok));
            let written = writes.try_for_each_concurrent(CONCURRENT_WRITES, write).await;
            let revoked = self.call(method::LEASE_REVOKE, LeaseRevokeRequest { id }).await;
            let revoked: LeaseRevokeResponse = written.and(revoked)?;
            current = revoked.header.unwrap_or_default().revision;
        }
        Ok(())
    }

    /// Whether the cluster would answer for a backup's revision with another history. `newest` is
    /// the key that the backup has changed last.
    pub async fn is_foreign(self, revision: i64, newest: &KeyValue) -> Result<bool, RpcError> {
        let request = RangeRequest { key: newest.key.clone(), revision, ..RangeRequest::default() };
        match self.call::<RangeResponse>(method::RANGE, request).await {
            Ok(response) => Ok(response.kvs.first() != Some(newest)),
            // The revision is compacted, or in the future.
            Err(failure) if failure.code == Code::OutOfRange => Ok(!failure.is(COMPACTED)),
            Err(failure) => Err(failure),
        }
    }

    /// Raises the revision above that of another cluster's backup, and returns it.
    pub async fn raise_above_backup(
        self,
        current: i64,
        backup_revision: i64,
        allows_lower: bool,
    ) -> Result<i64, RaiseError> {
        let wanted = backup_revision.saturating_add(self.method().await?.margin());
        let has_risen =
            current < wanted && self.raise((current, wanted), PADDING_KEY, allows_lower).await?;
        Ok(if has_risen { wanted } else { current })
    }

    /// Makes the range's revisions before this one fail as compacted. Returns false if that would
    /// take the history of other keys. Revision 0 only asks.
    pub async fn compact_range(self, keys: &KeyRange, revision: i64) -> Result<bool, RpcError> {
        let request =
            CompactRangeRequest { key: keys.key.clone(), range_end: keys.end.clone(), revision };
        // For all keys an ordinary compaction does the same, and every release knows it.
        let is_everything = keys.key == [0] && keys.end == [0];
        if !is_everything
            && self.ask::<CompactRangeResponse>(method::COMPACT_RANGE, request).await?.is_some()
        {
            return Ok(true);
        }
        Ok(self.is_alone(keys).await? && (revision == 0 || self.compact(revision, false).await?))
    }

    /// Compacts the whole store. Returns false if the user may not.
    pub async fn compact(self, revision: i64, physical: bool) -> Result<bool, RpcError> {
        let request = CompactionRequest { revision, physical };
        match self.ask::<CompactionResponse>(method::COMPACT, request).await {
            Err(failure) if failure.is(COMPACTED) => Ok(true),
            compacted => Ok(compacted?.is_some()),
        }
    }

    /// Whether the cluster is known to have no keys beyond the range, apart from other mirrors.
    pub async fn is_alone(self, keys: &KeyRange) -> Result<bool, RpcError> {
        // A proxy with a namespace refuses this call. It hides the other tenants' keys.
        match self.call::<IdentifyResponse>(method::IDENTIFY, IdentifyRequest {}).await {
            Err(failure) if failure.code == Code::PermissionDenied => return Ok(false),
            Err(failure) if failure.code != Code::Unimplemented => return Err(failure),
            _ => {}
        }
        let read = async |keys: &KeyRange, count_only: bool, revision: i64| {
            let (key, range_end) = (keys.key.clone(), keys.end.clone());
            let request =
                RangeRequest { key, range_end, count_only, revision, ..Default::default() };
            self.ask::<RangeResponse>(method::RANGE, request).await
        };
        let Some(all) = read(&KeyRange::prefixed(b""), true, 0).await? else { return Ok(false) };
        let revision = all.header.unwrap_or_default().revision;
        let records =
            read(&KeyRange::prefixed(RECORDS), false, revision).await?.unwrap_or_default();
        let mirrors = records.kvs.iter().filter_map(mirror_prefix);
        let others = Vec::from_iter(mirrors.chain([BOOKKEEPING]).map(KeyRange::prefixed));
        let mut counted: Vec<&KeyRange> = Vec::new();
        let mut known = 0;
        for range in [keys].into_iter().chain(&others) {
            // No key may count twice.
            if !counted.iter().any(|other| other.contains(&range.key) || range.contains(&other.key))
            {
                known += read(range, true, revision).await?.unwrap_or_default().count;
                counted.push(range);
            }
        }
        Ok(known == all.count)
    }

    /// Sends a request. `None` means that the server lacks the call, or does not let this user or
    /// this cluster's releases use it.
    pub async fn ask<A: Message + Default>(
        self,
        method: Method,
        request: impl Message + Clone,
    ) -> Result<Option<A>, RpcError> {
        let refusals = [Code::Unimplemented, Code::PermissionDenied, Code::FailedPrecondition];
        match self.call(method, request).await {
            Err(failure) if refusals.contains(&failure.code) => Ok(None),
            result => result.map(Some),
        }
    }

    async fn call<A: Message + Default>(
        self,
        method: Method,
        request: impl Message + Clone,
    ) -> Result<A, RpcError> {
        with_backoff(|| self.0.call(method, request.clone())).await
    }
}
