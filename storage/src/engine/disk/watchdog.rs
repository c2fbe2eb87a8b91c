//! Repairs a lost wake-up in sled.
//!
//! If one thread seals sled's buffer while another still fills it, the latter starts the write. If
//! that write fails, sled records the error but wakes nobody, so a flush would wait for ever. Any
//! later flush finds the error and wakes them all, and this thread makes one.

use crate::error::StorageError;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// The longest delay before a failed write takes the member out of service.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The thread, which ends when this is dropped.
pub struct Watchdog(Option<(mpsc::SyncSender<()>, JoinHandle<()>)>);

impl Watchdog {
    pub fn start(db: sled::Db) -> Result<Self, StorageError> {
        let (stop, stopped) = mpsc::sync_channel(0);
        let thread = Builder::new().name("sled-watchdog".into()).spawn(move || {
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if db.context.global_error().is_err() {
                    let _ = db.flush();
                }
            }
        });
        let thread = thread.map_err(|error| StorageError::NoThread {
            task: "watchdog",
            detail: error.to_string(),
        })?;
        Ok(Self(Some((stop, thread))))
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}
