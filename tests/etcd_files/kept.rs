//! On-disk compatibility: this release must open every store of an earlier release in
//! `tests/etcd_files/stores`. Each is the data dir of a killed member, as `COMMIT.tar.gz`, with its
//! expected content beside it.

use crate::etcd_files::dataset::{fill, read_contents, rng};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::{rusd, skipped};
use std::path::{Path, PathBuf};
use std::process::Command;

fn stores() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/etcd_files/stores")
}

fn tar(arguments: &[&str], archive: &Path, directory: &Path) {
    let status = Command::new("tar")
        .args(arguments)
        .arg(archive)
        .arg("-C")
        .arg(directory)
        .arg("m0")
        .status();
    assert!(status.is_ok_and(|status| status.success()), "tar {arguments:?} {archive:?}");
}

async fn content(cluster: &Cluster) -> String {
    format!("{:#?}\n", read_contents(&Client::long_timeout(&cluster.members[0].client_url())).await)
}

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
            "none is kept in tests/etcd_files/stores; `make keep-store` makes one",
        );
    }
    for archive in archives {
        let mut cluster = Cluster::prepare(1, &[]);
        tar(&["-xzf"], &archive, cluster.root());
        cluster.start_all();
        cluster.wait_all().await;
        let expected = std::fs::read_to_string(archive.with_extension("").with_extension("txt"))
            .expect("what was in it");
        assert_eq!(content(&cluster).await, expected, "{archive:?}");
    }
}

/// `RUSD_BIN` is the binary of that release, in a directory named after its commit.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes into the source tree, once for each release: make keep-store"]
async fn keep_a_store() {
    let commit =
        rusd().parent().and_then(Path::file_name).expect("a directory").display().to_string();
    std::fs::create_dir_all(stores()).expect("a directory");
    let path = stores().join(&commit[..7]);
    let mut cluster = Cluster::running(1, &["--snapshot-count=100"]).await;
    fill(&Client::long_timeout(&cluster.members[0].client_url()), 300, &mut rng()).await;
    std::fs::write(path.with_extension("txt"), content(&cluster).await).expect("written");
    cluster.kill(0);
    tar(&["-czf"], &path.with_extension("tar.gz"), cluster.root());
}
