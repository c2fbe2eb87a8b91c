//! LZ4 blocks with a dictionary. The `lz4` crate links these functions, but does not wrap them.

#![allow(unsafe_code)]

use lz4::liblz4::{LZ4_createStream, LZ4_freeStream, LZ4StreamEncode};
use std::ffi::{c_char, c_int};

unsafe extern "C" {
    fn LZ4_loadDict(stream: *mut LZ4StreamEncode, dictionary: *const c_char, len: c_int) -> c_int;
    fn LZ4_compress_fast_continue(
        stream: *mut LZ4StreamEncode,
        source: *const c_char,
        destination: *mut c_char,
        source_len: c_int,
        capacity: c_int,
        acceleration: c_int,
    ) -> c_int;
    fn LZ4_decompress_safe_usingDict(
        source: *const c_char,
        destination: *mut c_char,
        source_len: c_int,
        capacity: c_int,
        dictionary: *const c_char,
        dictionary_len: c_int,
    ) -> c_int;
}

/// LZ4's hash table, which each thread allocates once. Null if that failed.
struct Stream(*mut LZ4StreamEncode);

impl Drop for Stream {
    fn drop(&mut self) {
        // SAFETY: it came from `LZ4_createStream`, and null is allowed.
        unsafe { LZ4_freeStream(self.0) };
    }
}

thread_local! {
    // SAFETY: the call has no preconditions.
    static STREAM: Stream = Stream(unsafe { LZ4_createStream() });
}

/// Compresses `plain` into `block`. Returns the bytes used; `None` if they do not fit.
pub fn compress(plain: &[u8], dictionary: &[u8], block: &mut [u8]) -> Option<usize> {
    let stream = Some(STREAM.with(|stream| stream.0)).filter(|stream| !stream.is_null())?;
    let capacity = length(block)?;
    // SAFETY: the stream is this thread's, and each pointer comes with its slice's length. Loading
    // resets the stream, so the pointers that it kept from the previous call are not used.
    let used = unsafe {
        LZ4_loadDict(stream, dictionary.as_ptr().cast(), length(dictionary)?);
        LZ4_compress_fast_continue(
            stream,
            plain.as_ptr().cast(),
            block.as_mut_ptr().cast(),
            length(plain)?,
            capacity,
            1,
        )
    };
    usize::try_from(used).ok().filter(|used| *used > 0)
}

/// Decompresses a block; `None` if it is malformed or does not fill `plain` exactly.
pub fn decompress(block: &[u8], dictionary: &[u8], plain: &mut [u8]) -> Option<()> {
    let capacity = length(plain)?;
    // SAFETY: each pointer comes with its slice's length, which LZ4 respects for any input.
    let written = unsafe {
        LZ4_decompress_safe_usingDict(
            block.as_ptr().cast(),
            plain.as_mut_ptr().cast(),
            length(block)?,
            capacity,
            dictionary.as_ptr().cast(),
            length(dictionary)?,
        )
    };
    (written == capacity).then_some(())
}

fn length(bytes: &[u8]) -> Option<c_int> {
    c_int::try_from(bytes.len()).ok()
}
