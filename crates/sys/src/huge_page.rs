//! A buffer that is contiguous in physical memory, where the system allows it.
//!
//! Direct I/O hands the disk one piece for each contiguous part of a buffer. Ordinary memory has
//! 256 such parts in a MiB, and a virtual disk can take longer for them than for the bytes.

use memmap2::MmapMut;
use std::io;

/// One huge page, or ordinary memory of that size if the system has none to give.
pub struct HugePage(MmapMut);

impl HugePage {
    /// The size of a huge page where pages have 4 KiB.
    pub const BYTES: usize = 2 << 20;

    /// Maps zeroed memory, which becomes resident as a whole when it is first written.
    pub fn new() -> io::Result<Self> {
        // Older kernels do not align a mapping. The unused half never becomes resident.
        let memory = MmapMut::map_anon(2 * Self::BYTES)?;
        crate::system().prefer_huge_pages(&memory);
        Ok(Self(memory))
    }

    /// The page. Its address is a multiple of its size.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        let start = self.0.as_ptr().align_offset(Self::BYTES);
        &mut self.0[start..start + Self::BYTES]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_aligned_and_keeps_its_bytes() {
        let mut page = HugePage::new().expect("memory");
        page.bytes_mut().fill(7);
        assert!(page.bytes_mut().as_ptr().addr().is_multiple_of(HugePage::BYTES));
        assert!(page.bytes_mut() == vec![7; HugePage::BYTES]);
    }
}
