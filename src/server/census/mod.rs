//! Which keys take the space and the writes: parts of them that begin alike, with what each holds,
//! how often it changes, and how many watch it.
//!
//! | figure | where it comes from | what it costs |
//! |---|---|---|
//! | keys, bytes, history | sums in the index (`storage/src/mvcc/parts.rs`) | microseconds a part |
//! | changes | the newest history, read again (`lately.rs`) | about 4 MiB read a question |
//! | watchers | the hub's index (`watched.rs`) | 0.1 microseconds a watched range |
//!
//! Nothing is counted while nobody asks. Only the sums are kept, and they cost a put some tens of
//! nanoseconds.

mod divide;
mod lately;
mod watched;

use crate::server::Server;
use crate::watch::Hub;
use rusd_storage::mvcc::Part;
use std::time::Duration;
use watched::Watched;

/// A part of the keys.
#[derive(Clone, Debug)]
pub struct Figures {
    /// Its name, and what it holds.
    pub part: Part,
    /// Its changes lately.
    pub changes: u64,
    /// Watchers that are told of them.
    pub watchers: u64,
}

/// What was found out.
#[derive(Clone, Debug)]
pub struct Census {
    /// The newest revision.
    pub revision: i64,
    /// All keys that were asked for.
    pub whole: Figures,
    /// Parts of them that have no key in common, in the order of their names.
    pub parts: Vec<Figures>,
    /// In this time the changes were made. Zero if that isn't known yet.
    pub lately: Duration,
}

/// Divides all keys, and says only what they hold. It takes some milliseconds, and reads nothing.
pub fn sizes(server: &Server) -> Vec<Part> {
    divide::divide(&server.state.store(), b"")
}

/// Looks at all keys that begin with `prefix`. It may take some tens of milliseconds, and reads
/// from the disk.
pub fn take(server: &Server, hub: &Hub, prefix: &[u8]) -> Census {
    let store = server.state.store();
    let (whole, parts) = (store.whole(prefix), divide::divide(&store, prefix));
    let (lately, changes, all) = lately::count(server, &store, prefix, &parts);
    let watched = Watched::new(hub.watched());
    let figures = |part: Part, changes| Figures { changes, watchers: watched.by(&part), part };
    Census {
        revision: store.revision(),
        whole: figures(whole, all),
        parts: parts.into_iter().zip(changes).map(|(part, changes)| figures(part, changes)).collect(),
        lately,
    }
}
