//! Startup progress messages: a member that can't serve yet logs each peer it waits for, with its
//! address and the result of probing it.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::{eventually, ports, tool};

/// Waits for a log message that starts with `begin` and satisfies `fits`. Returns the last one.
async fn wait_logged(
    cluster: &Cluster,
    member: usize,
    begin: &str,
    fits: impl Fn(&str) -> bool,
) -> String {
    eventually(begin, || async {
        let log = cluster.log(member);
        let lines =
            log.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let texts = lines.filter_map(|line| line["msg"].as_str().map(str::to_owned));
        texts.filter(|text| text.starts_with(begin) && fits(text)).last()
    })
    .await
}

#[tokio::test]
async fn the_first_initial_member_names_the_others() {
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.start(1);
    let text =
        wait_logged(&cluster, 1, "waiting for a quorum: 1 of 3 voters reachable, 2 needed", |_| {
            true
        })
        .await;
    for other in [0, 2] {
        let named =
            format!("m{other} at {}: connection refused", cluster.members[other].peer_url());
        assert!(text.contains(&named), "{named:?} in {text}");
    }
    cluster.start(0);
    cluster.wait_ready(1).await;
}

#[tokio::test]
async fn a_restarted_member_without_a_leader_names_the_others() {
    let mut cluster = Cluster::running(3, &[]).await;
    for member in 0..3 {
        assert!(cluster.terminate(member).await.success());
    }
    cluster.start(2);
    let text = wait_logged(&cluster, 2, "waiting for a quorum: 1 of 3 voters", |_| true).await;
    assert!(text.contains("m0 at ") && text.contains("m1 at "), "{text}");
    cluster.start(0);
    cluster.wait_ready(2).await;
}

/// Each peer URL points at something other than the expected member.
#[tokio::test]
async fn whatever_is_found_instead_of_a_member_is_named() {
    let mut etcd = Cluster::prepare(1, &[]);
    etcd.members[0].binary = tool("etcd");
    etcd.start_all();
    etcd.wait_all().await;
    let other = Cluster::running(1, &["--initial-cluster-token=other"]).await;
    let unused_url = format!("http://127.0.0.1:{}", ports::free());
    let without_tls = other.members[0].peer_url().replace("http:", "https:");
    let others = [
        ("etcd", etcd.members[0].peer_url(), "the peer is etcd"),
        ("other", other.members[0].peer_url(), "it belongs to another cluster"),
        (
            "client-port",
            other.members[0].client_url(),
            "the service at this URL is not a cluster member",
        ),
        ("without-tls", without_tls, "it does not use TLS, but its URL is https"),
        ("down", unused_url, "connection refused"),
    ];
    let mut cluster = Cluster::prepare(1, &[]);
    let named = others.iter().map(|(name, url, _)| format!("{name}={url}"));
    cluster.initial_cluster = named.chain([cluster.peers()]).collect::<Vec<_>>().join(",");
    cluster.start(0);
    let text =
        wait_logged(&cluster, 0, "waiting for a quorum: 1 of 6 voters reachable, 4 needed", |_| {
            true
        })
        .await;
    for (name, url, reason) in others {
        assert!(text.contains(&format!("{name} at {url}: {reason}")), "{name} in {text}");
    }
}
