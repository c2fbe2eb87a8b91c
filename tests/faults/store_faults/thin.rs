//! Transient write errors, as on a full thin-provisioned volume or a broken path to a disk. Linux
//! reports the failure once, then serves the unwritten data from the page cache until it is
//! evicted.

use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::skipped;
use rusd_testkit::values::incompressible;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

const DISK_MIB: u32 = 256;
const POOL_MIB: u32 = 160;
const VALUE_BYTES: usize = 20_000;

/// A thin-provisioned ext4 file system whose backing pool can fill up. Torn down on drop.
struct ThinVolume {
    pool: PathBuf,
    mount: PathBuf,
    device: Option<String>,
}

fn run(command: &str, arguments: &[&Path]) -> Result<String, String> {
    let words: Vec<&str> = command.split(' ').collect();
    let output = Command::new(words[0])
        .args(&words[1..])
        .args(arguments)
        .output()
        .map_err(|error| format!("{command}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(format!("{command}: {}", String::from_utf8_lossy(&output.stderr))),
    }
}

impl ThinVolume {
    /// # Errors
    /// There are no root rights, or no loop devices.
    fn new(directory: &Path) -> Result<Self, String> {
        let mut thin =
            Self { pool: directory.join("pool"), mount: directory.join("thin"), device: None };
        for path in [&thin.pool, &thin.mount] {
            std::fs::create_dir(path).map_err(|error| error.to_string())?;
        }
        run(&format!("mount -t tmpfs -o size={POOL_MIB}m tmpfs"), &[&thin.pool])?;
        let image = thin.pool.join("image");
        run(&format!("truncate -s {DISK_MIB}M"), &[&image])?;
        let device = run("losetup --find --show", &[&image])?;
        thin.device = Some(device.clone());
        let device = Path::new(&device);
        // Small I/O requests, so that writes are torn.
        let name = device.file_name().expect("a device").to_string_lossy().into_owned();
        std::fs::write(format!("/sys/block/{name}/queue/max_sectors_kb"), "4")
            .map_err(|error| error.to_string())?;
        // Initialize the file system's metadata now, so that only data writes fail.
        run(
            "mkfs.ext4 -q -F -O ^uninit_bg,^metadata_csum,^resize_inode -J size=4 -E \
             nodiscard,lazy_itable_init=0,lazy_journal_init=0",
            &[device],
        )?;
        thin.attach()?;
        Ok(thin)
    }

    fn attach(&self) -> Result<(), String> {
        run("mount", &[Path::new(self.device.as_deref().unwrap_or_default()), &self.mount])
            .map(drop)
    }

    /// Drops the page cache, as a reboot would.
    fn reboot(&self) {
        run("umount", &[&self.mount]).expect("it isn't in use");
        self.attach().expect("it was mounted before");
    }

    /// Fills the pool.
    fn fill(&self) {
        let mut ballast = File::create(self.pool.join("ballast")).expect("a file");
        while ballast.write_all(&[1; 4096]).is_ok() {}
    }

    fn make_room(&self) {
        std::fs::remove_file(self.pool.join("ballast")).expect("it was filled");
    }
}

impl Drop for ThinVolume {
    fn drop(&mut self) {
        // Some of it may never have been made.
        let _ = run("umount", &[&self.mount]);
        if let Some(device) = &self.device {
            let _ = run("losetup -d", &[Path::new(device)]);
        }
        let _ = run("umount", &[&self.pool]);
    }
}

/// Puts that were acknowledged.
struct Acknowledged(Vec<String>);

impl Acknowledged {
    async fn put(&mut self, client: &Client, key: String) -> bool {
        let done = client.put(key.clone(), value(&key)).await.is_ok();
        if done {
            self.0.push(key);
        }
        done
    }
}

fn value(key: &str) -> Vec<u8> {
    incompressible(key, VALUE_BYTES).into_bytes()
}

#[tokio::test]
async fn what_is_acknowledged_after_refused_writes_outlives_a_reboot() {
    let mut cluster = Cluster::prepare(1, &[]);
    let disk = match ThinVolume::new(cluster.root()) {
        Ok(disk) => disk,
        Err(error) => return skipped("a disk that refuses writes for a while", &error),
    };
    cluster.members[0].data_dir = disk.mount.join("data");
    let mut acknowledged = Acknowledged(Vec::new());
    for round in 0..3 {
        cluster.start(0);
        cluster.wait_ready(0).await;
        let client = Client::long_timeout(&cluster.members[0].client_url());
        for number in 0..60 {
            assert!(acknowledged.put(&client, format!("{round}/{number}")).await, "a healthy disk");
        }
        disk.fill();
        let mut number = 60;
        while acknowledged.put(&client, format!("{round}/{number}")).await {
            number += 1;
        }
        let status = cluster.members[0].process().wait().await;
        assert!(!status.success(), "it can't go on");
        assert!(!cluster.log(0).contains("panicked at"), "{}", cluster.log(0));
        println!("round {round}: {number} puts, then {status}");
        disk.make_room();
    }
    for (after, reboots) in [("the last failure", true), ("a reboot", true), ("another", false)] {
        cluster.start(0);
        cluster.wait_ready(0).await;
        let client = Client::long_timeout(&cluster.members[0].client_url());
        for key in &acknowledged.0 {
            assert_eq!(
                client.get(key.clone()).await.expect("a read"),
                Some(value(key)),
                "{key} after {after}"
            );
        }
        assert!(acknowledged.put(&client, format!("after {after}")).await, "a healthy disk");
        assert!(cluster.terminate(0).await.success());
        if reboots {
            disk.reboot();
        }
    }
}
