//! Counts the messages in a gRPC body by parsing their length prefixes.

use bytes::Bytes;

/// A message starts with a compression flag and its length.
const PREFIX_BYTES: usize = 5;

/// Parser state for one body.
#[derive(Debug, Default)]
pub struct MessageCounter {
    head: [u8; PREFIX_BYTES],
    /// Bytes of the prefix received so far.
    known: usize,
    /// Bytes remaining in the current message.
    left: usize,
    /// Whether any prefix has been complete.
    has_begun: bool,
}

impl MessageCounter {
    /// Consumes `data` and returns the number of length prefixes that it completes.
    pub fn begun(&mut self, mut data: &[u8]) -> u64 {
        self.consume(&mut data, false)
    }

    /// Like [`Self::begun`], but first removes from `data` what follows the body's first message.
    pub fn keep_first(&mut self, data: &mut Bytes) -> u64 {
        let mut rest = &data[..];
        let begun = self.consume(&mut rest, true);
        data.truncate(data.len() - rest.len());
        begun
    }

    fn consume(&mut self, data: &mut &[u8], only_first: bool) -> u64 {
        let mut begun = 0;
        while !data.is_empty() {
            if self.left > 0 {
                let taken = self.left.min(data.len());
                self.left -= taken;
                *data = &data[taken..];
                continue;
            }
            if only_first && self.has_begun {
                break;
            }
            let taken = (PREFIX_BYTES - self.known).min(data.len());
            self.head[self.known..self.known + taken].copy_from_slice(&data[..taken]);
            self.known += taken;
            *data = &data[taken..];
            if self.known == PREFIX_BYTES {
                let [_, length @ ..] = self.head;
                (self.known, self.left) = (0, u32::from_be_bytes(length) as usize);
                self.has_begun = true;
                begun += 1;
            }
        }
        begun
    }

    /// Whether a message has begun, and not ended.
    pub fn is_within_message(&self) -> bool {
        self.known > 0 || self.left > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_is_independent_of_chunking() {
        let body = [0, 0, 0, 0, 3, 1, 2, 3, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1, 9];
        for size in 1..=body.len() {
            let mut messages = MessageCounter::default();
            let begun: u64 = body.chunks(size).map(|data| messages.begun(data)).sum();
            assert_eq!(begun, 3, "chunk size {size}");
        }
    }

    #[test]
    fn only_the_first_message_is_kept_however_it_is_cut() {
        for first in [&[0, 0, 0, 0, 3, 1, 2, 3][..], &[0; 5]] {
            let body = [first, &[0, 0, 0, 0, 1, 9, 0xff]].concat();
            for size in 1..=body.len() {
                let (mut messages, mut kept, mut begun) = (MessageCounter::default(), vec![], 0);
                for mut data in body.chunks(size).map(Bytes::copy_from_slice) {
                    begun += messages.keep_first(&mut data);
                    kept.extend(data);
                }
                assert_eq!((&kept[..], begun), (first, 1), "chunk size {size}");
            }
        }
    }
}
