//! The concurrency recipe shared by Lock and Election: a client-side algorithm that, as in etcd,
//! runs on an in-process client. Each contender creates the key `name/<lease in hex>`. The oldest
//! key holds the lock or is the leader, and the others wait until all older keys are deleted.

use super::{Api, lease, status, unpack};
use crate::access::Credentials;
use crate::server::Error;
use crate::watch::{CreateRequest, Response, WatchStream, stream};
use bytes::Bytes;
use rusd_storage::command::{
    Compare, DeleteRange, Operation, Put, Range, Response as Applied, SortOrder, SortTarget, Txn,
    compare, operation, proposal,
};
use rusd_storage::raft::run_blocking;
use rusd_storage::{KeyValue, RangeResult};
use tonic::Status;

/// TTL of the lease granted to a client that supplies none. It equals etcd's session TTL.
const SESSION_TTL_SECS: i64 = 60;

/// The in-process client that serves one RPC, with the caller's permissions.
#[derive(Clone)]
pub struct Recipe {
    pub api: Api,
    credentials: Credentials,
}

/// Converts an error of the in-process client for the caller: it keeps its message but loses its
/// code.
pub fn client_error(error: Error) -> Status {
    let status = Status::from(error);
    status::as_exceeded(Status::unknown(status.message()), &status)
}

/// Returns the first key beyond all that begin with `prefix`; a single zero byte if there is none.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(&[0])
}

/// Returns the key and range end that cover `prefix`.
pub fn prefix_range(prefix: &Bytes) -> (Bytes, Bytes) {
    if prefix.is_empty() {
        return (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
    }
    (prefix.clone(), prefix_end(prefix))
}

/// Returns `name/`, the prefix of all contenders' keys.
pub fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns a contender's key, `name/<lease>`, with the lease in signed hex as Go prints it.
pub fn member_key(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [name, b"/", format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// Makes an operation that reads a key.
pub fn get(key: &Bytes) -> Operation {
    let range = Range { key: key.clone(), ..Range::default() };
    Operation { operation: Some(operation::Operation::Range(range)) }
}

/// Makes an operation that puts a key.
pub fn put(key: &Bytes, value: Bytes, lease: i64) -> Operation {
    let put = Put { key: key.clone(), value, lease, ..Put::default() };
    Operation { operation: Some(operation::Operation::Put(put)) }
}

/// Makes an operation that deletes a key.
pub fn delete(key: &Bytes) -> Operation {
    let delete = DeleteRange { key: key.clone(), ..DeleteRange::default() };
    Operation { operation: Some(operation::Operation::DeleteRange(delete)) }
}

/// Makes a range that finds the oldest key of a prefix.
pub fn first_created(prefix: &Bytes) -> Range {
    Range {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..Range::default()
    }
}

/// The result of a txn.
pub struct TxnOutcome {
    /// The revision for the header.
    pub revision: i64,
    /// Whether the key had the expected create revision.
    pub succeeded: bool,
    /// The first key that each range among the operations has found.
    pub found: Vec<Option<KeyValue>>,
}

impl Recipe {
    /// Creates the in-process client for a request's sender, and returns it with the message.
    pub fn of<T>(api: &Api, request: tonic::Request<T>) -> (Self, T) {
        let (credentials, request) = unpack(request);
        (Self { api: api.clone(), credentials }, request)
    }

    async fn propose(&self, command: proposal::Command) -> Result<Applied, Error> {
        self.api.propose(command, &self.credentials).await
    }

    /// Runs `success` if `key` was created at `revision`, and `failure` otherwise. Revision 0 means
    /// that the key doesn't exist.
    pub async fn if_created(
        &self,
        key: &Bytes,
        revision: i64,
        success: Vec<Operation>,
        failure: Vec<Operation>,
    ) -> Result<TxnOutcome, Error> {
        let test = Compare {
            result: compare::Result::Equal as i32,
            key: key.clone(),
            target: Some(compare::Target::CreateRevision(revision)),
            ..Compare::default()
        };
        let txn = Txn { compare: vec![test], success, failure };
        match self.propose(proposal::Command::Txn(txn)).await? {
            Applied::Txn { revision, succeeded, responses } => {
                let found = responses.into_iter().filter_map(|response| match response {
                    Applied::Range(range) => Some(range.kvs.into_iter().next()),
                    _ => None,
                });
                Ok(TxnOutcome { revision, succeeded, found: found.collect() })
            }
            other => {
                Ok(TxnOutcome { revision: other.revision(), succeeded: false, found: Vec::new() })
            }
        }
    }

    /// Deletes a key, whether it is there or not, and returns the revision for the header.
    pub async fn delete(&self, key: &Bytes) -> Result<i64, Error> {
        let command = proposal::Command::DeleteRange(DeleteRange {
            key: key.clone(),
            ..DeleteRange::default()
        });
        Ok(self.propose(command).await?.revision())
    }

    /// Reads a range linearizably, if the caller may read it.
    pub async fn read(&self, range: &Range) -> Result<RangeResult, Error> {
        self.api.server.read.linearizable().await?;
        let permit = self
            .api
            .access
            .read(&self.credentials, |may| may.may_read(&range.key, &range.range_end))
            .await?;
        let store = self.api.server.state.store();
        let result = run_blocking(|| store.range(range))?;
        self.api.access.confirm(permit)?;
        Ok(result)
    }

    /// Returns the client's lease, or grants one of a minute if it has none.
    pub async fn session(&self, lease: i64) -> Result<i64, Error> {
        if lease != 0 {
            return Ok(lease);
        }
        let principal = self.api.access.require_authenticated(&self.credentials).await?;
        Ok(lease::grant(&self.api.server, 0, SESSION_TTL_SECS, &principal).await?.1)
    }

    /// Waits until all keys under the prefix created at or before `create_max` are deleted.
    pub async fn wait_deletes(&self, prefix: &Bytes, create_max: i64) -> Result<(), Status> {
        let last = Range {
            max_create_revision: create_max,
            sort_order: SortOrder::Descend as i32,
            ..first_created(prefix)
        };
        loop {
            // Below revision 1 nothing was created, and 0 would mean "no bound".
            if create_max <= 0 {
                return Ok(());
            }
            let found = self.read(&last).await.map_err(client_error)?;
            let Some(kv) = found.kvs.first() else { return Ok(()) };
            let mut watch = self.watch(kv.key.clone(), Bytes::new(), found.revision);
            while !next(&mut watch).await?.events().iter().any(|event| event.record.tombstone) {}
        }
    }

    /// Watches keys that the caller was allowed to read, from `revision` on; 0 means from now on.
    pub fn watch(&self, key: Bytes, range_end: Bytes, revision: i64) -> WatchStream {
        let options = stream::Options {
            progress_interval: std::time::Duration::from_secs(600),
            fragment_bytes: usize::MAX,
        };
        let mut watch = WatchStream::open(self.api.hub.clone(), options);
        watch.create(CreateRequest {
            key,
            range_end,
            start_revision: revision,
            ..CreateRequest::default()
        });
        watch
    }

    /// Watches all keys with a prefix.
    pub fn watch_prefix(&self, prefix: &Bytes, revision: i64) -> WatchStream {
        self.watch(prefix.clone(), prefix_end(prefix), revision)
    }
}

/// Returns the next response of a watch. If the watch has ended, that is an error.
pub async fn next(watch: &mut WatchStream) -> Result<Response, Status> {
    loop {
        match watch.pop().await {
            Some(response) if response.canceled && response.compact_revision != 0 => {
                return Err(Status::unknown(stream::COMPACTED));
            }
            Some(response) if response.canceled => {
                return Err(Status::unknown(response.cancel_reason));
            }
            Some(response) => return Ok(response),
            None => watch.wait().await,
        }
    }
}

/// Deletes a contender's key if its RPC is cancelled while it waits.
pub struct CleanupGuard {
    recipe: Recipe,
    key: Option<Bytes>,
    created: i64,
}

impl CleanupGuard {
    /// Guards a key that this call has created at this revision.
    pub fn new(recipe: &Recipe, key: &Bytes, created: i64) -> Self {
        Self { recipe: recipe.clone(), key: Some(key.clone()), created }
    }

    /// Disarms the guard, so that the key stays.
    pub fn keep(mut self) {
        self.key = None;
    }
}

impl Drop for CleanupGuard {
    fn drop(&mut self) {
        let Some(key) = self.key.take() else { return };
        let (recipe, created) = (self.recipe.clone(), self.created);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            // The task exits after one proposal. If that fails, the key expires with its lease.
            runtime.spawn(async move {
                recipe.if_created(&key, created, vec![delete(&key)], Vec::new()).await.map(drop)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_match_the_go_client() {
        assert_eq!(member_key(b"lock", 0x1234_abcd), Bytes::from_static(b"lock/1234abcd"));
        assert_eq!(member_key(b"lock", -31), Bytes::from_static(b"lock/-1f"));
        assert_eq!(prefix_end(b"a/"), Bytes::from_static(b"a0"));
        assert_eq!(prefix_end(b"\xff\xff"), Bytes::from_static(b"\0"));
        assert_eq!(prefix_end(b"a\xff"), Bytes::from_static(b"b"));
    }
}
