//! The file of the audit log. Requests never wait for it, or a full disk would become an outage.
//! Records that are lost leave a gap line.

use super::log_file::LogFile;
use super::queue::{FLUSH_TIMEOUT, Item, LineQueue};
use rusd_config::AuditConfig;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// About 20,000 records.
const MAX_QUEUE_BYTES: usize = 8 << 20;
/// Records of this time share their system calls.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// Keeps one write small beside the size at which the file is rotated.
const RECORDS_PER_WRITE: usize = 128;

/// An open audit log.
pub struct AuditFile {
    queue: LineQueue,
    dropped: Arc<AtomicU64>,
}

impl AuditFile {
    /// Creates the file and its directory if they are missing, and checks that it is writable.
    pub fn prepare(config: &AuditConfig) -> io::Result<()> {
        let path = Path::new(&config.path);
        // Opening a pipe would wait for its reader.
        let is_special = path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir());
        if is_special || standard_stream(&config.path).is_some() {
            return Ok(());
        }
        path.parent().map_or(Ok(()), rusd_sys::private_directory)?;
        rusd_sys::private_file().append(true).open(path).map(drop)
    }

    /// Starts the writer.
    pub fn open(config: &AuditConfig) -> Self {
        let dropped = Arc::new(AtomicU64::new(0));
        let file = standard_stream(&config.path)
            .unwrap_or_else(|| LogFile::rotated(&config.path, config.rotation));
        let mut writer = Writer { file, gap: 0, dropped: dropped.clone() };
        let queue = LineQueue::start("audit log", BATCH_INTERVAL, move |batch| {
            for items in batch.chunks(RECORDS_PER_WRITE) {
                writer.write(items);
            }
        });
        Self { queue, dropped }
    }

    /// Queues a record, which ends with a newline.
    pub fn write(&self, record: Vec<u8>) {
        if !self.queue.push(record, MAX_QUEUE_BYTES) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits briefly until the queued records, and any gap after them, are written.
    pub fn flush(&self) {
        self.queue.push(Vec::new(), usize::MAX);
        self.queue.flush(FLUSH_TIMEOUT);
    }

    /// Counts the records that were lost.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

/// The names are those of `--log-outputs`, and the `-` of kube-apiserver's audit log.
fn standard_stream(name: &str) -> Option<LogFile> {
    match name {
        "stdout" | "-" => Some(LogFile::stream(name, io::stdout())),
        "stderr" => Some(LogFile::stream(name, io::stderr())),
        _ => None,
    }
}

struct Writer {
    file: LogFile,
    /// Lost records that the file does not mention yet.
    gap: u64,
    dropped: Arc<AtomicU64>,
}

impl Writer {
    fn write(&mut self, items: &[Item]) {
        let gap_line = |count: u64| {
            let time = chrono::Utc::now().to_rfc3339_opts(chrono::SecondsFormat::Micros, true);
            format!("{{\"time\":\"{time}\",\"gap\":{count}}}\n").into_bytes()
        };
        let mut text = if self.gap > 0 { gap_line(self.gap) } else { Vec::new() };
        let mut records = 0;
        for item in items {
            match item {
                Item::Line(record) => {
                    text.extend_from_slice(record);
                    records += u64::from(!record.is_empty());
                }
                Item::Gap(count) => {
                    text.extend(gap_line(*count));
                    self.gap += count;
                }
            }
        }
        if let Some(error) = self.file.write(&text) {
            let path = self.file.path().display();
            tracing::error!(%path, %error, "audit log write failed; records are dropped");
        }
        if self.file.is_failing() {
            self.gap += records;
            self.dropped.fetch_add(records, Ordering::Relaxed);
        } else {
            self.gap = 0;
        }
    }
}
