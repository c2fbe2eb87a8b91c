//! Streams the keys of a backup in the output formats of `etcdctl get`, without holding them all in
//! memory.

use prost::Message;
use rusd_client::pb::{KeyValue, RangeResponse, ResponseHeader};
use rusd_ctl::args::Flags;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_ctl::print::{Fields, Format, ObjectPrinter, OutputBuffer, PrintKv as _, Printer, json};
use std::error::Error;
use std::path::PathBuf;

/// Output is flushed once this many bytes are buffered.
const FLUSH_BYTES: usize = 64 << 10;

/// A key-value pair in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct BackupKey {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    /// 0 for none.
    pub lease: i64,
}

impl From<BackupKey> for KeyValue {
    fn from(
        BackupKey { key, value, create_revision, mod_revision, version, lease }: BackupKey,
    ) -> Self {
        Self { key, create_revision, mod_revision, version, value, lease }
    }
}

/// The keys of a backup, in key order.
pub type BackupKeys = Box<dyn Iterator<Item = Result<BackupKey, Box<dyn Error + Send + Sync>>>>;

/// A range to read from a backup.
#[derive(Clone, Debug)]
pub struct BackupQuery {
    /// Path of the backup.
    pub path: PathBuf,
    /// The first key.
    pub key: Vec<u8>,
    /// As in a `RangeRequest`: empty for a single key, a zero byte for all keys from `key` on.
    pub range_end: Vec<u8>,
    /// 0 for the latest.
    pub revision: i64,
}

/// The result of a `BackupQuery`.
pub struct Backup {
    /// The revision that was read.
    pub revision: i64,
    /// The keys in order, without duplicates.
    pub keys: BackupKeys,
}

/// Opens a backup and runs a query on it.
pub type OpenBackup = fn(&BackupQuery) -> Result<Backup, Box<dyn Error + Send + Sync>>;

/// Prints the keys of a backup in the format selected by the flags.
pub fn print(backup: Backup, flags: &Flags, printer: Printer) -> Outcome {
    let printer = Printer { value_only: flags.bool("print-value-only"), ..printer };
    if printer.value_only && (printer.format != Format::Simple || flags.bool("keys-only")) {
        return fail(
            USAGE_ERROR,
            "--print-value-only requires the \"simple\" format and conflicts with --keys-only",
        );
    }
    if printer.format == Format::Table {
        return printer.format.unsupported();
    }
    let limit =
        usize::try_from(flags.int("limit")).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    if let Some(mut objects) = ObjectPrinter::read(flags, printer, USAGE_ERROR)? {
        for key in backup.keys.take(limit) {
            objects.print(&key.or_else(|error| fail(FAILED, error))?.into());
        }
        return Ok(());
    }
    let (mut keys, mut out) = (backup.keys, RangePrinter::begin(printer, backup.revision));
    while out.count < limit {
        let Some(backup_key) = keys.next() else { return out.end(false) };
        let mut kv = KeyValue::from(backup_key.or_else(|error| fail(FAILED, error))?);
        if flags.bool("keys-only") {
            kv.value.clear();
        }
        out.add(kv);
    }
    let more = keys.next().is_some();
    out.end(more)
}

/// Prints a range response incrementally.
struct RangePrinter {
    printer: Printer,
    text: OutputBuffer,
    fields: Fields,
    count: usize,
}

impl RangePrinter {
    fn begin(printer: Printer, revision: i64) -> Self {
        let header = ResponseHeader { revision, ..ResponseHeader::default() };
        let mut out = Self {
            printer,
            text: OutputBuffer::default(),
            fields: Fields::new(printer.hex),
            count: 0,
        };
        match printer.format {
            Format::Json => {
                out.text.add("{\"header\":");
                out.text.add(json::text(&header));
            }
            Format::Fields => out.fields.header(Some(&header)),
            // Concatenated protobuf messages decode as one merged message.
            Format::Protobuf => {
                out.message(RangeResponse { header: Some(header), ..RangeResponse::default() })
            }
            Format::Simple | Format::Table => {}
        }
        out
    }

    fn message(&mut self, part: RangeResponse) {
        self.text.add(part.encode_to_vec());
    }

    fn add(&mut self, kv: KeyValue) {
        match self.printer.format {
            Format::Json => {
                self.text.add(if self.count == 0 { ",\"kvs\":[" } else { "," });
                self.text.add(json::text(&kv));
            }
            Format::Fields => self.fields.kv("", &kv),
            Format::Protobuf => {
                self.message(RangeResponse { kvs: vec![kv], ..RangeResponse::default() })
            }
            Format::Simple | Format::Table => {
                RangeResponse { kvs: vec![kv], ..RangeResponse::default() }
                    .simple(self.printer, &mut self.text);
            }
        }
        self.count += 1;
        if self.text.len() + self.fields.text.len() > FLUSH_BYTES {
            self.flush();
        }
    }

    /// Only one of the two buffers is in use.
    fn flush(&mut self) {
        std::mem::take(&mut self.text).print();
        std::mem::take(&mut self.fields.text).print();
    }

    fn end(mut self, more: bool) -> Outcome {
        let count = i64::try_from(self.count).unwrap_or(i64::MAX);
        match self.printer.format {
            Format::Json => {
                let more = if more { ",\"more\":true" } else { "" };
                self.text.line(if count == 0 {
                    "}".into()
                } else {
                    format!("]{more},\"count\":{count}}}")
                });
            }
            Format::Fields => {
                self.fields.field("More", more);
                self.fields.field("Count", count);
            }
            Format::Protobuf => {
                self.message(RangeResponse { more, count, ..RangeResponse::default() })
            }
            Format::Simple | Format::Table => {}
        }
        self.flush();
        Ok(())
    }
}
