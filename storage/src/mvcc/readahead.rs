//! Adaptive readahead for paginated ranges: detects a sequential reader by where its next page
//! starts.
//!
//! Each page is a separate request, but the keys of one page may be spread over as many frames as
//! those of hundreds of pages. So from the second page on, each disk read also prefetches the
//! following keys: first 1 MiB, then four times as much, and so on. Each frame is thus read only a
//! few times in all, and a single-page read pays nothing.

use bytes::Bytes;
use std::collections::VecDeque;

/// Number of readers tracked.
const MAX_READERS: usize = 16;
/// Readers whose page ended at a longer key aren't tracked.
const MAX_KEY_BYTES: usize = 4 << 10;
/// The initial readahead window, and its growth factor.
const INITIAL_WINDOW_BYTES: usize = 1 << 20;
const WINDOW_GROWTH: usize = 4;
/// The maximum readahead window.
const MAX_WINDOW_BYTES: usize = 32 << 20;

/// Where a reader's last page ended.
#[derive(Debug)]
struct PageEnd {
    /// The last key of the page, and the first key after it.
    last: Bytes,
    next: Bytes,
    /// The last readahead window, in bytes.
    window: usize,
}

/// The ends of recent pages, newest first.
#[derive(Debug, Default)]
pub struct Readahead {
    ends: VecDeque<PageEnd>,
}

impl Readahead {
    /// Records a page from `start` to `last`; `next` is the key after it. Returns the bytes to read
    /// ahead, which is 0 unless the page needs a disk `read` anyway.
    pub fn on_page(&mut self, start: &[u8], last: &[u8], next: &[u8], read: bool) -> usize {
        let before = self
            .ends
            .iter()
            .position(|end| end.last < start && start <= end.next)
            .and_then(|at| self.ends.remove(at));
        let window = match &before {
            Some(end) if read => {
                (end.window * WINDOW_GROWTH).clamp(INITIAL_WINDOW_BYTES, MAX_WINDOW_BYTES)
            }
            Some(end) => end.window,
            None => 0,
        };
        if last.len().max(next.len()) <= MAX_KEY_BYTES {
            self.ends.truncate(MAX_READERS - 1);
            self.ends.push_front(PageEnd {
                last: Bytes::copy_from_slice(last),
                next: Bytes::copy_from_slice(next),
                window,
            });
        }
        if read { window } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_grows_for_sequential_readers() {
        let mut pages = Readahead::default();
        assert_eq!(pages.on_page(b"a", b"c", b"e", true), 0, "the first page has no readahead");
        assert_eq!(
            pages.on_page(b"c\0", b"e", b"f", true),
            INITIAL_WINDOW_BYTES,
            "a key after the last one"
        );
        assert_eq!(pages.on_page(b"x", b"y", b"z", true), 0, "another reader");
        assert_eq!(
            pages.on_page(b"f", b"g", b"h", true),
            INITIAL_WINDOW_BYTES * WINDOW_GROWTH,
            "the next key itself"
        );
        assert_eq!(pages.on_page(b"g\0", b"i", b"j", false), 0, "everything is cached");
        assert_eq!(
            pages.on_page(b"j", b"k", b"l", true),
            INITIAL_WINDOW_BYTES * WINDOW_GROWTH * WINDOW_GROWTH
        );
        assert_eq!(pages.on_page(b"j", b"k", b"l", true), 0, "the same page again");
        for _ in 0..MAX_READERS {
            pages.on_page(b"m", b"n", b"o", true);
        }
        assert_eq!(pages.on_page(b"z", b"zz", b"zzz", true), 0, "forgotten");
        assert_eq!(pages.ends.len(), MAX_READERS);
    }
}
