//! Where standbys meet the other features: joins, restores, backups, clients and proxies. The
//! members reach each other through relays, so that a test can cut the link between the sites.

mod clients;
mod recovery;

use rusd_testkit::client::{Client, http_request};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{QUICK, members, newcomer, retry};
use rusd_testkit::process::run;
use rusd_testkit::relay::Relay;
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use std::process::Command;
use std::sync::Arc;

/// The voter m0, and its standbys.
struct Sites {
    cluster: Cluster,
    /// In front of each member's peer port.
    relays: Vec<Arc<Relay>>,
}

impl Sites {
    /// The standbys have the key `k`.
    async fn start(standbys: usize, flags: &[&str]) -> Self {
        let flags = [&QUICK, flags].concat();
        let mut sites = Self { cluster: Cluster::prepare(1, &flags), relays: Vec::new() };
        let mut entries = Vec::new();
        for member in 0..=standbys {
            if member > 0 {
                newcomer(&mut sites.cluster, &flags);
            }
            let relay = Relay::start(sites.cluster.members[member].peer_port).await;
            let url = format!("http://{}", relay.address);
            sites.relays.push(relay);
            if member > 0 {
                sites.run(&[0], &format!("add m{member} --standby --wait=false --peer-urls={url}"));
            }
            sites.cluster.members[member]
                .flags
                .push(format!("--initial-advertise-peer-urls={url}"));
            entries.push(format!("m{member}={url}"));
            sites.cluster.initial_cluster = entries.join(",");
            sites.cluster.start(member);
            sites.cluster.wait_ready(member).await;
        }
        sites.replicate("first", 1..=standbys).await;
        sites
    }

    fn client(&self, member: usize) -> Client {
        Client::long_timeout(&self.cluster.members[member].client_url())
    }

    fn endpoints(&self, members: &[usize]) -> String {
        Vec::from_iter(members.iter().map(|it| self.cluster.members[*it].client_url())).join(",")
    }

    /// Runs a command of rusd that must succeed, and returns its output.
    #[track_caller]
    fn run(&self, members: &[usize], line: &str) -> String {
        let mut command = Command::new(rusd());
        command.args(line.split(' ')).arg(format!("--endpoints={}", self.endpoints(members)));
        let done = tokio::task::block_in_place(|| run(command, TEST_TIMEOUT));
        assert_eq!(done.code, Some(0), "{line}: {done:#?}");
        done.stdout
    }

    async fn put(&self, member: usize, key: &str, value: &str) -> i64 {
        retry("a put", || async { self.client(member).put(key, value).await }).await
    }

    /// Puts `k` at m0, and waits until these members have it.
    async fn replicate(&self, value: &str, to: impl IntoIterator<Item = usize>) {
        self.put(0, "k", value).await;
        for member in to {
            retry("a read", || async { self.client(member).get("k").await }).await;
        }
    }

    /// One step of a switch, through m0.
    async fn set_role(&self, member: usize, is_standby: bool) {
        let listed = members(&self.client(0)).await.expect("a list");
        let id = listed.iter().find(|it| it.name == format!("m{member}")).expect("a member").id;
        let url = self.endpoints(&[0]);
        let body = format!(r#"{{"id": "{id}", "is_standby": {is_standby}}}"#);
        let change = || http_request(&url, "POST", "/v3/rusd/sites/set-role", &body);
        eventually("the new role", || async { change().await.filter(|it| it.0 == 200) }).await;
    }

    /// Cuts or restores the links between all members.
    fn set_links(&self, is_up: bool) {
        self.relays.iter().for_each(|relay| _ = relay.is_up.send_replace(is_up));
    }

    /// Waits until a member answers without voters.
    async fn wait_serving(&self, member: usize) {
        eventually("its ports", || async { self.cluster.client(member).status().await.ok() }).await;
    }
}
