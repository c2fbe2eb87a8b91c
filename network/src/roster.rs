//! What connects `membership` to a running member: its view of the applied state, and rejections
//! on the wire.

use crate::Caller;
use crate::membership::{Expulsion, Record, Rejection, Verdict};
use rusd_storage::cluster::Origin;
use rusd_storage::types::LogPosition;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tonic::{Code, Status};

/// Each rejection with its name in the metadata, and its message.
const REJECTIONS: [(Verdict, &str, &str); 9] = [
    (Verdict::Removed, "removed", "the member has been permanently removed from the cluster"),
    (Verdict::OtherCluster, "cluster", "etcdserver: cluster ID mismatch"),
    (Verdict::Wiped, "wiped", "this member's data dir is not the one it joined with"),
    (Verdict::WipedHere, "wiped-here", "the called member's data dir is not the one it joined with"),
    (Verdict::OtherHistory, "history", "the two members' data belong to different histories of this cluster"),
    (Verdict::OtherVersion, "version", "no peer protocol version in common"),
    (Verdict::WrongTarget, "target", "the call was meant for another member"),
    (Verdict::Myself, "myself", "the caller claims to be the called member"),
    (Verdict::Stranger, "stranger", "not a member of this cluster"),
];

/// Returns the name and the message of a rejection.
pub(crate) fn texts(verdict: Verdict) -> (&'static str, &'static str) {
    let (_, name, message) = REJECTIONS.into_iter().find(|(known, ..)| *known == verdict).expect("a welcome is no rejection");
    (name, message)
}

/// The view of the membership that calls are judged by.
pub trait Roster: Send + Sync + 'static {
    /// Returns who this member is, with its current membership position. This goes out
    /// with every call.
    fn caller(&self) -> Caller;
    /// Changes whenever a verdict may change. This must be cheap, because it is asked for each
    /// message of a long stream.
    fn generation(&self) -> u64;
    /// The origin of the state that this member waits for, as long as it holds none.
    fn follows(&self) -> Origin;
    /// What the applied state says of a member id.
    fn record(&self, id: u64) -> Record;
}

/// Metadata key of a refusal. By it the refused member tells a refusal from other failures.
const REFUSAL_KEY: &str = "rusd-refusal";
/// Metadata key of the other fields of a [`Rejection`], hexadecimal and joined by `-`.
const REFUSER_KEY: &str = "rusd-refuser";

/// The status that a rejected caller gets.
pub fn refusal(rejection: &Rejection) -> Status {
    let Rejection { verdict, data_dir_id, membership: LogPosition { term, index }, origin, incarnation, serving_voters } = *rejection;
    let (name, message) = texts(verdict);
    let mut status = Status::new(Code::FailedPrecondition, message);
    status.metadata_mut().insert(REFUSAL_KEY, name.parse().expect("a name is ASCII"));
    let refuser = format!("{data_dir_id:x}-{term:x}-{index:x}-{:x}-{incarnation:x}-{serving_voters:x}", origin.number());
    status.metadata_mut().insert(REFUSER_KEY, refuser.parse().expect("hexadecimal digits are ASCII"));
    status
}

/// Returns which rejection a status is, if it is one.
pub fn refused(status: &Status) -> Option<Rejection> {
    let name = status.metadata().get(REFUSAL_KEY)?.to_str().ok()?;
    let (verdict, ..) = REJECTIONS.into_iter().find(|(_, known, _)| *known == name)?;
    let refuser = status.metadata().get(REFUSER_KEY).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut fields = refuser.split('-').map(|field| u64::from_str_radix(field, 16).unwrap_or(0));
    let mut next = || fields.next().unwrap_or(0);
    let (data_dir_id, membership) = (next(), LogPosition { term: next(), index: next() });
    Some(Rejection { verdict, data_dir_id, membership, origin: Origin::from_number(next()), incarnation: next(), serving_voters: next() })
}

/// Set once it is certain that this member no longer belongs to the cluster. The
/// first reason stays.
#[derive(Clone, Debug)]
pub struct Expelled(watch::Sender<Option<Expulsion>>);

impl Default for Expelled {
    fn default() -> Self {
        Self(watch::Sender::new(None))
    }
}

impl Expelled {
    /// Sets the reason, unless there is one already.
    pub fn set(&self, why: Expulsion) {
        self.0.send_if_modified(|known| known.is_none() && known.replace(why).is_none());
    }
    /// Returns a watch for the code that stops the process.
    pub fn watch(&self) -> watch::Receiver<Option<Expulsion>> {
        self.0.subscribe()
    }
    /// Whether there is a reason.
    pub fn is_set(&self) -> bool {
        self.0.borrow().is_some()
    }
}

/// Allows one log line per peer and reason every ten seconds.
#[derive(Debug, Default)]
pub struct RateLimit(parking_lot::Mutex<HashMap<(u64, &'static str), Instant>>);

impl RateLimit {
    /// Whether to log this about that caller now. Everything is forgotten once there are many ids,
    /// because strangers may name any.
    pub fn allow(&self, id: u64, what: &'static str) -> bool {
        const PERIOD: Duration = Duration::from_secs(10);
        const MOST_IDS: usize = 1024;
        let now = Instant::now();
        let mut last = self.0.lock();
        if last.len() >= MOST_IDS {
            last.clear();
        }
        match last.get(&(id, what)) {
            Some(at) if now.duration_since(*at) < PERIOD => false,
            _ => {
                last.insert((id, what), now);
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_survive_the_wire() {
        let membership = Some(LogPosition { term: 1, index: 5 });
        let me = Caller { membership, origin: Origin::FOUNDED, incarnation: 7, serving_voters: 3, ..Caller::new(1, 10, 100) };
        for (verdict, ..) in REJECTIONS {
            let rejection = Rejection::by(&me, verdict);
            assert_eq!(refused(&refusal(&rejection)), Some(rejection));
        }
        let mut status = refusal(&Rejection::by(&me, Verdict::Removed));
        status.metadata_mut().remove(REFUSER_KEY);
        assert_eq!(
            refused(&status),
            Some(Rejection::by(&Caller::new(1, 10, 0), Verdict::Removed)),
            "an older release doesn't say who it is"
        );
    }
}
