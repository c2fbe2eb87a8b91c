//! The in-process client on which Lock and Election run, as in etcd, and the layout of their keys.
//! The algorithm that they share is in `queue.rs`.

use super::{Api, lease, status, unpack};
use bytes::Bytes;
use rusd_server::Error;
use rusd_server::access::Credentials;
use rusd_server::requests::propose::PendingProposal;
use rusd_storage::KeyValue;
use rusd_storage::apply::read_txn;
use rusd_storage::command::{
    Compare, DeleteRange, Operation, Put, Range, Response as Applied, SortOrder, SortTarget, Txn,
    compare, operation, proposal,
};
use rusd_storage::measure::OperationCounts;
use rusd_storage::raft::run_blocking;
use rusd_watch::{CreateRequest, Response, WatchStream, stream};
use tonic::Status;

/// TTL of the lease granted to a client that supplies none. It equals etcd's session TTL.
const SESSION_TTL_SECS: i64 = 60;

/// The in-process client that serves one RPC, with the caller's permissions.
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
    read(Range { key: key.clone(), ..Range::default() })
}

fn read(range: Range) -> Operation {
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

/// Makes a compare of one key.
pub fn compare(key: &Bytes, operator: compare::Result, target: compare::Target) -> Compare {
    Compare {
        result: operator as i32,
        key: key.clone(),
        target: Some(target),
        ..Compare::default()
    }
}

/// Makes a compare that holds if `key` was created at `revision`.
pub fn created_at(key: &Bytes, revision: i64) -> Compare {
    compare(key, compare::Result::Equal, compare::Target::CreateRevision(revision))
}

/// Returns the first key that each range of a txn has found.
pub fn first_keys(txn: Applied) -> impl Iterator<Item = Option<KeyValue>> {
    let responses = if let Applied::Txn { responses, .. } = txn { responses } else { Vec::new() };
    responses.into_iter().filter_map(|response| match response {
        Applied::Range(range) => Some(range.kvs.into_iter().next()),
        _ => None,
    })
}

impl Recipe {
    /// Creates the in-process client for a request's sender, and returns it with the message.
    pub fn of<T>(api: &Api, request: tonic::Request<T>) -> (Self, T) {
        let (credentials, request) = unpack(request);
        (Self { api: api.clone(), credentials }, request)
    }

    /// Proposes a command as the caller.
    pub async fn propose(&self, command: proposal::Command) -> Result<Applied, Error> {
        self.api.propose(command, &self.credentials).await
    }

    /// Like [`Self::propose`], and leaves a proposal of unknown outcome in `pending`.
    pub async fn propose_tracked(
        &self,
        command: proposal::Command,
        pending: &mut PendingProposal,
    ) -> Result<Applied, Error> {
        self.api.propose_tracked(command, &self.credentials, pending).await
    }

    /// Deletes a key, whether it is there or not, and returns the revision for the header.
    pub async fn delete(&self, key: &Bytes) -> Result<i64, Error> {
        let command = proposal::Command::DeleteRange(DeleteRange {
            key: key.clone(),
            ..DeleteRange::default()
        });
        Ok(self.propose(command).await?.revision())
    }

    /// Reads ranges linearizably, if the caller may read them. Returns their common revision, and
    /// the first key of each.
    pub async fn read<const N: usize>(
        &self,
        ranges: [&Range; N],
    ) -> Result<(i64, [Option<KeyValue>; N]), Error> {
        let txn =
            Txn { success: ranges.into_iter().cloned().map(read).collect(), ..Txn::default() };
        self.api.server.read.linearizable().await?;
        let permit = self.api.access.read_txn(&self.credentials, &txn).await?;
        let store = self.api.server.state.store();
        let response = run_blocking(|| read_txn(&store, &txn, &mut OperationCounts::default()))?;
        self.api.access.confirm(permit)?;
        let revision = response.revision();
        let mut keys = first_keys(response);
        Ok((revision, std::array::from_fn(|_| keys.next().flatten())))
    }

    /// Returns the client's lease, or grants one of a minute if it has none.
    pub async fn session(&self, lease: i64) -> Result<i64, Error> {
        if lease != 0 {
            return Ok(lease);
        }
        let principal = self.api.access.require_authenticated(&self.credentials).await?;
        Ok(lease::grant(&self.api.server, 0, SESSION_TTL_SECS, &principal).await?.1)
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
