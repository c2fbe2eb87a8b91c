//! Writes Events as kube-apiserver does, through each member, and checks the acknowledged ones.

use super::client;
use hyper_util::rt::TokioIo;
use rusd::pb::etcdserverpb::compare::{CompareTarget, TargetUnion};
use rusd::pb::etcdserverpb::request_op::Request;
use rusd::pb::etcdserverpb::{
    Compare, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::retry;
use rusd_transport::Dialer;
use rusd_transport::tls::{Connector, PairFiles, Settings};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tonic::transport::Endpoint;

/// Of each writer. It leaves processor time for the members.
const WRITE_INTERVAL: Duration = Duration::from_millis(60);
/// etcd drops a proposal without a response when its leader changes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The keys and revisions that one member has acknowledged.
type Acknowledged = Arc<Mutex<Vec<(String, i64)>>>;

pub struct Events {
    lease: i64,
    acknowledged: Vec<Acknowledged>,
    _writers: JoinSet<()>,
}

impl Events {
    /// The cluster serves, and requires client certificates.
    pub async fn start(cluster: &Cluster) -> Self {
        let request = LeaseGrantRequest { id: 0, ttl: 3660 };
        let grant = || async { client(cluster, 0).lease.lease_grant(request).await };
        let lease = retry("a lease", grant).await.into_inner().id;
        let acknowledged = Vec::from_iter((0..cluster.len()).map(|_| Acknowledged::default()));
        let mut writers = JoinSet::new();
        for (member, own) in acknowledged.iter().enumerate() {
            writers.spawn(write(with_certificate(cluster, member), member, lease, own.clone()));
        }
        Self { lease, acknowledged, _writers: writers }
    }

    /// Waits until these members together have acknowledged some more.
    pub async fn wait(&self, members: &[usize]) {
        let of = |member: &usize| self.acknowledged[*member].lock().expect("no panic").len();
        let count = || members.iter().map(of).sum::<usize>();
        let goal = count() + members.len() + 2;
        let what = format!("writes through {members:?}");
        eventually(&what, || async { (count() >= goal).then_some(()) }).await;
    }

    /// Checks that each member has each acknowledged Event, with its revision and lease.
    pub async fn verify(&self, cluster: &Cluster) {
        let all = self.acknowledged.iter().flat_map(|it| it.lock().expect("no panic").clone());
        let expected = Vec::from_iter(all);
        let (key, range_end) = ("/registry/events/".into(), "/registry/events0".into());
        let request = RangeRequest { key, range_end, ..Default::default() };
        for member in 0..cluster.len() {
            let read = || async { client(cluster, member).kv.range(request.clone()).await };
            let kvs = retry("the Events", read).await.into_inner().kvs;
            let found = BTreeMap::from_iter(kvs.iter().map(|kv| (&kv.key[..], kv)));
            for (key, revision) in &expected {
                let kv = found.get(key.as_bytes());
                assert_eq!(
                    kv.map(|kv| (kv.mod_revision, kv.lease, kv.value == kv.key)),
                    Some((*revision, self.lease, true)),
                    "{key} on m{member}"
                );
            }
        }
        println!("  all members have the {} acknowledged Events", expected.len());
    }
}

async fn write(mut client: Client, member: usize, lease: i64, acknowledged: Acknowledged) {
    let mut ticks = interval(WRITE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for number in 0..u64::MAX {
        ticks.tick().await;
        let name = format!("/registry/events/default/m{member}.{number}");
        let key = bytes::Bytes::from(name.clone());
        let is_new = Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(0)),
            ..Default::default()
        };
        let put = PutRequest { key: key.clone(), value: key, lease, ..Default::default() };
        let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
        let txn = TxnRequest { compare: vec![is_new], success, failure: Vec::new() };
        if let Ok(Ok(response)) = timeout(WRITE_TIMEOUT, client.kv.txn(txn)).await {
            let revision = response.into_inner().header.unwrap_or_default().revision;
            acknowledged.lock().expect("no panic").push((name, revision));
        }
    }
}

/// etcd logs the certificate's name with each entry, even without authentication.
fn with_certificate(cluster: &Cluster, member: usize) -> Client {
    let mut flags = cluster.members[member].flags.iter();
    let url = flags.find_map(|flag| flag.strip_prefix("--advertise-client-urls="));
    let urls = [url.expect("a secured member").to_owned()];
    let [certificate, key, ca] =
        ["root.crt", "root.key", "ca.crt"].map(|name| cluster.root().join("pki").join(name));
    let pair = Some(PairFiles { certificate, key });
    let settings = Settings { pair, trusted_ca: Some(ca), ..Settings::default() };
    let dialer =
        Dialer::new(Arc::new(Connector::new(&settings).expect("certificates"))).for_clients();
    let endpoint = Endpoint::from_shared(urls[0].replace("https:", "http:")).expect("a URL");
    Client::over(endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
        let (dialer, urls) = (dialer.clone(), urls.clone());
        async move { dialer.dial(&urls).await.map(TokioIo::new) }
    })))
}
