//! The web UI at `/ui`: access control and response headers. Its content is tested in a browser.

use crate::gateway::http_client::{HttpRequest, ask, post};
use crate::gateway::users::USERS;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, rusd};
use std::process::Command;

/// The request that a browser sends to open a page.
fn open(path: &str) -> HttpRequest {
    ask("GET", path).with("accept", "text/html,*/*;q=0.8").with("user-agent", "Mozilla/5.0")
}

fn proxied(path: &str) -> HttpRequest {
    open(path).with("x-forwarded-for", "192.0.2.7, 127.0.0.1")
}

/// The assets that the page references.
async fn named(port: u16) -> Vec<String> {
    let page = open("/ui").send(port).await.body;
    let names = ["src=\"", "href=\""]
        .iter()
        .flat_map(|before| page.split(before).skip(1))
        .filter_map(|rest| rest.split('"').next());
    names
        .filter(|name| !name.starts_with("data:"))
        .map(|name| format!("/{}", name.trim_start_matches('/')))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_comes_with_strict_headers_and_only_once() {
    let cluster = Cluster::running(1, &["--rusd-ui-edit"]).await;
    let port = cluster.members[0].client_port;
    let (styles, scripts): (Vec<_>, Vec<_>) =
        named(port).await.into_iter().partition(|path| path.ends_with(".css"));
    assert!(!styles.is_empty() && !scripts.is_empty(), "{styles:?} {scripts:?}");
    let kinds = [
        ("text/html; charset=utf-8", vec!["/ui".to_owned()]),
        ("text/css; charset=utf-8", styles),
        ("text/javascript; charset=utf-8", scripts),
        ("application/json", vec!["/ui/about.json".to_owned()]),
    ];
    for (path, kind) in
        kinds.iter().flat_map(|(kind, paths)| paths.iter().map(|path| (&path[..], *kind)))
    {
        let (answer, _connection) = open(path).begin(port).await;
        let header = |name: &str| {
            answer.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
        };
        assert_eq!((answer.status().as_u16(), header("content-type")), (200, kind), "{path}");
        assert!(
            header("content-security-policy").starts_with("default-src 'none'; script-src 'self';"),
            "{path}"
        );
        assert_eq!(
            ["x-content-type-options", "referrer-policy", "cache-control"].map(header),
            ["nosniff", "no-referrer", "no-cache"],
            "{path}"
        );
        let tag = header("etag");
        assert_eq!(tag.is_empty(), path.ends_with(".json"), "{path}");
        if !tag.is_empty() {
            let again = open(path).with("if-none-match", format!("\"x\", {tag}")).send(port).await;
            assert_eq!((again.status, &again.body[..]), (304, ""), "{path}");
            assert_eq!(
                open(path).with("if-none-match", "\"x\"").send(port).await.status,
                200,
                "{path}"
            );
        }
    }
    let about: serde_json::Value =
        serde_json::from_str(&open("/ui/about.json").send(port).await.body).expect("JSON");
    let name = cluster.members[0].name.as_str();
    assert_eq!(
        about,
        serde_json::json!({"version": env!("CARGO_PKG_VERSION"), "name": name, "edit": true})
    );
    assert_eq!(open("/ui/").send(port).await.status, 307);
    let nothing = open("/ui/nothing.js").send(port).await;
    assert!(nothing.status == 404 && nothing.body.contains("Web UI: /ui\n"), "{nothing:?}");
}

/// Without TLS and authentication, only localhost gets the UI. A local proxy's requests count as
/// remote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_clients_get_the_ui_once_auth_is_enabled() {
    let cluster = Cluster::running(1, &["--bcrypt-cost=4", "--host-whitelist=localhost"]).await;
    let port = cluster.members[0].client_port;
    for path in ["/ui", "/ui/style.css", "/ui/about.json"] {
        assert_eq!(open(path).send(port).await.status, 200, "{path}");
        let refused = proxied(path).send(port).await;
        assert!(
            refused.status == 403
                && refused.body.contains("--rusd-ui=on")
                && refused.body.lines().count() == 1,
            "{refused:?}"
        );
        assert_eq!(open(path).with("host", "evil.example").send(port).await.status, 421, "{path}");
    }
    for (path, body) in USERS {
        assert_eq!(post(path, *body).send(port).await.status, 200, "{path}");
    }
    assert_eq!(proxied("/ui").send(port).await.status, 200);
    assert_eq!(proxied("/ui").with("host", "evil.example").send(port).await.status, 421);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flag_opens_the_page_or_takes_it_away() {
    for (flag, status) in [("--rusd-ui=on", 200), ("--rusd-ui=off", 404)] {
        let cluster = Cluster::running(1, &[flag]).await;
        let port = cluster.members[0].client_port;
        for path in ["/ui", "/ui/style.css", "/ui/about.json"] {
            assert_eq!(proxied(path).send(port).await.status, status, "{flag} {path}");
        }
        if status == 404 {
            let [nothing, ui] = ["/nothing", "/ui"].map(open);
            assert_eq!(
                ui.send(port).await,
                nothing.send(port).await,
                "it is as unknown as any other path"
            );
        }
    }
    let cluster = Cluster::running(1, &["--rusd-ui=on", "--enable-grpc-gateway=false"]).await;
    let refused = open("/ui").send(cluster.members[0].client_port).await;
    assert!(refused.status == 403 && refused.body.contains("--enable-grpc-gateway"), "{refused:?}");
}

#[test]
fn an_invalid_value_is_rejected_as_with_other_flags() {
    let mut command = Command::new(rusd());
    command.arg("--rusd-ui=yes");
    let ended = run(command, TEST_TIMEOUT);
    assert_eq!(ended.code, Some(2), "{}", ended.stderr);
    let message = r#"invalid value "yes" for flag -rusd-ui: invalid value"#;
    assert!(ended.stderr.contains(message), "{}", ended.stderr);
}
