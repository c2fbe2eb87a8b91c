//! Routes RPCs to services. KV and Lease are called directly; the others go through tonic's router,
//! which allocates a string for each path.

use super::body::{MeteredRequest, RequestBody};
use super::collect::Collector;
use crate::grpc::direct::{ENCODE_BYTES_MAX, REQUEST_BYTES_MAX};
use crate::grpc::{Api, range};
use futures::future::BoxFuture;
use http::{Request, Response};
use pb::etcdserverpb::auth_server::AuthServer;
use pb::etcdserverpb::cluster_server::ClusterServer;
use pb::etcdserverpb::kv_server::KvServer;
use pb::etcdserverpb::lease_server::LeaseServer;
use pb::etcdserverpb::maintenance_server::MaintenanceServer;
use pb::etcdserverpb::watch_server::WatchServer;
use pb::health::health_server::HealthServer;
use pb::inspect::inspect_server::InspectServer;
use pb::limits::limits_server::LimitsServer;
use pb::repair::repair_server::RepairServer;
use pb::revisions::history_server::HistoryServer;
use pb::revisions::revisions_server::RevisionsServer;
use pb::sites::sites_server::SitesServer;
use pb::v3electionpb::election_server::ElectionServer;
use pb::v3lockpb::lock_server::LockServer;
use rusd_api as pb;
use rusd_config::Config;
use std::convert::Infallible;
use std::sync::{Arc, LazyLock};
use tonic::codec::CompressionEncoding;
use tonic::service::Routes;
use tower::Service;

/// Allowance for a message beyond `--max-request-bytes`, as in etcd.
const GRPC_OVERHEAD_BYTES: usize = 512 << 10;
const _: () = assert!(
    REQUEST_BYTES_MAX <= GRPC_OVERHEAD_BYTES,
    "a direct call skips tonic's size limit, so it must be below that limit at any setting"
);

/// A service's future for one RPC.
pub type CallFuture = BoxFuture<'static, Result<Response<tonic::body::Body>, Infallible>>;

/// Applies the common message size and compression settings. A macro, because each generated server
/// is a distinct type.
macro_rules! with_limits {
    ($server:expr, $config:expr) => {
        $server
            .max_decoding_message_size(decode_bytes_max($config))
            .max_encoding_message_size(ENCODE_BYTES_MAX)
            .accept_compressed(CompressionEncoding::Gzip)
            .send_compressed(CompressionEncoding::Gzip)
    };
}

/// The largest message a client may send.
pub fn decode_bytes_max(config: &Config) -> usize {
    config.max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES)
}

/// All services. Each connection has a clone, which is cheap because they are shared.
#[derive(Clone)]
pub struct Services {
    api: Arc<Api>,
    kv: KvServer<Api>,
    lease: LeaseServer<Api>,
    others: Routes,
}

impl Services {
    /// Creates all services.
    pub fn new(api: Api) -> Self {
        let config = api.server.config.clone();
        let api = Arc::new(api);
        let others = Routes::default()
            .add_service(with_limits!(WatchServer::from_arc(api.clone()), &config))
            .add_service(with_limits!(ClusterServer::from_arc(api.clone()), &config))
            .add_service(with_limits!(MaintenanceServer::from_arc(api.clone()), &config))
            .add_service(with_limits!(AuthServer::from_arc(api.clone()), &config))
            .add_service(with_limits!(LockServer::from_arc(api.clone()), &config))
            .add_service(with_limits!(ElectionServer::from_arc(api.clone()), &config))
            .add_service(with_limits!(HealthServer::from_arc(api.clone()), &config))
            .add_service(with_limits!(InspectServer::from_arc(api.clone()), &config))
            .add_service(with_limits!(LimitsServer::from_arc(api.clone()), &config))
            .add_service(with_limits!(RepairServer::from_arc(api.clone()), &config))
            .add_service(with_limits!(SitesServer::from_arc(api.clone()), &config))
            .add_service(with_limits!(HistoryServer::from_arc(api.clone()), &config))
            .add_service(with_limits!(RevisionsServer::from_arc(api.clone()), &config));
        Self {
            kv: with_limits!(KvServer::from_arc(api.clone()), &config),
            lease: with_limits!(LeaseServer::from_arc(api.clone()), &config),
            others,
            api,
        }
    }

    /// Returns the state shared by the services.
    pub fn api(&self) -> &Arc<Api> {
        &self.api
    }

    /// Calls the service that the path names. It takes one type of body, because each further type
    /// would compile all methods of KV and Lease again.
    pub fn call(&self, request: Request<Collector<MeteredRequest<RequestBody>>>) -> CallFuture {
        let path = request.uri().path();
        if path == range::PATH {
            let (api, codec) = (
                self.api.clone(),
                with_limits!(
                    tonic::server::Grpc::new(pb::Codec::default()),
                    &self.api.server.config
                ),
            );
            Box::pin(async move { Ok(range::call(&api, codec, request).await) })
        } else if path.starts_with("/etcdserverpb.KV/") {
            self.kv.clone().call(request)
        } else if path.starts_with("/etcdserverpb.Lease/") {
            self.lease.clone().call(request)
        } else if path.starts_with("/grpc.reflection.") {
            Box::pin(REFLECTION.clone().call(request))
        } else {
            Box::pin(self.others.clone().call(request))
        }
    }
}

/// Server reflection. Few members ever get such a call, so only the first one decodes the
/// descriptors. They always parse, because a test in `proto` compares them with their sources.
static REFLECTION: LazyLock<Routes> = LazyLock::new(|| {
    let builder = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(pb::DESCRIPTORS)
    };
    let v1 = builder()
        .build_v1()
        .expect("generated from our .proto files")
        .accept_compressed(CompressionEncoding::Gzip);
    Routes::new(v1).add_service(builder().build_v1alpha().expect("generated from our .proto files"))
});
