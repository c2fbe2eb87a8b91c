//! bbolt's page layout: a header, fixed-size elements, then the keys and values that they point to.
//!
//! Oversized content continues in the next `overflow` pages. Integers are little-endian, as on
//! every platform that etcd supports.

/// Page size of the files written here. A file being read declares its own.
pub const PAGE_BYTES: u64 = 4096;
pub const HEADER_BYTES: usize = 16;
/// Size of a leaf or branch element.
pub const ELEMENT_BYTES: usize = 16;
pub const META_BYTES: usize = 64;
pub const KEY_BYTES_MAX: usize = 32_768;
pub const VALUE_BYTES_MAX: u64 = (1 << 31) - 2;

pub const BRANCH: u16 = 1;
pub const LEAF: u16 = 2;
pub const META: u16 = 4;
pub const FREELIST: u16 = 0x10;

/// The flag of a leaf's element whose value is a bucket.
pub const IS_BUCKET: u32 = 1;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// The header of every page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub id: u64,
    pub flags: u16,
    pub count: u16,
    pub overflow: u32,
}

impl Header {
    /// Reads the header at the front of `bytes`.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let flags = u16::from_le_bytes(array(bytes, 8)?);
        let count = u16::from_le_bytes(array(bytes, 10)?);
        Some(Self {
            id: u64::from_le_bytes(array(bytes, 0)?),
            flags,
            count,
            overflow: u32::from_le_bytes(array(bytes, 12)?),
        })
    }

    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&self.id.to_le_bytes());
        bytes[8..10].copy_from_slice(&self.flags.to_le_bytes());
        bytes[10..12].copy_from_slice(&self.count.to_le_bytes());
        bytes[12..].copy_from_slice(&self.overflow.to_le_bytes());
        bytes
    }
}

/// A meta page. Of the two, the valid one with the higher transaction id is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    pub page_bytes: u32,
    pub root: u64,
    pub freelist: u64,
    /// The first page never used, i.e. the file's length in pages.
    pub high_water: u64,
    pub transaction: u64,
}

impl Meta {
    /// Decodes a meta page; `None` if it is invalid.
    pub fn decode(page: &[u8]) -> Option<Self> {
        let bytes = page.get(HEADER_BYTES..HEADER_BYTES + META_BYTES)?;
        let word = |at| array(bytes, at).map(u64::from_le_bytes);
        let half = |at| array(bytes, at).map(u32::from_le_bytes);
        let is_valid = half(0)? == MAGIC && half(4)? == VERSION && word(56)? == fnv1a(&bytes[..56]);
        let meta = Self {
            page_bytes: half(8)?,
            root: word(16)?,
            freelist: word(32)?,
            high_water: word(40)?,
            transaction: word(48)?,
        };
        is_valid.then_some(meta)
    }

    /// Whether this page was written on a big-endian machine.
    pub fn is_big_endian(page: &[u8]) -> bool {
        page.get(HEADER_BYTES..HEADER_BYTES + 4) == Some(&MAGIC.to_be_bytes())
    }

    pub fn encode(&self) -> [u8; META_BYTES] {
        let mut bytes = [0; META_BYTES];
        bytes[..4].copy_from_slice(&MAGIC.to_le_bytes());
        bytes[4..8].copy_from_slice(&VERSION.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.page_bytes.to_le_bytes());
        // Flags at 12 and the root's sequence at 24 stay 0.
        bytes[16..24].copy_from_slice(&self.root.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.freelist.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.high_water.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.transaction.to_le_bytes());
        let sum = fnv1a(&bytes[..56]);
        bytes[56..].copy_from_slice(&sum.to_le_bytes());
        bytes
    }
}

/// 64-bit FNV-1a, the checksum of a meta page.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Returns the `N` bytes at offset `at`, if in bounds.
pub fn array<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}
