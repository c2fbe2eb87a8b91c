//! Compiles only while the `rusd` crate exports all that its last release did.
//!
//! If it fails, keep the item with a re-export or a thin wrapper. Where that is impossible, change
//! its line in the generated file, and name the item under "Upgrading" in CHANGELOG.md.

#![allow(unused_imports, clippy::all)]

include!("generated/released_api.rs");
