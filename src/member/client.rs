//! A connection to an embedded member, so that a program needs no other crate to use it.

use super::{Error, ErrorKind};
use crate::pb::etcdserverpb::kv_client::KvClient;
use crate::pb::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use bytes::Bytes;
use rusd_client::EndpointConnector;
use rusd_config::Config;
use rusd_transport::Dialer;
use rusd_transport::tls::{Connector, Settings};
use std::sync::Arc;
use tonic::Status;
use tonic::transport::Channel;

/// A gRPC connection to one [`Member`](crate::Member). Clones share it.
///
/// It neither retries nor reconnects, so it ends with the member. A write that fails with
/// `Unavailable` may still have been applied.
#[derive(Clone, Debug)]
pub struct Client(Channel);

impl Client {
    pub(super) async fn connect(config: &Config, url: &str) -> Result<Self, Error> {
        // The member has bound this port itself, and its certificate need not name the address.
        let tls =
            Settings { insecure_skip_verify: true, ..config.security.clients.settings.clone() };
        let tls = Connector::new(&tls).map_err(|error| Error::new(ErrorKind::Config, error))?;
        let connector = EndpointConnector::new(Dialer::new(Arc::new(tls)));
        connector.connect(url).await.map(Self).map_err(|error| Error::new(ErrorKind::Config, error))
    }

    /// Sets a key, and returns the new revision.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, Status> {
        let request = PutRequest { key: bytes(key), value: bytes(value), ..Default::default() };
        Ok(self.kv().put(request).await?.into_inner().header.unwrap_or_default().revision)
    }

    /// Reads a key linearizably; `None` if it does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Status> {
        let request = RangeRequest { key: bytes(key), ..Default::default() };
        Ok(self.kv().range(request).await?.into_inner().kvs.pop().map(|kv| kv.value.into()))
    }

    /// Deletes a key, and returns whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Status> {
        let request = DeleteRangeRequest { key: bytes(key), ..Default::default() };
        Ok(self.kv().delete_range(request).await?.into_inner().deleted > 0)
    }

    /// The whole KV service: ranges, transactions and compaction.
    pub fn kv(&self) -> KvClient<Channel> {
        // The member bounds its responses.
        KvClient::new(self.channel()).max_decoding_message_size(usize::MAX)
    }

    /// The connection, for any other client in [`pb`](crate::pb).
    pub fn channel(&self) -> Channel {
        self.0.clone()
    }
}

fn bytes(data: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(data.as_ref())
}
