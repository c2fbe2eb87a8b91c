//! Lock and Campaign when calls are cancelled, repeated or delayed, and reads from a member that
//! lags. `tests/sim/locks.rs` does the same at random, under faults.

use crate::bridge::{self, Bridge};
use crate::logins::{enable_auth, log_in, with_token};
use rusd::pb::etcdserverpb as pb;
use rusd::pb::mvccpb::KeyValue;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::contender::{Held, SERVICES, Service};
use rusd_testkit::eventually;
use rusd_testkit::operator::CALM;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::{Code, Request, Status};

/// The deadline of a call that cannot finish.
const DEADLINE: Duration = Duration::from_millis(300);

/// One service on one member. Leases 1 to 3 exist.
struct Queue {
    service: Service,
    client: Client,
    token: String,
}

impl Queue {
    async fn on(cluster: &Cluster, member: usize, service: Service) -> Self {
        let mut client = Client::long_timeout(&cluster.members[member].client_url());
        for id in 1..=3 {
            let granted = client.lease.lease_grant(pb::LeaseGrantRequest { ttl: 3600, id }).await;
            assert!(granted.err().is_none_or(|status| status.code() == Code::FailedPrecondition));
        }
        Self { service, client, token: String::new() }
    }

    fn call(&self, lease: i64) -> JoinHandle<Result<Held, Status>> {
        tokio::spawn(self.service.acquire(self.client.clone(), with_token(&self.token, lease)))
    }

    async fn hold(&self, lease: i64) -> Held {
        self.call(lease).await.expect("no panic").expect("it is acquired")
    }

    async fn release(&self, held: Held) {
        self.service.release(self.client.clone(), held).await.expect("it is released");
    }

    async fn keys(&self) -> Vec<KeyValue> {
        let key = format!("{}/", self.service.name()).into();
        let range_end = format!("{}0", self.service.name()).into();
        let range =
            with_token(&self.token, pb::RangeRequest { key, range_end, ..Default::default() });
        self.client.kv.clone().range(range).await.expect("a range").into_inner().kvs
    }

    /// Waits until the keys, ordered by lease, have these versions.
    async fn wait_versions(&self, versions: &[i64]) {
        eventually(&format!("{:?} keys with versions {versions:?}", self.service), || async {
            self.keys().await.iter().map(|kv| &kv.version).eq(versions).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_call_survives_the_cancellation_of_another_with_its_lease() {
    let cluster = Cluster::running(1, &[]).await;
    for service in SERVICES {
        let queue = Queue::on(&cluster, 0, service).await;
        // The newer call keeps the key. The older one must create it again.
        for (cancelled, version) in [(0, 2), (1, 1)] {
            let held = queue.hold(1).await;
            let mut calls = vec![queue.call(2)];
            queue.wait_versions(&[1, 1]).await;
            calls.push(queue.call(2));
            queue.wait_versions(&[1, 2]).await;
            calls.remove(cancelled).abort();
            queue.wait_versions(&[1, version]).await;
            queue.release(held).await;
            let held = calls.remove(0).await.expect("no panic").expect("its lease is alive");
            queue.wait_versions(&[version]).await;
            assert!(held.revision >= queue.keys().await[0].mod_revision);
            queue.release(held).await;
        }
    }
}

#[tokio::test]
async fn a_waiter_fails_if_its_lease_ends_or_its_key_is_deleted() {
    let cluster = Cluster::running(1, &[]).await;
    let messages = ["mutex: session is expired", "election: not leader"];
    for (service, message) in SERVICES.into_iter().zip(messages) {
        let mut queue = Queue::on(&cluster, 0, service).await;
        let held = queue.hold(1).await;
        let calls = [queue.call(2), queue.call(3)];
        queue.wait_versions(&[1, 1, 1]).await;
        let key = queue.keys().await.remove(2).key;
        let delete = pb::DeleteRangeRequest { key, ..Default::default() };
        queue.client.kv.delete_range(delete).await.expect("a delete");
        queue.client.lease.lease_revoke(pb::LeaseRevokeRequest { id: 2 }).await.expect("a revoke");
        queue.release(held).await;
        for call in calls {
            assert_eq!(call.await.expect("no panic").expect_err("no key").message(), message);
        }
        assert_eq!(queue.keys().await, []);
    }
}

#[tokio::test]
async fn a_waiter_with_an_invalid_token_leaves_the_queue() {
    for service in SERVICES {
        let cluster = Cluster::running(1, &["--bcrypt-cost=4"]).await;
        let mut queue = Queue::on(&cluster, 0, service).await;
        enable_auth(&cluster);
        queue.token = log_in(&queue.client, "root").await;
        queue.hold(1).await;
        let [cancelled, woken] = [queue.call(2), queue.call(3)];
        queue.wait_versions(&[1, 1, 1]).await;
        let change = pb::AuthUserChangePasswordRequest {
            name: "root".into(),
            password: "pw".into(),
            ..Default::default()
        };
        let change = with_token(&queue.token, change);
        queue.client.auth.user_change_password(change).await.expect("a new password");
        queue.token = log_in(&queue.client, "root").await;
        cancelled.abort();
        let revoke = with_token(&queue.token, pb::LeaseRevokeRequest { id: 1 });
        queue.client.lease.lease_revoke(revoke).await.expect("a revoke");
        woken.await.expect("no panic").expect_err("its token is revoked");
        queue.wait_versions(&[]).await;
    }
}

/// Three members behind bridges. The first one leads, and the second one gets `flags`.
async fn bridged(flags: &[&str]) -> (Cluster, Vec<Bridge>) {
    let mut cluster = Cluster::prepare(3, &CALM);
    cluster.members[1].flags.extend(flags.iter().map(ToString::to_string));
    for member in 0..cluster.len() {
        bridge::disable_tunnels(&mut cluster, member);
    }
    let bridges = bridge::before_all(&mut cluster).await;
    cluster.start_all();
    cluster.wait_all().await;
    cluster.make_leader(0).await;
    (cluster, bridges)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_proposals_of_cancelled_calls_change_no_holder() {
    let (cluster, bridges) = bridged(&[]).await;
    for service in SERVICES {
        let leader = Queue::on(&cluster, 0, service).await;
        let follower = Queue::on(&cluster, 1, service).await;
        let deliver = async || {
            bridges[0].heal();
            follower.client.put("after", "the delayed proposals").await.expect("a put");
        };

        let held = leader.hold(1).await;
        bridges[0].silence();
        drop(timeout(DEADLINE, service.release(follower.client.clone(), held)).await);
        drop(timeout(DEADLINE, service.acquire(follower.client.clone(), Request::new(1))).await);
        let held = leader.hold(1).await;
        // The member has seen both cancellations once it responds on their connection.
        follower.client.status().await.expect("a status");
        deliver().await;
        assert_eq!(leader.keys().await.len(), 1, "{service:?}: the holder keeps its key");

        bridges[0].silence();
        drop(timeout(DEADLINE, service.acquire(follower.client.clone(), Request::new(2))).await);
        leader.release(held).await;
        follower.client.status().await.expect("a status");
        deliver().await;
        leader.wait_versions(&[]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_on_a_member_that_is_cut_off_spares_a_later_holder() {
    let (cluster, bridges) = bridged(&["--election-timeout=1000"]).await;
    let mut calls = Vec::new();
    for service in SERVICES {
        let leader = Queue::on(&cluster, 0, service).await;
        let follower = Queue::on(&cluster, 1, service).await;
        let held = follower.hold(1).await;
        calls.push((leader, Box::pin(service.release(follower.client, held))));
    }
    bridges[0].silence();
    // The clients give up after more than an election timeout, but their calls stay open.
    let releases = futures::future::join_all(calls.iter_mut().map(|(_, release)| release));
    timeout(Duration::from_secs(3), releases).await.expect_err("the leader is out of reach");
    for (leader, _) in &calls {
        leader.hold(1).await;
    }
    bridges[0].heal();
    for (leader, release) in calls {
        release.await.expect_err("the key has been acquired again");
        assert_eq!(leader.keys().await.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_member_serves_a_revision_that_another_has_acknowledged() {
    let (cluster, bridges) = bridged(&[]).await;
    let [leader, follower] = [0, 1].map(|at| Client::long_timeout(&cluster.endpoints()[at]));
    let read_all = async |revision| {
        let range = pb::RangeRequest {
            key: "k".into(),
            revision,
            serializable: true,
            ..Default::default()
        };
        let request = Some(pb::request_op::Request::RequestRange(range.clone()));
        let txn = pb::TxnRequest { success: vec![pb::RequestOp { request }], ..Default::default() };
        let kv = || follower.kv.clone();
        let mut maintenance = follower.maintenance.clone();
        let results = tokio::join!(
            async { kv().range(range.clone()).await.map(drop) },
            async { kv().range_stream(range.clone()).await?.get_mut().message().await.map(drop) },
            async { kv().txn(txn).await.map(drop) },
            async { maintenance.hash_kv(pb::HashKvRequest { revision }).await.map(drop) },
        );
        <[_; 4]>::from(results).map(|result| result.map_err(|status| status.code()))
    };
    bridges[1].shape(DEADLINE * 2, 0);
    let revision = leader.put("k", "v").await.expect("a put");
    assert_eq!(read_all(revision).await, [Ok(()); 4]);
    assert_eq!(read_all(revision + 1).await, [Err(Code::OutOfRange); 4]);
}
