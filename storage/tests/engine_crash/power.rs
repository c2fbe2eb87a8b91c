//! Simulates power cuts: an ext4 file system on a loop device is shut down without flushing its
//! journal (`EXT4_IOC_SHUTDOWN`), mounted again, and compared.
//!
//! This is milder than a real power cut, since the drive's cache survives, but it loses everything
//! that was written without a sync.

use super::workload;
use super::{ChildProcess, Reported, SERIAL, format_of, kill_point, number, seed};
use rusd_testkit::disk::Disk;
use rusd_testkit::rng::Rng;
use rusd_testkit::skipped;

#[test]
fn a_power_cut_takes_nothing_that_was_acknowledged() {
    let _alone = SERIAL.lock();
    let directory = tempfile::tempdir().expect("a directory");
    let mut disk = match Disk::new(directory.path(), "disk", 1500) {
        Ok(disk) => disk,
        Err(reason) => {
            return skipped(
                "power cuts under the engine",
                &format!("they need root and a loop device: {reason}"),
            );
        }
    };
    let member = disk.path().join("member");
    let mut rng = Rng::new(seed());
    let mut said = Reported::default();
    for round in 0..number("RUSD_ROUNDS", 6) {
        let work = ChildProcess::start(&member, rng.next(), format_of(round), "");
        let (lines, time) = kill_point(&mut rng);
        work.read_reports(&mut said, lines, time);
        disk.cut();
        // The child may have noticed the failing disk and reported it.
        work.kill(&mut said, true);
        disk.repower();
        said.compare(&workload::survivors(&member), round);
    }
    println!("{} acknowledged steps, all there", said.acks);
}
