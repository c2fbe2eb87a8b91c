//! A member on the portable code paths of `crates/sys`: without preallocation, direct I/O or
//! `/proc`. macOS uses them wherever it has nothing of its own.

use rusd::pb::etcdserverpb::DefragmentRequest;
use rusd_testkit::client::http_request;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{TEST_TIMEOUT, process};
use std::process::Command;

const PORTABLE: &str = "RUSD_TEST_PORTABLE";

async fn start(cluster: &mut Cluster, is_portable: bool) {
    for member in &mut cluster.members {
        member.environment.retain(|(name, _)| name != PORTABLE);
        member.environment.push((PORTABLE.into(), u8::from(is_portable).to_string()));
    }
    cluster.start_all();
    cluster.wait_all().await;
}

#[tokio::test]
async fn writes_survive_kills_and_a_change_of_implementation() {
    let mut cluster = Cluster::prepare(3, &[]);
    let mut written: Vec<(String, Vec<u8>)> = Vec::new();
    for (round, is_portable) in [true, true, false, true].into_iter().enumerate() {
        start(&mut cluster, is_portable).await;
        let mut client = cluster.client(cluster.wait_leader().await);
        for (key, value) in &written {
            for member in 0..3 {
                let found = cluster.client(member).get(key.as_str()).await.expect("a read");
                assert!(found.as_ref() == Some(value), "{key} on member {member} in round {round}");
            }
        }
        client.maintenance.defragment(DefragmentRequest::default()).await.expect("defragmented");
        for bytes in [1, 513, 100_000] {
            let key = format!("{round}/{bytes}");
            let value: Vec<u8> = key.bytes().cycle().take(bytes).collect();
            client.put(key.as_str(), value.clone()).await.expect("a write");
            written.push((key, value));
        }
        for member in 0..3 {
            cluster.kill(member);
        }
    }
}

#[tokio::test]
async fn missing_features_are_reported_and_the_rest_works() {
    let mut cluster = Cluster::prepare(1, &["--enable-pprof", "--memory-mlock"]);
    start(&mut cluster, true).await;
    let warning = "--memory-mlock: failed to lock the memory; it may be swapped to disk";
    let line = cluster.members[0].process().wait_line(warning).await;
    assert_eq!(line["error"], "locking all memory is not supported on this system");

    let url = cluster.members[0].client_url();
    let refusal = "Could not enable CPU profiling: CPU profiling is not supported on this system\n";
    let response = http_request(&url, "GET", "/debug/pprof/profile?seconds=1", "").await;
    assert_eq!(response, Some((500, refusal.into())));

    for name in ["process_cpu_seconds_total", "process_open_fds", "go_memstats_alloc_bytes"] {
        assert!(cluster.metric(0, name).await > Some(0.0), "{name}");
    }
    assert_eq!(cluster.metric(0, "process_network_receive_bytes_total").await, None);

    let mut doctor = Command::new(rusd_testkit::rusd());
    doctor.arg("doctor").args(cluster.command(0).get_args()).env(PORTABLE, "1");
    let report = process::run(doctor, TEST_TIMEOUT).stdout;
    let report = report.split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in ["served by the running member, another process", "found only on Linux"] {
        assert!(report.contains(expected), "{report}");
    }
}
