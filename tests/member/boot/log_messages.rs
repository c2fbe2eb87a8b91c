//! Actionable log messages: each names the member or client, the fault, and the command to run
//! next.

use crate::security::certificates::Authority;
use rusd_testkit::client::{Client, etcdctl};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, SystemTime};

fn lines(log: &str) -> Vec<Value> {
    log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// The first line whose message contains `fragment`.
async fn line(cluster: &Cluster, member: usize, fragment: &str) -> Value {
    let found = || async {
        lines(&cluster.log(member))
            .into_iter()
            .find(|line| line["msg"].as_str().is_some_and(|text| text.contains(fragment)))
    };
    eventually(fragment, found).await
}

/// Adds a TLS client port to the first member, besides the harness's port. Returns its address.
fn secured(cluster: &mut Cluster, authority: &Authority) -> String {
    let address = format!("127.0.0.1:{}", rusd_testkit::ports::free());
    let it = &mut cluster.members[0];
    it.flags.push(format!("--listen-client-urls={},https://{address}", it.client_url()));
    for (flag, file) in
        [("cert-file", "member.crt"), ("key-file", "member.key"), ("trusted-ca-file", "ca.crt")]
    {
        it.flags.push(format!("--{flag}={}", authority.path(file)));
    }
    address
}

fn expiring_in(secs: u64) -> impl FnOnce(&mut rcgen::CertificateParams) {
    move |params| params.not_after = (SystemTime::now() + Duration::from_secs(secs)).into()
}

/// The id fields are unchanged, so log collectors keep working.
#[tokio::test]
async fn members_have_names_beside_their_ids() {
    let mut cluster = Cluster::running(3, &[]).await;
    let leader = cluster.wait_leader().await;
    let id = cluster.client(leader).status().await.expect("it answers").leader;
    let other = (leader + 1) % 3;
    let named = || async {
        let changed =
            lines(&cluster.log(other)).into_iter().filter(|line| line["msg"] == "leader changed");
        changed.into_iter().find(|line| line["leader"] == format!("{id:x}"))
    };
    assert_eq!(eventually("the leader", named).await["leader-name"], format!("m{leader}"));
    cluster.kill(leader);
    let missed = || async {
        lines(&cluster.log(other))
            .into_iter()
            .find(|line| line["level"] == "warn" && line["peer-id"] == format!("{id:x}"))
    };
    assert_eq!(eventually("it is missed", missed).await["peer-name"], format!("m{leader}"));
}

/// Needed when three members share one terminal, as in a trial setup.
#[tokio::test]
async fn console_lines_name_their_member() {
    let mut cluster = Cluster::prepare(1, &["--log-format=console"]);
    cluster.start(0);
    eventually("it serves", || async {
        cluster.log(0).contains("ready to serve client requests").then_some(())
    })
    .await;
    let log = cluster.log(0);
    let nameless: Vec<&str> = log.lines().filter(|line| !line.contains(" [m0] ")).collect();
    assert!(nameless.is_empty(), "{nameless:?}");
    assert!(log.contains("leader=m0 ("), "{log}");
}

/// A line repeated for one client is logged a few times. The rest are counted, at shutdown at the
/// latest.
#[tokio::test]
async fn repeated_lines_are_rate_limited_and_counted() {
    const CONNECTIONS: u64 = 60;
    for (flags, written) in [(&[][..], 11), (&["--log-level=debug"][..], CONNECTIONS as usize)] {
        let mut cluster = Cluster::prepare(1, flags);
        let authority = Authority::new(cluster.root());
        authority.sign("member");
        let address = secured(&mut cluster, &authority);
        cluster.start(0);
        cluster.wait_ready(0).await;
        for _ in 0..CONNECTIONS {
            let mut plain = TcpStream::connect(&address).expect("it listens");
            plain.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("it is open");
            assert_eq!(plain.read(&mut [0; 8]).unwrap_or(0), 0);
        }
        assert!(cluster.terminate(0).await.success());
        let rejected: Vec<Value> = lines(&cluster.log(0))
            .into_iter()
            .filter(|line| line["msg"] == "rejected connection on client endpoint")
            .collect();
        let count: u64 = rejected.iter().map(|line| line["repeated"].as_u64().unwrap_or(1)).sum();
        assert_eq!((rejected.len(), count), (written, CONNECTIONS), "{rejected:?}");
        assert!(
            rejected[0]["why"].as_str().is_some_and(|why| why.contains("https://")),
            "{}",
            rejected[0]
        );
    }
}

#[tokio::test]
async fn certificate_expiry_and_renewal_are_logged() {
    let mut cluster = Cluster::prepare(1, &[]);
    let authority = Authority::new(cluster.root());
    authority.sign_as("member", "member", &["127.0.0.1"], expiring_in(15));
    secured(&mut cluster, &authority);
    cluster.start(0);
    let warned = line(&cluster, 0, "certificate ends soon").await;
    let ended = line(&cluster, 0, "certificate has expired").await;
    for logged in [&warned, &ended] {
        assert_eq!(
            (&logged["file"], &logged["subject"], &logged["side"]),
            (&authority.path("member.crt").into(), &"CN=member".into(), &"client".into())
        );
        assert!(logged["ends"].as_str().is_some_and(|ends| ends.ends_with('Z')), "{logged}");
    }
    assert_eq!(ended["level"], "error");
    authority.sign("member");
    line(&cluster, 0, "a valid certificate is in use").await;
    assert_eq!(
        cluster.log(0).matches("certificate has expired").count(),
        1,
        "once a day is enough"
    );
}

#[tokio::test]
async fn rejected_clients_are_logged_with_the_reason() {
    let mut cluster = Cluster::prepare(1, &["--client-cert-auth"]);
    let (authority, elsewhere) =
        (Authority::new(cluster.root()), tempfile::tempdir().expect("a directory"));
    ["member", "alice"].iter().for_each(|name| authority.sign(name));
    authority.sign_as("old", "old", &["127.0.0.1"], |params| {
        params.not_before = (SystemTime::now() - Duration::from_secs(20_000)).into();
        params.not_after = (SystemTime::now() - Duration::from_secs(10_000)).into();
    });
    let stranger = Authority::new(elsewhere.path());
    stranger.sign("stranger");
    let url = format!("https://{}", secured(&mut cluster, &authority));
    cluster.start(0);
    cluster.wait_ready(0).await;
    let call = |ca: &str, of: &Authority, name: &str| {
        let mut arguments = vec![format!("--cacert={ca}"), "--command-timeout=2s".into()];
        if !name.is_empty() {
            arguments.extend([
                format!("--cert={}", of.path(&format!("{name}.crt"))),
                format!("--key={}", of.path(&format!("{name}.key"))),
            ]);
        }
        let arguments: Vec<&str> =
            arguments.iter().map(String::as_str).chain(["get", "x"]).collect();
        etcdctl(std::slice::from_ref(&url), &arguments).code
    };
    let ca = authority.path("ca.crt");
    assert_eq!(call(&ca, &authority, "alice"), Some(0));
    assert!(!cluster.log(0).contains("rejected connection"), "{}", cluster.log(0));
    for (ca, of, name, why) in [
        (&ca, &authority, "old", "the client's certificate has expired on 20"),
        (&ca, &stranger, "stranger", "has signed the client's certificate"),
        (&ca, &authority, "", "the client has shown no certificate"),
        (
            &stranger.path("ca.crt"),
            &authority,
            "alice",
            "the client refuses this member's certificate",
        ),
    ] {
        assert_ne!(call(ca, of, name), Some(0), "{name}");
        let logged = || async {
            lines(&cluster.log(0))
                .into_iter()
                .find(|line| line["why"].as_str().is_some_and(|logged| logged.contains(why)))
        };
        let logged = eventually(why, logged).await;
        assert_eq!(logged["msg"], "rejected connection on client endpoint");
        assert!(
            logged["remote-addr"].as_str().is_some_and(|address| address.starts_with("127.0.0.1:")),
            "{logged}"
        );
        if ["old", "stranger"].contains(&name) {
            assert_eq!(
                (&logged["subject"], &logged["issuer"]),
                (&format!("CN={name}").into(), &"CN=test CA".into())
            );
        }
    }
}

/// The commands in the log line are run verbatim.
#[tokio::test]
async fn a_full_quota_names_the_commands_that_help() {
    let cluster = Cluster::running(1, &["--quota-backend-bytes=4000000"]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    for _ in 0..34 {
        client.put("k", vec![b'v'; 100_000]).await.expect("there is room");
    }
    let warned = line(&cluster, 0, "database is approaching its quota").await;
    while client.put("k", vec![b'v'; 100_000]).await.is_ok() {}
    let logged = line(&cluster, 0, "no space for further writes").await;
    let text = logged["msg"].as_str().expect("a text");
    assert!(
        text.contains("--quota-backend-bytes")
            && text.contains(" 3.8 MiB")
            && !text.contains("disk"),
        "{text}"
    );
    assert!(warned["msg"].as_str().is_some_and(|text| text.contains("3.8 MiB")), "{warned}");
    let commands: Vec<&str> = text.split('`').filter(|part| part.starts_with("etcdctl ")).collect();
    assert_eq!(commands.len(), 3, "{text}");
    for command in commands {
        let ended = cluster.etcdctl(&command.split(' ').skip(1).collect::<Vec<_>>());
        assert_eq!(ended.code, Some(0), "{command}: {}", ended.stderr);
    }
    client.put("k", vec![b'v'; 100_000]).await.expect("there is room again");
}
