//! The proxy's Watch service: failover and coalescing.
//!
//! ```text
//! member ──> feed ──> group ──> queue ──> session ──> output ──> client
//!            one      equal     └───── one for each client stream ─────┘
//!            watch    watches
//! ```
//!
//! A *feed* is one watch on a member, on a stream of its own, so that its flow control and its
//! progress do not depend on other watches. Every client watch begins with a feed of its own. So a
//! member authorizes and validates it, chooses its revision and reports compaction. Once the feed
//! has caught up, it hands its subscribers to an equal feed, if there is one, and ends.
//!
//! Feeds and subscribers each know the next revision that they need, and drop anything older. That
//! makes it safe to resume a feed on another member, to merge two feeds, and to detach a subscriber
//! whose queue is full. The latter gets a new feed when its client has read the queue.

mod batch;
mod feed;
mod group;
mod output;
mod queue;
mod session;

pub use group::Watches;
pub use session::serve;
