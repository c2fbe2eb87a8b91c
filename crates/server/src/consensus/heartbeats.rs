//! Sends a leader's heartbeats, whenever the election machine allows them.
//!
//! openraft keeps one heartbeat in flight per member. The response may wait for that member's disk,
//! and no heartbeat is sent while the leader waits for its own disk. So a member that has had no
//! heartbeat for over an interval gets a probe: a `ConfirmLeader` RPC, served from memory. A
//! follower thus hears from its leader every one or two intervals, whatever the disk and network
//! latency.
//!
//! A probe is also cheaper. So while all members respond, openraft sends only one or two
//! heartbeats per election timeout, which carry the commit position and verify the logs. The other
//! rounds are probes, and omit a member that has just acknowledged an append.
//!
//! An idle member spends nearly all its CPU on heartbeats. So while nothing is written and all
//! members respond promptly, probes are sent only at the shared tick, every 250 ms. Each announces
//! that *slack*, and both sides count it as arriving that much later. With an interval of 100 ms a
//! probe thus also stands for one 150 ms later, and a leader may pause for as long as without
//! slack before it is replaced. The slack applies to that one probe, so nothing has to end it.
//!
//! A leader that must stay silent still sends probes that are no heartbeats. So it learns when its
//! quorum returns.

use crate::consensus::Consensus;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use rusd_network::election::{Action, Event, Machine};
use rusd_network::{Client, PeerMetrics, TrafficClass, pb, tick};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Sends heartbeats while this member is the leader. Must be cancelled when consensus stops.
pub fn run(consensus: Arc<Consensus>) -> BoxFuture<'static, ()> {
    Box::pin(send_loop(consensus))
}

async fn send_loop(consensus: Arc<Consensus>) {
    let interval = consensus.timeouts().heartbeat;
    let links = consensus.links();
    let mut leader = consensus.watch_leader();
    let mut vote = consensus.vote.watch();
    let mut table = links.table.watch();
    let mut probes = FuturesUnordered::new();
    let mut last_round: Option<(u64, Instant)> = None;
    let mut elected_at = Instant::now();
    let mut was_triggered = true;
    let mut slack = Duration::ZERO;
    let mut last_index = 0;
    loop {
        let earlier_slack = std::mem::take(&mut slack);
        let mut peers = links.table.ids();
        peers.retain(|id| *id != consensus.member_id());
        if let Some((term, may_trigger, heartbeat)) = consensus.next_round(&peers) {
            match last_round.replace((term, Instant::now())) {
                Some((before, at)) if before == term => {
                    warn_if_late(&consensus, at.elapsed().saturating_sub(earlier_slack));
                }
                _ => (elected_at, was_triggered) = (Instant::now(), true),
            }
            let election = consensus.timeouts().election;
            let is_new = elected_at.elapsed() < election;
            let index = consensus.last_index();
            let is_quiet = std::mem::replace(&mut last_index, index) == index;
            if heartbeat && !is_new && is_quiet && consensus.applied_index() > index {
                slack = consensus.slack_for(&peers);
            }
            let verify_every = if slack.is_zero() { election / 2 } else { election };
            let triggers = is_new
                || !peers.iter().all(|id| {
                    consensus.follows(*id)
                        && links.metrics(*id).heartbeat_sent.is_within(verify_every)
                });
            // An error means that openraft has stopped, which `track_metrics` reports.
            if triggers && may_trigger && consensus.raft().trigger().heartbeat().await.is_err() {
                return;
            }
            peers.retain(|id| {
                if !slack.is_zero() {
                    true
                } else if triggers {
                    was_triggered && !links.metrics(*id).heartbeat_sent.is_within(interval * 3 / 2)
                } else {
                    !consensus.has_acknowledged(*id, interval / 2)
                }
            });
            was_triggered = triggers;
            probes
                .extend(peers.into_iter().map(|id| probe(&consensus, id, term, heartbeat, slack)));
        } else {
            last_round = None;
        }
        let mut next_round = std::pin::pin!(tick::every(interval + slack));
        loop {
            tokio::select! {
                Some(()) = probes.next() => {}
                Ok(()) = leader.changed() => break,
                Ok(()) = vote.changed() => break,
                Ok(()) = table.changed() => break,
                () = &mut next_round, if last_round.is_some() => break,
            }
        }
    }
}

/// Asks a member to confirm that it knows no newer leader. With `heartbeat`, also resets that
/// member's election timer, to `slack` from now.
async fn probe(consensus: &Consensus, id: u64, term: u64, heartbeat: bool, slack: Duration) {
    let (links, leader) = (consensus.links(), consensus.member_id());
    let metrics = links.metrics(id);
    // Bound the requests in flight to an unresponsive member.
    let Some(_slot) = metrics.confirmation_slot() else { return };
    let slack_millis = slack.as_millis() as u64;
    let request = pb::ConfirmRequest { term, leader, heartbeat, slack_millis };
    let send = |mut client: Client, request| async move { client.confirm_leader(request).await };
    let sent = Instant::now();
    let timeout = Some(links.timeouts.round_trip);
    let response = links.call(id, TrafficClass::Heartbeat, timeout, request, send).await;
    let granted = response.ok().filter(|response| response.granted);
    let max_slack = granted.map(|response| Duration::from_millis(response.max_slack_millis));
    if let Some(max_slack) = max_slack {
        metrics.followed.touch_ahead(slack.min(max_slack));
    }
    let is_prompt = sent.elapsed() < links.timeouts.heartbeat / 2;
    metrics.allows_slack.store(is_prompt && max_slack >= Some(consensus.idle_slack()), Relaxed);
}

/// Logs etcd's warning if more than two intervals `elapsed` between two heartbeat rounds.
fn warn_if_late(consensus: &Consensus, elapsed: Duration) {
    let links = consensus.links();
    let (interval, expected) = (links.timeouts.heartbeat, links.timeouts.heartbeat * 2);
    let Some(exceeded) = elapsed.checked_sub(expected) else { return };
    for id in links.table.ids().into_iter().filter(|id| *id != consensus.member_id()) {
        links.late_heartbeats.inc();
        tracing::warn!(
            to = format!("{id:x}"),
            heartbeat_interval = ?interval,
            expected_duration = ?expected,
            exceeded_duration = ?exceeded,
            "leader failed to send out heartbeat on time; took too long, leader is overloaded \
             likely from slow disk"
        );
    }
}

impl Consensus {
    /// Asks the machine about the next round. A leader with peers gets its term, whether openraft
    /// may send heartbeats, and whether the probes are heartbeats too.
    fn next_round(&self, peers: &[u64]) -> Option<(u64, bool, bool)> {
        let sent_at = peers.iter().map(|id| self.links.metrics(*id).heartbeat_sent.at()).max()?;
        let event = Event::HeartbeatDue { followed_at: self.followed_by_quorum_at(), sent_at };
        Some(match self.links.elections.step(event)? {
            Action::Heartbeat { term } => (term, true, true),
            Action::WakeRaft { term } => (term, true, false),
            Action::StaySilent { term } => (term, false, false),
            other => unreachable!("a round of heartbeats leads to {other:?}"),
        })
    }

    /// Whether a peer has just responded to this leader.
    fn follows(&self, id: u64) -> bool {
        self.links.metrics(id).followed.is_within(self.timeouts().heartbeat * 3 / 2)
    }

    /// By how much the shared tick is longer than the heartbeat interval.
    fn idle_slack(&self) -> Duration {
        tick::INTERVAL.saturating_sub(self.timeouts().heartbeat)
    }

    /// The slack of an idle leader's next probes; zero unless all members allow it.
    fn slack_for(&self, peers: &[u64]) -> Duration {
        let allows =
            |id: &u64| self.follows(*id) && self.links.metrics(*id).allows_slack.load(Relaxed);
        let slack = self.idle_slack();
        let is_allowed = slack <= self.timeouts().max_slack() && peers.iter().all(allows);
        if is_allowed { slack } else { Duration::ZERO }
    }

    /// Whether a peer has acknowledged a message that openraft sent within `period`.
    fn has_acknowledged(&self, id: u64, period: Duration) -> bool {
        let data = self.data.borrow_watched();
        let sent = data.heartbeat.as_ref().and_then(|sent| *sent.get(&id)?);
        sent.is_some_and(|sent| openraft::Instant::elapsed(&*sent) < period)
    }

    /// Whether heartbeats make frequent pings to a peer needless: it responds to this member's, or
    /// a third member's arrive here. Pings to the leader decide elections, so they are needed
    /// unless it announces slack, which it does only while all members respond promptly.
    pub fn heartbeats_cover(&self, id: u64) -> bool {
        let period = self.timeouts().heartbeat * 2;
        let is_idle = || self.links.elections.read(|it| it.heard_within(period, Instant::now()));
        match self.believed_leader() {
            leader if leader == self.member_id => self.links.metrics(id).followed.is_within(period),
            0 => false,
            leader if leader == id => is_idle() == Some(true),
            _ => is_idle().is_some(),
        }
    }

    /// Whether a quorum has acknowledged this leader within `period`.
    pub(super) fn has_quorum_within(&self, period: Duration) -> bool {
        self.is_quorum(|peer| peer.followed.is_within(period))
    }

    /// Whether this member and the peers that it `counts` are a majority of the voters.
    pub(crate) fn is_quorum(&self, counts: impl Fn(&PeerMetrics) -> bool) -> bool {
        let (mut voters, mut counted) = (0, 0);
        for id in self.raft.voter_ids() {
            voters += 1;
            counted += usize::from(id == self.member_id || counts(&self.links.metrics(id)));
        }
        counted > voters / 2
    }

    /// The latest time since which a quorum has acknowledged this leader.
    fn followed_by_quorum_at(&self) -> Option<Instant> {
        let followed_at = |id| match id == self.member_id {
            true => Some(Instant::now()),
            false => self.links.metrics(id).followed.at(),
        };
        let mut times = Vec::from_iter(self.raft.voter_ids().map(followed_at));
        times.sort_unstable();
        *times.iter().rev().nth(times.len() / 2)?
    }

    /// Whether this member withholds its vote because its leader is alive.
    pub fn has_live_leader(&self) -> bool {
        self.links.elections.read(Machine::trusts_until) > Some(Instant::now()) || self.is_leader()
    }
}
