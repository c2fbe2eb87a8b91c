//! Adaptive readahead for paginated ranges: detects a sequential reader by where its next page
//! starts.
//!
//! Each page is a separate request, but the keys of one page may be spread over as many frames as
//! those of hundreds of pages. So from the second page on, each disk read also prefetches the
//! following keys: first 1 MiB, then four times as much, and so on. A single-page read pays
//! nothing. The next window waits until the reader has passed the last one, so readers that evict
//! each other's windows waste at most what they read.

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
    /// What the reader has yet to pass of it.
    ahead: usize,
}

/// The size of a page.
#[derive(Clone, Copy, Debug)]
pub struct PageSize {
    /// Bytes of its values.
    pub bytes: usize,
    /// The limit of a window; 0 unless the page needs a disk read anyway.
    pub max_window: usize,
}

/// The ends of recent pages, newest first.
#[derive(Debug, Default)]
pub struct Readahead {
    ends: VecDeque<PageEnd>,
}

impl Readahead {
    /// Records a page from `start` to `last`; `next` is the key after it. Returns the bytes to read
    /// ahead.
    pub fn on_page(&mut self, start: &[u8], last: &[u8], next: &[u8], size: PageSize) -> usize {
        let before = self
            .ends
            .iter()
            .position(|end| end.last < start && start <= end.next)
            .and_then(|at| self.ends.remove(at));
        let read = before.as_ref().filter(|end| end.ahead <= size.bytes).map_or(0, |end| {
            let grown = (end.window * WINDOW_GROWTH).clamp(INITIAL_WINDOW_BYTES, MAX_WINDOW_BYTES);
            grown.min(size.max_window)
        });
        let (window, ahead) =
            before.filter(|_| read == 0).map_or((read, read), |end| (end.window, end.ahead));
        if last.len().max(next.len()) <= MAX_KEY_BYTES {
            self.ends.truncate(MAX_READERS - 1);
            self.ends.push_front(PageEnd {
                last: Bytes::copy_from_slice(last),
                next: Bytes::copy_from_slice(next),
                window,
                ahead: ahead.saturating_sub(size.bytes),
            });
        }
        read
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MISS: PageSize = PageSize { bytes: usize::MAX, max_window: usize::MAX };

    #[test]
    fn an_evicted_window_is_not_read_again() {
        let mut pages = Readahead::default();
        let size = PageSize { bytes: 100, max_window: 1000 };
        let read: usize = (0..100).map(|key| pages.on_page(&[key], &[key], &[key + 1], size)).sum();
        assert_eq!(read, 11_000);
    }

    #[test]
    fn the_window_grows_for_sequential_readers() {
        let mut pages = Readahead::default();
        assert_eq!(pages.on_page(b"a", b"c", b"e", MISS), 0, "the first page has no readahead");
        assert_eq!(
            pages.on_page(b"c\0", b"e", b"f", MISS),
            INITIAL_WINDOW_BYTES,
            "a key after the last one"
        );
        assert_eq!(pages.on_page(b"x", b"y", b"z", MISS), 0, "another reader");
        assert_eq!(
            pages.on_page(b"f", b"g", b"h", MISS),
            INITIAL_WINDOW_BYTES * WINDOW_GROWTH,
            "the next key itself"
        );
        assert_eq!(
            pages.on_page(b"g\0", b"i", b"j", PageSize { max_window: 0, ..MISS }),
            0,
            "everything is cached"
        );
        assert_eq!(
            pages.on_page(b"j", b"k", b"l", MISS),
            INITIAL_WINDOW_BYTES * WINDOW_GROWTH * WINDOW_GROWTH
        );
        assert_eq!(pages.on_page(b"j", b"k", b"l", MISS), 0, "the same page again");
        for _ in 0..MAX_READERS {
            pages.on_page(b"m", b"n", b"o", MISS);
        }
        assert_eq!(pages.on_page(b"z", b"zz", b"zzz", MISS), 0, "forgotten");
        assert_eq!(pages.ends.len(), MAX_READERS);
    }
}
