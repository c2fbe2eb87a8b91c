//! In-process structured fuzzing. Whatever a client or a peer sends must be served or rejected, and
//! must never crash a member.
//!
//! ```text
//! drive      runs the corpus first, then new inputs until the time is up; keeps those that fail
//! requests   generates client requests, also at and beyond the limits
//! store      sends requests through the log of two members, and compares with `model`
//! watches    watches keys while they change, and compares with `model`
//! peers      sends peer messages to a member that runs consensus
//! snapshots  corrupts the chunks of a snapshot
//! decoders   sends arbitrary bytes to every decoder: client, peer, log and snapshot
//! ```
//!
//! `make check ONLY=fuzz MINUTES=60` runs all targets for that long, and `make test-all` for a few
//! seconds.

mod decoders;
mod drive;
mod line;
mod model;
mod peak_memory;
mod peers;
mod requests;
mod snapshots;
mod store;
mod watches;

#[test]
fn the_store_matches_the_model() {
    drive::fuzz("store", &store::inputs(), store::play);
}

#[test]
fn any_bytes_are_read_or_refused() {
    drive::fuzz("decoders", &decoders::inputs(), decoders::play);
}

#[test]
fn watches_see_every_event_once() {
    drive::fuzz("watches", &watches::inputs(), watches::play);
}

#[test]
fn a_peer_crashes_no_member() {
    drive::fuzz("peers", &peers::inputs(), peers::play);
}

#[test]
fn a_corrupt_snapshot_crashes_no_member() {
    drive::fuzz("snapshots", &snapshots::inputs(), snapshots::play);
}
