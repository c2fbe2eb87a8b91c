//! Gateway authentication: tokens identify the user, and a client certificate's common name
//! doesn't.

use crate::gateway::http_client::{ServerPair, ask, masked, post};
use crate::security::certificates::Authority;
use rusd_testkit::TEST_TIMEOUT;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{Process, run};
use rusd_testkit::{eventually, rusd, tool};
use std::process::Command;

/// A user `alice` who may do everything with `a`, and `root`.
pub const USERS: &[(&str, &str)] = &[
    ("auth/user/add", r#"{"name":"root","password":"r"}"#),
    ("auth/user/add", r#"{"name":"alice","password":"a"}"#),
    ("auth/role/add", r#"{"name":"root"}"#),
    ("auth/role/add", r#"{"name":"a"}"#),
    ("auth/role/grant", r#"{"name":"a","perm":{"permType":"READWRITE","key":"YQ=="}}"#),
    ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
    ("auth/user/grant", r#"{"user":"alice","role":"a"}"#),
    ("auth/enable", "{}"),
];

/// Allowed and failing requests of different users.
const CALLS: &[(&str, &str)] = &[
    ("kv/put", r#"{"key":"YQ=="}"#),
    ("kv/put", r#"{"key":"Yg=="}"#),
    ("kv/range", r#"{"key":"YQ=="}"#),
    ("kv/range", r#"{"key":"YQ==","range_end":"AA=="}"#),
    ("kv/txn", r#"{"success":[{"request_put":{"key":"Yg=="}}]}"#),
    ("kv/compaction", r#"{"revision":"1"}"#),
    ("lease/leases", "{}"),
    ("lease/keepalive", r#"{"ID":1}"#),
    ("maintenance/alarm", "{}"),
    ("maintenance/snapshot", "{}"),
    ("auth/status", "{}"),
    ("auth/user/list", "{}"),
    ("auth/user/get", r#"{"name":"alice"}"#),
    ("auth/authenticate", r#"{"name":"alice","password":"wrong"}"#),
    ("auth/authenticate", r#"{"name":"alice","password":"a"}"#),
];

/// A token for a user, whose password is the first letter of its name.
pub async fn token(port: u16, name: &str) -> String {
    let login =
        post("auth/authenticate", format!(r#"{{"name":"{name}","password":"{}"}}"#, &name[..1]))
            .send(port)
            .await;
    let login: serde_json::Value = serde_json::from_str(&login.body).expect("JSON");
    login["token"].as_str().expect("a token").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_open_what_their_users_may() {
    let pair = ServerPair::start(&["--bcrypt-cost=4"]).await;
    pair.all_same(USERS.iter().map(|(path, body)| post(path, *body))).await;
    let [etcd, rusd] = pair.ports();
    for user in ["", "nonsense", "alice", "root"] {
        for (path, body) in CALLS {
            // For root, the response is a snapshot of several megabytes.
            if user == "root" && *path == "maintenance/snapshot" {
                continue;
            }
            let mut replies = Vec::new();
            for port in [etcd, rusd] {
                let ask = match user {
                    "" => post(path, *body),
                    "nonsense" => post(path, *body).with("authorization", "nonsense"),
                    _ => post(path, *body).with("authorization", token(port, user).await),
                };
                let reply = ask.send(port).await;
                replies.push((reply.status, reply.headers, masked(&reply.body)));
            }
            assert_eq!(replies[0], replies[1], "{user} {path} {body}");
        }
    }
    for prefix in ["Bearer ", ""] {
        let token = format!("{prefix}{}", token(rusd, "alice").await);
        assert_eq!(
            post("kv/put", r#"{"key":"YQ=="}"#)
                .with("grpc-metadata-token", token)
                .send(rusd)
                .await
                .status,
            200
        );
    }
}

/// An etcd or a rusd that requires client certificates, and accepts plaintext connections on the
/// same port.
async fn with_certificates(program: Option<&str>) -> (Cluster, Authority) {
    let mut cluster = Cluster::prepare(1, &["--bcrypt-cost=4", "--client-cert-auth"]);
    let authority = Authority::new(cluster.root());
    ["member", "alice", ""].iter().for_each(|name| authority.sign(name));
    let it = &mut cluster.members[0];
    let [certificate, key, ca] =
        ["member.crt", "member.key", "ca.crt"].map(|name| authority.path(name));
    let port = it.client_port;
    it.flags.extend([
        format!("--listen-client-urls=http://127.0.0.1:{port},https://127.0.0.1:{port}"),
        format!("--cert-file={certificate}"),
        format!("--key-file={key}"),
        format!("--trusted-ca-file={ca}"),
    ]);
    if let Some(program) = program {
        it.binary = tool(program);
    }
    cluster.start_all();
    cluster.wait_all().await;
    (cluster, authority)
}

/// What curl gets with a certificate: the body and the status.
fn curl(port: u16, authority: &Authority, name: &str, path: &str, more: &[&str]) -> String {
    let mut command = Command::new("curl");
    command.args([
        "--silent",
        "--show-error",
        "--write-out",
        " %{http_code}",
        "--cacert",
        &authority.path("ca.crt"),
    ]);
    command.args([
        "--cert",
        &authority.path(&format!("{name}.crt")),
        "--key",
        &authority.path(&format!("{name}.key")),
    ]);
    command.args(more).arg(format!("https://127.0.0.1:{port}{path}"));
    let ended = run(command, TEST_TIMEOUT);
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    masked(&ended.stdout)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gateway_ignores_a_certificates_common_name() {
    let mut stories = Vec::new();
    for program in [Some("etcd"), None] {
        let (cluster, authority) = with_certificates(program).await;
        let port = cluster.members[0].client_port;
        let get = ["--data", r#"{"key":"YQ=="}"#];
        let mut story = vec![curl(port, &authority, "alice", "/v3/kv/range", &get)];
        for (path, body) in USERS {
            assert_eq!(post(path, *body).send(port).await.status, 200, "{path}");
        }
        let token = format!("Authorization: {}", token(port, "alice").await);
        for name in ["alice", ""] {
            for version in ["--http1.1", "--http2"] {
                for more in [&["--header", "x: y"][..], &["--header", &token]] {
                    for path in ["/v3/kv/range", "/v3beta/kv/range", "/v3/nonsense", "/health"] {
                        let more =
                            [&[version][..], if path == "/health" { &[] } else { &get }, more]
                                .concat();
                        story.push(format!(
                            "{name} {version} {path}: {}",
                            curl(port, &authority, name, path, &more)
                        ));
                    }
                }
            }
        }
        stories.push(story);
    }
    assert_eq!(stories[0], stories[1]);
    let refused = stories[1]
        .iter()
        .filter(|line| line.contains("CommonName of client sending a request"))
        .count();
    assert_eq!(refused, 12, "{stories:?}");
}

/// Runs etcdctl with a certificate, and returns its exit code and error message.
fn etcdctl(port: u16, authority: &Authority, name: &str, arguments: &[&str]) -> String {
    let mut command = Command::new(tool("etcdctl"));
    let [certificate, key] = ["crt", "key"].map(|kind| authority.path(&format!("{name}.{kind}")));
    command
        .arg(format!("--endpoints=https://127.0.0.1:{port}"))
        .arg(format!("--cacert={}", authority.path("ca.crt")));
    command.arg(format!("--cert={certificate}")).arg(format!("--key={key}")).args(arguments);
    let ended = run(command, TEST_TIMEOUT);
    let error = ended.stderr.lines().find(|line| line.starts_with("Error: ")).unwrap_or_default();
    format!("{arguments:?}: {:?} {error}", ended.code)
}

/// Health probes use such certificates. They are authenticated but have no permissions, which is
/// enough for a health check.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_without_a_name_may_ask_how_a_member_is() {
    let mut stories = Vec::new();
    for program in [Some("etcd"), None] {
        let (cluster, authority) = with_certificates(program).await;
        let port = cluster.members[0].client_port;
        for (path, body) in USERS {
            assert_eq!(post(path, *body).send(port).await.status, 200, "{path}");
        }
        let asked = [
            &["endpoint", "health"][..],
            &["endpoint", "status"],
            &["member", "list"],
            &["alarm", "list"],
            &["get", "a"],
            &["put", "a", "b"],
            &["lease", "grant", "60"],
            &["user", "list"],
            &["member", "add", "x", "--peer-urls=http://127.0.0.1:1"],
            &["defrag"],
        ];
        stories.push(asked.map(|arguments| etcdctl(port, &authority, "", arguments)));
    }
    assert_eq!(stories[0], stories[1]);
    assert!(stories[1][..4].iter().all(|line| line.contains("Some(0)")), "{stories:?}");
}

/// A browser always presents its certificate. Only the token identifies its user.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_web_ui_works_with_a_named_certificate() {
    let (cluster, authority) = with_certificates(None).await;
    let port = cluster.members[0].client_port;
    for (path, body) in USERS {
        assert_eq!(post(path, *body).send(port).await.status, 200, "{path}");
    }
    let token = format!("Authorization: {}", token(port, "alice").await);
    let own = format!("Origin: https://127.0.0.1:{port}");
    for (origin, token, expected) in [
        (&own[..], &token[..], " 200"),
        ("Sec-Fetch-Site: same-origin", &token, " 200"),
        (&own, "x: y", "user name is empty"),
        ("Origin: https://other.example", &token, "CommonName of client"),
    ] {
        for version in ["--http1.1", "--http2"] {
            let more = [version, "--data", r#"{"key":"YQ=="}"#, "-H", origin, "-H", token];
            let reply = curl(port, &authority, "alice", "/v3/kv/range", &more);
            assert!(reply.contains(expected), "{version} {origin}: {reply}");
        }
    }
}

pub async fn add_users(port: u16) {
    for (path, body) in USERS {
        assert_eq!(post(path, *body).send(port).await.status, 200, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_is_not_lent_to_other_origins() {
    let (cluster, authority) = with_certificates(None).await;
    let more = ["--data", r#"{"key":"YQ=="}"#, "-H", "Origin: https://other.example"];
    let reply = curl(cluster.members[0].client_port, &authority, "alice", "/v3/kv/put", &more);
    assert!(reply.ends_with(" 403"), "{reply}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rusd_ui_reads_with_the_clients_credentials_and_never_writes() {
    let (mut cluster, _authority) = with_certificates(None).await;
    let member = cluster.members[0].client_port;
    add_users(member).await;
    let mut command = Command::new(rusd());
    command.args(["ui", "--cacert=ca.crt", "--cert=alice.crt", "--key=alice.key", "--user=root:r"]);
    command.args(["--debug", "--dial-timeout=30s"]).current_dir(cluster.root());
    let down = rusd_testkit::ports::free();
    command.arg(format!("--endpoints=https://127.0.0.1:{down},https://127.0.0.1:{member}"));
    let ui = Process::spawn(command, &cluster.root().join("ui.log"));
    let (port, prefix) = address_of(&ui).await;
    assert!(ui.log().contains("ETCDCTL_USER=root:***\n"), "{}", ui.log());
    let call = |path: &str| ask("POST", &format!("{prefix}{path}")).with_body(r#"{"key":"YQ=="}"#);
    for (request, status) in [
        (ask("GET", &format!("{prefix}/ui")), 200),
        (call("/v3/kv/range"), 200),
        (call("/ui/api/versions"), 200),
        (ask("GET", "/ui"), 403),
        (ask("GET", &format!("/{:032}/ui", 0)), 403),
        (call("/v3/kv/range").with("origin", "http://other.example"), 403),
        (call("/v3/kv/put"), 403),
        (call("/v3/kv/txn"), 403),
        (call("/v3/maintenance/snapshot"), 403),
        (call("/ui/api/../../v3/kv/put"), 403),
    ] {
        assert_eq!(request.send(port).await.status, status, "{request:?}");
    }
    // A restart ends all simple tokens.
    cluster.kill(0);
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_eq!(call("/v3/kv/range").send(port).await.status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signed_token_ends_with_its_password_or_its_user() {
    let cluster = crate::security::calls::signing(None).await;
    let port = cluster.members[0].client_port;
    add_users(port).await;
    let [root, alice] = [token(port, "root").await, token(port, "alice").await];
    for (token, path, body, status) in [
        (&root, "auth/user/delete", r#"{"name":"alice"}"#, 200),
        (&alice, "lease/grant", "{}", 401),
        (&root, "auth/user/add", r#"{"name":"alice","password":"a"}"#, 200),
        (&alice, "lease/grant", "{}", 401),
        (&root, "auth/user/changepw", r#"{"name":"root","password":"new"}"#, 200),
        (&root, "auth/user/changepw", r#"{"name":"root","password":"third"}"#, 401),
        (&root, "maintenance/snapshot", "{}", 401),
    ] {
        let reply = post(path, body).with("authorization", token).send(port).await;
        assert_eq!(reply.status, status, "{path} {body}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_writes_never_enter_the_log() {
    let cluster = Cluster::running(1, &["--bcrypt-cost=4"]).await;
    let port = cluster.members[0].client_port;
    add_users(port).await;
    let alice = token(port, "alice").await;
    let committed = async || cluster.metric(0, "etcd_server_proposals_committed_total").await;
    let before = committed().await.expect("a metric");
    for path in ["kv/put", "kv/deleterange", "kv/txn", "lock/unlock", "auth/disable"].repeat(5) {
        let request = post(path, r#"{"key":"Yg==","success":[{"request_put":{"key":"Yg=="}}]}"#);
        assert!(request.send(port).await.body.contains("user name is empty"), "{path}");
        let reply = request.with("authorization", &alice).send(port).await;
        assert!(reply.body.contains("permission denied"), "{path}");
    }
    // The member may still propose its own version.
    assert!(committed().await.expect("a metric") < before + 5.0);
}

/// Platforms such as Kamaji give their users certificates and no passwords.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rusd_ui_acts_as_the_user_of_its_certificate_and_browsers_do_not() {
    let (cluster, authority) = with_certificates(None).await;
    let member = cluster.members[0].client_port;
    add_users(member).await;
    let mut command = Command::new(rusd());
    command.args(["ui", "--debug", "--cacert=ca.crt", "--cert=alice.crt", "--key=alice.key"]);
    command.arg(format!("--endpoints=https://127.0.0.1:{member}")).current_dir(cluster.root());
    let ui = Process::spawn(command, &cluster.root().join("ui.log"));
    let (port, prefix) = address_of(&ui).await;
    let call = async |path: &str, key: &str| {
        let request = ask("POST", &format!("{prefix}{path}"));
        request.with_body(format!(r#"{{"key":"{key}"}}"#)).send(port).await
    };
    for path in ["/v3/kv/range", "/ui/api/versions"] {
        let reply = call(path, "YQ==").await;
        assert_eq!(reply.status, 200, "{path}: {}", reply.body);
        assert!(call(path, "Yg==").await.body.contains("permission denied"), "{path}");
    }
    assert_eq!(call("/v3/kv/put", "YQ==").await.status, 403);

    // What a browser or an ordinary reverse proxy can send does not get that user.
    for (version, header, expected) in [
        ("--http2", "x: y", " 200"),
        ("--http1.1", "x: y", " 404"),
        ("--http2", &format!("Origin: https://127.0.0.1:{member}"), " 404"),
    ] {
        let more = [version, "--data", r#"{"key":"YQ=="}"#, "-H", header];
        let path = "/rusd.ui.AsCertificate/ui/api/versions";
        let reply = curl(member, &authority, "alice", path, &more);
        assert!(reply.ends_with(expected), "{version} {header}: {reply}");
    }

    // A certificate that names no user leads to the sign-in form.
    let root = token(member, "root").await;
    let delete = post("auth/user/delete", r#"{"name":"alice"}"#).with("authorization", root);
    assert_eq!(delete.send(member).await.status, 200);
    assert!(call("/v3/kv/range", "YQ==").await.body.contains("user name is empty"));
}

/// A reverse proxy may forward that port, whose clients cannot send gRPC.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_for_http_alone_ignores_the_user_of_a_certificate() {
    let (mut cluster, authority) = with_certificates(None).await;
    add_users(cluster.members[0].client_port).await;
    cluster.terminate(0).await;
    let port = rusd_testkit::ports::free();
    cluster.members[0].flags.push(format!("--listen-client-http-urls=https://127.0.0.1:{port}"));
    cluster.start(0);
    let is_ready = || cluster.log(0).contains("ready to serve client requests");
    eventually("the restart", || async { is_ready().then_some(()) }).await;
    let more = ["--http2", "--data", r#"{"key":"YQ=="}"#];
    let reply = curl(port, &authority, "alice", "/rusd.ui.AsCertificate/ui/api/versions", &more);
    assert!(reply.ends_with(" 404"), "{reply}");
}

/// The port and the secret path that `rusd ui --debug` prints.
async fn address_of(ui: &Process) -> (u16, String) {
    eventually("the URL", || async {
        let log = ui.log();
        let (rest, _) = log.split_once("\nhttp://127.0.0.1:")?.1.split_once("/ui\n")?;
        let (port, token) = rest.split_once('/')?;
        Some((port.parse().ok()?, format!("/{token}")))
    })
    .await
}
