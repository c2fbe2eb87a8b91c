//! Lets `cargo run`, `make test` and `cargo test -p` share one build of the dependencies.
//!
//! Cargo gives a dependency the features that the selected packages ask for. If one feature
//! differs between two commands, it compiles that dependency again, and all that is built on it.
//! So this crate has no code, and its manifest asks for each feature that would differ. The other
//! crates name it as a dev-dependency, and it is a default member of the workspace.
//! `tests/tidy/features.rs` reports what is missing here.
//!
//! `cargo install`, `make build` and the packages select only `rusd`, and so leave these features
//! out. None of them changes what a member does, but tokio's `test-util` adds a lock to its timer.
//!
//! Cargo's `resolver.feature-unification` may replace this crate once it is stable.
