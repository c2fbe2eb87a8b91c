//! `get --decode`: prints Kubernetes objects as a YAML stream, with each key in a comment. Other
//! values are printed as text or as a hex dump.

use super::{Format, OutputBuffer, Printer};
use crate::args::Flags;
use crate::exit::{Outcome, fail};
use crate::pb::KeyValue;
use rusd_gocompat::escape_unprintable;
use rusd_kube::View;
use std::fmt::Write as _;
use std::io::IsTerminal;

/// Bytes per line of a hex dump.
pub const HEX_ROW_BYTES: usize = 16;
/// The flags of [`ObjectPrinter`], which etcdctl lacks.
pub const DECODE_FLAGS: [&str; 3] = ["decode", "show-secrets", "show-managed-fields"];

pub struct ObjectPrinter {
    view: View,
    value_only: bool,
    is_first: bool,
}

impl ObjectPrinter {
    /// Returns `None` without `--decode`. Conflicting flags fail with `exit_code`.
    pub fn read(flags: &Flags, printer: Printer, exit_code: u8) -> Outcome<Option<Self>> {
        let Some(flag) = DECODE_FLAGS.into_iter().find(|flag| flags.bool(flag)) else {
            return Ok(None);
        };
        if !flags.bool("decode") {
            return fail(exit_code, format!("--{flag} requires --decode"));
        }
        if printer.format != Format::Simple || printer.hex || flags.bool("keys-only") {
            return fail(
                exit_code,
                "--decode requires the \"simple\" format and conflicts with --hex and --keys-only",
            );
        }
        let view = View {
            secrets: flags.bool("show-secrets"),
            managed_fields: flags.bool("show-managed-fields"),
            large: true,
        };
        Ok(Some(Self { view, value_only: flags.bool("print-value-only"), is_first: true }))
    }

    pub fn print(&mut self, kv: &KeyValue) {
        let mut text = OutputBuffer::default();
        if !std::mem::take(&mut self.is_first) {
            text.line("---");
        }
        if !self.value_only {
            text.line(format!("# {}", escape_unprintable(&String::from_utf8_lossy(&kv.key))));
        }
        if let Some(yaml) = self.view.show(&kv.key, &kv.value, kv.mod_revision) {
            // Like kubectl's, the YAML may have characters that change the direction of text.
            let is_terminal = std::io::stdout().is_terminal();
            for line in yaml.split_terminator('\n') {
                text.line(if is_terminal { escape_unprintable(line) } else { line.into() });
            }
        } else if is_text(&kv.value) {
            for line in String::from_utf8_lossy(&kv.value).split_terminator('\n') {
                text.line(escape_unprintable(line));
            }
        } else {
            for (index, bytes) in kv.value.chunks(HEX_ROW_BYTES).enumerate() {
                text.line(hex_row(bytes, index * HEX_ROW_BYTES));
            }
        }
        text.print();
    }
}

/// Whether a value is UTF-8 without NUL bytes. It may contain other control characters.
pub fn is_text(value: &[u8]) -> bool {
    !value.contains(&0) && std::str::from_utf8(value).is_ok()
}

/// Formats a hex dump line: offset, bytes, ASCII.
pub fn hex_row(bytes: &[u8], index: usize) -> String {
    let mut digits = String::new();
    for byte in bytes {
        let _ = write!(digits, " {byte:02x}");
    }
    let ascii = bytes
        .iter()
        .map(|byte| if byte.is_ascii_graphic() || *byte == b' ' { char::from(*byte) } else { '.' });
    format!(
        "{index:08x} {digits:width$}  |{}|",
        ascii.collect::<String>(),
        width = 3 * HEX_ROW_BYTES
    )
}
