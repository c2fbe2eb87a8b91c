//! TLS files that are replaced while a member runs, and the metrics port that shares them.

use super::certificates::Authority;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, eventually, ports, rusd};
use std::process::Command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reports_a_renewal_that_a_restart_would_not_survive() {
    let mut cluster = Cluster::prepare(1, &[]);
    let authority = Authority::new(cluster.root());
    authority.sign("member");
    authority.sign_for("scraper", "scraper", &["0.0.0.0"]);
    let metrics = format!("https://127.0.0.1:{}", ports::free());
    let member = &mut cluster.members[0];
    member.peer_scheme = "https";
    member.flags.push(format!("--listen-metrics-urls={metrics}"));
    for (flag, file) in [("cert", "member.crt"), ("key", "member.key"), ("trusted-ca", "ca.crt")] {
        let path = authority.path(file);
        member.flags.extend(["", "peer-"].map(|side| format!("--{side}{flag}-file={path}")));
    }
    cluster.initial_cluster = cluster.peers();
    cluster.start_all();
    cluster.wait_all().await;
    let status = || {
        let mut command = Command::new(rusd());
        command.args(["status", "-wjson", "--endpoints", &cluster.members[0].client_url()]);
        run(command, TEST_TIMEOUT).stdout
    };
    let reports = async |text| eventually(text, || async { status().find(text) }).await;
    for (usage, missing) in [(ServerAuth, "clientAuth"), (ClientAuth, "serverAuth")] {
        authority.sign_as("member", "m", &["127.0.0.1"], |it| it.extended_key_usages = vec![usage]);
        reports(missing).await;
    }
    // The last fit certificate still serves, also to a client that names no address of its own.
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--cacert", "ca.crt", "--cert", "scraper.crt", "--key", "scraper.key"]);
    curl.arg(format!("{metrics}/metrics")).current_dir(cluster.root());
    let scraped = run(curl, TEST_TIMEOUT);
    assert!(scraped.stdout.contains("no_server_auth"), "{}", scraped.stderr);
    authority.sign_for("member", "m", &["127.0.0.2"]);
    reports("does not name an advertised host").await;
    std::fs::copy(authority.path("scraper.key"), authority.path("member.key")).expect("a copy");
    reports("the key does not match").await;
    authority.sign("member");
    assert!(!status().contains("were replaced"));
    Authority::new(cluster.root());
    reports("rejects the certificate").await;
}
