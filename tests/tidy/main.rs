//! Source lints that enforce the rules of ARCHITECTURE.md and CONTRIBUTING.md.
//!
//! | file | checks |
//! |---|---|
//! | `layers` | which module may depend on which |
//! | `circles` | no dependency cycles between sibling modules |
//! | `sizes` | length limits for files and functions |
//! | `unused` | no unused `pub` items |
//! | `locked` | who may depend on the crates in `patches/` |
//! | `documents` | links, paths, log lines, metrics and figures in documents |

mod circles;
mod documents;
mod layers;
mod locked;
mod sizes;
mod source;
mod unused;

/// The source directories of the product crates.
const PRODUCT: [&str; 8] = [
    "src",
    "crates",
    "ctl/src",
    "storage/src",
    "network/src",
    "transport/src",
    "etcdfiles/src",
    "gocompat/src",
];
