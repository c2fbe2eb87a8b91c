//! Single-bit error correction, for a segment of which no peer has a copy.
//!
//! CRC-32C is linear, so each bit of a frame changes the checksum in its own way. That locates one
//! flipped bit, and never mistakes two for one. Larger random damage looks like one bit in about
//! one of 8,000 full frames, which is why a copy from a peer comes first.

use super::record::{self, PREFIX_BYTES};
use crate::engine::files::failed;
use crate::error::StorageError;
use bytes::{Buf, Bytes};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// CRC-32C's polynomial, reflected.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// A compressed frame has no such run of zeros, but an erased sector does.
const ERASED_BYTES: usize = 256;

/// Corrects in place each record that differs from a valid one by one bit. Returns how many.
///
/// # Errors
/// The file cannot be read or written.
pub fn correct_flipped_bits(path: &Path) -> Result<usize, StorageError> {
    let number = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
    number.map_or(Ok(0), |number| correct(path, number)).map_err(failed("correct", path))
}

fn correct(path: &Path, segment: u64) -> io::Result<usize> {
    let file = File::options().read(true).write(true).open(path)?;
    let end = file.metadata()?.len();
    let mut offset = 0;
    let mut corrected = 0;
    while end - offset >= PREFIX_BYTES as u64 {
        let read = |length: u64| -> io::Result<Vec<u8>> {
            let mut bytes = vec![0; length as usize];
            file.read_exact_at(&mut bytes, offset).map(|()| bytes)
        };
        let stored = read(8)?.as_slice().get_u64_le();
        let possible = PREFIX_BYTES as u64..=end - offset;
        let mut next = Some(stored).filter(|length| possible.contains(length));
        let lengths = [None].into_iter().chain((0..64).map(Some));
        for length_bit in lengths {
            let length = length_bit.map_or(stored, |bit| stored ^ 1 << bit);
            if !possible.contains(&length) {
                continue;
            }
            let bytes = Bytes::from(read(length)?);
            if record::decode(bytes.clone(), segment).is_ok() {
                break;
            }
            let suspects = length_bit.map_or_else(|| suspect_bits(&bytes), |bit| vec![bit]);
            if let Some(bit) = suspects.into_iter().find(|bit| is_cure(&bytes, *bit, segment)) {
                file.write_all_at(&[bytes[bit / 8] ^ 1 << (bit % 8)], offset + bit as u64 / 8)?;
                file.sync_data()?;
                corrected += 1;
                next = Some(length);
                break;
            }
        }
        let Some(length) = next else { break };
        offset += length;
    }
    Ok(corrected)
}

/// Whether flipping this bit gives a valid record.
fn is_cure(bytes: &[u8], bit: usize, segment: u64) -> bool {
    let mut bytes = bytes.to_vec();
    bytes[bit / 8] ^= 1 << (bit % 8);
    record::decode(bytes.into(), segment)
        .is_ok_and(|(_, parts)| parts.into_iter().all(|part| part.decode().is_some()))
}

/// The bits that can explain a record's first bad frame: those of its length, and the one that its
/// checksum points at.
fn suspect_bits(record: &[u8]) -> Vec<usize> {
    let mut at = 8;
    while let Some(mut length) = record.get(at..at + 4) {
        let start = at + 4;
        let frame = record[start..].get(..length.get_u32_le() as usize).unwrap_or_default();
        if syndrome(frame) != Some(0) {
            return (at * 8..start * 8).chain(locate(frame).map(|bit| start * 8 + bit)).collect();
        }
        at = start + frame.len();
    }
    Vec::new()
}

/// The difference between a frame's stored and actual checksum.
fn syndrome(mut frame: &[u8]) -> Option<u32> {
    Some(frame.try_get_u32_le().ok()? ^ crc32c::crc32c(frame))
}

fn locate(frame: &[u8]) -> Option<usize> {
    let syndrome = syndrome(frame)?;
    if syndrome.is_power_of_two() {
        return Some(syndrome.trailing_zeros() as usize);
    }
    if frame.chunk_by(u8::eq).any(|run| run[0] == 0 && run.len() >= ERASED_BYTES) {
        return None;
    }
    // The effect of the last bit is the polynomial. Each earlier one is shifted once more.
    let mut effect: u32 = 1;
    (32..frame.len() * 8).rev().find(|_| {
        effect = (effect >> 1) ^ ((effect & 1) * POLYNOMIAL);
        effect == syndrome
    })
}
