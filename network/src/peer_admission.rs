//! Peer admission at run time: connects `membership` to the applied state, and encodes rejections
//! as gRPC statuses.

use crate::membership::{FencingReason, MemberBinding, Rejection, Standing, Verdict};
use crate::{Caller, checksum};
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
    (
        Verdict::WipedHere,
        "wiped-here",
        "the called member's data dir is not the one it joined with",
    ),
    (
        Verdict::OtherHistory,
        "history",
        "the two members' data belong to different incarnations of this cluster",
    ),
    (Verdict::OtherVersion, "version", "no peer protocol version in common"),
    (
        Verdict::WrongTarget,
        "target",
        "the call was meant for another member; DNS may have a stale record",
    ),
    (Verdict::Myself, "myself", "the caller claims to be the called member"),
    (Verdict::Stranger, "stranger", "not a member of this cluster"),
];

/// Returns the name and the message of a rejection.
pub(crate) fn name_and_message(verdict: Verdict) -> (&'static str, &'static str) {
    let (_, name, message) = REJECTIONS
        .into_iter()
        .find(|(known, ..)| *known == verdict)
        .expect("`Welcome` is not a rejection");
    (name, message)
}

/// The view of the membership that peer admission uses.
pub trait MembershipView: Send + Sync + 'static {
    /// Returns this member's identity, with its current membership position. Sent with every RPC.
    fn caller(&self) -> Caller;
    /// Changes whenever a verdict may change. Must be cheap: it is called for each message of a
    /// long-lived stream.
    fn generation(&self) -> u64;
    /// The origin of the state that this member waits for, while it has none.
    fn follows(&self) -> Origin;
    /// The status of a member id in the applied state.
    fn record(&self, id: u64) -> MemberBinding;
    /// Whether this member's data dir has joined its history.
    fn standing(&self) -> Standing;
}

/// Metadata key that distinguishes a rejection from other failures.
const REJECTION_KEY: &str = "rusd-refusal";
/// Metadata key of the other fields of a [`Rejection`], hexadecimal and joined by `-`.
const REJECTING_PEER_KEY: &str = "rusd-refuser";

/// The status that a rejected caller gets.
pub fn rejection_status(rejection: &Rejection) -> Status {
    let Rejection {
        verdict,
        data_dir_id,
        membership: LogPosition { term, index },
        origin,
        incarnation,
        is_serving,
        member_id,
    } = *rejection;
    let (name, message) = name_and_message(verdict);
    let mut status = Status::new(Code::FailedPrecondition, message);
    status.metadata_mut().insert(REJECTION_KEY, name.parse().expect("a name is ASCII"));
    let rejecting_peer = format!(
        "{data_dir_id:x}-{term:x}-{index:x}-{:x}-{incarnation:x}-{:x}-{member_id:x}",
        origin.number(),
        u8::from(is_serving)
    );
    let rejecting_peer = rejecting_peer.parse().expect("hexadecimal digits are ASCII");
    status.metadata_mut().insert(checksum::KEY, checksum::of_metadata(&rejecting_peer));
    status.metadata_mut().insert(REJECTING_PEER_KEY, rejecting_peer);
    status
}

/// Decodes the rejection in a status, if there is one.
pub fn parse_rejection(status: &Status) -> Option<Rejection> {
    let name = status.metadata().get(REJECTION_KEY)?.to_str().ok()?;
    if !checksum::is_metadata_intact(status.metadata(), REJECTING_PEER_KEY) {
        return None;
    }
    let (verdict, ..) = REJECTIONS.into_iter().find(|(_, known, _)| *known == name)?;
    let rejecting_peer = status
        .metadata()
        .get(REJECTING_PEER_KEY)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let mut fields =
        rejecting_peer.split('-').map(|field| u64::from_str_radix(field, 16).unwrap_or(0));
    let mut next = || fields.next().unwrap_or(0);
    let (data_dir_id, membership) = (next(), LogPosition { term: next(), index: next() });
    Some(Rejection {
        verdict,
        data_dir_id,
        membership,
        origin: Origin::from_number(next()),
        incarnation: next(),
        is_serving: next() > 0,
        member_id: next(),
    })
}

/// Set once this member is fenced: it certainly doesn't belong to the cluster. The first reason
/// wins.
#[derive(Clone, Debug)]
pub struct Fenced(watch::Sender<Option<FencingReason>>);

impl Default for Fenced {
    fn default() -> Self {
        Self(watch::Sender::new(None))
    }
}

impl Fenced {
    /// Sets the reason, unless there is one already.
    pub fn set(&self, reason: FencingReason) {
        self.0.send_if_modified(|known| known.is_none() && known.replace(reason).is_none());
    }
    /// Returns a watch for the code that stops the process.
    pub fn watch(&self) -> watch::Receiver<Option<FencingReason>> {
        self.0.subscribe()
    }
    /// Whether there is a reason.
    pub fn is_set(&self) -> bool {
        self.0.borrow().is_some()
    }
}

/// Allows one log line per peer and reason every ten seconds.
#[derive(Debug, Default)]
pub struct LogRateLimiter(parking_lot::Mutex<HashMap<(u64, &'static str), Instant>>);

impl LogRateLimiter {
    /// Whether to log this topic for this caller now. The table is cleared when it grows large,
    /// because a caller can claim any id.
    pub fn allow(&self, id: u64, topic: &'static str) -> bool {
        const PERIOD: Duration = Duration::from_secs(10);
        const MAX_KEYS: usize = 1024;
        let now = Instant::now();
        let mut last = self.0.lock();
        if last.len() >= MAX_KEYS {
            last.clear();
        }
        match last.get(&(id, topic)) {
            Some(at) if now.duration_since(*at) < PERIOD => false,
            _ => {
                last.insert((id, topic), now);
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
        let me = Caller {
            membership,
            origin: Origin::BOOTSTRAPPED,
            incarnation: 7,
            is_serving: true,
            ..Caller::new(1, 10, 100)
        };
        for (verdict, ..) in REJECTIONS {
            let rejection = Rejection::by(&me, verdict);
            assert_eq!(parse_rejection(&rejection_status(&rejection)), Some(rejection));
        }
        let mut status = rejection_status(&Rejection::by(&me, Verdict::Removed));
        status.metadata_mut().remove(REJECTING_PEER_KEY);
        assert_eq!(parse_rejection(&status), None, "the checksum shows the loss");
        status.metadata_mut().remove(checksum::KEY);
        assert_eq!(
            parse_rejection(&status),
            Some(Rejection::by(&Caller::new(1, 0, 0), Verdict::Removed)),
            "an older release doesn't identify itself"
        );
    }
}
