//! Startup progress messages: a member that can't serve yet logs each peer it waits for, with its
//! address and the result of probing it.

use rusd_testkit::client::{Client, http_request};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, eventually, ports, rusd, tool};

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

/// A takeover waits before the store is open, and a restarted member after that.
#[tokio::test]
async fn probes_get_responses_while_requests_wait() {
    for first_program in [tool("etcd"), rusd()] {
        let mut cluster = Cluster::prepare(3, &[]);
        let metrics_url = format!("http://127.0.0.1:{}", ports::free());
        cluster.members[0].flags.push(format!("--listen-metrics-urls={metrics_url}"));
        for member in &mut cluster.members {
            member.binary = first_program.clone();
        }
        cluster.start_all();
        cluster.wait_all().await;
        for member in 0..3 {
            cluster.kill(member);
            cluster.members[member].binary = rusd();
        }
        cluster.start(0);
        let client_url = cluster.members[0].client_url();
        for url in [&client_url, &metrics_url] {
            let get = async |path| {
                let response = http_request(url, "GET", path, "");
                tokio::time::timeout(TEST_TIMEOUT, response).await.expect(path)
            };
            assert_eq!(eventually("/livez", || get("/livez")).await, (200, "ok\n".into()));
            assert_eq!(eventually("/health", || get("/health?serializable=true")).await.0, 200);
            let explains = |(code, text): &(u16, String)| *code == 503 && text.contains("voters");
            eventually("the reason", || async { get("/readyz").await.filter(explains) }).await;
        }
        let mut command = std::process::Command::new(rusd());
        command.args(["status", "--endpoints", &client_url]);
        let status = run(command, TEST_TIMEOUT);
        assert!(status.stdout.contains("runs, but is still starting: waiting"), "{status:?}");
        // These connect while the member waits, and get their responses from the real server.
        let client = Client::long_timeout(&client_url);
        let version = http_request(&client_url, "GET", "/version", "");
        let (status, version, ()) = tokio::join!(client.status(), version, async {
            // The port accepts connections in order.
            http_request(&client_url, "GET", "/livez", "").await.expect("a response");
            cluster.start(1);
        });
        assert!(status.is_ok() && version.is_some_and(|(code, _)| code == 200), "{status:?}");
    }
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
