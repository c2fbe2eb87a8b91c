//! The bbolt file format: named buckets, each a B+tree with keys in byte order.
//!
//! [`mod@write`] writes a file sequentially, so it can be streamed; [`read`] reads one written by
//! etcd. The page layout is in `page.rs`.
//!
//! ```text
//! page 0, 1      meta pages: root page id and page count
//! page 2         freelist (empty)
//! page 3 ..      bucket trees, each page after its children
//! last page      root bucket: each bucket's name and root page id
//! ```

mod digest;
mod error;
mod leaf;
mod page;
pub mod read;
mod scan;
mod tree;
mod walk;
pub mod write;

pub use digest::{DIGEST_BYTES, DigestWriter, check_digest, check_file_digest};
pub use scan::scan;
pub use walk::Records;
