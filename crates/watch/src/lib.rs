//! The watch subsystem: fans out MVCC events to client streams, with backpressure. A watcher is a
//! *cursor over history*.
//!
//! ```text
//!  apply ──publishes──> revision ──> Hub::dispatch: reads new events once, matches them
//!                                        │ in `watcher_index`, offers one shared batch
//!                                        │ per stream, never blocks
//!                                        v
//!  Hub::catch_up: reads history ─> StreamQueue (bounded) ─> WatchStream ─> client
//!  for unsynced watchers, in chunks
//! ```
//!
//! A watcher is *synced* while `Hub::dispatch` gives it every event. If its stream's queue is full,
//! or it starts in the past, it is *unsynced* and has a cursor: every event below the cursor has
//! been offered, none at or above it. The catch-up task advances cursors through history, many
//! watchers per read, until they are synced. Both tasks enqueue under one lock into one queue per
//! stream, so no event is lost, duplicated or reordered. A progress notification for revision R is
//! sent only when all its watchers are synced and the dispatcher has passed R.
//!
//! | item | memory bound |
//! |---|---|
//! | an idle watcher | about 300 bytes and its key range, here and in the index |
//! | a stream's queue | [`watcher::QUEUE_ITEMS`] batches; [`watcher::QUEUE_BYTES`] plus one batch |
//! | all events together | 1/16 of the member's memory limit |
//! | a stream's outbox | 256 KiB of the queue plus one batch; all of it when a watch is created |
//! | the dispatcher | [`recent::RECENT_BYTES`] of recent events, one batch, one catch-up chunk |
//!
//! A queue's size counts distinct events. A batch holds [`hub::BATCH_BYTES`], or one revision if
//! that is larger. Once the total bound is reached, each stream still gets one batch at a time.
//!
//! A client that never reads costs only that memory and delays no other client: its watchers leave
//! the index at the first batch that finds the queue full, and return when half of the queue is
//! free.

pub mod client_stats;
pub mod delay;
pub mod event;
pub mod history;
pub mod hub;
mod merge;
pub mod range;
pub mod recent;
mod response;
pub mod sending;
pub mod stream;
pub mod watcher;
pub mod watcher_index;

pub use event::Event;
pub use history::History;
pub use hub::Hub;
pub use range::KeyRange;
pub use response::Response;
pub use stream::{CreateRequest, WatchStream};

#[cfg(test)]
mod tests;
