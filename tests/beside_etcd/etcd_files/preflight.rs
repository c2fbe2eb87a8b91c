//! Refusals come while etcd runs, from `--rusd-take-over` and from `rusd check-takeover` alike.

use crate::conformance::build::compact;
use crate::etcd_files::dataset::etcd_cluster;
use crate::etcd_files::live::{PREPARED, stand_by};
use crate::etcd_files::round::save;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::disk::Disk;
use rusd_testkit::operator::{add_with_retry, members, remove_with_retry, retry};
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, ports, rusd, skipped, tool};
use std::fs;
use std::process::Command;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

const VALUE: &[u8] = b"a value that is easy to find";

fn client(cluster: &Cluster) -> Client {
    Client::long_timeout(&cluster.members[0].client_url())
}

/// Starts all members, and returns the revision of a write.
async fn serve(cluster: &mut Cluster) -> i64 {
    cluster.start_all();
    cluster.wait_all().await;
    let client = client(cluster);
    retry("a write", || client.put("key", VALUE)).await
}

fn with_member_flags(cluster: &Cluster, words: &[&str]) -> RunOutput {
    let mut command = Command::new(rusd());
    command.args(words).args(cluster.command(0).get_args());
    run(command, TEST_TIMEOUT)
}

fn assert_untouched(cluster: &Cluster) {
    let entries = fs::read_dir(&cluster.members[0].data_dir).expect("a data dir").flatten();
    assert_eq!(entries.map(|entry| entry.file_name()).collect::<Vec<_>>(), ["member"]);
}

fn assert_dry_run(cluster: &Cluster, code: i32, text: &str) {
    let output = with_member_flags(cluster, &["check-takeover"]);
    let said = if code == 0 { &output.stdout } else { &output.stderr };
    assert!(output.code == Some(code) && said.contains(text), "{text}: {output:?}");
}

async fn assert_refused(cluster: &Cluster, text: &str) {
    let mut process = stand_by(cluster, 0);
    let decided = |log: String| (log.contains(text) || log.contains(PREPARED)).then_some(log);
    let log = eventually(text, || async { decided(process.log()) }).await;
    assert!(!log.contains(PREPARED), "{text}: {log}");
    assert_eq!(process.wait().await.code(), Some(1));
    assert_dry_run(cluster, 1, text);
    assert_untouched(cluster);
}

/// The remaining rusd knows member 0 by its first converted data dir, so the two are no quorum.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_takeover_beside_a_leftover_rusd_is_refused() {
    let mut cluster = etcd_cluster(3, &[]);
    serve(&mut cluster).await;
    let switch = async |cluster: &mut Cluster, member: usize, program| {
        cluster.terminate(member).await;
        cluster.members[member].binary = program;
        cluster.start(member);
    };
    for member in [0, 1] {
        switch(&mut cluster, member, rusd()).await;
    }
    for member in [0, 1] {
        cluster.wait_ready(member).await;
    }
    cluster.terminate(0).await;
    let mut back = Command::new(rusd());
    back.args(["to-etcd", "--version=3.7", "--data-dir"]).arg(&cluster.members[0].data_dir);
    assert_eq!(run(back, TEST_TIMEOUT).code, Some(0));
    cluster.members[0].binary = tool("etcd");
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_dry_run(&cluster, 1, "which was given up");

    // Without the dry run the takeover waits, and leaves the way back open.
    switch(&mut cluster, 0, rusd()).await;
    let process = &*cluster.members[0].process();
    let has_said = || async { process.log().contains("which was given up").then_some(()) };
    eventually("it says why it waits", has_said).await;
    switch(&mut cluster, 0, tool("etcd")).await;
    let client = client(&cluster);
    retry("a write through etcd", || client.put("key", VALUE)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_member_is_found() {
    let mut cluster = etcd_cluster(2, &[]);
    serve(&mut cluster).await;
    let other = cluster.client(1);
    retry("the write is applied", || other.get("key")).await;
    cluster.terminate(1).await;
    let path = cluster.members[1].data_dir.join("member/snap/db");
    let mut bytes = fs::read(&path).expect("a database");
    while let Some(at) = bytes.windows(VALUE.len()).position(|found| found == VALUE) {
        bytes[at] ^= 1;
    }
    fs::write(path, bytes).expect("written");
    cluster.start(1);
    cluster.wait_ready(1).await;
    assert_refused(&cluster, "have different data at revision").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_be_seen_is_waited_for() {
    let mut cluster = etcd_cluster(1, &[]);
    serve(&mut cluster).await;
    let absent = cluster.add(&[]);
    let id = add_with_retry(&cluster, 0, absent, true).await;
    let process = stand_by(&cluster, 0);
    let decided =
        |log: String| (log.contains("not be checked") || log.contains(PREPARED)).then_some(log);
    assert!(
        !eventually("a decision", || async { decided(process.log()) }).await.contains(PREPARED)
    );
    assert_dry_run(&cluster, 1, &format!("{id:x} (unstarted) could not be checked"));
    remove_with_retry(&cluster, 0, id).await;
    eventually("it is ready", || async { process.line(PREPARED) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compaction_beyond_the_copy_is_caught_up_with_while_etcd_runs() {
    let mut cluster = etcd_cluster(1, &[]);
    serve(&mut cluster).await;
    let mut process = stand_by(&cluster, 0);
    process.wait_line(PREPARED).await;
    let revision = client(&cluster).put("key", "new").await.expect("a write");
    client(&cluster).kv.compact(compact(revision)).await.expect("compacted");
    eventually("a new copy", || async {
        let log = process.log();
        let ready = rusd_testkit::process::line(log.split_once("copying again")?.1, PREPARED)?;
        (ready["revision"] == revision).then_some(())
    })
    .await;
}

/// What a proxy does with HTTP/2.
#[derive(Clone, Copy)]
enum Proxy {
    Forwards,
    Rejects,
    Translates,
}

async fn relay(mut stream: TcpStream, port: u16, proxy: Proxy) -> std::io::Result<()> {
    let mut start = [0; 3];
    stream.peek(&mut start).await?;
    match (proxy, &start) {
        (Proxy::Rejects, b"PRI") => {
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\nServer: proxy\r\n\r\n").await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
        }
        (Proxy::Translates, b"PRI") => {
            use hyper_util::rt::{TokioExecutor, TokioIo};
            let version = hyper::service::service_fn(|_| async {
                http::Response::builder()
                    .header("content-type", "application/json")
                    .body("{}".to_owned())
            });
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            server
                .serve_connection(TokioIo::new(stream), version)
                .await
                .map_err(std::io::Error::other)
        }
        _ => {
            let mut member = TcpStream::connect(("127.0.0.1", port)).await?;
            copy_bidirectional(&mut stream, &mut member).await.map(drop)
        }
    }
}

async fn behind_a_proxy(etcd: &str) {
    let mut cluster = etcd_cluster(2, &[]);
    let (mode, current) = watch::channel(Proxy::Rejects);
    for member in &mut cluster.members {
        let listener = TcpListener::bind(("127.0.0.1", member.peer_port)).await.expect("a port");
        let (port, current) = (ports::free(), current.clone());
        member.binary = tool(etcd);
        member.flags.push(format!("--listen-peer-urls=http://127.0.0.1:{port}"));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(relay(stream, port, *current.borrow()));
            }
        });
    }
    serve(&mut cluster).await;
    let refusal = "does not pass HTTP/2";
    assert_refused(&cluster, refusal).await;
    mode.send_replace(Proxy::Translates);
    assert_refused(&cluster, refusal).await;
    mode.send_replace(Proxy::Forwards);
    assert_dry_run(&cluster, 0, "2 run etcd, with equal hashes");
    assert_untouched(&cluster);

    // With downtime the data stays etcd's until the proxy is changed.
    mode.send_replace(Proxy::Rejects);
    for member in 0..2 {
        cluster.kill(member);
        cluster.members[member].binary = rusd();
    }
    assert_dry_run(&cluster, 1, "could not be checked");
    cluster.start_all();
    eventually(refusal, || async { cluster.log(0).contains(refusal).then_some(()) }).await;
    assert!(cluster.members[0].data_dir.join("member/snap/db").exists());
    mode.send_replace(Proxy::Forwards);
    cluster.wait_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_without_http2_is_found() {
    behind_a_proxy("etcd").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make check ONLY=mixed"]
async fn a_proxy_without_http2_is_found_before_older_releases() {
    behind_a_proxy("former-etcd").await;
    behind_a_proxy("oldest-etcd").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mounted_wal_and_a_full_disk_are_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let disk = match Disk::new(directory.path(), "etcd", 256) {
        Ok(disk) => disk,
        Err(error) => return skipped("a takeover on a full disk", &error),
    };
    let mut cluster = etcd_cluster(1, &[]);
    cluster.members[0].data_dir = disk.path().join("data");
    serve(&mut cluster).await;
    // A mount in a namespace ends with its process.
    let mut mounted = Command::new("unshare");
    mounted.args(["--mount", "sh", "-c", r#"mount --bind "$0" "$0" && exec "$@""#]);
    mounted.arg(disk.path().join("data/member/wal")).arg(rusd()).arg("--rusd-take-over");
    mounted.args(cluster.command(0).get_args());
    // The first leaves room for the snapshot alone.
    for mib in [75, 10] {
        disk.make_room();
        disk.fill_but(mib);
        assert_refused(&cluster, "not enough disk space").await;
    }
    let output = run(mounted, TEST_TIMEOUT);
    assert!(output.stderr.contains("member/wal is a mount point"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn links_in_the_data_dir_are_refused() {
    let mut cluster = etcd_cluster(1, &[]);
    serve(&mut cluster).await;
    for name in ["member", "member/wal", "member/snap/db"] {
        let (link, target) =
            (cluster.members[0].data_dir.join(name), cluster.root().join("target"));
        fs::rename(&link, &target).expect("moved");
        std::os::unix::fs::symlink(&target, &link).expect("a link");
        assert_refused(&cluster, &format!("{name} is a symbolic link")).await;
        fs::remove_file(&link).expect("removed");
        fs::rename(&target, &link).expect("moved back");
    }
    cluster.kill(0);
    let link = cluster.root().join("link");
    std::os::unix::fs::symlink(&cluster.members[0].data_dir, &link).expect("a link");
    cluster.members[0].data_dir = link;
    assert_dry_run(&cluster, 0, "rusd can take over");
}

#[tokio::test(flavor = "multi_thread")]
async fn etcds_segments_do_not_block_an_emptied_member() {
    let mut cluster = etcd_cluster(1, &[]);
    let wal = cluster.root().join("wal");
    cluster.members[0].flags.push(format!("--wal-dir={}", wal.display()));
    let revision = serve(&mut cluster).await;
    cluster.kill(0);
    cluster.members[0].binary = rusd();
    assert!(serve(&mut cluster).await > revision);
    cluster.kill(0);
    // As after a crash before the move, or a takeover by an earlier release.
    let segment = rusd_etcdfiles::wal::write::FIRST_SEGMENT;
    fs::rename(wal.join("wal.etcd").join(segment), wal.join(segment)).expect("it was set aside");
    serve(&mut cluster).await;
    cluster.kill(0);
    fs::rename(&cluster.members[0].data_dir, cluster.root().join("aside")).expect("moved");
    serve(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_asks_if_the_flags_contradict_a_snapshot_of_etcd() {
    let mut cluster = etcd_cluster(2, &[]);
    serve(&mut cluster).await;
    let file = cluster.root().join("etcd.db").display().to_string();
    save(&cluster, file.as_ref());
    cluster.kill(0);
    cluster.members.pop();
    cluster.members[0].data_dir = cluster.root().join("as-listed");
    assert_eq!(with_member_flags(&cluster, &["restore", &file]).code, Some(0));

    cluster.members[0].data_dir = cluster.root().join("alone");
    cluster.initial_cluster = cluster.peers();
    let refusal = with_member_flags(&cluster, &["restore", &file]);
    assert!(refusal.code == Some(1) && refusal.stderr.contains("--members="), "{refusal:?}");
    let chosen = format!("--members={}", cluster.peers());
    assert_eq!(with_member_flags(&cluster, &["restore", &chosen, &file]).code, Some(0));
    cluster.members[0].binary = rusd();
    serve(&mut cluster).await;
    assert_eq!(members(&client(&cluster)).await.expect("members").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make check ONLY=mixed"]
async fn no_release_is_taken_for_a_proxy_over_tls() {
    for etcd in ["oldest-etcd", "former-etcd", "etcd"] {
        let mut cluster = etcd_cluster(2, &["--peer-auto-tls"]);
        for member in &mut cluster.members {
            (member.binary, member.peer_scheme) = (tool(etcd), "https");
        }
        cluster.initial_cluster = cluster.peers();
        serve(&mut cluster).await;
        assert_dry_run(&cluster, 0, "2 run etcd, with equal hashes");
    }
}
