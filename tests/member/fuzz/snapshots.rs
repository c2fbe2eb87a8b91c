//! Fuzzes snapshot transfer: corrupts chunks and fixes up their checksums. The receiver must reject
//! them, or accept them and keep running.

use crate::fuzz::line::Line;
use crate::fuzz::store::directory;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use rusd_storage::LogPosition;
use rusd_storage::command::{DeleteRange, LeaseGrant, Range, proposal::Command};
use rusd_storage::raft::types::{SnapshotMeta, log_id};
use rusd_storage::raft::{Options, open};
use rusd_storage::transfer::Receiver;
use rusd_testkit::store::{Member, moving, put};
use std::sync::OnceLock;

/// Number of bytes before the checksummed part of a chunk. For a head these are kind, position and
/// checksum, and for a frame kind, checksum and span.
const HEAD: usize = 21;
const FRAME: usize = 53;

/// The chunks of a valid snapshot with a few keys.
fn valid_chunks() -> &'static [Bytes] {
    static CHUNKS: OnceLock<Vec<Bytes>> = OnceLock::new();
    CHUNKS.get_or_init(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let directory = directory();
        runtime.block_on(async {
            let mut member = Member::open(directory.path());
            member
                .apply(Command::LeaseGrant(LeaseGrant { id: 7, ttl_secs: 60 }))
                .await
                .expect("a lease");
            for number in 0..40 {
                let value = "v".repeat(if number == 20 { 70_000 } else { number });
                let put =
                    put(&format!("key{}", number % 9), &value, if number % 5 == 0 { 7 } else { 0 });
                member.apply(Command::Put(put)).await.expect("a put");
            }
            let delete =
                DeleteRange { key: "key1".into(), range_end: "key3".into(), prev_kv: false };
            member.apply(Command::DeleteRange(delete)).await.expect("a delete");
            member.compact(20).await;
            let (_, mut outgoing) = moving::outgoing(&mut member).await;
            // Every other frame is packed.
            let chunks = (0..).map_while(|number| {
                outgoing.pack_frames(number % 2 == 0);
                outgoing.next_chunk().expect("history is there")
            });
            chunks.collect()
        })
    })
}

/// Writes the matching checksum into a chunk.
fn seal(chunk: &mut [u8]) {
    let (at, begin) = match chunk.first() {
        Some(1) if chunk.len() >= HEAD => (17, HEAD),
        Some(2) if chunk.len() >= FRAME => (1, FRAME),
        _ => return,
    };
    let checksum = crc32c::crc32c(&chunk[begin..]);
    chunk[at..at + 4].copy_from_slice(&checksum.to_le_bytes());
}

pub fn inputs() -> BoxedStrategy<Vec<Line>> {
    let change = (
        any::<prop::sample::Index>(),
        any::<prop::sample::Index>(),
        prop_oneof![Just(0u8), Just(255), Just(127), any::<u8>()],
        0u8..12,
    );
    vec(change, 0..5)
        .prop_map(|changes| {
            let mut chunks: Vec<Vec<u8>> =
                valid_chunks().iter().map(|chunk| chunk.to_vec()).collect();
            for (which, at, byte, how) in changes {
                let which = which.index(chunks.len());
                let length = chunks[which].len();
                let at = at.index(length.clamp(1, 400));
                match how {
                    0 if chunks.len() > 1 => drop(chunks.remove(which)),
                    1 => chunks.insert(which, chunks[which].clone()),
                    2 => chunks[which].truncate(at),
                    3 if at < length => drop(chunks[which].remove(at)),
                    4 => chunks[which].insert(at.min(length), byte),
                    _ if at < length => chunks[which][at] = byte,
                    _ => {}
                }
            }
            chunks.into_iter().map(|chunk| Line::new("chunk", chunk)).collect()
        })
        .boxed()
}

pub fn play(lines: &[Line]) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let directory = directory();
    runtime.block_on(async {
        let mut member = Member::open(directory.path());
        member.put("of the past", "gone").await.expect("a put");
        let mut receiver = Receiver::begin(member.opened.engine.clone()).expect("a partial store");
        let mut position = None;
        for line in lines {
            let mut chunk = line.bytes.clone();
            seal(&mut chunk);
            if chunk.first() == Some(&1) && chunk.len() >= HEAD {
                let number = |at: usize| {
                    u64::from_le_bytes(chunk[at..at + 8].try_into().expect("eight bytes"))
                };
                position = Some(LogPosition { term: number(1), index: number(9) });
            }
            if receiver.chunk(chunk.into()).is_err() {
                return;
            }
        }
        let (Ok(data), Some(position)) = (receiver.finish(), position) else { return };
        let meta = SnapshotMeta { last_log_id: Some(log_id(position)), ..SnapshotMeta::default() };
        use openraft::storage::RaftStateMachine;
        if member.opened.state_machine.install_snapshot(&meta, data).await.is_err() {
            return;
        }
        // The store may contain nonsense, so these calls may return errors, but they
        // must not panic.
        let state = member.opened.state.clone();
        let store = state.store();
        let everything = Range {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
            ..Range::default()
        };
        let _ = store.range(&everything);
        let _ = store.range(&Range { revision: store.revision() / 2, ..everything });
        let _ = store.history(1, store.revision(), 1 << 20);
        let _ = store.hash_kv(0);
        let _ = store.compact(store.revision());
        for _ in 0..1000 {
            if !matches!(store.compact_step(), Ok(true)) {
                break;
            }
        }
        drop((store, state));
        let _ = member.opened.engine.close();
        drop(member);
        let again = open(
            directory.path(),
            Options { memory_bytes: 1 << 20, ..Options::default() },
            std::sync::Arc::new(rusd_testkit::store::ResultCollector::default()),
        );
        if let Ok(opened) = again {
            let _ = opened.engine.close();
        }
    });
}
