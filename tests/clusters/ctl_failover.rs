//! Endpoint failover in the built-in etcdctl, also with `--user`. All endpoints are proxies to one
//! member, so the test controls which one the client uses.

use crate::bridge::Bridge;
use crate::metrics::value;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::Process;
use rusd_testkit::{eventually, ports, rusd};
use std::process::Command;
use tokio::net::TcpListener;

const USER: &str = "--user=root:pw";

/// A member with authentication, and three endpoints of which only the first is open.
struct Endpoints {
    cluster: Cluster,
    ports: [u16; 3],
    open: Bridge,
}

impl Endpoints {
    async fn new() -> Self {
        let cluster = Cluster::running(1, &["--bcrypt-cost=4"]).await;
        let ports = [ports::free(), ports::free(), ports::free()];
        let endpoints = Self {
            open: Bridge::open(ports[0], cluster.members[0].client_port).await,
            ports,
            cluster,
        };
        for args in ["user add root:pw", "user grant-role root root", "auth enable"] {
            endpoints.direct(args);
        }
        endpoints
    }

    /// Runs the real etcdctl against the member itself.
    fn direct(&self, args: &str) -> String {
        let ended = self.cluster.etcdctl(
            &[USER, "--dial-timeout=20s"].into_iter().chain(args.split(' ')).collect::<Vec<_>>(),
        );
        assert_eq!(ended.code, Some(0), "{args}: {}", ended.stderr);
        ended.stdout
    }

    /// Starts a shell script in which `$CTL` is the built-in etcdctl with all endpoints.
    fn spawn(&self, script: &str) -> Process {
        let endpoints = self.ports.map(|port| format!("127.0.0.1:{port}")).join(",");
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(self.cluster.root());
        command.env(
            "CTL",
            format!("{} ctl --endpoints={endpoints} {USER} --dial-timeout=3s", rusd().display()),
        );
        Process::spawn(command, &self.cluster.root().join("ctl.log"))
    }

    /// Closes the first endpoint and opens the last.
    async fn fail_over(&mut self) {
        self.open = Bridge::open(self.ports[2], self.cluster.members[0].client_port).await;
    }
}

async fn prints(process: &Process, text: &str) {
    eventually(text, || async { process.log().contains(text).then_some(()) }).await;
}

/// Waits until the member has renewed leases `count` more times.
async fn renewals(cluster: &Cluster, count: f64) {
    let total = || value(cluster, 0, "etcd_debugging_lease_renewed_total");
    let before = total().await.expect("the metric");
    eventually("renewals of the lease", || async {
        total().await.filter(|now| *now >= before + count)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_outlives_its_endpoint() {
    let mut endpoints = Endpoints::new().await;
    let mut lock = endpoints.spawn(
        "touch hold; exec $CTL lock --ttl=6 job -- sh -c 'echo locked; while [ -e hold ]; do \
         sleep 0.1; done'",
    );
    prints(&lock, "locked").await;
    renewals(&endpoints.cluster, 1.0).await;
    endpoints.fail_over().await;
    // One renewal may still be under way.
    renewals(&endpoints.cluster, 2.0).await;
    assert!(endpoints.direct("get --prefix job/").starts_with("job/"));
    std::fs::remove_file(endpoints.cluster.root().join("hold")).expect("the script made it");
    assert!(lock.wait().await.success(), "{}", lock.log());
    assert_eq!(endpoints.direct("get --prefix job/"), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_passes_an_endpoint_that_answers_no_login() {
    let mut endpoints = Endpoints::new().await;
    endpoints.direct("put key before");
    let watch = endpoints.spawn("exec $CTL watch key --rev=1");
    prints(&watch, "before").await;
    let _silent =
        TcpListener::bind(("127.0.0.1", endpoints.ports[1])).await.expect("a reserved port");
    endpoints.fail_over().await;
    endpoints.direct("put key after");
    prints(&watch, "after").await;
}

/// A write is never retried, unless its connection was already closed, in which case it was never
/// sent.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_after_the_loss_of_its_endpoint_goes_to_another() {
    let mut endpoints = Endpoints::new().await;
    let mut txn = endpoints.spawn("mkfifo input; exec $CTL txn --interactive <>input");
    prints(&txn, "compares").await;
    let connected = txn.open_files();
    endpoints.fail_over().await;
    eventually("the client closes its socket", || async {
        (txn.open_files() < connected).then_some(())
    })
    .await;
    std::fs::write(endpoints.cluster.root().join("input"), "\nput key value\n\n\n")
        .expect("the client reads it");
    assert!(txn.wait().await.success(), "{}", txn.log());
    assert_eq!(endpoints.direct("get key"), "key\nvalue\n");
}
