//! Failover through the TCP gateway and the gRPC proxy. Each scenario also runs against etcd's
//! gateway and proxy.

use crate::boot::srv_discovery::binaries;
use crate::security::certificates::Authority;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::*;
use rusd_testkit::client::{Client, etcdctl};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{Process, run};
use rusd_testkit::{self, TEST_TIMEOUT, eventually, ports};
use std::path::Path;
use std::process::Command;

/// Starts `BINARY gateway start` or `grpc-proxy start` in front of the cluster. Returns the process
/// and its endpoint.
fn start(program: &Path, kind: &str, cluster: &Cluster, flags: &[String]) -> (Process, String) {
    let address = format!("127.0.0.1:{}", ports::free());
    let mut command = Command::new(program);
    command
        .args([
            kind,
            "start",
            &format!("--listen-addr={address}"),
            &format!("--endpoints={}", cluster.endpoints().join(",")),
        ])
        .args(flags);
    (Process::spawn(command, &cluster.root().join(format!("{kind}.log"))), address)
}

fn etcdctl_stdout(endpoint: &str, arguments: &[&str]) -> String {
    let ended = etcdctl(&[endpoint.to_owned()], &[arguments, &["--command-timeout=60s"]].concat());
    assert_eq!(ended.code, Some(0), "{arguments:?}: {}", ended.stderr);
    ended.stdout
}

/// Waits until the endpoint routes a request to this member.
async fn wait_routed_to(endpoint: &str, cluster: &Cluster, member: usize) {
    let id = |status: StatusResponse| status.header.map(|header| header.member_id);
    let wanted = id(cluster.client(member).status().await.expect("it serves"));
    let reached = || async {
        id(Client::new(&format!("http://{endpoint}")).status().await.ok()?)
            .filter(|id| Some(*id) == wanted)
    };
    eventually("the member's turn", reached).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_leaves_dead_members_out_until_they_return() {
    for program in binaries() {
        let mut cluster = Cluster::running(3, &[]).await;
        let (mut gateway, endpoint) =
            start(&program, "gateway", &cluster, &["--retry-delay=100ms".into()]);
        gateway.wait_line("ready to proxy client requests").await;
        for round in 0..4 {
            assert_eq!(etcdctl_stdout(&endpoint, &["put", "k", &round.to_string()]), "OK\n");
        }
        wait_routed_to(&endpoint, &cluster, 0).await;

        cluster.kill(0);
        // Each command opens a new connection, so some would be routed to the dead member.
        for round in 0..6 {
            assert_eq!(etcdctl_stdout(&endpoint, &["put", "k", &round.to_string()]), "OK\n");
        }
        gateway.wait_line("deactivated endpoint").await;
        cluster.start(0);
        cluster.wait_ready(0).await;
        gateway.wait_line("activated").await;
        wait_routed_to(&endpoint, &cluster, 0).await;
        assert_eq!(etcdctl_stdout(&endpoint, &["get", "k", "--print-value-only"]), "5\n");
    }
}

/// The keys of the first events of a watch from the beginning, with their values.
async fn watched(client: &Client, key: &str, end: &str, count: usize) -> Vec<String> {
    let create = WatchCreateRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        start_revision: 1,
        ..Default::default()
    };
    let (sender, requests) = tokio::sync::mpsc::channel(1);
    sender
        .send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
        .await
        .expect("there is room");
    let opened =
        client.watch.clone().watch(tokio_stream::wrappers::ReceiverStream::new(requests)).await;
    let (mut answers, mut events) = (opened.expect("it watches").into_inner(), Vec::new());
    while events.len() < count {
        let answer = tokio::time::timeout(TEST_TIMEOUT, answers.message())
            .await
            .expect("an event")
            .expect("the watch lives")
            .expect("it goes on");
        let kvs = answer.events.into_iter().filter_map(|event| event.kv);
        events.extend(kvs.map(|kv| {
            format!("{}={}", String::from_utf8_lossy(&kv.key), String::from_utf8_lossy(&kv.value))
        }));
    }
    events
}

/// Sends each member a request without a path. Its outcome is irrelevant; other clients' RPCs must
/// still succeed.
async fn send_without_path(endpoint: &str) {
    let stream = tokio::net::TcpStream::connect(endpoint).await.expect("it accepts");
    let io = hyper_util::rt::TokioIo::new(stream);
    let shaken =
        hyper::client::conn::http2::handshake(hyper_util::rt::TokioExecutor::new(), io).await;
    let (mut sender, connection) = shaken.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    for _ in 0..3 {
        let request = http::Request::connect("member:1").header("content-type", "application/grpc");
        let request =
            request.body(http_body_util::Empty::<bytes::Bytes>::new()).expect("a request");
        let _ = tokio::time::timeout(TEST_TIMEOUT, sender.send_request(request))
            .await
            .expect("an answer");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_forwards_rpcs_to_live_members() {
    for program in binaries() {
        let mut cluster = Cluster::running(3, &[]).await;
        let (mut proxy, endpoint) = start(
            &program,
            "grpc-proxy",
            &cluster,
            &["--advertise-client-url=http://proxy:1".into()],
        );
        proxy.wait_line("started gRPC proxy").await;
        let client = Client::long_timeout(&format!("http://{endpoint}"));
        eventually("a write", || async { client.put("k", "1").await.ok() }).await;
        assert!(etcdctl_stdout(&endpoint, &["member", "list"]).contains("http://proxy:1"));
        assert_eq!(watched(&client, "k", "", 1).await, ["k=1"]);
        let lease = etcdctl_stdout(&endpoint, &["lease", "grant", "600"]);
        let lease = lease.split(' ').nth(1).expect("its id");
        assert_eq!(
            etcdctl_stdout(&endpoint, &["put", "k", "2", &format!("--lease={lease}")]),
            "OK\n"
        );
        assert!(
            etcdctl_stdout(&endpoint, &["lease", "keep-alive", "--once", lease])
                .contains("keepalived with TTL(600)")
        );

        send_without_path(&endpoint).await;
        cluster.kill(1);
        for round in 0..6 {
            eventually("a write", || async { client.put("k", round.to_string()).await.ok() }).await;
        }
        cluster.start(1);
        cluster.wait_ready(1).await;
        wait_routed_to(&endpoint, &cluster, 1).await;
        cluster.kill(2);
        eventually("a write", || async { client.put("k", "last").await.ok() }).await;
        assert_eq!(etcdctl_stdout(&endpoint, &["get", "k", "--print-value-only"]), "last\n");
        let page = |path: &str| {
            let mut curl = Command::new("curl");
            curl.args(["-s", &format!("http://{endpoint}{path}")]);
            run(curl, TEST_TIMEOUT).stdout
        };
        assert!(page("/health").starts_with(r#"{"health":"true""#));
        let grants = r#"{grpc_code="OK",grpc_method="LeaseGrant",grpc_service="etcdserverpb.Lease",grpc_type="unary"} 1"#;
        assert!(
            page("/proxy/metrics").contains(&format!("\ngrpc_server_handled_total{grants}\n")),
            "{}",
            program.display()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_shows_only_its_namespace() {
    let cluster = Cluster::running(1, &[]).await;
    for (program, namespace) in binaries().into_iter().zip(["a/", "b/"]) {
        let (mut proxy, endpoint) =
            start(&program, "grpc-proxy", &cluster, &[format!("--namespace={namespace}")]);
        proxy.wait_line("started gRPC proxy").await;
        let (client, direct) =
            (Client::long_timeout(&format!("http://{endpoint}")), cluster.client(0));
        for key in ["a", "other", "z"] {
            direct.put(key, "not here").await.expect("it writes");
        }
        eventually("a write", || async { client.put("k", "1").await.ok() }).await;
        assert_eq!(
            direct.get(format!("{namespace}k")).await.expect("it reads").as_deref(),
            Some(&b"1"[..])
        );
        assert_eq!(etcdctl_stdout(&endpoint, &["get", "--prefix", ""]), "k\n1\n");

        let compare = Compare {
            key: "k".into(),
            result: compare::CompareResult::Greater.into(),
            ..Default::default()
        };
        let put = PutRequest { key: "l".into(), value: "2".into(), ..Default::default() };
        let range = RangeRequest { key: "k".into(), range_end: "\0".into(), ..Default::default() };
        let success =
            [request_op::Request::RequestPut(put), request_op::Request::RequestRange(range)];
        let success = success.map(|request| RequestOp { request: Some(request) }).to_vec();
        let txn = TxnRequest { compare: vec![compare], success, failure: Vec::new() };
        let answer = client.kv.clone().txn(txn).await.expect("it is carried out").into_inner();
        let Some(response_op::Response::ResponseRange(range)) = &answer.responses[1].response
        else {
            panic!("{answer:?}")
        };
        let keys: Vec<&[u8]> = range.kvs.iter().map(|kv| &kv.key[..]).collect();
        assert_eq!((answer.succeeded, keys), (true, vec![&b"k"[..], b"l"]));

        assert_eq!(watched(&client, "\0", "\0", 2).await, ["k=1", "l=2"]);
        let lease = etcdctl_stdout(&endpoint, &["lease", "grant", "600"]);
        let lease = lease.split(' ').nth(1).expect("its id");
        etcdctl_stdout(&endpoint, &["put", "m", "3", &format!("--lease={lease}")]);
        assert!(
            etcdctl_stdout(&endpoint, &["lease", "timetolive", "--keys", lease])
                .contains("attached keys([m])")
        );
        assert_eq!(etcdctl_stdout(&endpoint, &["del", "--prefix", ""]), "3\n");
        assert_eq!(direct.get("z").await.expect("it reads").as_deref(), Some(&b"not here"[..]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proxies_of_rusd_and_etcd_list_each_other() {
    let cluster = Cluster::running(1, &[]).await;
    let mut proxies = Vec::new();
    for program in binaries() {
        let advertised = format!("--advertise-client-url=127.0.0.1:{}", ports::free());
        let flags = [advertised, "--resolver-prefix=p".into(), "--resolver-ttl=60".into()];
        proxies.push(start(&program, "grpc-proxy", &cluster, &flags));
    }
    for (_, endpoint) in &proxies {
        let members = eventually("all proxies in the list", || async {
            let mut client = Client::new(&format!("http://{endpoint}"));
            let list = client.cluster.member_list(MemberListRequest::default()).await.ok()?;
            Some(list.into_inner().members).filter(|members| members.len() == proxies.len())
        })
        .await;
        assert!(members.iter().all(|member| !member.name.is_empty()), "{members:?}");
    }
}

/// Head-of-line blocking: all RPCs share one upstream connection, whose window 24 stalled clients
/// could otherwise exhaust.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_clients_do_not_block_others() {
    let cluster = Cluster::running(1, &[]).await;
    let (mut proxy, endpoint) = start(&rusd_testkit::rusd(), "grpc-proxy", &cluster, &[]);
    proxy.wait_line("started gRPC proxy").await;
    let url = format!("http://{endpoint}");
    let mut silent = Vec::new();
    for _ in 0..24 {
        let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests =
            tokio_stream::StreamExt::chain(tokio_stream::iter([create]), tokio_stream::pending());
        let small = tonic::transport::Endpoint::from_shared(url.clone())
            .expect("a URL")
            .initial_stream_window_size(64 << 10);
        let client = Client::over(small.connect_lazy());
        silent.push((client.watch.clone().watch(requests).await.expect("it watches"), client));
    }
    cluster.client(0).put("k", vec![0; 1 << 20]).await.expect("it writes");
    let client = Client::long_timeout(&url);
    for _ in 0..8 {
        assert_eq!(
            client.get("k").await.expect("it reads").map(|value| value.len()),
            Some(1 << 20)
        );
    }
}

/// mTLS on both sides. The proxy's client certificate must have no Common Name, which would become
/// the user of all clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_speaks_tls_on_both_sides() {
    let mut cluster = Cluster::prepare(1, &[]);
    let authority = Authority::new(cluster.root());
    authority.sign("named");
    authority.sign_for("nameless", "", &["localhost", "127.0.0.1"]);
    let [certificate, key, ca] =
        ["named.crt", "named.key", "ca.crt"].map(|name| authority.path(name));
    let member = &mut cluster.members[0];
    let url = member.client_url().replace("http:", "https:");
    member.flags.extend([
        format!("--listen-client-urls={url}"),
        format!("--advertise-client-urls={url}"),
        "--client-cert-auth".into(),
    ]);
    let to_clients = [
        format!("--cert-file={certificate}"),
        format!("--key-file={key}"),
        format!("--trusted-ca-file={ca}"),
    ];
    member.flags.extend(to_clients.clone());
    cluster.start_all();
    cluster.wait_all().await;
    for program in binaries() {
        let command = |to_members: &[String]| {
            let address = format!("127.0.0.1:{}", ports::free());
            let mut command = Command::new(&program);
            command.args([
                "grpc-proxy",
                "start",
                &format!("--listen-addr={address}"),
                &format!("--endpoints={url}"),
            ]);
            command.args(&to_clients).args(to_members).current_dir(cluster.root());
            (command, address)
        };
        let pair = ["cert=nameless.crt", "key=nameless.key"].map(|flag| format!("--{flag}"));
        for trust in [format!("--cacert={ca}"), "--insecure-skip-tls-verify".into()] {
            let (command, address) = command(&[&pair[..], &[trust]].concat());
            let mut proxy = Process::spawn(command, &cluster.root().join("proxy.log"));
            proxy.wait_line("started gRPC proxy").await;
            let (endpoint, ca) = (format!("https://{address}"), format!("--cacert={ca}"));
            let shown = [format!("--cert={certificate}"), format!("--key={key}")];
            assert_eq!(
                etcdctl_stdout(&endpoint, &[&shown[0], &shown[1], &ca, "put", "k", "v"]),
                "OK\n"
            );
            assert_ne!(
                etcdctl(&[endpoint], &[&ca, "put", "k", "v"]).code,
                Some(0),
                "a client certificate is required"
            );
        }
        let (command, _) = command(&[format!("--cert={certificate}"), format!("--key={key}")]);
        let ended = run(command, TEST_TIMEOUT);
        let refusal = format!("cert has non empty Common Name (named): {certificate}");
        assert!(
            ended.code == Some(1) && ended.stderr.contains(&refusal),
            "{}: {ended:?}",
            program.display()
        );
    }
}

#[test]
fn invalid_flags_exit_with_1_like_etcd() {
    for program in binaries() {
        for (arguments, part) in [
            (&["gateway", "start", "--nope"][..], "--nope"),
            (&["gateway", "start", "--retry-delay=5"], "missing unit in duration \"5\""),
            (
                &["gateway", "start", "--endpoints=127.0.0.1:23790"],
                "should not resolve to the gateway listen addr (127.0.0.1:23790)",
            ),
            (&["grpc-proxy", "start", "--nope"], "--nope"),
            (
                &["grpc-proxy", "start", "--listen-addr=x"],
                "listen tcp: address x: missing port in address",
            ),
        ] {
            let mut command = Command::new(&program);
            command.args(arguments);
            let ended = run(command, TEST_TIMEOUT);
            assert_eq!(ended.code, Some(1), "{} {arguments:?}", program.display());
            assert!(
                format!("{}{}", ended.stdout, ended.stderr).contains(part),
                "{} {arguments:?}: {ended:?}",
                program.display()
            );
        }
    }
}
