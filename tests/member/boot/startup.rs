//! Member startup: flag precedence, data directory checks and listen addresses.

use rusd_testkit::client::{Client, etcdctl};
use rusd_testkit::cluster::{Cluster, READY};
use rusd_testkit::process::Process;
use rusd_testkit::{TEST_TIMEOUT, eventually, ports, rusd};
use std::process::Command;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// After a restart the stored identity and membership override the flags.
#[tokio::test]
async fn a_restart_ignores_bootstrap_flags() {
    let mut cluster = Cluster::running(1, &["--initial-cluster-token=first"]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    client.put("k", "v").await.expect("a put");
    let before = client.status().await.expect("a status").header.expect("a header");
    let unused_url = format!("http://127.0.0.1:{}", ports::free());
    for flags in [
        vec!["--initial-cluster-token=second".to_string()],
        vec!["--initial-cluster-state=existing".into()],
        vec![format!("--initial-cluster=m0={unused_url},other={unused_url}")],
        vec![format!("--initial-advertise-peer-urls={unused_url}")],
        vec!["--initial-cluster=".into(), "--initial-cluster-token=".into()],
    ] {
        assert!(cluster.terminate(0).await.success());
        cluster.members[0].flags.clone_from(&flags);
        cluster.start(0);
        cluster.wait_ready(0).await;
        assert_eq!(client.get("k").await.expect("a read"), Some(b"v".to_vec()), "{flags:?}");
        let after = client.status().await.expect("a status").header.expect("a header");
        assert_eq!(
            (after.cluster_id, after.member_id),
            (before.cluster_id, before.member_id),
            "{flags:?}"
        );
        let members = etcdctl(&cluster.endpoints(), &["member", "list"]).stdout;
        assert!(
            members.contains(&cluster.members[0].peer_url()),
            "the cluster changes its URLs, not a restart: {members}"
        );
    }
}

/// The first of three members can't serve until the second starts. It sends systemd the reason and
/// extends the start timeout.
#[tokio::test]
async fn systemd_is_notified_while_bootstrap_waits() {
    let mut cluster = Cluster::prepare(3, &[]);
    let path = cluster.root().join("notify");
    let socket = tokio::net::UnixDatagram::bind(&path).expect("it binds");
    cluster.members[0]
        .environment
        .push(("NOTIFY_SOCKET".into(), path.to_str().expect("UTF-8").into()));
    let hear = async || {
        let mut message = [0; 4096];
        let length = tokio::time::timeout(TEST_TIMEOUT, socket.recv(&mut message))
            .await
            .expect("a message")
            .expect("it is open");
        String::from_utf8_lossy(&message[..length]).into_owned()
    };
    cluster.start(0);
    loop {
        let message = hear().await;
        assert!(message.starts_with("EXTEND_TIMEOUT_USEC=30000000\nSTATUS="), "{message}");
        if message.contains("waiting for a quorum") {
            assert!(
                (1..3).all(|other| message.contains(&cluster.members[other].peer_url())),
                "{message}"
            );
            break;
        }
    }
    cluster.start(1);
    while !hear().await.starts_with("READY=1\n") {}
}

/// A member starts with the data dir of another cluster at the same URLs. Neither side accepts the
/// other as a peer, and both log why.
#[tokio::test]
async fn another_clusters_member_is_refused_by_its_peers() {
    let mut cluster = Cluster::running(3, &["--initial-cluster-token=a"]).await;
    cluster.client(0).put("k", "a").await.expect("a put");
    for member in 0..3 {
        cluster.terminate(member).await;
    }
    let own = cluster.members[2].data_dir.clone();
    for it in &mut cluster.members {
        it.flags = vec!["--initial-cluster-token=b".into()];
        it.data_dir.set_extension("b");
    }
    cluster.start_all();
    cluster.wait_all().await;
    Client::long_timeout(&cluster.members[0].client_url()).put("k", "b").await.expect("a put");
    cluster.terminate(2).await;
    let others = std::mem::replace(&mut cluster.members[2].data_dir, own);
    cluster.start(2);
    eventually("both sides log the mismatch", || async {
        let logged = cluster.log(2).contains("cluster ID mismatch");
        let refused = (0..2).any(|member| cluster.log(member).contains("OtherCluster"));
        (logged && refused).then_some(())
    })
    .await;
    assert_eq!(cluster.client(2).get("k").await.ok(), None, "it has no peers");
    // The cluster keeps serving, and its real member can rejoin.
    assert_eq!(
        Client::long_timeout(&cluster.members[1].client_url()).get("k").await.expect("a read"),
        Some(b"b".to_vec())
    );
    cluster.terminate(2).await;
    cluster.members[2].data_dir = others;
    cluster.start(2);
    cluster.wait_ready(2).await;
    assert_eq!(
        Client::long_timeout(&cluster.members[2].client_url()).get("k").await.expect("a read"),
        Some(b"b".to_vec())
    );
}

/// Without `--data-dir` the data dir is `NAME.etcd` in the working directory, accessible
/// only to its owner.
#[tokio::test]
async fn the_default_data_dir_is_named_after_the_member() {
    use std::os::unix::fs::PermissionsExt;
    let place = tempfile::tempdir().expect("a directory");
    let (client, peer) = (url("127.0.0.1"), url("127.0.0.1"));
    let mut command = Command::new(rusd());
    command
        .current_dir(place.path())
        .args(["--name=someone", &format!("--initial-cluster=someone={peer}")]);
    command.args([
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
    ]);
    command.args([
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
    ]);
    let mut process = Process::spawn(command, &place.path().join("log"));
    process.wait_line(READY).await;
    let mode = std::fs::metadata(place.path().join("someone.etcd"))
        .expect("it is there")
        .permissions()
        .mode()
        & 0o777;
    assert_eq!(mode, 0o700);
    assert!(process.line("'data-dir' was empty; using default").is_some());
    Client::long_timeout(&client).put("k", "v").await.expect("a put");
    process.signal(libc::SIGTERM);
    assert!(process.wait().await.success());
}

fn url(host: &str) -> String {
    format!("http://{host}:{}", ports::free())
}

/// A member can listen on all addresses, of IPv4 and, where the machine has it, IPv6.
#[tokio::test]
async fn all_addresses_are_served() {
    let mut cluster = Cluster::prepare(1, &[]);
    let (client, peer) = (cluster.members[0].client_port, cluster.members[0].peer_port);
    cluster.members[0].flags = vec![
        format!("--listen-client-urls=http://0.0.0.0:{client}"),
        format!("--listen-peer-urls=http://0.0.0.0:{peer}"),
    ];
    cluster.start(0);
    cluster.wait_ready(0).await;
    for host in ["127.0.0.1", "127.0.0.2", "localhost"] {
        Client::long_timeout(&format!("http://{host}:{client}"))
            .put("k", host)
            .await
            .unwrap_or_else(|status| panic!("{host}: {status}"));
        assert!(tokio::net::TcpStream::connect((host, peer)).await.is_ok(), "{host}");
    }
    // The member still advertises the URL that it was given.
    assert!(
        cluster.etcdctl(&["member", "list"]).stdout.contains(&format!("http://127.0.0.1:{client}"))
    );
    assert!(cluster.terminate(0).await.success());
}

/// A browser, curl, or etcdctl on the wrong port gets a hint. Other clients get exactly etcd's
/// bytes.
#[tokio::test]
async fn interactive_clients_get_a_hint() {
    let cluster = Cluster::running(1, &[]).await;
    let member = &cluster.members[0];
    let page = async |port: u16, head: &str| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.expect("it listens");
        let request =
            format!("GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{head}\r\n");
        stream.write_all(request.as_bytes()).await.expect("it reads");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("it answers");
        assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
        answer
    };
    for head in ["User-Agent: curl/8.5.0\r\n", "Accept: text/html,*/*\r\n"] {
        assert!(page(member.client_port, head).await.contains("etcdctl"), "{head}");
        assert!(page(member.peer_port, head).await.contains(&member.client_url()), "{head}");
    }
    for port in [member.client_port, member.peer_port] {
        assert!(page(port, "").await.ends_with("\r\n\r\n404 page not found\n"));
    }
    let status = Client::long_timeout(&format!("http://127.0.0.1:{}", member.peer_port))
        .put("k", "v")
        .await
        .expect_err("peers take no puts");
    assert_eq!(status.code(), tonic::Code::Unimplemented);
    assert!(status.message().contains(&member.client_url()), "{status}");
}

/// The log reports effective settings, deprecated flags and slow requests with etcd's messages.
#[tokio::test]
async fn settings_deprecations_and_slow_requests_are_logged() {
    let flags = [
        "--snapshot-catchup-entries=1000",
        "--bootstrap-defrag-threshold-megabytes=1000",
        "--warning-unary-request-duration=1ns",
        "--max-snapshots=10",
        "--v2-deprecation=write-only-drop-data",
        "--raft-read-timeout=1s",
        "--feature-gates=StopGRPCServiceOnDefrag=true",
    ];
    let mut cluster = Cluster::running(1, &flags).await;
    let address = cluster.members[0].client_url().replace("http://", "");
    let process = cluster.members[0].process();
    assert_eq!(
        process.line("starting a member").expect("a line")["snapshot-catchup-entries"],
        1000
    );
    let serving = process
        .line("serving client traffic insecurely; this is strongly discouraged!")
        .expect("a line");
    assert_eq!((&serving["address"], &serving["traffic"]), (&address.into(), &"grpc+http".into()));
    assert_eq!(
        process.line("Skipping defragmentation").expect("a line")["bootstrap-defrag-threshold-bytes"],
        1_048_576_000
    );
    let log = process.log();
    assert!(
        log.contains("--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
        "{log}"
    );
    assert!(log.contains("raft-read-timeout increased to minimum value: 5s"), "{log}");
    assert!(log.contains("--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is \
         enforced"), "{log}");
    cluster.client(0).put("secret-key", "secret-value").await.expect("a put");
    let process = cluster.members[0].process();
    let slow = eventually("the put is logged", || async {
        let lines: Vec<serde_json::Value> =
            process.log().lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        lines.into_iter().find(|line| {
            line["msg"] == "request stats" && line["response-type"] == "/etcdserverpb.KV/Put"
        })
    })
    .await;
    assert_eq!((&slow["level"], &slow["code"]), (&"warn".into(), &"Ok".into()));
    assert_eq!(slow["request-content"], r#"key:"secret-key" value_size:12"#);
    assert!(
        slow["remote"].as_str().is_some_and(|remote| remote.starts_with("127.0.0.1:")),
        "{slow}"
    );
    assert!(!process.log().contains("secret-value"), "values must not be logged");
    cluster.etcdctl(&["defrag"]);
    let log = cluster.members[0].process().log();
    let statuses: Vec<&str> =
        log.lines().filter(|line| line.contains("grpc service status changed")).collect();
    assert!(
        matches!(statuses[..], [away, back] if away.contains("\"NOT_SERVING\"") && back.contains("\"SERVING\"")),
        "{statuses:?}"
    );
    assert!(cluster.terminate(0).await.success());
}

/// Without the flag the endpoint returns 404.
#[tokio::test]
async fn enable_pprof_serves_cpu_profiles() {
    for (flags, status, begin) in
        [(&[][..], "404 Not Found", &b"404"[..]), (&["--enable-pprof"], "200 OK", &[0x1f, 0x8b])]
    {
        let cluster = Cluster::running(1, flags).await;
        let mut stream = TcpStream::connect(("127.0.0.1", cluster.members[0].client_port))
            .await
            .expect("it listens");
        let request = b"GET /debug/pprof/profile?seconds=1 HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        stream.write_all(request).await.expect("it reads");
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.expect("it answers");
        let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect("a head") + 4;
        assert!(
            answer.starts_with(format!("HTTP/1.1 {status}").as_bytes())
                && answer[end..].starts_with(begin),
            "{flags:?}: {answer:?}"
        );
    }
}

/// The sections of etcd's sample file; what is off there is off here.
const CONFIG: &str = r"
name: 'sample'
data-dir: {directory}/data
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
listen-peer-urls: {peer}
listen-client-urls: {client},{second}
max-snapshots: 5
max-wals: 5
cors:
initial-advertise-peer-urls: {peer}
advertise-client-urls: {client}
discovery:
discovery-fallback: 'exit'
discovery-proxy:
discovery-srv:
initial-cluster: sample={peer}
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: true
client-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
peer-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
log-level: debug
logger: zap
log-outputs: [stderr, {directory}/copy.log]
force-new-cluster: false
auto-compaction-mode: periodic
auto-compaction-retention: '1'
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
";

/// If there is a config file, flags and environment variables are ignored.
#[tokio::test]
async fn a_complete_config_file_starts_a_member() {
    let place = tempfile::tempdir().expect("a directory");
    let (client, second, peer) = (url("127.0.0.1"), url("127.0.0.1"), url("127.0.0.1"));
    let directory = place.path().to_str().expect("UTF-8");
    let text = [
        ("{directory}", directory),
        ("{client}", &client),
        ("{second}", &second),
        ("{peer}", &peer),
    ]
    .iter()
    .fold(CONFIG.to_owned(), |text, (word, value)| text.replace(word, value));
    let file = place.path().join("etcd.conf.yml");
    std::fs::write(&file, text).expect("it writes");
    let mut command = Command::new(rusd());
    command.arg(format!("--config-file={}", file.display())).arg("--name=flag");
    let mut process = Process::spawn(command, &place.path().join("log"));
    process.wait_line(READY).await;
    for url in [&client, &second] {
        Client::long_timeout(url).put("k", "v").await.expect("a put");
    }
    let members = etcdctl(std::slice::from_ref(&client), &["member", "list"]).stdout;
    assert!(members.contains(", sample, ") && members.contains(&peer), "{members}");
    assert!(place.path().join("data/member").is_dir());
    process.signal(libc::SIGTERM);
    assert!(process.wait().await.success());
    let copy = std::fs::read_to_string(place.path().join("copy.log")).expect("the second output");
    assert!(copy.contains(READY), "{copy}");
}

/// Units set huge limits as headroom.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_value_of_each_limit_starts_a_member() {
    let numbers = "max-request-bytes max-txn-ops quota-backend-bytes snapshot-count max-learners \
        snapshot-catchup-entries compaction-batch-limit auth-token-ttl bcrypt-cost max-wals \
        max-snapshots backend-batch-limit bootstrap-defrag-threshold-megabytes \
        auto-compaction-retention";
    let numbers = numbers.split(' ').map(|flag| format!("--{flag}={}", i64::MAX));
    let durations = rusd::config::flags::all()
        .filter(|flag| flag.kind == rusd::config::flags::FlagKind::Duration)
        .filter(|flag| !flag.name.starts_with("rusd-"))
        .map(|flag| format!("--{}=2000000h", flag.name));
    let mut cluster = Cluster::prepare(1, &["--max-concurrent-streams=4294967295"]);
    cluster.members[0].flags.extend(numbers.chain(durations));
    cluster.start(0);
    cluster.wait_ready(0).await;
    let client = rusd_testkit::client::Client::long_timeout(&cluster.members[0].client_url());
    client.put("k", vec![0; 2 << 20]).await.expect("a put");
    let refusal = client.put("k", vec![0; 32 << 20]).await.expect_err("too large");
    assert_eq!(refusal.message(), "etcdserver: request is too large");
    let log = cluster.log(0);
    assert!(log.contains("requests above 32 MiB") && !log.contains("panicked"), "{log}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_threads_flag_sets_the_number_of_client_threads() {
    let mut cluster = Cluster::running(1, &["--rusd-threads=23"]).await;
    let tasks = format!("/proc/{}/task", cluster.members[0].process().pid());
    // Threads for blocking work have the same name, and come and go.
    eventually("23 threads for clients", async || {
        let names = std::fs::read_dir(&tasks).expect("it runs").flatten();
        let names = names.filter_map(|task| std::fs::read(task.path().join("comm")).ok());
        (23..26).contains(&names.filter(|name| name == b"front\n").count()).then_some(())
    })
    .await;
}
