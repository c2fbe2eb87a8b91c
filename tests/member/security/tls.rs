//! Peer and client TLS, configured with etcd's flags.

use crate::security::certificates::Authority;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::RunOutput;
use rusd_testkit::values::incompressible;
use rusd_testkit::{eventually, ports};

/// Adds mTLS flags for both ports. The client port also accepts plaintext, which the harness uses.
fn secure(cluster: &mut Cluster, member: usize, authority: &Authority, name: &str) {
    let it = &mut cluster.members[member];
    let (client, peer) =
        (format!("127.0.0.1:{}", it.client_port), format!("127.0.0.1:{}", it.peer_port));
    let [certificate, key, ca] =
        [&format!("{name}.crt"), &format!("{name}.key"), "ca.crt"].map(|name| authority.path(name));
    it.flags.extend([
        format!("--listen-client-urls=http://{client},https://{client}"),
        format!("--advertise-client-urls=https://{client}"),
        format!("--listen-peer-urls=https://{peer}"),
        format!("--initial-advertise-peer-urls=https://{peer}"),
        format!("--cert-file={certificate}"),
        format!("--key-file={key}"),
        format!("--trusted-ca-file={ca}"),
        "--client-cert-auth".into(),
        format!("--peer-cert-file={certificate}"),
        format!("--peer-key-file={key}"),
        format!("--peer-trusted-ca-file={ca}"),
        "--peer-client-cert-auth".into(),
    ]);
}

/// `etcdctl` over TLS, with the certificate of `name`.
fn etcdctl(cluster: &Cluster, authority: &Authority, name: &str, arguments: &[&str]) -> RunOutput {
    let endpoints: Vec<String> =
        cluster.endpoints().iter().map(|url| url.replace("http:", "https:")).collect();
    let files = [
        ("cacert", "ca.crt".to_owned()),
        ("cert", format!("{name}.crt")),
        ("key", format!("{name}.key")),
    ];
    let flags: Vec<String> =
        files.iter().map(|(flag, file)| format!("--{flag}={}", authority.path(file))).collect();
    let all: Vec<&str> =
        flags.iter().map(String::as_str).chain(arguments.iter().copied()).collect();
    rusd_testkit::client::etcdctl(&endpoints, &all)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_and_clients_connect_over_tls() {
    let mut cluster = Cluster::prepare(3, &["--bcrypt-cost=4"]);
    let authority = Authority::new(cluster.root());
    ["member", "alice"].iter().for_each(|name| authority.sign(name));
    (0..3).for_each(|member| secure(&mut cluster, member, &authority, "member"));
    cluster.initial_cluster = cluster.peers().replace("http:", "https:");
    cluster.start_all();
    cluster.wait_all().await;
    let run = |cluster: &Cluster, arguments: &[&str]| {
        let ended = etcdctl(cluster, &authority, "alice", arguments);
        (
            ended.code == Some(0),
            format!("{}{}", ended.stdout, ended.stderr.lines().last().unwrap_or_default()),
        )
    };
    assert_eq!(run(&cluster, &["put", "a", "1"]), (true, "OK\n".into()));

    let leader = cluster.wait_leader().await;
    // With authentication enabled, the common name is the user name.
    for arguments in [
        &["user", "add", "root:pw"][..],
        &["user", "add", "alice", "--no-password"],
        &["role", "add", "r"],
    ] {
        assert!(run(&cluster, arguments).0, "{arguments:?}");
    }
    for arguments in [
        &["role", "grant-permission", "r", "readwrite", "a"][..],
        &["user", "grant-role", "alice", "r"],
        &["auth", "enable"],
    ] {
        assert!(run(&cluster, arguments).0, "{arguments:?}");
    }
    assert_eq!(run(&cluster, &["get", "a"]), (true, "a\n1\n".into()));
    assert_eq!(
        run(&cluster, &["get", "b"]),
        (false, "Error: etcdserver: permission denied".into())
    );
    assert_eq!(
        cluster.etcdctl(&["get", "a"]).code,
        Some(1),
        "without TLS a client has no user name"
    );

    // The leader is killed, and restarts with a renewed certificate after the log has advanced.
    cluster.kill(leader);
    eventually("another leader", || async { run(&cluster, &["put", "a", "2"]).0.then_some(()) })
        .await;
    authority.sign("member");
    cluster.start(leader);
    cluster.wait_ready(leader).await;
    let local = &["get", "a", "--consistency=s", "--print-value-only"];
    eventually("its log", || async { run(&cluster, local).1.starts_with('2').then_some(()) }).await;
}

/// Nothing listens at the peer URL of member 2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_cannot_be_dialed_restarts_gets_a_snapshot_and_leads() {
    let mut cluster = Cluster::prepare(3, &["--snapshot-count=10", "--snapshot-catchup-entries=1"]);
    let authority = Authority::new(cluster.root());
    authority.sign("member");
    for member in 0..3 {
        secure(&mut cluster, member, &authority, "member");
    }
    let elsewhere = format!("--listen-peer-urls=https://127.0.0.1:{}", ports::free());
    cluster.members[2].flags.push(elsewhere);
    cluster.initial_cluster = cluster.peers().replace("http:", "https:");
    cluster.start_all();
    cluster.wait_all().await;
    cluster.kill(2);
    // Larger than the flow control window of a stream.
    let value = incompressible("large", 1_400_000);
    let client = cluster.client(0);
    eventually("a write", || async { client.put("large", value.clone()).await.ok() }).await;
    for member in 0..2 {
        cluster.wait_purged(member).await;
    }
    cluster.start(2);
    cluster.wait_ready(2).await;
    cluster.members[2].process().wait_line("snapshot installed").await;
    let read = eventually("a read", || async { cluster.client(2).get("large").await.ok()? }).await;
    assert!(read == value.as_bytes());
    cluster.make_leader(2).await;
    cluster.kill(1);
    eventually("a forwarded write", || async { client.put("k", "v").await.ok() }).await;
}

/// Writes `NAME.crt` and `NAME.key` with a key of this kind from `tests/rules`. The certificate is
/// self-signed, so it is appended to `ca.crt`, too.
fn take(authority: &Authority, name: &str, kind: &str) {
    let known: Vec<serde_json::Value> =
        serde_json::from_str(include_str!("../../rules/certificates-handshakes.json"))
            .expect("it is JSON");
    let pair =
        &known.iter().find(|known| known["sample"] == kind).expect("there is such a kind")["value"];
    let [certificate, key] =
        ["certificate", "key"].map(|field| pair[field].as_str().expect("a text"));
    let trusted =
        std::fs::read_to_string(authority.path("ca.crt")).expect("it reads") + certificate;
    for (file, text) in [
        (format!("{name}.crt"), certificate),
        (format!("{name}.key"), key),
        ("ca.crt".into(), &trusted),
    ] {
        std::fs::write(authority.path(&file), text).expect("it writes");
    }
}

/// Quick-start guides and old corporate CAs produce such keys, and etcd accepts them all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_and_clients_connect_with_any_key_type() {
    let mut cluster = Cluster::prepare(3, &[]);
    let authority = Authority::new(cluster.root());
    for (member, kind) in ["RSA 1024", "P-521", "Ed25519"].into_iter().enumerate() {
        take(&authority, &format!("m{member}"), kind);
    }
    (0..3).for_each(|member| secure(&mut cluster, member, &authority, &format!("m{member}")));
    cluster.initial_cluster = cluster.peers().replace("http:", "https:");
    cluster.start_all();
    cluster.wait_all().await;
    for client in ["m0", "m1", "m2"] {
        let ended = etcdctl(&cluster, &authority, client, &["put", "a", client]);
        assert_eq!(
            (ended.code, ended.stdout.as_str()),
            (Some(0), "OK\n"),
            "{client}: {}",
            ended.stderr
        );
    }
}

/// Rolling migration, as with etcd: each member in turn gets its certificate and an `https` URL,
/// while the cluster stays available.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_cluster_moves_to_tls_member_by_member() {
    let mut cluster = Cluster::running(3, &[]).await;
    let authority = Authority::new(cluster.root());
    authority.sign("member");
    // Before a member speaks TLS, all must trust it: the CA comes first.
    for member in 0..3 {
        cluster.terminate(member).await;
        cluster.members[member]
            .flags
            .push(format!("--peer-trusted-ca-file={}", authority.path("ca.crt")));
        cluster.members[member]
            .flags
            .push(format!("--peer-cert-file={}", authority.path("member.crt")));
        cluster.members[member]
            .flags
            .push(format!("--peer-key-file={}", authority.path("member.key")));
        cluster.start(member);
        cluster.wait_ready(member).await;
    }
    for member in 0..3 {
        let status =
            eventually("its id", || async { cluster.client(member).status().await.ok() }).await;
        let id = format!("{:x}", status.header.expect("always there").member_id);
        let url = cluster.members[member].peer_url().replace("http:", "https:");
        let ended = cluster.etcdctl(&["member", "update", &id, &format!("--peer-urls={url}")]);
        assert_eq!(ended.code, Some(0), "{}", ended.stderr);
        cluster.terminate(member).await;
        cluster.members[member].flags.push(format!("--listen-peer-urls={url}"));
        cluster.start(member);
        cluster.wait_ready(member).await;
        eventually("a write through it", || async {
            cluster.client(member).put("k", member.to_string()).await.ok()
        })
        .await;
    }
    let list = cluster.etcdctl(&["member", "list"]).stdout;
    assert_eq!((list.matches("https://").count(), list.lines().count()), (3, 3), "{list}");
}
