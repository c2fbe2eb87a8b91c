//! A loopback test disk: an ext4 file system in an image file, so that power loss and a full disk
//! can be simulated in isolation.
//!
//! Power loss is `EXT4_IOC_SHUTDOWN` without a journal flush. This is milder than the real thing,
//! since the drive's cache survives, but all unsynced writes are lost.

#![allow(unsafe_code)]

use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

/// `_IOR('X', 125, __u32)`. Its argument selects what is flushed before the shutdown.
const EXT4_IOC_SHUTDOWN: libc::c_ulong = (2 << 30) | (4 << 16) | (b'X' as libc::c_ulong) << 8 | 125;
static NOLOGFLUSH: u32 = 2;

/// A mounted disk. It is unmounted when it is dropped.
pub struct Disk {
    image: PathBuf,
    mount: PathBuf,
    mounted: bool,
}

fn run(command: &str, arguments: &[&Path]) -> Result<(), String> {
    let words: Vec<&str> = command.split(' ').collect();
    let output = Command::new(words[0])
        .args(&words[1..])
        .args(arguments)
        .output()
        .map_err(|error| format!("{command}: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{command}: {}", String::from_utf8_lossy(&output.stderr)))
    }
}

/// Unmounts the disks in this directory, because a mount point cannot be deleted.
pub fn unmount_all(directory: &Path) {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    for path in entries.map(|entry| entry.path()) {
        if path.extension().is_some_and(|extension| extension == "disk") {
            // This fails if the disk was dropped earlier.
            let _ = run("umount", &[&path]);
        }
    }
}

impl Disk {
    /// Makes and mounts a disk of this size, with its image and mount point below `directory`.
    ///
    /// # Errors
    /// There are no root rights, or no loop devices.
    pub fn new(directory: &Path, name: &str, size_mib: u32) -> Result<Self, String> {
        Self::formatted(directory, name, size_mib, "mkfs.ext4 -q -F")
    }

    /// The same with the file system that this command makes.
    ///
    /// # Errors
    /// As above, or the system lacks that command or that file system.
    pub fn formatted(
        directory: &Path,
        name: &str,
        size_mib: u32,
        mkfs: &str,
    ) -> Result<Self, String> {
        let mut disk = Self {
            image: directory.join(format!("{name}.image")),
            mount: directory.join(format!("{name}.disk")),
            mounted: false,
        };
        std::fs::create_dir(&disk.mount).map_err(|error| error.to_string())?;
        run(&format!("truncate -s {size_mib}M"), &[&disk.image])?;
        run(mkfs, &[&disk.image])?;
        disk.mount()?;
        Ok(disk)
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    fn mount(&mut self) -> Result<(), String> {
        run("mount -o loop", &[&self.image, &self.mount])?;
        self.mounted = true;
        Ok(())
    }

    fn unmount(&mut self) -> Result<(), String> {
        if std::mem::take(&mut self.mounted) { run("umount", &[&self.mount]) } else { Ok(()) }
    }

    /// Cuts the power: unsynced data is lost. The process that uses the disk must have exited
    /// before [`Disk::repower`].
    pub fn cut(&self) {
        let device = |path: &Path| std::fs::metadata(path).expect("a directory").dev();
        assert_ne!(
            device(&self.mount),
            device(self.image.parent().expect("a directory")),
            "this would be the machine's own disk"
        );
        let file = File::open(&self.mount).expect("the mount point");
        // SAFETY: the ioctl reads a u32, on a descriptor that is open.
        let result =
            unsafe { libc::ioctl(file.as_raw_fd(), EXT4_IOC_SHUTDOWN, &raw const NOLOGFLUSH) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    }

    /// Mounts the disk again after a cut.
    pub fn repower(&mut self) {
        self.unmount().expect("it is not in use");
        // Another process's mount namespace can keep the dead file system alive, and a mount of the
        // same file would get it back.
        let copy = self.image.with_extension("copy");
        run("cp --sparse=always", &[&self.image, &copy]).expect("there is room");
        std::fs::rename(&copy, &self.image).expect("it was just written");
        self.mount().expect("it was mounted before");
    }

    /// Mounts the disk read-only, or writable again.
    pub fn allow_writes(&mut self, allowed: bool) {
        run(if allowed { "mount -o remount,rw" } else { "mount -o remount,ro" }, &[&self.mount])
            .expect("it is mounted");
    }

    /// Flips a bit in each copy of `text` on the device, below the page cache, and counts them.
    pub fn flip_on_device(&self, text: &str) -> usize {
        run("sync -f", &[&self.mount]).expect("it is mounted");
        let mut grep = Command::new("grep");
        let found = grep
            .env("LC_ALL", "C")
            .args(["-obaFe", text])
            .arg(&self.image)
            .output()
            .expect("grep starts");
        let found = String::from_utf8_lossy(&found.stdout);
        let image = File::options().write(true).open(&self.image).expect("the image");
        for line in found.lines() {
            let offset = line.split(':').next().and_then(|offset| offset.parse().ok());
            image.write_all_at(&[text.as_bytes()[0] ^ 1], offset.expect(line)).expect("it writes");
        }
        found.lines().count()
    }

    /// Fills the disk to the last block.
    pub fn fill(&self) {
        let mut file = File::create(self.ballast()).expect("a file");
        for block in [1 << 20, 4096] {
            while file.write_all(&vec![1; block]).is_ok() {}
        }
        let _ = file.sync_all();
    }

    /// Fills any space freed since, including space that the file system releases only on sync.
    pub fn top_up(&self) {
        let mut file =
            File::options().create(true).append(true).open(self.ballast()).expect("a file");
        for block in [1 << 20, 4096, 4096] {
            while file.write_all(&vec![1; block]).is_ok() {}
            let _ = run("sync -f", &[&self.mount]);
        }
    }

    /// Fills the disk, except for this many MiB.
    pub fn fill_but(&self, mib: u64) {
        self.fill();
        let file = File::options().write(true).open(self.ballast()).expect("it was just written");
        let length = file.metadata().expect("it is open").len();
        file.set_len(length.checked_sub(mib << 20).expect("there was less"))
            .expect("it gets shorter");
        file.sync_all().expect("it syncs");
    }

    /// Frees the space that was filled.
    pub fn make_room(&self) {
        let _ = std::fs::remove_file(self.ballast());
    }

    fn ballast(&self) -> PathBuf {
        self.mount.join("ballast")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Err(error) = self.unmount()
            && self.mount.exists()
        {
            eprintln!("{} stays mounted: {error}", self.mount.display());
        }
    }
}
