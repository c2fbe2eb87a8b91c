//! Writer for a WAL that begins at a snapshot, and for the `.snap` file of that snapshot.

use std::io::{self, Write};

use bytes::Bytes;
use prost::Message;

use super::messages::{
    self, Entry, HardState, Owner, RaftSnapshot, Record, Snapshot, SnapshotMetadata,
};

/// The name of the only segment that is written.
pub const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";
/// The length to which etcd preallocates a segment. It keeps a second one ready.
pub const SEGMENT_BYTES: u64 = 64_000_000;

/// Writes one segment. Writes are small, so wrap a file in a `BufWriter`.
pub struct Writer<W> {
    out: W,
    crc: u32,
}

impl<W: Write> Writer<W> {
    /// Begins a log whose entries follow `snapshot`.
    pub fn new(out: W, owner: Owner, snapshot: &Snapshot) -> io::Result<Self> {
        let mut writer = Self { out, crc: 0 };
        writer.record(messages::CRC, &())?;
        writer.record(messages::METADATA, &owner)?;
        writer.record(messages::SNAPSHOT, snapshot)?;
        Ok(writer)
    }

    /// Appends an entry.
    pub fn entry(&mut self, entry: &Entry) -> io::Result<()> {
        self.record(messages::ENTRY, entry)
    }

    /// Ends the log. The commit index must cover the snapshot, or readers ignore that.
    pub fn finish(mut self, state: HardState) -> io::Result<()> {
        self.record(messages::STATE, &state)?;
        self.out.flush()
    }

    fn record(&mut self, kind: i64, message: &impl Message) -> io::Result<()> {
        let data = Bytes::from(message.encode_to_vec());
        self.crc = crc32c::crc32c_append(self.crc, &data);
        let mut frame = Record { kind, crc: self.crc, data }.encode_to_vec();
        let mut length = (frame.len() as u64).to_le_bytes();
        let padded = frame.len().next_multiple_of(8);
        if padded > frame.len() {
            length[7] = 0x80 | (padded - frame.len()) as u8;
        }
        frame.resize(padded, 0);
        self.out.write_all(&length)?;
        self.out.write_all(&frame)
    }
}

#[derive(Clone, PartialEq, Message)]
struct SnapFile {
    #[prost(uint32, tag = "1")]
    crc: u32,
    #[prost(bytes = "vec", tag = "2")]
    snapshot: Vec<u8>,
}

/// Returns the name and contents of a snapshot's file in `member/snap`. Releases before 3.7 don't
/// start without it.
pub fn snap_file(snapshot: Snapshot, v2_store: Bytes) -> (String, Vec<u8>) {
    let Snapshot { index, term, members } = snapshot;
    let metadata = Some(SnapshotMetadata { members, index, term });
    let snapshot = RaftSnapshot { data: v2_store, metadata }.encode_to_vec();
    let file = SnapFile { crc: crc32c::crc32c(&snapshot), snapshot };
    (format!("{term:016x}-{index:016x}.snap"), file.encode_to_vec())
}
