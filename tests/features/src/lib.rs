//! Lets `make run`, `make test` and `cargo test -p` share one build of the dependencies.
//!
//! Cargo gives a dependency the features that the selected packages ask for. If one feature
//! differs between two commands, it compiles that dependency again, and all that is built on it.
//! So this crate has no code, and its manifest asks for each feature that would differ. The other
//! crates name it as a dev-dependency, and `make debug` selects it. `tests/tidy/features.rs`
//! reports what is missing here.
//!
//! A plain `cargo run` does not select it. That command has the features of `cargo install`, and
//! tokio's `test-util` would put a lock around the timer's clock in a release.
//!
//! Cargo's `resolver.feature-unification` may replace this crate once it is stable.
