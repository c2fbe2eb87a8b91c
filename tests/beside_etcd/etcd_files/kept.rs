//! On-disk compatibility: this release must open every store of an earlier release in
//! `tests/beside_etcd/etcd_files/stores`. Each is the data dir of a killed member, as
//! `COMMIT.tar.gz`, with its expected content beside it. `COMMIT.backup.tgz` is that member's
//! continuous backup and its key.

use crate::etcd_files::dataset::{fill, read_contents, rng};
use crate::etcd_files::round::{Kind, restored};
use rusd::backup::continuous::generate_key;
use rusd::pb::etcdserverpb::DefragmentRequest;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd, skipped};
use std::path::{Path, PathBuf};
use std::process::Command;

fn stores() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/beside_etcd/etcd_files/stores")
}

fn tar(arguments: &[&str], archive: &Path, directory: &Path, entry: &str) {
    let status = Command::new("tar")
        .args(arguments)
        .arg(archive)
        .arg("-C")
        .arg(directory)
        .arg(entry)
        .status();
    assert!(status.is_ok_and(|status| status.success()), "tar {arguments:?} {archive:?}");
}

async fn content(cluster: &Cluster) -> String {
    format!("{:#?}\n", read_contents(&Client::long_timeout(&cluster.members[0].client_url())).await)
}

/// Each keeps its format, and is then converted to format 3 and back.
#[tokio::test(flavor = "multi_thread")]
async fn stores_of_former_releases_open() {
    let files = std::fs::read_dir(stores())
        .into_iter()
        .flatten()
        .map(|file| file.expect("an entry").path());
    let archives: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|extension| extension == "gz")).collect();
    if archives.is_empty() {
        skipped(
            "stores of former releases",
            "none is kept in tests/beside_etcd/etcd_files/stores; `scripts/keep-store.sh` makes one",
        );
    }
    for archive in archives {
        let mut cluster = Cluster::prepare(1, &[]);
        tar(&["-xzf"], &archive, cluster.root(), "m0");
        let path = cluster.members[0].data_dir.join("member/FORMAT");
        let format = || std::fs::read_to_string(&path).expect("it reads").replace(" journal", "");
        let original = format();
        cluster.start_all();
        cluster.wait_all().await;
        let expected = std::fs::read_to_string(archive.with_extension("").with_extension("txt"))
            .expect("what was in it");
        assert_eq!(content(&cluster).await, expected, "{archive:?}");
        assert_eq!(format(), original, "{archive:?}");
        // The last start reads what the conversion back has written.
        for target in ["3", original.trim(), original.trim()] {
            cluster.kill(0);
            cluster.members[0].flags.push(format!("--rusd-storage-format={target}"));
            cluster.start_all();
            cluster.wait_all().await;
            let mut client = Client::long_timeout(&cluster.members[0].client_url());
            client.maintenance.defragment(DefragmentRequest {}).await.expect("it converts");
            eventually(target, || async { (format().trim() == target).then_some(()) }).await;
            assert_eq!(content(&cluster).await, expected, "{archive:?} in format {target}");
        }
    }
}

/// Runs a command on the continuous backup in `root`.
fn read_backup(root: &Path, verb: &[&str], flags: &[&str]) -> RunOutput {
    let mut command = Command::new(rusd());
    command.args(verb).arg(format!("file://{}/backup/objects", root.display())).args(flags);
    command.env("ETCD_RUSD_BACKUP_KEY_FILE", root.join("backup/key")).current_dir(root);
    run(command, TEST_TIMEOUT)
}

#[tokio::test(flavor = "multi_thread")]
async fn continuous_backups_of_former_releases_restore() {
    let files = std::fs::read_dir(stores()).expect("a directory").flatten().map(|file| file.path());
    let archives: Vec<_> = files.filter(|path| path.extension() == Some("tgz".as_ref())).collect();
    assert!(!archives.is_empty());
    for archive in archives {
        let root = tempfile::tempdir().expect("a directory");
        tar(&["-xzf"], &archive, root.path(), "backup");
        for done in [
            read_backup(root.path(), &["backup", "verify"], &[]),
            read_backup(root.path(), &["restore"], &["--output=snapshot.db"]),
        ] {
            assert_eq!(done.code, Some(0), "{archive:?}: {done:?}");
        }
        let cluster = restored(Kind::Rusd, &root.path().join("snapshot.db"), &[]).await;
        let expected = std::fs::read_to_string(archive.with_extension("").with_extension("txt"));
        assert_eq!(content(&cluster).await, expected.expect("its content"), "{archive:?}");
    }
}

/// `RUSD_BIN` is the binary of that release, in a directory named after its commit.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes into the source tree, once for each release: scripts/keep-store.sh"]
async fn keep_a_store() {
    let commit =
        rusd().parent().and_then(Path::file_name).expect("a directory").display().to_string();
    std::fs::create_dir_all(stores()).expect("a directory");
    let path = stores().join(&commit[..7]);
    let mut cluster = Cluster::prepare(1, &["--snapshot-count=100"]);
    let backup = cluster.root().join("backup");
    std::fs::create_dir(&backup).expect("a directory");
    std::fs::write(backup.join("key"), generate_key()).expect("written");
    cluster.members[0].flags.extend([
        format!("--rusd-backup-to=file://{}/objects", backup.display()),
        format!("--rusd-backup-key-file={}/key", backup.display()),
    ]);
    cluster.start_all();
    cluster.members[0].process().wait_line("uploaded a base backup").await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    fill(&client, 300, &mut rng()).await;
    // A new key starts a second base, which a verification compares with the segments before it.
    let old_key = std::fs::read_to_string(backup.join("key")).expect("the key");
    std::fs::write(backup.join("key"), format!("{}\n{old_key}", generate_key())).expect("written");
    eventually("a second base", || async {
        cluster.log(0).matches("uploaded a base backup").nth(1).map(drop)
    })
    .await;
    let last = format!("--to-revision={}", client.put("last", "write").await.expect("a put"));
    eventually("the upload", || async {
        let done = read_backup(cluster.root(), &["restore"], &[&last, "--dry-run"]);
        (done.code == Some(0)).then_some(())
    })
    .await;
    std::fs::write(path.with_extension("txt"), content(&cluster).await).expect("written");
    cluster.kill(0);
    tar(&["-czf"], &path.with_extension("tar.gz"), cluster.root(), "m0");
    tar(&["-czf"], &path.with_extension("backup.tgz"), cluster.root(), "backup");
}
