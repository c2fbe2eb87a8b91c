//! Graceful shutdown: a signal stops the member promptly, and a normal stop logs no error.

use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseTimeToLiveRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use rusd_testkit::client::{Client, etcdctl};
use rusd_testkit::cluster::{Cluster, READY};
use rusd_testkit::eventually;
use rusd_testkit::process::Process;
use std::time::{Duration, Instant};
use tokio_stream::StreamExt;

/// Open streams get a grace period of 6 s, and watches never close by themselves.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);

/// Opens a watch of all keys that the client doesn't close.
async fn open_watch(client: &Client) -> tonic::Streaming<WatchResponse> {
    let create = WatchCreateRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let input = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut stream = client.watch.clone().watch(input).await.expect("a stream").into_inner();
    assert!(stream.next().await.expect("an answer").expect("no error").created);
    stream
}

#[tokio::test]
async fn signals_stop_a_member_in_seconds_despite_open_streams() {
    for (count, signal) in [(1, libc::SIGTERM), (1, libc::SIGINT), (3, libc::SIGINT)] {
        let mut cluster = Cluster::running(count, &[]).await;
        let leader = cluster.wait_leader().await;
        let client = Client::long_timeout(&cluster.members[leader].client_url());
        let mut streams = Vec::new();
        for _ in 0..20 {
            streams.push(open_watch(&client).await);
        }
        let put = client.put("k", "v").await.expect("a put");
        for stream in &mut streams {
            let events = stream.next().await.expect("an answer").expect("no error").events;
            assert_eq!(events[0].kv.as_ref().expect("a pair").mod_revision, put);
        }
        let begin = Instant::now();
        let process = cluster.members[leader].process();
        process.signal(signal);
        assert_eq!(process.wait().await.code(), Some(0), "{count} members, signal {signal}");
        assert!(begin.elapsed() < SHUTDOWN_TIMEOUT, "{:?}", begin.elapsed());
        for mut stream in streams {
            while let Some(Ok(_)) = stream.next().await {}
        }
        cluster.kill(leader);
        cluster.start(leader);
        cluster.wait_ready(leader).await;
        assert_eq!(client.get("k").await.expect("a read"), Some(b"v".to_vec()));
    }
}

/// As in `kill $PID; rm -rf $DIR`.
#[tokio::test]
async fn the_directory_can_be_deleted_during_shutdown() {
    for round in 0..10 {
        let mut cluster = Cluster::running(1, &[]).await;
        let directory = cluster.members[0].data_dir.clone();
        let process = cluster.members[0].process();
        process.signal(libc::SIGTERM);
        let deleted = std::fs::remove_dir_all(&directory);
        process.wait().await;
        assert!(deleted.is_ok() && !directory.exists(), "{round}: {deleted:?}\n{}", process.log());
    }
}

/// A client won't fail over while its connection is open.
#[tokio::test]
async fn a_watch_gets_events_during_shutdown() {
    let mut cluster = Cluster::running(3, &[]).await;
    for is_leader in [false, true] {
        let leader = cluster.wait_leader().await;
        let (ending, other) =
            if is_leader { (leader, (leader + 1) % 3) } else { ((leader + 1) % 3, leader) };
        let mut stream =
            open_watch(&Client::long_timeout(&cluster.members[ending].client_url())).await;
        let process = cluster.members[ending].process();
        process.signal(libc::SIGTERM);
        process.wait_line("received signal; shutting down").await;
        let client = cluster.client(other);
        let put = eventually("a put", || async { client.put("k", "v").await.ok() }).await;
        let mut heard = 0;
        while heard < put {
            let response = stream.next().await.expect("the stream lives").expect("no error");
            heard = response
                .events
                .iter()
                .filter_map(|event| event.kv.as_ref())
                .map(|kv| kv.mod_revision)
                .max()
                .unwrap_or(heard);
        }
        drop(stream);
        assert_eq!(cluster.members[ending].process().wait().await.code(), Some(0));
        cluster.kill(ending);
        cluster.start(ending);
        cluster.wait_ready(ending).await;
    }
}

/// Otherwise an unrenewed lease would never expire on a member that restarts often.
#[tokio::test]
async fn a_restart_does_not_reset_lease_ttls() {
    let mut cluster = Cluster::running(1, &[]).await;
    let mut lease = cluster.client(0).lease;
    lease.lease_grant(LeaseGrantRequest { id: 7, ttl: 60 }).await.expect("a lease");
    let left = async |cluster: &Cluster| {
        let asked = cluster
            .client(0)
            .lease
            .lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: false })
            .await;
        asked.ok().map(|answer| answer.into_inner().ttl)
    };
    eventually("some seconds later", || async { left(&cluster).await.filter(|left| *left <= 55) })
        .await;
    assert!(cluster.terminate(0).await.success());
    cluster.start(0);
    cluster.wait_ready(0).await;
    let left = eventually("what is left", || left(&cluster)).await;
    assert!(
        (1..=57).contains(&left),
        "{left} s, after it were 55 and one more for the change of leader"
    );
}

/// The log lines at error level or above.
fn error_lines(log: &str) -> Vec<&str> {
    log.lines()
        .filter(|line| {
            ["error", "dpanic", "panic", "fatal"]
                .iter()
                .any(|level| line.contains(&format!(r#""level":"{level}""#)))
        })
        .collect()
}

/// Normal operation must not trigger alerts on logged errors.
#[tokio::test]
async fn normal_operation_logs_no_error() {
    let mut cluster = Cluster::running(3, &[]).await;
    for (member, host) in cluster.members.iter().enumerate() {
        let client = Client::long_timeout(&host.client_url());
        let mut stream = open_watch(&client).await;
        for number in 0..20 {
            client.put(format!("k{member}-{number}"), "v").await.expect("a put");
        }
        stream.next().await.expect("an answer").expect("no error");
    }
    for arguments in [
        &["member", "list"][..],
        &["endpoint", "status"],
        &["compaction", "30"],
        &["del", "k0-0"],
        &["alarm", "list"],
    ] {
        assert_eq!(etcdctl(&cluster.endpoints(), arguments).code, Some(0), "{arguments:?}");
    }
    // A member stops and comes back. The others elect a leader or notice the absence, and peers
    // still send requests to a member that is stopping.
    let mut wrong = Vec::new();
    for _ in 0..5 {
        let leader = cluster.wait_leader().await;
        assert!(cluster.terminate(leader).await.success());
        eventually("a put without it", || async {
            cluster.client((leader + 1) % 3).put("k", "w").await.ok()
        })
        .await;
        wrong.extend(error_lines(&cluster.log(leader)).into_iter().map(str::to_owned));
        cluster.start(leader);
        cluster.wait_ready(leader).await;
    }
    for member in 0..3 {
        assert!(cluster.terminate(member).await.success());
    }
    (0..3).for_each(|member| {
        wrong.extend(error_lines(&cluster.log(member)).into_iter().map(str::to_owned))
    });
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Log rotation tools signal the process that writes the log. etcd survives these signals, handled
/// or not.
#[tokio::test]
async fn other_signals_are_ignored() {
    let mut cluster = Cluster::running(1, &[]).await;
    let signals = [
        libc::SIGUSR1,
        libc::SIGUSR2,
        libc::SIGALRM,
        libc::SIGVTALRM,
        libc::SIGPROF,
        libc::SIGXCPU,
        libc::SIGXFSZ,
        libc::SIGIO,
        libc::SIGPWR,
    ];
    for signal in signals.into_iter().chain([
        // musl reserves the first real-time signal, and that one ends etcd too.
        libc::SIGRTMIN() + i32::from(rusd_testkit::is_static(&rusd_testkit::rusd())),
        libc::SIGRTMAX(),
        libc::SIGWINCH,
        libc::SIGURG,
        libc::SIGCONT,
    ]) {
        cluster.members[0].process().signal(signal);
        assert!(
            cluster.client(0).put("k", signal.to_string()).await.is_ok(),
            "signal {signal} has ended the member"
        );
    }
    assert!(cluster.terminate(0).await.success());
}

/// `--socket-reuse-port` lets a new process wait beside the old one, so that an upgrade never
/// leaves the ports without a listener.
#[tokio::test]
async fn a_standby_process_takes_over_the_data_dir() {
    let mut cluster = Cluster::running(1, &["--socket-reuse-port"]).await;
    cluster.client(0).put("k", "v").await.expect("a put");
    let log = cluster.root().join("second");
    let mut second = Process::spawn(cluster.command(0), &log);
    second.wait_line("another process has the data directory locked; waiting for it to exit").await;
    for _ in 0..20 {
        // Each client opens its own connection; none may reach the waiting process.
        assert_eq!(cluster.client(0).get("k").await.expect("a read"), Some(b"v".to_vec()));
    }
    assert!(cluster.terminate(0).await.success());
    second.wait_line(READY).await;
    assert_eq!(
        Client::long_timeout(&cluster.members[0].client_url()).get("k").await.expect("a read"),
        Some(b"v".to_vec())
    );
    second.signal(libc::SIGTERM);
    assert!(second.wait().await.success());
}
