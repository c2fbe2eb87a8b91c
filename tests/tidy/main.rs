//! Source lints that enforce the rules of ARCHITECTURE.md and CONTRIBUTING.md.
//!
//! | file | checks |
//! |---|---|
//! | `layers` | which module may depend on which |
//! | `circles` | no dependency cycles between sibling modules |
//! | `sizes` | length limits for files and functions |
//! | `messages` | no message advises deleting data |
//! | `released_api` | what the last release exported still compiles |
//! | `documents` | links, paths, log lines, metrics and figures in documents |
//! | `suites` | every test has a runner, and the commands that name one exist |
//! | `features` | all debug builds share their dependencies |
//! | `simulated` | each flag and command is in a simulated seed, or has a reason |
//! | `planted` | the patches that plant bugs still apply |

mod circles;
mod documents;
mod features;
mod layers;
mod messages;
mod planted;
#[cfg(feature = "cli")]
mod released_api;
#[cfg(feature = "cli")]
mod simulated;
mod sizes;
mod source;
mod suites;

/// The source directories of the product crates.
const PRODUCT: [&str; 26] = [
    "src",
    "crates/api/src",
    "crates/backup/src",
    "crates/canary/src",
    "crates/client/src",
    "crates/config/src",
    "crates/doctor/src",
    "crates/frontend/src",
    "crates/health/src",
    "crates/identity/src",
    "crates/kube/src",
    "crates/logging/src",
    "crates/migration/src",
    "crates/ops/src",
    "crates/proxy/src",
    "crates/role/src",
    "crates/server/src",
    "crates/snapshot/src",
    "crates/sys/src",
    "crates/watch/src",
    "crates/ctl/src",
    "storage/src",
    "network/src",
    "crates/transport/src",
    "crates/etcdfiles/src",
    "crates/gocompat/src",
];

#[test]
fn every_crate_is_checked() {
    for entry in std::fs::read_dir(source::root().join("crates")).expect("a directory") {
        let folder = format!("crates/{}/src", entry.expect("an entry").file_name().display());
        let is_tool = ["crates/build-info/src", "crates/sim/src"].contains(&folder.as_str());
        assert!(is_tool || PRODUCT.contains(&folder.as_str()), "add {folder} to PRODUCT");
    }
}
