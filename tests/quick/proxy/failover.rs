//! Members that restart, hang, lose their quorum or are learners, and connections that break.

use super::*;
use rusd::pb::v3electionpb::LeaderRequest;
use rusd_testkit::relay::Relay;
use std::sync::Arc;
use tokio::net::TcpStream;
use tonic::Code;

/// A response with these bytes breaks a link that is armed.
const MARKER: &str = "<cut>";

/// A proxy that reaches member 0 through a relay.
async fn relayed_proxy(cluster: &Cluster) -> (Arc<Relay>, Proxy) {
    let link = Relay::start(cluster.members[0].client_port).await;
    let proxy = Proxy::start_for(cluster, std::slice::from_ref(&link.address), &[]).await;
    (link, proxy)
}

/// A keep-alive stream of a new lease.
struct Renewals {
    id: i64,
    requests: mpsc::UnboundedSender<LeaseKeepAliveRequest>,
    responses: Streaming<LeaseKeepAliveResponse>,
}

impl Renewals {
    async fn open(proxy: &Proxy, id: i64) -> Self {
        let mut leases = proxy.client().lease;
        leases.lease_grant(LeaseGrantRequest { ttl: 600, id }).await.expect("a lease");
        let (requests, queued) = mpsc::unbounded();
        requests.unbounded_send(LeaseKeepAliveRequest { id }).expect("the stream is open");
        let mut responses = leases.lease_keep_alive(queued).await.expect("a stream").into_inner();
        receive(&mut responses).await.expect("a renewal");
        Self { id, requests, responses }
    }

    /// Renews the lease and one that does not exist, so that a repeated response would show.
    async fn renew(&mut self) {
        for id in [self.id, 999] {
            self.requests.unbounded_send(LeaseKeepAliveRequest { id }).expect("the stream is open");
        }
        for expected in [(self.id, 600), (999, 0)] {
            let response = receive(&mut self.responses).await.expect("a renewal");
            assert_eq!((response.id, response.ttl), expected);
        }
    }
}

#[tokio::test]
async fn watches_and_keep_alives_survive_a_rolling_restart_under_writes() {
    let mut cluster = Cluster::running(3, &[]).await;
    let proxy = Proxy::start(&cluster, &[]).await;
    let mut renewals = Renewals::open(&proxy, 1).await;
    let client = proxy.client();
    let writer = tokio::spawn(async move {
        loop {
            // Every revision is a put of this key, whatever the outcome.
            let _ = client.put("k", "v").await;
        }
    });
    let mut watches = Vec::new();
    for member in 0..3 {
        for start_revision in [0, 0, 2] {
            let mut watch = WatchStream::open(&proxy, &[]).await;
            let created = watch.create(WatchCreateRequest { start_revision, ..key("k") }).await;
            watches.push((watch, if start_revision == 0 { revision(&created) + 1 } else { 2 }));
        }
        if member == 1 {
            cluster.terminate(member).await;
        } else {
            cluster.kill(member);
        }
        renewals.renew().await;
        cluster.start(member);
        cluster.wait_ready(member).await;
    }
    wait_watchers(&cluster, 1).await;
    writer.abort();
    let client = proxy.client();
    let last = eventually("a write", || async { client.put("k", "v").await.ok() }).await;
    for (mut watch, mut next) in watches {
        while next <= last {
            let response = watch.next().await;
            assert!(!response.events.is_empty(), "{response:?}");
            for revision in revisions(&response) {
                assert_eq!(revision, next);
                next += 1;
            }
        }
    }
    renewals.requests.close_channel();
    assert_eq!(renewals.responses.message().await.expect("a clean end"), None);
}

#[tokio::test]
async fn requests_and_streams_leave_a_hung_member() {
    let mut cluster = Cluster::running(3, &[]).await;
    let proxy = Proxy::start(&cluster, &[]).await;
    proxy.wait_members(3).await;
    // Round-robin gives each member one stream of each kind.
    let mut watches = Vec::new();
    for name in ["a", "b", "c"] {
        watches.push((name, WatchStream::of(&proxy, &[], key(name)).await));
    }
    let mut streams = Vec::new();
    for id in 1..=3 {
        streams.push(Renewals::open(&proxy, id).await);
    }
    let follower = (cluster.wait_leader().await + 1) % 3;
    cluster.stop(follower);
    let client = proxy.client();
    for _ in 0..3 {
        client.kv.clone().range(range("k")).await.expect("the read fails over");
    }
    for renewals in &mut streams {
        renewals.renew().await;
    }
    let started_later = Proxy::start(&cluster, &[]).await;
    for (name, watch) in &mut watches {
        let written = [put(&client, name).await, put(&started_later.client(), name).await];
        watch.expect_events(written).await;
    }
    cluster.resume(follower);
    proxy.wait_members(3).await;
}

#[tokio::test]
async fn a_learner_is_avoided_until_it_is_promoted() {
    let mut cluster = Cluster::running(1, &[]).await;
    let learner = cluster.add(&["--initial-cluster-state=existing"]);
    cluster.initial_cluster = cluster.peers();
    let peer_ur_ls = vec![cluster.members[learner].peer_url()];
    let add = MemberAddRequest { peer_ur_ls, is_learner: true };
    let members = direct(&cluster, 0).cluster;
    let id = eventually("a learner", || async {
        Some(members.clone().member_add(add.clone()).await.ok()?.into_inner().member?.id)
    })
    .await;
    cluster.start(learner);
    cluster.wait_ready(learner).await;
    let proxy = Proxy::start(&cluster, &[]).await;
    for _ in 0..10 {
        let mut watch = WatchStream::of(&proxy, &[], key("k")).await;
        watch.expect_events([put(&proxy.client(), "k").await]).await;
    }
    eventually("the promotion", || async {
        members.clone().member_promote(MemberPromoteRequest { id }).await.ok()
    })
    .await;
    proxy.wait_members(2).await;
}

#[tokio::test]
async fn only_streams_that_require_a_leader_end_without_one() {
    let mut cluster = Cluster::running(2, &[]).await;
    let proxy = Proxy::start(&cluster, &[]).await;
    proxy.wait_members(2).await;
    let required = [("hasleader", "true")];
    let strict = WatchStream::of(&proxy, &required, key("k")).await;
    let empty = WatchStream::open(&proxy, &required).await;
    let mut patient = WatchStream::of(&proxy, &[], key("k")).await;
    let leader = cluster.wait_leader().await;
    cluster.kill(leader);
    for mut stream in [strict, empty] {
        let status = receive(&mut stream.responses).await.expect_err("the stream ends");
        assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
    }
    let mut client = proxy.client();
    let refused = client.watch.watch(with(&required, futures::stream::pending())).await;
    assert_eq!(refused.expect_err("no stream opens").message(), "etcdserver: no leader");
    let serializable = RangeRequest { serializable: true, ..range("k") };
    client.kv.range(serializable).await.expect("it needs no leader");
    cluster.start(leader);
    cluster.wait_ready(leader).await;
    patient.expect_events([put(&client, "k").await]).await;
}

#[tokio::test]
async fn a_watch_resumes_with_its_token_or_ends_once_a_login_is_possible() -> Result<(), Status> {
    let mut cluster = Cluster::prepare(2, &["--bcrypt-cost=4"]);
    let secret = cluster.root().join("secret");
    std::fs::write(&secret, "s".repeat(32))?;
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.display());
    for member in &mut cluster.members {
        member.flags.push(jwt.clone());
    }
    cluster.start_all();
    cluster.wait_all().await;
    let (link, proxy) = relayed_proxy(&cluster).await;
    let mut anonymous = WatchStream::of(&proxy, &[], key("k")).await;
    let tokens = enable_auth(&proxy).await?;
    let root = [("token", tokens[0].as_str())];
    let mut authorized = WatchStream::of(&proxy, &root, key("k")).await;
    link.is_up.send_replace(false);
    wait_watchers(&cluster, 0).await;
    cluster.kill(1);
    link.is_up.send_replace(true);
    authorized.progress().await;
    authorized.progress().await;
    let early = futures::FutureExt::now_or_never(anonymous.responses.message());
    assert!(early.is_none(), "{early:?}");

    cluster.start(1);
    let status = receive(&mut anonymous.responses).await.expect_err("the stream ends");
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(status.message(), "etcdserver: user name is empty");
    let write = PutRequest { key: "k".into(), ..Default::default() };
    proxy.client().kv.put(with(&root, write)).await?;
    authorized.expect_events([2]).await;
    Ok(())
}

#[tokio::test]
async fn a_lost_response_repeats_a_read_but_never_a_write() {
    let cluster = Cluster::running(1, &[]).await;
    let (link, proxy) = relayed_proxy(&cluster).await;
    let mut client = proxy.client();
    put(&client, MARKER).await;
    link.responses.cut_at(MARKER);
    let write = PutRequest { key: MARKER.into(), prev_kv: true, ..Default::default() };
    let status = client.kv.put(write).await.expect_err("the outcome is unknown");
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    link.responses.cut_at(MARKER);
    let read = client.kv.range(range(MARKER)).await.expect("the read is repeated");
    assert!(!link.responses.is_armed());
    assert_eq!(read.into_inner().kvs[0].version, 2);
}

#[tokio::test]
async fn a_failure_between_fragments_repeats_none() {
    let cluster = Cluster::running(1, &["--max-request-bytes=500000"]).await;
    let (link, proxy) = relayed_proxy(&cluster).await;
    let mut client = direct(&cluster, 0);
    let keys = ["k1", "k2", "k3", "k4", "k5"];
    for key in keys {
        let filler = if key == "k5" { MARKER } else { "value" };
        client.put(key, filler.repeat(80_000)).await.expect("the put succeeds");
    }
    // A resumed watch reads its last revision again, and an event there would shift the fragments.
    put(&client, "other").await;
    let whole = WatchCreateRequest { range_end: "l".into(), prev_kv: true, ..key("k") };
    let fragmented = WatchCreateRequest { fragment: true, ..whole.clone() };
    let mut watch = WatchStream::of(&proxy, &[], fragmented).await;
    link.responses.cut_at(MARKER);
    let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    client.kv.delete_range(delete).await.expect("the delete succeeds");
    let mut deleted = Vec::new();
    for expected in [(2, true), (2, true), (1, false)] {
        let response = watch.next().await;
        assert_eq!((response.events.len(), response.fragment), expected);
        deleted.extend(response.events.into_iter().flat_map(|event| event.kv).map(|kv| kv.key));
    }
    assert_eq!(deleted, keys);
    assert!(!link.responses.is_armed());
    let start_revision = watch.progress().await;
    let whole = WatchCreateRequest { start_revision, ..whole };
    assert_eq!(WatchStream::of(&proxy, &[], whole).await.next().await.events.len(), 5);
}

#[tokio::test]
async fn a_resumed_watch_is_compacted_only_if_it_misses_a_revision() {
    let cluster = Cluster::running(1, &[]).await;
    let (link, proxy) = relayed_proxy(&cluster).await;
    let client = direct(&cluster, 0);
    let mut watch = WatchStream::of(&proxy, &[], key("k")).await;
    let written = put(&client, "k").await;
    watch.expect_events([written]).await;
    link.is_up.send_replace(false);
    wait_watchers(&cluster, 0).await;
    link.is_up.send_replace(true);
    assert_eq!(watch.progress().await, written);

    link.is_up.send_replace(false);
    let written = put(&client, "k").await;
    compact(&client, written).await;
    link.is_up.send_replace(true);
    watch.expect_events([written]).await;

    link.is_up.send_replace(false);
    put(&client, "k").await;
    let written = put(&client, "k").await;
    compact(&client, written).await;
    link.is_up.send_replace(true);
    let last = watch.next().await;
    assert_eq!((last.created, last.canceled, last.compact_revision), (false, true, written));
}

#[tokio::test]
async fn an_idle_watch_resumes_after_a_compaction() {
    const SENT: &str = "grpc_server_msg_sent_total{grpc_method=\"Watch\",\
                        grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}";
    let mut cluster = Cluster::running(1, &[]).await;
    let proxy = Proxy::start(&cluster, &[]).await;
    let client = proxy.client();
    let mut watch = WatchStream::of(&proxy, &[], key("k")).await;
    put(&client, "other").await;
    let written = put(&client, "other").await;
    let before = cluster.metric(0, SENT).await;
    eventually("a progress notification for the proxy", || async {
        (cluster.metric(0, SENT).await > before).then_some(())
    })
    .await;
    compact(&client, written).await;
    cluster.kill(0);
    cluster.start(0);
    cluster.wait_ready(0).await;
    watch.expect_events([put(&client, "k").await]).await;
}

#[tokio::test]
async fn an_observer_sees_each_leader_of_an_outage_once() {
    let cluster = Cluster::running(1, &[]).await;
    let (link, proxy) = relayed_proxy(&cluster).await;
    let client = direct(&cluster, 0);
    let resign = async |key: &'static str| {
        let delete = DeleteRangeRequest { key: key.into(), ..Default::default() };
        client.kv.clone().delete_range(delete).await.expect("the delete succeeds");
    };
    let first = put(&client, "e/c").await;
    let opened = proxy.client().election.observe(LeaderRequest { name: "e".into() }).await;
    let mut leaders = opened.expect("the stream opens").into_inner();
    let mut next = async || {
        let response = receive(&mut leaders).await.expect("the stream continues");
        response.kv.expect("a leader").mod_revision
    };
    assert_eq!(next().await, first);

    link.is_up.send_replace(false);
    let second = put(&client, "e/b").await;
    let third = put(&client, "e/a").await;
    let proclaimed = put(&client, "e/c").await;
    for key in ["e/c", "e/b", "e/a"] {
        resign(key).await;
    }
    let fourth = put(&client, "e/d").await;
    link.is_up.send_replace(true);
    for expected in [proclaimed, second, third, fourth] {
        assert_eq!(next().await, expected);
    }

    link.is_up.send_replace(false);
    let compacted = put(&client, "e/d").await;
    compact(&client, put(&client, "other").await).await;
    link.is_up.send_replace(true);
    assert_eq!(next().await, compacted);
}

#[tokio::test]
async fn a_gateway_retries_its_last_member_at_once() {
    let mut cluster = Cluster::prepare(1, &[]);
    let port = ports::free();
    let mut command = command("gateway", port, &cluster.endpoints());
    command.arg("--retry-delay=1h");
    let mut gateway = Process::spawn(command, &cluster.root().join("gateway.log"));
    gateway.wait_line("ready to proxy client requests").await;
    let _connection = TcpStream::connect(("127.0.0.1", port)).await.expect("it accepts");
    gateway.wait_line("deactivated endpoint").await;
    cluster.start(0);
    cluster.wait_ready(0).await;
    put(&Client::long_timeout(&format!("http://127.0.0.1:{port}")), "k").await;
}

fn range(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..Default::default() }
}
