//! Finds the values in a segment of sled's file without its page table, also overwritten ones.

use super::format::{self, Kind, SEGMENT_HEADER};
use super::tree::{self, Value};
use bytes::Bytes;

/// The segment numbers that are tried if the header is damaged: 128 TiB of writes.
const ANY_SEGMENT: std::ops::Range<u64> = 0..1 << 24;

/// Returns the values with their offsets in `segment`. They need checksums of their own.
pub fn values(segment: &Bytes) -> Vec<Value> {
    let header = segment.first_chunk().and_then(format::segment_header);
    let numbers = header.map_or(ANY_SEGMENT, |(lsn, _)| format::segment_of(lsn));
    let mut found = Vec::new();
    let mut at = SEGMENT_HEADER;
    let mut is_in_step = true;
    while at < segment.len() {
        let parsed = format::unverified_message(&segment[at..], numbers.clone())
            .filter(|(message, _)| at + message.body.end <= segment.len());
        if let Some((message, is_intact)) = &parsed
            && (*is_intact || is_in_step)
        {
            let body = at + message.body.start..at + message.body.end;
            let body = Value { offset: body.start as u64, bytes: segment.slice(body) };
            found.extend(tree::values_of(&body, message.kind == Kind::Delta));
        }
        let intact = parsed.filter(|(_, is_intact)| *is_intact);
        is_in_step = intact.is_some();
        at += intact.map_or_else(
            // The kind, at offset 4, is never 0.
            || 1 + segment.iter().skip(at + 5).take_while(|byte| **byte == 0).count(),
            |(message, _)| message.body.end,
        );
    }
    found
}
