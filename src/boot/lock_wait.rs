//! Process handover for `--socket-reuse-port`: a process that is started beside the running one
//! waits for the data dir lock, and continues when that one has exited.
//!
//! It waits before it binds its ports. With SO_REUSEPORT the kernel would otherwise give it half of
//! the new connections, which it couldn't serve.

use super::notify;
use rusd_config::Config;
use rusd_identity::bootstrap::member_dir;
use rusd_storage::progress::LogBackoff;
use std::fs::{File, TryLockError};
use std::time::{Duration, Instant};

/// Interval between attempts to take the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often systemd is notified of the wait. Log lines back off.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);

/// Waits until no other process holds the data dir lock. The store takes the lock itself, shortly
/// after.
pub fn wait(config: &Config) {
    // Without the file there is no other process. Other errors are reported when the store is
    // opened.
    let Ok(lock) = File::options().read(true).write(true).open(member_dir(config).join("LOCK"))
    else {
        return;
    };
    let (mut notified, mut reminder): (Option<Instant>, _) = (None, LogBackoff::after(0));
    while let Err(TryLockError::WouldBlock) = lock.try_lock() {
        if notified.is_none_or(|notified| notified.elapsed() >= NOTIFY_INTERVAL) {
            notified = Some(Instant::now());
            notify::waiting("waiting for the process that has locked the data directory to exit");
        }
        if reminder.is_due() {
            tracing::info!(data_dir = %config.data_dir.display(), "another process has the data directory locked; waiting for it to exit");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_config::Flags;

    #[test]
    fn the_second_process_waits_for_the_lock() {
        let directory = tempfile::tempdir().expect("a directory");
        let flags = Flags::read(&[format!("--data-dir={}", directory.path().display())], &[])
            .expect("they parse");
        let config = Config::new(&flags).expect("a config");
        wait(&config);
        let member = member_dir(&config);
        std::fs::create_dir_all(&member).expect("it is made");
        let lock = File::create(member.join("LOCK")).expect("it is made");
        wait(&config);
        lock.lock().expect("it is unlocked");
        let second = std::thread::spawn(move || wait(&config));
        std::thread::sleep(POLL_INTERVAL * 3);
        assert!(!second.is_finished());
        drop(lock);
        second.join().expect("it continues");
    }
}
