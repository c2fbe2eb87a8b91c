//! Raises a cluster's revision, before it gets keys from another cluster.
//!
//! A client remembers revisions of the old cluster. If the new one's are lower, a resumed watch
//! waits for a revision in the future, and gets neither events nor an error. And a stale update may
//! match a key's new revision by chance.
//!
//! rusd raises its revision with one call. On etcd each revision takes a write.

use crate::backoff::with_backoff;
use futures::{TryStreamExt, stream};
use prost::Message;
use rusd_client::pb::revisions::{RaiseRequest, RaiseResponse};
use rusd_client::pb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest,
    PutResponse,
};
use rusd_ctl::client::{Client, Code, Method, PERMISSION_DENIED, RpcError, method};
use rusd_ctl::exit::{Exit, FAILED};
use rusd_ctl::print::stderr_line;
use rusd_ctl::settings::Settings;

/// The margin above the old cluster's revision, if it is unknown how far that has gone or will go.
pub const WIDE_MARGIN: i64 = 1_000_000_000;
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
pub struct Raiser<'a> {
    pub client: &'a Client,
    pub settings: &'a Settings,
}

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
                Code::Unimplemented => "it is etcd or an older rusd",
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

    /// Makes sure that keys from a backup get higher revisions than it has. Nothing is done for
    /// the cluster that it was taken from, which is never behind it.
    pub async fn raise_above_backup(
        self,
        current: i64,
        backup_revision: i64,
        allows_lower: bool,
    ) -> Result<(), RaiseError> {
        if current < backup_revision {
            let wanted = backup_revision.saturating_add(self.method().await?.margin());
            self.raise((current, wanted), PADDING_KEY, allows_lower).await?;
        }
        Ok(())
    }

    async fn call<A: Message + Default>(
        self,
        method: Method,
        request: impl Message + Clone,
    ) -> Result<A, RpcError> {
        with_backoff(|| self.client.call(method, request.clone(), self.settings.deadline())).await
    }
}
