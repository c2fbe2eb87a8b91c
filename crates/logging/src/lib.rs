//! Structured logging: console format on a terminal or with `--log-format=console`, otherwise JSON
//! with etcd's keys.
//!
//! | file | what |
//! |---|---|
//! | `line.rs` | a log record and its two formats |
//! | `member_names.rs` | annotates member ids with names |
//! | `quiet_start.rs` | holds back the info lines of startup on a terminal |
//! | `rate_limit.rs` | suppresses and counts repeated lines |
//! | `queue.rs` | decouples callers from an output that hangs |
//! | `sinks.rs`, `log_file.rs`, `journal.rs` | log outputs |
//! | `audit_file.rs` | the output of the audit log |

mod audit_file;
mod journal;
mod line;
mod log_file;
mod member_names;
mod queue;
mod quiet_start;
mod raft_targets;
mod rate_limit;
mod sinks;
pub mod spans;

pub use audit_file::AuditFile;
use journal::NoJournal;
use line::Line;
pub use member_names::register_members;
use parking_lot::Mutex;
use queue::{FLUSH_TIMEOUT, Item, LineQueue};
use quiet_start::QuietStart;
use raft_targets::{NOISY_AT_SHUTDOWN, REPETITIVE};
use rate_limit::LogRateLimiter;
use rusd_config::names::{CHANGE_LOG_TARGET, HUMAN_LOG_TARGET, STRUCTURED_LOG_TARGET};
use rusd_config::text::os_error_text;
use rusd_config::{Flags, Rotation, RotationError, flags};
use rusd_gocompat::quote;
use sinks::{JOURNAL, Sink};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use terminal_size::terminal_size_of;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// Crates whose log lines are of no use to an operator.
const NOISY: &[&str] =
    &["openraft", "sled", "h2", "hyper", "hyper_util", "tonic", "tower", "axum", "rustls"];

/// A startup that takes longer shows its log. This leaves time for one election.
const QUIET_START_TIMEOUT: Duration = Duration::from_secs(3);

/// What may wait for each output: some thousand lines.
const MAX_QUEUE_BYTES: usize = 1 << 20;
/// How long a caller waits for its line to be written, so that a crash loses none. After one
/// timeout nobody waits until the output has caught up. It is half a heartbeat interval.
const WRITE_TIMEOUT: Duration = Duration::from_millis(50);

/// Why the logging flags are invalid. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum LoggingError {
    #[error("--logger=capnslog is removed in v3.5")]
    Capnslog,
    #[error("unknown logger option {0:?}")]
    Logger(String),
    #[error("unrecognized level: {0:?}")]
    Level(String),
    #[error("unknown log format: {0}, supported values json, console")]
    Format(String),
    #[error("multi logoutput for \"default\" is not supported yet")]
    SeveralWithDefault,
    #[error("open sink {output:?}: open {path}: {}", os_error_text(.error))]
    Open { output: String, path: String, error: io::Error },
    #[error("open sink {output:?}: {why}")]
    NoSink { output: String, why: String },
    #[error("--log-outputs requires a single file path when --log-rotate-config-json is defined")]
    RotationNeedsFile,
    #[error(transparent)]
    Rotation(#[from] RotationError),
    #[error(transparent)]
    Journal(#[from] NoJournal),
    #[error(
        "running with systemd/journal but other '--log-outputs' values ([{0}]) are configured \
         with 'default'; override 'default' value with something else"
    )]
    JournalWithOthers(String),
}

/// The logging configuration, from the flags.
pub struct Logging {
    level: LevelFilter,
    only_fatal: bool,
    json: bool,
    /// The member's name, unless it is the default.
    member_name: Option<String>,
    sinks: Vec<Sink>,
}

impl Logging {
    /// Returns the configuration used before the flags are parsed, or if they are invalid.
    pub fn early() -> Self {
        Self {
            level: LevelFilter::INFO,
            only_fatal: false,
            json: true,
            member_name: None,
            sinks: vec![Sink::Stderr],
        }
    }

    /// Checks the flags and opens the files.
    pub fn new(flags: &Flags) -> Result<Self, LoggingError> {
        match flags.text("logger") {
            "zap" => {}
            "capnslog" => return Err(LoggingError::Capnslog),
            other => return Err(LoggingError::Logger(other.into())),
        }
        let outputs = outputs(flags.text("log-outputs"))?;
        let rotation = if flags.boolean("enable-log-rotation") {
            Some(rotation(&outputs, flags)?)
        } else {
            None
        };
        if outputs.len() > 1 && outputs.contains(&JOURNAL) {
            return Err(LoggingError::JournalWithOthers(
                outputs.iter().map(quote).collect::<Vec<_>>().join(" "),
            ));
        }
        let (level, only_fatal) = level(flags.text("log-level"))?;
        let json = match flags.text("log-format") {
            "json" | "" => {
                flags.is_set("log-format")
                    || !is_interactive(
                        flags.text("log-outputs"),
                        terminal_size_of(io::stderr()).is_some(),
                    )
            }
            "console" => false,
            other => return Err(LoggingError::Format(other.into())),
        };
        let sinks = outputs
            .into_iter()
            .map(|output| Sink::open(output, rotation))
            .collect::<Result<_, _>>()?;
        let name = flags.text("name");
        let member_name =
            (Some(name) != flags::find("name").map(|flag| flag.default)).then(|| name.to_owned());
        Ok(Self { level, only_fatal, json, member_name, sinks })
    }

    /// Installs it as the global subscriber. Only the first call has an effect.
    pub fn install(self) {
        let debug = self.level >= LevelFilter::DEBUG;
        let noise = self.level.min(if debug { LevelFilter::INFO } else { LevelFilter::WARN });
        let noisy = NOISY.iter().map(|target| (*target, noise));
        // At debug level, openraft's repetitive lines are logged too.
        let repetitive = REPETITIVE
            .iter()
            .map(|target| (*target, if debug { noise } else { LevelFilter::ERROR }));
        let parting = NOISY_AT_SHUTDOWN.iter().map(|target| (*target, LevelFilter::OFF));
        let excluded = if self.json {
            Some(HUMAN_LOG_TARGET)
        } else {
            (!debug).then_some(STRUCTURED_LOG_TARGET)
        };
        let excluded = excluded.map(|target| (target, LevelFilter::OFF));
        let noise = noisy.chain(repetitive).chain(parting).chain(excluded);
        let filter = Targets::new().with_default(self.level).with_targets(noise);
        let output = self.output();
        let subscriber =
            tracing_subscriber::registry().with(filter).with(OutputLayer(output.clone()));
        if tracing::subscriber::set_global_default(subscriber).is_ok() {
            let _ = OUTPUT.set(output);
        }
    }

    fn output(self) -> Arc<Output> {
        let Self { level, only_fatal, json, member_name, sinks } = self;
        // No rate limiting at debug level.
        let repeats = (level < LevelFilter::DEBUG).then(Mutex::default);
        let format = Format { json, member_name };
        let queues = sinks.into_iter().map(|sink| start_writer(sink, format.clone())).collect();
        let dropped = AtomicU64::new(0);
        Arc::new(Output { format, only_fatal, queues, dropped, repeats, quiet: Mutex::default() })
    }
}

/// Whether the output is an interactive terminal. One without a width doesn't count: programs that
/// start members on a pseudo terminal, including etcd's own tests, set no width and parse the lines
/// as JSON.
fn is_interactive(outputs: &str, has_width: bool) -> bool {
    has_width && matches!(outputs, "default" | "stderr")
}

/// Returns the minimum level, and whether only fatal lines are logged.
fn level(text: &str) -> Result<(LevelFilter, bool), LoggingError> {
    // In a Turkish locale INFO is upper-cased with a dotted I, and zap accepts that.
    let level = match &*text.to_lowercase().replace("i\u{307}", "i") {
        "debug" => LevelFilter::DEBUG,
        "info" | "" => LevelFilter::INFO,
        "warn" | "warning" => LevelFilter::WARN,
        "error" => LevelFilter::ERROR,
        "dpanic" | "panic" | "fatal" => return Ok((LevelFilter::ERROR, true)),
        _ => return Err(LoggingError::Level(text.into())),
    };
    Ok((level, false))
}

/// Returns the log outputs, deduplicated.
fn outputs(text: &str) -> Result<Vec<&str>, LoggingError> {
    let mut outputs: Vec<&str> = text.split(',').collect();
    outputs.sort_unstable();
    outputs.dedup();
    if outputs.len() > 1 && outputs.contains(&"default") {
        Err(LoggingError::SeveralWithDefault)
    } else {
        Ok(outputs)
    }
}

/// Returns the rotation settings. At most one output may be a file, and a single output must be
/// one.
fn rotation(outputs: &[&str], flags: &Flags) -> Result<Rotation, LoggingError> {
    let files = outputs
        .iter()
        .filter(|output| !matches!(**output, "default" | "stderr" | "stdout"))
        .count();
    if files > 1 || (files == 0 && outputs.len() == 1) {
        return Err(LoggingError::RotationNeedsFile);
    }
    Ok(Rotation::read(flags.text("log-rotation-config-json"))?)
}

#[derive(Clone)]
struct Format {
    json: bool,
    /// The member's name, unless it is the default.
    member_name: Option<String>,
}

impl Format {
    fn encode(&self, line: &Line) -> Vec<u8> {
        let text =
            if self.json { line.to_json() } else { line.to_console(self.member_name.as_deref()) };
        (text + "\n").into()
    }
}

fn start_writer(sink: Sink, format: Format) -> LineQueue {
    LineQueue::start("log", Duration::ZERO, move |batch| {
        for item in batch {
            sink.write(&match item {
                Item::Line(text) => text,
                Item::Gap(count) => {
                    let message = "dropped log lines, because the output was too slow";
                    let mut line = Line::new("warn", "src/logging.rs", message);
                    line.fields.insert("dropped".into(), count.into());
                    format.encode(&line)
                }
            });
        }
    })
}

/// Writes this process's events to the sinks.
struct Output {
    format: Format,
    only_fatal: bool,
    /// One for each sink.
    queues: Vec<LineQueue>,
    dropped: AtomicU64,
    /// The rate limiter; `None` if every line is written.
    repeats: Option<Mutex<LogRateLimiter>>,
    quiet: Mutex<QuietStart>,
}

/// The process-wide output, once installed.
static OUTPUT: OnceLock<Arc<Output>> = OnceLock::new();

/// Writes what is suppressed or queued. Call before exit; a fatal line does it automatically.
pub fn flush() {
    if let Some(output) = OUTPUT.get() {
        output.flush_suppressed();
        for queue in &output.queues {
            queue.flush(FLUSH_TIMEOUT);
        }
    }
}

/// Counts the lines that were dropped because an output was too slow.
pub fn dropped_lines() -> u64 {
    OUTPUT.get().map_or(0, |output| output.dropped.load(Ordering::Relaxed))
}

/// Holds back info lines until [`end_quiet_start`], if the log goes to a terminal and no flag
/// configures it. Returns whether it does.
pub fn begin_quiet_start(flags: &Flags) -> bool {
    let is_configured =
        ["log-format", "log-level", "log-outputs"].iter().any(|flag| flags.is_set(flag));
    let Some(output) = OUTPUT.get().filter(|output| !output.format.json && !is_configured) else {
        return false;
    };
    let mut quiet = output.quiet.lock();
    let timer = std::thread::Builder::new().name("log".into()).spawn(move || {
        std::thread::sleep(QUIET_START_TIMEOUT);
        let held = output.quiet.lock().end();
        for line in held {
            output.submit(line);
        }
    });
    if timer.is_ok() {
        quiet.begin();
    }
    timer.is_ok()
}

/// Discards the lines that are still held back. The caller prints a summary in their place.
pub fn end_quiet_start() {
    if let Some(output) = OUTPUT.get() {
        output.quiet.lock().end();
    }
}

impl Output {
    fn write(&self, line: &Line) {
        let text = self.format.encode(line);
        let max_bytes = if line.is_fatal() { usize::MAX } else { MAX_QUEUE_BYTES };
        for queue in &self.queues {
            if !queue.push(text.clone(), max_bytes) {
                self.dropped.fetch_add(1, Ordering::Relaxed);
            }
        }
        for queue in &self.queues {
            if line.is_fatal() {
                queue.flush(FLUSH_TIMEOUT);
            } else if !queue.is_stalled() {
                queue.flush(WRITE_TIMEOUT);
            }
        }
    }

    /// Writes a line, or suppresses it.
    fn submit(self: &Arc<Self>, line: Line) {
        let Some(repeats) = self.repeats.as_ref().filter(|_| !line.is_fatal()) else {
            // The fatal line must come last.
            self.flush_suppressed();
            return self.write(&line);
        };
        let digest = rate_limit::digest(&line);
        let mut limiter = repeats.lock();
        let admitted = limiter.admit(digest, line, Instant::now());
        let needs_flusher =
            admitted.is_none() && !std::mem::replace(&mut limiter.has_flusher, true);
        drop(limiter);
        if let Some(line) = admitted {
            self.write(&line);
        }
        if needs_flusher {
            let output = self.clone();
            // If the spawn fails, the next suppressed line retries.
            let spawned = std::thread::Builder::new()
                .name("log".into())
                .spawn(move || output.write_due_summaries());
            repeats.lock().has_flusher &= spawned.is_ok();
        }
    }

    /// Writes summaries as they fall due, until none is pending: a flood may end without another
    /// line.
    fn write_due_summaries(&self) {
        let Some(repeats) = &self.repeats else { return };
        loop {
            let mut limiter = repeats.lock();
            let (lines, next) = limiter.due(Instant::now());
            limiter.has_flusher = next.is_some();
            drop(limiter);
            lines.iter().for_each(|line| self.write(line));
            let Some(delay) = next else { return };
            std::thread::sleep(delay);
        }
    }

    fn flush_suppressed(&self) {
        let lines = self.repeats.as_ref().map(|repeats| repeats.lock().all()).unwrap_or_default();
        lines.iter().for_each(|line| self.write(line));
    }
}

/// The tracing layer that passes events to the output.
struct OutputLayer(Arc<Output>);

impl<S: Subscriber> Layer<S> for OutputLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let line = Line::of(event);
        if !self.0.only_fatal && event.metadata().target() == CHANGE_LOG_TARGET {
            self.0.write(&line);
        } else if !self.0.only_fatal || line.is_fatal() {
            let due = self.0.quiet.lock().filter(line, event.metadata().target());
            for line in due {
                self.0.submit(line);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Map, Value};
    use std::path::Path;

    fn logging(level: LevelFilter, path: &Path) -> Logging {
        let sinks = vec![Sink::open(path.to_str().expect("UTF-8"), None).expect("it opens")];
        Logging { level, only_fatal: false, json: true, member_name: None, sinks }
    }

    #[test]
    fn levels_are_read_as_zap_does() {
        let recorded = include_str!("../../../tests/rules/levels.json");
        for result in serde_json::from_str::<Vec<Value>>(recorded).expect("JSON") {
            let sample = result["sample"].as_str().expect("a sample");
            let is_accepted = result["error"].as_str().is_none_or(str::is_empty);
            assert_eq!(level(sample).is_ok(), is_accepted, "{sample:?}");
        }
        assert_eq!(level("Warning").ok(), Some((LevelFilter::WARN, false)));
    }

    #[test]
    fn a_line_is_json_with_etcds_keys_first() {
        let path = tempfile::NamedTempFile::new().expect("a file");
        let subscriber = tracing_subscriber::registry()
            .with(OutputLayer(logging(LevelFilter::INFO, path.path()).output()));
        tracing::subscriber::with_default(subscriber, || {
            tracing::error!(fatal = true, data_dir = "a\n\"b\"", size = 3, level = 1, "it broke");
        });
        let text = std::fs::read_to_string(path.path()).expect("it reads");
        let line: Map<String, Value> = serde_json::from_str(&text).expect("JSON");
        assert!(
            text.starts_with("{\"level\":\"fatal\",\"ts\":\"")
                && text.contains(",\"caller\":\"src/logging.rs:"),
            "{text}"
        );
        assert_eq!(
            (&line["msg"], &line["data-dir"], &line["size"], &line["level_"]),
            (&"it broke".into(), &"a\n\"b\"".into(), &3.into(), &1.into())
        );
        assert_eq!(text.lines().count(), 1);
    }

    #[test]
    fn a_flood_is_suppressed_and_counted_before_exit() {
        for (level, written) in [(LevelFilter::INFO, 12), (LevelFilter::DEBUG, 1001)] {
            let path = tempfile::NamedTempFile::new().expect("a file");
            let output = logging(level, path.path()).output();
            let subscriber = tracing_subscriber::registry().with(OutputLayer(output));
            tracing::subscriber::with_default(subscriber, || {
                (0..1000).for_each(|number| tracing::warn!(number, "rejected connection"));
                tracing::error!(fatal = true, "it broke");
            });
            let text = std::fs::read_to_string(path.path()).expect("it reads");
            let lines: Vec<Value> =
                text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
            assert_eq!(
                (lines.len(), &lines[lines.len() - 1]["msg"]),
                (written, &"it broke".into()),
                "{text}"
            );
            let events: u64 = lines.iter().map(|line| line["repeated"].as_u64().unwrap_or(1)).sum();
            assert_eq!(events, 1001);
        }
    }

    #[test]
    fn only_a_terminal_with_a_width_gets_console_format() {
        assert_eq!(
            [
                is_interactive("default", true),
                is_interactive("default", false),
                is_interactive("stdout", true)
            ],
            [true, false, false]
        );
    }

    #[test]
    fn invalid_flags_are_rejected_with_etcds_messages() {
        let refusal = |argument: &str| {
            let flags = Flags::read(&[argument.to_owned()], &[]).expect("they parse");
            Logging::new(&flags).map(|_| ()).expect_err("refused").to_string()
        };
        assert_eq!(refusal("--logger=capnslog"), "--logger=capnslog is removed in v3.5");
        assert_eq!(refusal("--log-level=foo"), "unrecognized level: \"foo\"");
        assert_eq!(
            refusal("--log-format=foo"),
            "unknown log format: foo, supported values json, console"
        );
        assert_eq!(
            refusal("--log-outputs=default,stdout"),
            "multi logoutput for \"default\" is not supported yet"
        );
        assert_eq!(
            refusal("--log-outputs=/nowhere/at"),
            "open sink \"/nowhere/at\": open /nowhere/at: no such file or directory"
        );
        assert_eq!(
            refusal("--log-outputs=systemd/journal,stderr"),
            "running with systemd/journal but other '--log-outputs' values ([\"stderr\" \
             \"systemd/journal\"]) are configured with 'default'; override 'default' value with \
             something else"
        );
        assert_eq!(refusal("--log-outputs="), "open sink \"\": open : no such file or directory");
    }
}
