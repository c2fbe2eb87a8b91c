//! Gateway access control: CORS origins, the host whitelist, and which ports serve it.

use crate::gateway::http_client::{HttpRequest, ServerPair, ask, post};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::ports;

fn requests() -> Vec<HttpRequest> {
    let put = || post("kv/put", "{\"key\":\"YQ==\"}");
    let mut all = vec![ask("GET", "/health"), ask("GET", "/nonsense"), put()];
    for origin in ["http://a.example:80", "http://b.example:80", "null"] {
        all.extend(
            [ask("OPTIONS", "/v3/kv/put"), ask("OPTIONS", "/health"), ask("GET", "/health")]
                .map(|ask| ask.with("origin", origin)),
        );
    }
    all.push(put().with("origin", "http://a.example:80"));
    for host in [
        "localhost",
        "localhost:1",
        "LOCALHOST",
        "evil.example",
        "evil.example:2379",
        "[::1]:2379",
        "::1",
        "",
    ] {
        all.extend(
            [put(), ask("GET", "/health"), ask("OPTIONS", "/")].map(|ask| ask.with("host", host)),
        );
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn origins_and_hosts_are_checked_as_with_etcd() {
    for flags in [
        &[][..],
        &["--cors=http://a.example:80,https://c.example:443", "--host-whitelist=localhost,::1"],
        &["--cors=*", "--host-whitelist=*,x"],
        &["--host-whitelist="],
        &["--enable-grpc-gateway=false"],
    ] {
        let pair = ServerPair::start(flags).await;
        pair.all_same(requests()).await;
    }
}

/// With `--listen-client-http-urls` the client port speaks gRPC only.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_for_http_has_the_gateway() {
    let mut cluster = Cluster::prepare(1, &[]);
    let port = ports::free();
    cluster.members[0].flags.push(format!("--listen-client-http-urls=http://127.0.0.1:{port}"));
    cluster.start_all();
    cluster.wait_all().await;
    let put = post("kv/put", "{\"key\":\"YQ==\",\"value\":\"YQ==\"}");
    assert_eq!(put.send(port).await.status, 200);
    assert_eq!(put.send(cluster.members[0].client_port).await.status, 404);
    assert_eq!(cluster.client(0).get("a").await.expect("a value"), Some(b"a".to_vec()));
}

/// A browser sends these without a preflight, so CORS headers cannot stop them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_pages_are_refused_and_websocket_libraries_are_not() {
    let listed = Cluster::running(1, &["--cors=http://a.example:80"]).await;
    let embedded = rusd::Cluster::start(1).await.expect("it starts");
    let embedded_port = embedded.client_urls()[0].rsplit(':').next().expect("a port").parse();
    let embedded_port: u16 = embedded_port.expect("a number");
    let socket = ask("GET", "/v3/watch")
        .with("connection", "upgrade")
        .with("upgrade", "websocket")
        .with("sec-websocket-version", "13")
        .with("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==");
    let put = post("kv/put", r#"{"key":"YQ=="}"#);
    let by_browser = |request: &HttpRequest| request.clone().with("user-agent", "Mozilla/5.0");
    for port in [listed.members[0].client_port, embedded_port] {
        let is_served = async |request: HttpRequest, origin: &str| {
            let status = request.with("origin", origin).begin(port).await.0.status().as_u16();
            assert!([101, 200, 403].contains(&status), "{status}");
            status != 403
        };
        for (origin, for_pages, for_libraries) in [
            (&format!("http://localhost:{port}")[..], true, true),
            ("http://a.example", port != embedded_port, port != embedded_port),
            ("http://b.example", false, false),
            ("http://localhost:1", false, false),
            ("null", false, false),
            ("http://localhost", false, true),
            ("http://client/", false, true),
        ] {
            for request in [&socket, &put, &ask("POST", "/ui/api/startup")] {
                assert_eq!(is_served(by_browser(request), origin).await, for_pages, "{origin}");
            }
            assert_eq!(is_served(socket.clone(), origin).await, for_libraries, "{origin}");
        }
        // A script may choose its own `User-Agent`.
        for request in [by_browser(&put), put.clone().with("user-agent", "script"), socket.clone()]
        {
            let rebound = request.with("host", "b.example:1");
            assert_eq!(is_served(rebound, "http://b.example:1").await, port != embedded_port);
        }
    }
}
