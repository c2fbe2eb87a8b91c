//! Gateway access control: CORS origins, the host whitelist, and which ports serve it.

use crate::gateway::http_client::{HttpRequest, ServerPair, ask, post};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::ports;

fn requests() -> Vec<HttpRequest> {
    let put = || post("kv/put", "{\"key\":\"YQ==\"}");
    let mut all = vec![ask("GET", "/health"), ask("GET", "/nonsense"), put()];
    for origin in ["http://a.example:80", "http://b.example:80", "null"] {
        all.extend(
            [ask("OPTIONS", "/v3/kv/put"), ask("OPTIONS", "/health"), put()]
                .map(|ask| ask.with("origin", origin)),
        );
    }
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
