//! Log sinks: stderr, stdout, journald and files.

use super::journal::Journal;
use super::line::Line;
use super::log_file::LogFile;
use crate::LoggingError;
use parking_lot::Mutex;
use rusd_config::Rotation;
use rusd_config::text::os_error_text;
use rusd_config::urls::UrlParts;
use rusd_gocompat::quote;
use std::io::{self, Write};

/// The output name that selects journald.
pub const JOURNAL: &str = "systemd/journal";

/// One log output.
pub enum Sink {
    Stderr,
    Stdout,
    Journal(Journal),
    File(Mutex<LogFile>),
}

impl Sink {
    /// Opens an output listed in `--log-outputs`.
    pub fn open(name: &str, rotation: Option<Rotation>) -> Result<Self, LoggingError> {
        match (name, rotation) {
            ("default" | "stderr", _) => Ok(Self::Stderr),
            ("stdout", _) => Ok(Self::Stdout),
            (JOURNAL, _) => Ok(Self::Journal(Journal::find()?)),
            (path, Some(rotation)) => Ok(Self::File(Mutex::new(LogFile::rotated(path, rotation)))),
            (output, None) => {
                let path = path_of(output)?;
                let file = LogFile::open(&path).map_err(|error| LoggingError::Open {
                    output: output.into(),
                    path,
                    error,
                })?;
                Ok(Self::File(Mutex::new(file)))
            }
        }
    }

    /// Writes a line, best effort. The member keeps running if it fails, for example on a full
    /// disk.
    pub fn write(&self, line: &[u8]) {
        match self {
            Self::Stderr => drop(io::stderr().lock().write_all(line)),
            Self::Stdout => drop(io::stdout().lock().write_all(line)),
            Self::Journal(journal) => journal.write(line),
            Self::File(file) => {
                let mut file = file.lock();
                if let Some(error) = file.write(line) {
                    report_write_error(&file, &error);
                }
            }
        }
    }
}

/// Reports on stderr that a log file can't be written.
fn report_write_error(file: &LogFile, error: &io::Error) {
    let mut line = Line::new(
        "error",
        "src/logging.rs",
        "log file write failed; lines are dropped until it is writable again",
    );
    line.fields.insert("path".into(), file.path().display().to_string().into());
    line.fields.insert("error".into(), os_error_text(error).into());
    let _ = writeln!(io::stderr(), "{}", line.to_json());
}

/// Returns the path of a log file, which may be given as a URL.
fn path_of(output: &str) -> Result<String, LoggingError> {
    if output.starts_with('/') {
        return Ok(output.into());
    }
    let no_sink = |why| LoggingError::NoSink { output: output.into(), why };
    let (url, text) = UrlParts::read(output)
        .map_err(|error| no_sink(format!("can't parse {} as a URL: {error}", quote(output))))?;
    match (url.scheme(), url.authority()) {
        ("", _) | ("file", "" | "localhost") => Ok(url.path().into()),
        ("file", _) => {
            Err(no_sink(format!("file URLs must leave host empty or use localhost: got {text}")))
        }
        (other, _) => Err(no_sink(format!("no sink found for scheme {}", quote(other)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_file_may_be_a_url() {
        let path = |output: &str| path_of(output).map_err(|error| error.to_string());
        for (output, expected) in [
            ("/a b%20", "/a b%20"),
            ("a.log", "a.log"),
            ("file:///var/log/a%20b", "/var/log/a b"),
            ("file://localhost/a", "/a"),
        ] {
            assert_eq!(path(output), Ok(expected.into()));
        }
        assert_eq!(
            path("file://a/b"),
            Err("open sink \"file://a/b\": file URLs must leave host empty or use localhost: \
                 got file://a/b"
                .into())
        );
    }
}
