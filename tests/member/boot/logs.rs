//! Log rotation (`--enable-log-rotation`) and unwritable log files.

use crate::gateway::http_client::ask;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::{Cluster, READY};
use rusd_testkit::eventually;
use std::os::fd::AsRawFd;
use std::path::Path;

fn names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).expect("it is there");
    let mut names: Vec<String> = entries
        .map(|entry| entry.expect("an entry").file_name().into_string().expect("UTF-8"))
        .collect();
    names.sort();
    names
}

/// The settings are given partly as environment variables and partly as flags.
#[tokio::test]
async fn a_large_log_is_rotated_pruned_and_compressed() {
    let mut cluster = Cluster::prepare(1, &["--enable-log-rotation"]);
    let directory = cluster.root().join("logs");
    let rotation = r#"{"maxsize": 1, "maxbackups": 1, "compress": true}"#;
    cluster.members[0].flags.push(format!("--log-outputs=stderr,{}/rusd.log", directory.display()));
    cluster.members[0].environment =
        vec![("ETCD_LOG_ROTATION_CONFIG_JSON".into(), rotation.into())];
    std::fs::create_dir(&directory).expect("it is new");
    for day in ["01", "02"] {
        std::fs::write(directory.join(format!("rusd-2026-01-{day}T10-00-00.000.log")), day)
            .expect("it writes");
    }
    // One byte under 1 MiB, so that the first line triggers a rotation.
    std::fs::write(directory.join("rusd.log"), vec![b'x'; (1 << 20) - 1]).expect("it writes");
    cluster.start(0);
    cluster.wait_ready(0).await;
    eventually("one older file is left, and compressed", || async {
        let names = names(&directory);
        (names.len() == 2 && names[0].ends_with(".log.gz") && !names[0].contains("2026-01"))
            .then_some(())
    })
    .await;
    let log = std::fs::read_to_string(directory.join("rusd.log")).expect("it reads");
    assert!(log.contains(READY) && !log.contains("xx"), "{log}");
    assert!(cluster.terminate(0).await.success());
}

/// Every write to `/dev/full` fails. Only the log lines are lost.
#[tokio::test]
async fn a_full_log_disk_does_not_stop_the_member() {
    for flags in [
        &["--log-outputs=stderr,/dev/full"][..],
        &["--log-outputs=stdout,/dev/full", "--enable-log-rotation"],
    ] {
        let mut cluster = Cluster::running(1, flags).await;
        Client::long_timeout(&cluster.members[0].client_url()).put("k", "v").await.expect("a put");
        let complaint = cluster.members[0]
            .process()
            .wait_line("log file write failed; lines are dropped until it is writable again")
            .await;
        assert_eq!(
            (&complaint["path"], &complaint["error"]),
            (&"/dev/full".into(), &"no space left on device".into())
        );
        let complaints = cluster.log(0).matches("log file write failed").count();
        assert_eq!(complaints, 1, "once is enough");
        assert!(cluster.terminate(0).await.success());
    }
    // The member also shuts down cleanly when no output is writable.
    let mut cluster = Cluster::prepare(1, &["--log-outputs=/dev/full"]);
    cluster.start(0);
    let client = Client::long_timeout(&cluster.members[0].client_url());
    eventually("it serves", || async { client.put("k", "v").await.ok() }).await;
    assert!(cluster.terminate(0).await.success());
}

#[tokio::test]
async fn a_log_that_nobody_reads_loses_only_lines() {
    let mut cluster = Cluster::prepare(1, &["--log-level=debug", "--host-whitelist=127.0.0.1,x"]);
    let (reader, writer) = std::io::pipe().expect("a pipe");
    let pipe = format!("/proc/{}/fd/{}", std::process::id(), writer.as_raw_fd());
    cluster.members[0].flags.push(format!("--log-outputs=stderr,{pipe}"));
    cluster.start(0);
    cluster.wait_ready(0).await;
    drop(writer);
    let port = cluster.members[0].client_port;
    // Each refusal logs the host.
    for _ in 0..200 {
        assert_eq!(ask("GET", "/").with("host", "h".repeat(8000)).send(port).await.status, 421);
    }
    Client::long_timeout(&cluster.members[0].client_url()).put("k", "v").await.expect("a put");
    let metrics = ask("GET", "/metrics").with("host", "x").send(port).await.body;
    let (_, dropped) = metrics.split_once("\nrusd_log_dropped_lines_total ").expect("a metric");
    assert!(!dropped.starts_with('0'));
    let log = std::thread::spawn(|| std::io::read_to_string(reader).expect("text"));
    assert!(cluster.terminate(0).await.success());
    assert!(log.join().expect("it reads").contains("dropped log lines"));
}
