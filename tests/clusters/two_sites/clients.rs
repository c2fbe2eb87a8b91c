//! A client that lists both sites is served as if it listed only the voters.

use super::Sites;
use rusd::pb::etcdserverpb as pb;
use rusd_testkit::client::{Client, etcdctl, http_request};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::linearizability::wire::{Range, WatchRequests};
use rusd_testkit::operator::{CALM, retry};
use rusd_testkit::process::Process;
use rusd_testkit::{TEST_TIMEOUT, eventually, ports, rusd, tool};
use std::io::Write;
use std::process::Command;
use tonic::{Code, Request};

impl Sites {
    /// Runs the real etcdctl, which must succeed.
    #[track_caller]
    fn go(&self, members: &[usize], line: &str) -> String {
        let arguments =
            Vec::from_iter(line.split(' ').chain(["--dial-timeout=30s", "--command-timeout=30s"]));
        let done = tokio::task::block_in_place(|| etcdctl(&[self.endpoints(members)], &arguments));
        assert_eq!(done.code, Some(0), "{line}: {done:#?}");
        done.stdout
    }

    /// Cuts the links, and waits until the standbys know it.
    async fn cut(&self) {
        self.set_links(false);
        for member in 1..self.cluster.len() {
            let refusal = || async { self.client(member).get("k").await.err() };
            eventually("a refusal", || async {
                refusal().await.filter(|it| it.code() == Code::Unavailable)
            })
            .await;
        }
    }

    /// Starts `grpc-proxy` or `gateway` for all members, and returns it with its URL.
    async fn proxy(&self, kind: &str) -> (Process, String) {
        let port = ports::free();
        let mut command = Command::new(rusd());
        command.args([kind, "start"]).arg(format!("--listen-addr=127.0.0.1:{port}"));
        command.arg(format!("--endpoints={}", self.cluster.endpoints().join(",")));
        let process = Process::spawn(command, &self.cluster.root().join(format!("{kind}.log")));
        let url = format!("http://127.0.0.1:{port}");
        retry("a read", || async { Client::new(&url).get("k").await }).await;
        (process, url)
    }
}

fn with<T>(name: &'static str, value: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(name, value.parse().expect("it is ASCII"));
    request
}

/// With one voter and two standbys, a login and the stream after it take all three turns.
#[tokio::test(flavor = "multi_thread")]
async fn the_go_client_is_served_beside_standbys_that_are_current_or_cut_off() {
    let sites = Sites::start(2, &["--bcrypt-cost=4"]).await;
    let lease = sites.go(&[0], "lease grant 600");
    let lease = lease.split(' ').nth(1).expect("an id");
    for line in ["user add root:secret", "auth enable"] {
        sites.go(&[0], line);
    }
    let work = async |members: &[usize], user: &str, is_cut: bool| {
        let (keep_alive, time_to_live) =
            (format!("lease keep-alive --once {lease}"), format!("lease timetolive {lease}"));
        for line in [
            "put k last",
            "get k",
            "get k --consistency=s",
            "auth status",
            &keep_alive,
            &time_to_live,
        ] {
            sites.go(members, &format!("{line} --user={user}"));
        }
        let mut command = Command::new(tool("etcdctl"));
        command.args(["watch", "w", "--rev=1", "--dial-timeout=30s", &format!("--user={user}")]);
        command.arg(format!("--endpoints={}", sites.endpoints(members)));
        let value = format!("{members:?}-{user}-{is_cut}").replace(' ', "");
        let log = sites.cluster.root().join("watch.log");
        let _watch = Process::spawn(command, &log);
        sites.go(&[0], &format!("put w {value} --user={user}"));
        let has_event = || std::fs::read_to_string(&log).ok().filter(|log| log.contains(&value));
        eventually("the event", || async { has_event() }).await;
    };
    let orders = [&[0, 1][..], &[0, 1, 2], &[1, 0], &[1, 2, 0]];
    for members in orders {
        work(members, "root:secret", false).await;
    }
    sites.cut().await;
    for line in ["user add new:later", "user grant-role new root"] {
        sites.go(&[0], &format!("{line} --user=root:secret"));
    }
    for members in orders {
        work(members, "root:secret", true).await;
        work(members, "new:later", true).await;
    }
    assert!(sites.go(&[1], "get k --consistency=s --user=root:secret").contains("last"));
    let wrong =
        etcdctl(&[sites.endpoints(&[1])], &["get", "k", "--user=root:wrong", "--dial-timeout=30s"]);
    assert!(wrong.stderr.contains("Error: etcdserver: authentication failed"), "{wrong:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_that_is_cut_off_ends_its_streams_so_that_they_resume() {
    let sites = Sites::start(1, &[]).await;
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
    sites.client(0).lease.lease_grant(grant).await.expect("a lease");
    let (_requests, mut events) = retry("a watch", || async {
        let (requests, sent) = WatchRequests::new(&Range::everything(), 100, false);
        let opened = sites.client(1).watch.watch(with("hasleader", "true", sent)).await?;
        Ok((requests, opened.into_inner()))
    })
    .await;
    let mut renewals = retry("a renewal", || async {
        let first = futures::stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
        let sent = futures::StreamExt::chain(first, futures::stream::pending());
        Ok(sites
            .client(1)
            .lease
            .lease_keep_alive(with("hasleader", "true", sent))
            .await?
            .into_inner())
    })
    .await;
    assert_eq!(renewals.message().await.expect("no error").expect("a response").ttl, 600);
    sites.cut().await;
    let watch_end = loop {
        if let Err(status) = events.message().await {
            break status;
        }
    };
    for end in [watch_end, renewals.message().await.expect_err("an end")] {
        assert!(end.code() == Code::Unavailable && end.message().contains("behind"), "{end}");
    }
    assert_eq!(
        sites.client(1).read("k", true).await.expect("a read").as_deref(),
        Some(&b"first"[..])
    );
    let leases = sites.client(1).lease.lease_leases(pb::LeaseLeasesRequest {}).await;
    assert_eq!(leases.expect_err("a refusal").code(), Code::Unavailable);
    // The client repeats neither of these after `Unavailable`.
    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let read = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) };
    let txn = pb::TxnRequest { success: vec![read], ..Default::default() };
    let txn = sites.client(1).kv.txn(with("hasleader", "true", txn)).await;
    assert!(txn.expect_err("a refusal").message().contains("learner"));
    let list = pb::RangeRequest { key: "/registry/pods/".into(), ..Default::default() };
    let listed = sites.client(1).kv.range_stream(list).await;
    assert_eq!(listed.expect_err("a refusal").code(), Code::Unimplemented);
    sites.set_links(true);
    sites.replicate("again", [1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_from_before_a_switch_still_requires_a_leader() {
    let mut sites = Sites::start(1, &[]).await;
    let (_requests, mut events) = retry("a watch", || async {
        let (requests, sent) = WatchRequests::new(&Range::everything(), 0, false);
        let opened = sites.client(1).watch.watch(with("hasleader", "true", sent)).await?;
        Ok((requests, opened.into_inner()))
    })
    .await;
    sites.set_role(1, false).await;
    sites.put(1, "k", "it votes").await;
    sites.cluster.stop(0);
    let end = async {
        loop {
            if let Err(status) = events.message().await {
                break status;
            }
        }
    };
    let end = tokio::time::timeout(TEST_TIMEOUT, end).await.expect("the watch ends");
    assert_eq!(end.message(), "etcdserver: no leader");
}

/// One connection that presents itself as the Go client's. tonic would add its own name.
struct GoConnection(h2::client::SendRequest<bytes::Bytes>, String);

impl GoConnection {
    async fn open(url: &str) -> Self {
        let stream = tokio::net::TcpStream::connect(url.trim_start_matches("http://")).await;
        let (sender, connection) =
            h2::client::handshake(stream.expect("it listens")).await.expect("HTTP/2");
        tokio::spawn(connection);
        Self(sender, format!("{url}/etcdserverpb.KV/Put"))
    }

    /// Puts `k`, and returns the error if there is one.
    async fn put(&mut self, value: &'static str) -> Option<String> {
        let put = rusd::pb::etcdserverpb::PutRequest {
            key: "k".into(),
            value: value.into(),
            ..Default::default()
        };
        let message = prost::Message::encode_to_vec(&put);
        let head = http::Request::post(&self.1).header("content-type", "application/grpc");
        let head = head.header("user-agent", "grpc-go/1.70.0").body(()).expect("a request");
        let (response, mut body) = self.0.send_request(head, false).expect("it is open");
        let framed = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat();
        let _ = body.send_data(framed.into(), true);
        let status = tonic::Status::from_header_map(response.await.expect("a response").headers());
        status.map(|status| status.message().to_owned())
    }
}

/// The Go client may need minutes to dial the returned member again.
#[tokio::test(flavor = "multi_thread")]
async fn a_former_voter_forwards_the_writes_of_a_client_that_has_missed_the_new_one() {
    let mut sites = Sites::start(1, &[]).await;
    let url = sites.cluster.members[0].client_url();
    let losses = |sites: &Sites| sites.cluster.log(0).matches("peer became inactive").count();
    let before = losses(&sites);
    sites.cluster.kill(1);
    eventually("the loss", || async { (losses(&sites) > before).then_some(()) }).await;
    let mut early = GoConnection::open(&url).await;
    assert_eq!(early.put("before").await, None);
    sites.cluster.start(1);
    sites.replicate("returned", [1]).await;
    sites.set_role(1, false).await;
    sites.set_role(0, true).await;
    eventually("a refusal", || async {
        let refusal = GoConnection::open(&url).await.put("late").await;
        refusal.filter(|it| it.ends_with("not supported for learner"))
    })
    .await;
    assert_eq!(early.put("forwarded").await, None);
    assert_eq!(sites.client(1).get("k").await.expect("a read"), Some(b"forwarded".to_vec()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_voters_accept_a_login_at_a_standby_that_is_cut_off() {
    let sites = Sites::start(1, &["--bcrypt-cost=4"]).await;
    for line in ["user add root:secret", "auth enable"] {
        sites.go(&[0], line);
    }
    sites.go(&[1], "get k --user=root:secret");
    sites.cut().await;
    let login = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let token = sites.client(1).auth.authenticate(login).await.expect("a login").into_inner().token;
    let put = async || {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        sites.client(0).kv.put(with("token", &token, put)).await
    };
    put().await.expect("a put");
    let change = pb::AuthUserChangePasswordRequest {
        name: "root".into(),
        password: "other".into(),
        ..Default::default()
    };
    sites
        .client(0)
        .auth
        .user_change_password(with("token", &token, change))
        .await
        .expect("changed");
    assert_eq!(put().await.expect_err("a void token").code(), Code::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxies_send_their_clients_to_a_voter_while_there_is_one() {
    let mut sites = Sites::start(2, &[]).await;
    let proxies = [sites.proxy("grpc-proxy").await, sites.proxy("gateway").await];
    let clients = proxies.each_ref().map(|(_, url)| Client::long_timeout(url));
    for (_, url) in &proxies {
        for _ in 0..6 {
            Client::long_timeout(url).put("k", "proxied").await.expect("a put");
        }
    }
    for client in &clients {
        client.put("k", "before the switch").await.expect("a put");
    }
    sites.set_role(1, false).await;
    sites.set_role(0, true).await;
    clients[0].put("k", "after the switch").await.expect("a put");
    // The former voter ends the connection, and the gateway sends the next one elsewhere.
    retry("a put", || clients[1].put("k", "after the switch")).await;

    sites.cluster.kill(1);
    let readers = proxies.each_ref().map(|(_, url)| Client::new(url));
    for reader in &readers {
        retry("a read without voters", || reader.read("k", true)).await;
    }
    sites.cluster.start(1);
    for reader in &readers {
        retry("a put", || reader.put("k", "the voter is back")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tls_port_tells_a_gateway_its_role_and_nothing_else() {
    let mut cluster = Cluster::prepare(2, &["--auto-tls"]);
    let port = cluster.members[0].client_port;
    for flag in ["listen", "advertise"] {
        cluster.members[0].flags.push(format!("--{flag}-client-urls=https://127.0.0.1:{port}"));
    }
    let ask = || async {
        let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).ok()?;
        stream.write_all(rusd_client::ROLE_REQUEST).expect("it is sent");
        Some(std::io::read_to_string(stream).expect("a response"))
    };
    cluster.start(0);
    let starting = eventually("its port", ask).await;
    assert!(starting.starts_with("HTTP/1.1 503"), "it waits for its peer: {starting:?}");
    cluster.start(1);
    eventually("its role", || async { ask().await.filter(|it| it.starts_with("HTTP/1.1 200")) })
        .await;
    let url = cluster.members[0].client_url();
    assert_eq!(http_request(&url, "GET", "/readyz", "").await, None);
}

/// Each follower has no leader for a moment, and must not say so.
#[tokio::test(flavor = "multi_thread")]
async fn a_handover_fails_no_request_that_requires_a_leader_at_another_member() {
    let cluster = Cluster::running(3, &CALM).await;
    let handovers = async {
        for round in 0..10 {
            cluster.make_leader(round % 2).await;
        }
    };
    cluster.make_leader(1).await;
    let reading = || async {
        let mut client = Client::long_timeout(&cluster.members[2].client_url());
        loop {
            let range =
                pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
            client.kv.range(with("hasleader", "true", range)).await.expect("a read");
        }
    };
    tokio::select! {
        () = handovers => {}
        _ = futures::future::join_all((0..4).map(|_| reading())) => {}
    }
}
