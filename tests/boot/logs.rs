//! `--enable-log-rotation`, and a log that can't be written.

use crate::harness::client::Client;
use crate::harness::cluster::{Cluster, READY};
use crate::harness::eventually;
use std::path::Path;

fn names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).expect("it is there");
    let mut names: Vec<String> = entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("UTF-8")).collect();
    names.sort();
    names
}

/// The flags come from a file here, as variables and as flags, and do the same.
#[tokio::test]
async fn a_large_log_is_replaced_and_its_predecessors_are_looked_after() {
    let mut cluster = Cluster::prepare(1, &["--enable-log-rotation"]);
    let directory = cluster.root().join("logs");
    let rotation = r#"{"maxsize": 1, "maxbackups": 1, "compress": true}"#;
    cluster.members[0].flags.push(format!("--log-outputs=stderr,{}/rusd.log", directory.display()));
    cluster.members[0].environment = vec![("ETCD_LOG_ROTATION_CONFIG_JSON".into(), rotation.into())];
    std::fs::create_dir(&directory).expect("it is new");
    for day in ["01", "02"] {
        std::fs::write(directory.join(format!("rusd-2026-01-{day}T10-00-00.000.log")), day).expect("it writes");
    }
    // One byte less than a megabyte, so that the first line needs a new file.
    std::fs::write(directory.join("rusd.log"), vec![b'x'; (1 << 20) - 1]).expect("it writes");
    cluster.start(0);
    cluster.wait_ready(0).await;
    eventually("one older file is left, and compressed", || async {
        let names = names(&directory);
        (names.len() == 2 && names[0].ends_with(".log.gz") && !names[0].contains("2026-01")).then_some(())
    })
    .await;
    let log = std::fs::read_to_string(directory.join("rusd.log")).expect("it reads");
    assert!(log.contains(READY) && !log.contains("xx"), "{log}");
    assert!(cluster.terminate(0).await.success());
}

/// `/dev/full` takes no byte. What can't be logged is lost, and nothing else.
#[tokio::test]
async fn a_full_disk_under_the_log_stops_nobody() {
    for flags in [&["--log-outputs=stderr,/dev/full"][..], &["--log-outputs=stdout,/dev/full", "--enable-log-rotation"]] {
        let mut cluster = Cluster::running(1, flags).await;
        Client::patient(&cluster.members[0].client_url()).put("k", "v").await.expect("a put");
        let complaint = cluster.members[0].process().wait_line("log file write failed; lines are dropped until it is writable again").await;
        assert_eq!((&complaint["path"], &complaint["error"]), (&"/dev/full".into(), &"no space left on device".into()));
        let complaints = cluster.log(0).matches("log file write failed").count();
        assert_eq!(complaints, 1, "once is enough");
        assert!(cluster.terminate(0).await.success());
    }
    // Without any other output the member is told of its end all the same.
    let mut cluster = Cluster::prepare(1, &["--log-outputs=/dev/full"]);
    cluster.start(0);
    let client = Client::patient(&cluster.members[0].client_url());
    eventually("it serves", || async { client.put("k", "v").await.ok() }).await;
    assert!(cluster.terminate(0).await.success());
}
