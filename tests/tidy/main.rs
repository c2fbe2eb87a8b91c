//! Checks rules of ARCHITECTURE.md and CONTRIBUTING.md on the source text. Whoever breaks one reads
//! here what it says.
//!
//! | file | what |
//! |---|---|
//! | `layers` | who may use whom |
//! | `circles` | no two neighbouring modules use each other |
//! | `sizes` | how long files and functions may be |
//! | `unused` | what is `pub`, and nobody uses |
//! | `locked` | who may depend on the crates in `patches/` |
//! | `documents` | links, paths, log lines, metrics and figures in documents |

mod circles;
mod documents;
mod layers;
mod locked;
mod sizes;
mod source;
mod unused;

/// The source folders of the crates that make the product.
const PRODUCT: [&str; 7] = [
    "src",
    "ctl/src",
    "storage/src",
    "network/src",
    "transport/src",
    "etcdfiles/src",
    "gocompat/src",
];
