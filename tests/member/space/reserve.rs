//! ext4's reserved blocks. A server run as root may use them, as etcd does, unless the mount
//! reserves them for another user.

use super::{alarms, is_refused};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::disk::Disk;
use rusd_testkit::values::incompressible;
use rusd_testkit::{eventually, skipped};
use std::fs::File;
use std::path::Path;
use std::process::Command;

const DISK_MIB: u32 = 600;
/// An unused user id.
const OTHER_UID: &str = "64321";

fn run(program: &str, arguments: &[&str], last: &Path) -> Result<String, String> {
    let output = Command::new(program)
        .args(arguments)
        .arg(last)
        .output()
        .map_err(|error| format!("{program}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr))),
    }
}

/// A disk with 40 % reserved for root, or for the user named in `options`.
fn disk(directory: &Path, options: &str) -> Result<Disk, String> {
    let disk = Disk::new(directory, "reserved", DISK_MIB)?;
    // This can't be changed while it is mounted.
    let image = directory.join("reserved.image");
    run("umount", &[], disk.path())?;
    run("tune2fs", &["-m", "40"], &image)?;
    run("mount", &["-o", options, &image.display().to_string()], disk.path())?;
    Ok(disk)
}

/// Fills the disk as an unprivileged user.
fn fill_for_others(disk: &Disk) {
    let file = File::create(disk.path().join("others")).expect("a file");
    let user =
        [format!("--reuid={OTHER_UID}"), format!("--regid={OTHER_UID}"), "--clear-groups".into()];
    let filled = Command::new("setpriv")
        .args(user)
        .args(["dd", "if=/dev/zero", "bs=64k", "status=none"])
        .stdout(file)
        .output();
    assert!(!filled.expect("it starts").status.success(), "the disk can't hold everything");
}

/// Starts a member on such a disk, writes to it, then fills the disk as another user.
async fn member(what: &str, options: &str, prefix: &[&str]) -> Option<(Cluster, Disk, Client)> {
    let mut cluster = Cluster::prepare(1, &[]);
    let disk = match disk(cluster.root(), options) {
        Ok(disk) => disk,
        Err(error) => {
            skipped(what, &error);
            return None;
        }
    };
    cluster.members[0].data_dir = disk.path().join("data");
    cluster.members[0].prefix = prefix.iter().map(ToString::to_string).collect();
    cluster.start(0);
    cluster.wait_ready(0).await;
    let client = cluster.client(0);
    client.put("before", "v").await.expect("there is room");
    fill_for_others(&disk);
    Some((cluster, disk, client))
}

#[tokio::test]
async fn root_can_write_to_reserved_blocks() {
    let Some((cluster, disk, client)) = member("what is kept for root", "loop,resuid=0", &[]).await
    else {
        return;
    };
    for number in 0..200 {
        let value = incompressible(number, 100_000);
        client.put(format!("{number}"), value).await.expect("there is room for root");
    }
    assert_eq!(alarms(&client).await, Vec::<u64>::new());
    drop((cluster, disk));
}

/// This can't be detected in advance. The member must reject writes before the kernel does.
#[tokio::test]
async fn root_stops_in_time_where_the_reserve_belongs_to_another() {
    let options = format!("loop,resuid={OTHER_UID}");
    let Some((mut cluster, disk, client)) =
        member("a reserve of another user", &options, &["setpriv", "--bounding-set=-sys_resource"])
            .await
    else {
        return;
    };
    let value = incompressible("more", 100_000);
    let put = || async { client.put("more", value.clone()).await.err().filter(is_refused) };
    eventually("a refusal", put).await;
    assert_eq!(alarms(&client).await.len(), 1);
    assert!(client.get("before").await.expect("a read").is_some());
    assert!(cluster.members[0].process().exit_status().is_none(), "{}", cluster.log(0));
    drop((cluster, disk));
}
