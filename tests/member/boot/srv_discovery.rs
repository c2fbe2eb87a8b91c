//! DNS SRV discovery. Each scenario runs against both rusd and a real etcd.

use crate::boot::dns::{Dns, Record};
use crate::security::certificates::Authority;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{self, TEST_TIMEOUT, eventually};
use std::path::{Path, PathBuf};

/// The rusd binary, and etcd's if installed.
pub fn binaries() -> Vec<PathBuf> {
    let etcd = rusd_testkit::find_tool("etcd");
    if etcd.is_none() {
        rusd_testkit::skipped("discovery with etcd itself", "tools/bin/etcd is missing");
    }
    [Some(rusd_testkit::rusd()), etcd].into_iter().flatten().collect()
}

/// Three members at `SCHEME://mN.rusd.test:PORT`, and a DNS server that knows them.
fn prepare(program: &Path, scheme: &str, service: &str, flags: &[&str]) -> Option<(Cluster, Dns)> {
    let mut cluster = Cluster::prepare(3, flags);
    let mut zone = Vec::new();
    for member in &cluster.members {
        let host = format!("{}.rusd.test", member.name);
        zone.push((
            format!("_{service}._tcp.rusd.test"),
            Record::Srv(member.peer_port, host.clone()),
        ));
        zone.push((host, Record::Localhost));
    }
    let dns = Dns::start(zone)?;
    cluster.initial_cluster = String::new();
    for member in &mut cluster.members {
        member.binary = program.into();
        member.prefix = dns.prefix();
        let (name, port) = (&member.name, member.peer_port);
        member.flags.extend([
            format!("--listen-peer-urls={scheme}://127.0.0.1:{port}"),
            format!("--initial-advertise-peer-urls={scheme}://{name}.rusd.test:{port}"),
        ]);
    }
    Some((cluster, dns))
}

/// The expected `member list` lines. The ids equal those of the equivalent `--initial-cluster`.
fn expected(cluster: &Cluster, scheme: &str) -> Vec<String> {
    let line = |member: &rusd_testkit::cluster::Member| {
        let url = format!("{scheme}://{}.rusd.test:{}", member.name, member.peer_port);
        let id = rusd::identity::member_id(std::slice::from_ref(&url), "etcd-cluster", None);
        format!("{id:x}, started, {}, {url}, {}, false", member.name, member.client_url())
    };
    let mut lines: Vec<String> = cluster.members.iter().map(line).collect();
    lines.sort();
    lines
}

/// Retries etcdctl until it succeeds, since the leader may change.
async fn etcdctl_stdout(cluster: &Cluster, arguments: &[&str]) -> String {
    eventually("an answer", || async {
        Some(cluster.etcdctl(arguments)).filter(|ended| ended.code == Some(0))
    })
    .await
    .stdout
}

async fn listed(cluster: &Cluster) -> Vec<String> {
    let mut lines: Vec<String> =
        etcdctl_stdout(cluster, &["member", "list"]).await.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_find_each_other_in_a_domain() {
    for program in binaries() {
        let flags = ["--discovery-srv=rusd.test", "--discovery-srv-name=two"];
        let Some((mut cluster, _dns)) = prepare(&program, "http", "etcd-server-two", &flags) else {
            return;
        };
        cluster.start_all();
        cluster.wait_all().await;
        assert_eq!(listed(&cluster).await, expected(&cluster, "http"), "{}", program.display());
        etcdctl_stdout(&cluster, &["put", "k", "v"]).await;
        // The membership is in the data dir, so a restart doesn't query DNS.
        cluster.terminate(0).await;
        cluster.members[0].flags.push("--discovery-srv=gone.test".into());
        cluster.start(0);
        cluster.wait_ready(0).await;
        assert_eq!(etcdctl_stdout(&cluster, &["get", "k", "--print-value-only"]).await, "v\n");
    }
}

/// Without a CA file, members use the system trust store, so certificates must be valid for the
/// discovery domain.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_for_the_domain_are_enough() {
    for program in binaries() {
        let Some((mut cluster, _dns)) =
            prepare(&program, "https", "etcd-server-ssl", &["--discovery-srv=rusd.test"])
        else {
            return;
        };
        let authority = Authority::new(cluster.root());
        authority.sign_for("member", "member", &["rusd.test"]);
        for member in &mut cluster.members {
            let pair = [("peer-cert-file", "member.crt"), ("peer-key-file", "member.key")];
            member
                .flags
                .extend(pair.map(|(flag, file)| format!("--{flag}={}", authority.path(file))));
            member.environment.push(("SSL_CERT_FILE".into(), authority.path("ca.crt")));
        }
        cluster.start_all();
        cluster.wait_all().await;
        assert_eq!(listed(&cluster).await, expected(&cluster, "https"), "{}", program.display());
    }
}

/// The error in the last line that has one.
pub fn last_error(ended: &RunOutput) -> String {
    let lines = ended
        .stderr
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    lines
        .filter_map(|line| line["error"].as_str().map(str::to_owned))
        .next_back()
        .unwrap_or_default()
}

#[test]
fn bad_srv_records_give_etcds_errors() {
    let (ours, other) = (rusd_testkit::ports::free(), rusd_testkit::ports::free());
    let server = |port: u16, host: &str| Record::Srv(port, host.into());
    let zone = [
        ("us.test", Record::Localhost),
        ("_etcd-server._tcp.others.test", server(other, "us.test")),
        ("_etcd-server-ssl._tcp.secure.test", server(ours, "us.test")),
        // An unusable record is skipped. If all are, the error is that of the last one.
        ("_etcd-server._tcp.others.test", server(other, "nobody.test")),
        ("_etcd-server._tcp.lost.test", server(other, "gone.test")),
        ("_etcd-server._tcp.lost.test", server(ours, "nobody.test")),
        ("_etcd-server._tcp.sick.test", Record::ServFail),
    ];
    let Some(dns) = Dns::start(zone.map(|(name, record)| (name.to_owned(), record)).to_vec())
    else {
        return;
    };
    let none = |service: &str, domain: &str, why: &str| {
        format!(
            "error querying DNS SRV records for _{service} lookup {domain} on {}: {why}",
            dns.address
        )
    };
    let no_host = "no such host";
    let no_ssl =
        |domain: &str| none("etcd-server-ssl", &format!("_etcd-server-ssl._tcp.{domain}"), no_host);
    let mismatch = format!(
        "error querying DNS SRV records for _etcd-server-ssl bootstrap at \
         https://us.test:{ours} from DNS for etcd-server-ssl has scheme mismatch with expected \
         peer http://us.test:{ours}"
    );
    for (domain, host, error) in [
        ("others.test", "us.test", "cannot find local etcd member \"x\" in SRV records".into()),
        (
            "secure.test",
            "us.test",
            format!(
                "{mismatch}\n{}",
                none("etcd-server", "_etcd-server._tcp.secure.test", no_host)
            ),
        ),
        (
            "none.test",
            "us.test",
            format!(
                "{}\n{}",
                no_ssl("none.test"),
                none("etcd-server", "_etcd-server._tcp.none.test", no_host)
            ),
        ),
        (
            "lost.test",
            "us.test",
            format!("{}\n{}", no_ssl("lost.test"), none("etcd-server", "nobody.test.", no_host)),
        ),
        (
            "sick.test",
            "us.test",
            format!(
                "{}\n{}",
                no_ssl("sick.test"),
                none("etcd-server", "_etcd-server._tcp.sick.test", "server misbehaving")
            ),
        ),
        (
            "others.test",
            "nobody.test",
            vec![format!("lookup nobody.test on {}: {no_host}", dns.address); 2].join("\n"),
        ),
    ] {
        for program in binaries() {
            let directory = tempfile::tempdir().expect("a directory");
            let mut command = dns.command(&program);
            command.current_dir(&directory).args([
                "--name=x",
                "--listen-client-urls=http://127.0.0.1:0",
                "--advertise-client-urls=http://a:1",
            ]);
            command.args([
                format!("--listen-peer-urls=http://127.0.0.1:{ours}"),
                format!("--discovery-srv={domain}"),
            ]);
            command.arg(format!("--initial-advertise-peer-urls=http://{host}:{ours}"));
            let ended = run(command, TEST_TIMEOUT);
            let expected = format!("error setting up initial cluster: {error}");
            assert_eq!(
                (ended.code, last_error(&ended)),
                (Some(1), expected),
                "{} {domain} {host}",
                program.display()
            );
            assert_eq!(ended.line("discovery failed")["level"], "fatal");
        }
    }
}
