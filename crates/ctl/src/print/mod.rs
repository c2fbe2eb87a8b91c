//! Prints responses in the format selected by `--write-out`.
//!
//! | format | output |
//! |---|---|
//! | `simple` | human-readable lines |
//! | `fields` | `"Name" : value`, one per line |
//! | `json` | the message as Go serializes it, see `json.rs` |
//! | `protobuf` | the binary message |
//! | `table` | members and endpoints only |

mod fields;
pub mod json;
mod keys;
mod objects;
mod table;

pub use fields::{Fields, lease};
pub use keys::{PrintKv, event_type, print_update};
pub use objects::{DECODE_FLAGS, HEX_ROW_BYTES, ObjectPrinter, hex_row, is_text};
pub use rusd_gocompat::iec_bytes;
pub use table::table;

use crate::exit::{BAD_VALUE, Outcome, fail};
use crate::pb::ResponseHeader;
use prost::Message;
use rusd_gocompat::escape_unprintable;
use serde::Serialize;
use std::fmt::Display;
use std::io::{IsTerminal, Write};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    const NAMES: [(&str, Self); 5] = [
        ("simple", Self::Simple),
        ("fields", Self::Fields),
        ("json", Self::Json),
        ("protobuf", Self::Protobuf),
        ("table", Self::Table),
    ];

    pub fn named(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(known, _)| *known == name).map(|(_, format)| *format)
    }

    /// Fails a command that does not support this format.
    pub fn unsupported<T>(self) -> Outcome<T> {
        let (name, _) = Self::NAMES
            .iter()
            .find(|(_, format)| *format == self)
            .expect("every format has a name");
        fail(BAD_VALUE, format!("{name} not supported as output format"))
    }
}

/// Buffered output. Keys and values need not be UTF-8.
#[derive(Debug, Default)]
pub struct OutputBuffer(Vec<u8>);

impl OutputBuffer {
    pub fn line(&mut self, line: impl AsRef<[u8]>) {
        self.add(line);
        self.add("\n");
    }

    pub fn add(&mut self, part: impl AsRef<[u8]>) {
        self.0.extend(part.as_ref());
    }

    pub fn print(&self) {
        stdout(&self.0);
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }
}

/// Output options.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    pub format: Format,
    /// Whether IDs, and in the simple format keys and values, are printed in hex.
    pub hex: bool,
    /// Whether the simple format omits keys.
    pub value_only: bool,
}

impl Printer {
    /// Prints a response.
    pub fn show<M: Message + Serialize>(
        self,
        response: &M,
        simple: impl FnOnce(&mut OutputBuffer),
        fields: impl FnOnce(&mut Fields),
    ) -> Outcome {
        self.print(response, || Ok(response.encode_to_vec()), simple, Some(fields))
    }

    /// Prints a response that has no `fields` format in etcdctl.
    pub fn show_without_fields<M: Message + Serialize>(
        self,
        response: &M,
        simple: impl FnOnce(&mut OutputBuffer),
    ) -> Outcome {
        self.print(response, || Ok(response.encode_to_vec()), simple, None::<fn(&mut Fields)>)
    }

    /// Prints a response that the Go client converts to its own type: its JSON is flat, and its
    /// protobuf form is only the header.
    pub fn show_flat(
        self,
        header: Option<&ResponseHeader>,
        json: &impl Serialize,
        simple: impl FnOnce(&mut OutputBuffer),
        fields: impl FnOnce(&mut Fields),
    ) -> Outcome {
        self.print(
            json,
            || Ok(header.map(Message::encode_to_vec).unwrap_or_default()),
            simple,
            Some(fields),
        )
    }

    /// Prints a value in the selected format.
    pub fn print(
        self,
        json: &impl Serialize,
        binary: impl FnOnce() -> Outcome<Vec<u8>>,
        simple: impl FnOnce(&mut OutputBuffer),
        fields: Option<impl FnOnce(&mut Fields)>,
    ) -> Outcome {
        let mut text = OutputBuffer::default();
        match (self.format, fields) {
            (Format::Simple, _) => simple(&mut text),
            (Format::Json, _) => text.line(json::text(json)),
            (Format::Protobuf, _) => text.add(binary()?),
            (Format::Fields, Some(fields)) => {
                let mut written = Fields::new(self.hex);
                fields(&mut written);
                text = written.text;
            }
            (unsupported, _) => return unsupported.unsupported(),
        }
        stdout(&text.0);
        Ok(())
    }
}

/// Writes a line to stderr. `eprintln!` panics on a closed pipe, which would change the exit code.
pub fn stderr_line(line: impl Display) {
    stderr(format_args!("{line}\n"));
}

/// Writes a line that holds names from the cluster to stderr.
pub fn stderr_escaped(line: impl Display) {
    stderr_line(escape_unprintable(&line.to_string()));
}

/// Prepares a name for etcdctl's output: escaped for a terminal, and unchanged for scripts.
pub fn shown_name(name: &str) -> String {
    if std::io::stdout().is_terminal() { escape_unprintable(name) } else { name.to_owned() }
}

/// Writes to stderr without a newline.
pub fn stderr(text: impl Display) {
    let _ = std::io::stderr().write_all(text.to_string().as_bytes());
}

/// Writes to stdout and flushes. On a closed pipe, as with `head`, exits as if killed by SIGPIPE.
pub fn stdout(text: &[u8]) {
    let mut stdout = std::io::stdout().lock();
    if let Err(error) = stdout.write_all(text).and_then(|()| stdout.flush()) {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            std::process::exit(128 + 13);
        }
        stderr_line(format_args!("Error: write /dev/stdout: {error}"));
        std::process::exit(crate::exit::FAILED.into());
    }
}
