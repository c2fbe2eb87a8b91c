//! LZ4 block compression, for frames, journal records and snapshot chunks. A block is the
//! uncompressed length (u32, little endian) followed by LZ4's block format.
//!
//! `docs/performance.md` compares LZ4 with zstd.

use std::cell::RefCell;

const LENGTH_BYTES: usize = 4;
/// Data stays uncompressed unless it shrinks by this fraction. Below that, decompression costs a
/// reader more than the smaller read saves.
const MIN_SAVINGS_DIVISOR: usize = 4;
/// Less than this is not worth a call.
const MIN_PLAIN_BYTES: usize = 128;
/// Capacity of the output buffer that each compressing thread keeps.
const SCRATCH_BYTES: usize = 64 << 10;

thread_local! {
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Compresses `plain`; `None` if that saves too little.
pub fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    let length = u32::try_from(plain.len()).ok().filter(|_| plain.len() >= MIN_PLAIN_BYTES)?;
    let limit = plain.len() - plain.len() / MIN_SAVINGS_DIVISOR - LENGTH_BYTES;
    SCRATCH.with_borrow_mut(|scratch| {
        scratch.resize(limit.max(SCRATCH_BYTES), 0);
        // It fails as soon as the output exceeds the limit.
        let block = lz4::block::compress_to_buffer(plain, None, false, &mut scratch[..limit])
            .ok()
            .map(|used| [&length.to_le_bytes(), &scratch[..used]].concat());
        scratch.truncate(SCRATCH_BYTES);
        scratch.shrink_to_fit();
        block
    })
}

/// The uncompressed length that a block declares.
pub fn plain_len(block: &[u8]) -> Option<usize> {
    usize::try_from(u32::from_le_bytes(*block.first_chunk()?)).ok()
}

/// Decompresses a block; `None` if it is malformed or declares more than `bytes_max`.
pub fn decompress(block: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut plain = vec![0; plain_len(block).filter(|length| *length <= bytes_max)?];
    decompress_into(block, &mut plain).map(|()| plain)
}

/// Decompresses a block; `None` if it is malformed or does not fill `plain` exactly.
pub fn decompress_into(block: &[u8], plain: &mut [u8]) -> Option<()> {
    let capacity = Some(i32::try_from(plain.len()).ok()?);
    let written =
        lz4::block::decompress_to_buffer(block.get(LENGTH_BYTES..)?, capacity, plain).ok()?;
    (written == plain.len()).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn text(bytes: usize) -> Vec<u8> {
        (0..)
            .flat_map(|line| format!("label-{}: value\n", line % 97).into_bytes())
            .take(bytes)
            .collect()
    }

    #[test]
    fn text_round_trips_at_any_size() {
        for bytes in [300, SCRATCH_BYTES, 5 * SCRATCH_BYTES, 1000] {
            let plain = text(bytes);
            let block = compress(&plain).expect("text shrinks");
            assert_eq!(plain_len(&block), Some(bytes));
            assert_eq!(decompress(&block, bytes - 1), None);
            assert_eq!(decompress(&block, bytes), Some(plain));
        }
    }

    #[test]
    fn data_that_barely_shrinks_stays_plain() {
        let noise = |bytes: u32| {
            (0..bytes / 4).flat_map(|at| crc32c::crc32c(&at.to_le_bytes()).to_le_bytes())
        };
        let with_zeros =
            |zeros| noise(8000).chain(std::iter::repeat_n(0, zeros)).collect::<Vec<u8>>();
        assert_eq!(compress(&with_zeros(2000)), None);
        assert!(compress(&with_zeros(4000)).is_some());
        for bytes in 0..MIN_PLAIN_BYTES {
            assert_eq!(compress(&vec![0; bytes]), None, "{bytes} bytes");
        }
    }

    proptest! {
        #[test]
        fn a_damaged_block_is_rejected_or_has_its_declared_length(at in 0..400_usize, byte: u8, cut in 0..400_usize) {
            let mut block = compress(&text(4000)).expect("text shrinks");
            prop_assert_eq!(decompress(&block[..cut % block.len()], 1 << 16), None);
            let at = at % block.len();
            block[at] = byte;
            if let Some(plain) = decompress(&block, 1 << 16) {
                prop_assert_eq!(Some(plain.len()), plain_len(&block));
            }
        }
    }
}
