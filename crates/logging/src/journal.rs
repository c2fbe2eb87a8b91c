//! journald sink, for `--log-outputs=systemd/journal`. Each line is sent with the syslog priority
//! of its level, so that `journalctl -p warning` finds it. A line that can't be sent goes to
//! stderr.

use rusd_config::text::os_error_text;
use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

/// journald's native socket.
const SOCKET: &str = "/run/systemd/journal/socket";
/// In both formats the level is within this many leading bytes.
const LEVEL_PREFIX_BYTES: usize = 24;

/// journald is unavailable. The message is etcd's.
#[derive(Debug, thiserror::Error)]
#[error("can't find journal (dial unixgram {SOCKET}: connect: {})", os_error_text(.0))]
pub struct NoJournal(io::Error);

/// A journald client.
pub struct Journal {
    socket: UnixDatagram,
    path: PathBuf,
    /// The fields between the priority and the message.
    header: String,
}

impl Journal {
    /// Checks that journald is available, and returns a client.
    pub fn find() -> Result<Self, NoJournal> {
        Self::at(Path::new(SOCKET)).map_err(NoJournal)
    }

    fn at(path: &Path) -> io::Result<Self> {
        UnixDatagram::unbound()?.connect(path)?;
        let program = std::env::args().next().unwrap_or_default();
        let name = Path::new(&program).file_name().unwrap_or_default().to_string_lossy();
        // An unconnected socket survives a restart of journald.
        Ok(Self {
            socket: UnixDatagram::unbound()?,
            path: path.into(),
            header: format!("SYSLOG_IDENTIFIER={name}\nMESSAGE="),
        })
    }

    /// Writes a line.
    pub fn write(&self, line: &[u8]) {
        let mut message = format!("PRIORITY={}\n{}", priority(line), self.header).into_bytes();
        message.extend(line);
        if self.socket.send_to(&message, &self.path).is_err() {
            let _ = io::stderr().lock().write_all(line);
        }
    }
}

/// Returns the syslog priority of a line. A level that tracing lacks is fatal.
fn priority(line: &[u8]) -> u8 {
    let prefix =
        String::from_utf8_lossy(&line[..line.len().min(LEVEL_PREFIX_BYTES)]).to_lowercase();
    let levels = [("debug", 7), ("info", 6), ("warn", 4), ("error", 3)];
    levels.into_iter().find(|(level, _)| prefix.contains(level)).map_or(2, |(_, priority)| priority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_message_with_its_priority() {
        let place = tempfile::tempdir().expect("a directory");
        let path = place.path().join("socket");
        assert!(Journal::at(&path).is_err());
        let socket = UnixDatagram::bind(&path).expect("it binds");
        let journal = Journal::at(&path).expect("it is there");
        for (line, priority) in [
            (
                "{\"level\":\"info\",\"ts\":\"2026-11-04T18:30:00.000000Z\",\"msg\":\"an \
                 error\"}\n",
                6,
            ),
            ("{\"level\":\"fatal\",\"ts\":\"2026-11-04T18:30:00.000000Z\"}\n", 2),
            ("18:30:00.000 WARN  what\n", 4),
        ] {
            journal.write(line.as_bytes());
            let mut message = [0; 1000];
            let size = socket.recv(&mut message).expect("a message");
            let text = String::from_utf8_lossy(&message[..size]);
            assert!(
                text.starts_with(&format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=")),
                "{text}"
            );
            assert!(text.ends_with(&format!("\nMESSAGE={line}")), "{text}");
        }
    }
}
