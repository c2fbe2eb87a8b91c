//! The NOSPACE alarm for low disks. The leader raises it when too few voters have room to form a
//! quorum, and disarms it when enough have. A follower cannot tell its own isolation from the
//! others' absence.
//!
//! The replicated alarm has no cause, and the quota's must stay until an operator disarms it. So a
//! member keeps the file `LOW_DISK` while its alarm would be for its disk, and reports that in its
//! ping responses.

use crate::Server;
use crate::requests::quota;
use rusd_network::pb::DiskSpace;
use rusd_storage::command::{AlarmType, alarm::Action};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const MARKER: &str = "LOW_DISK";
/// A member that has been unreachable for less than this may be restarting.
const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// A quorum must have had room for this long, so that the alarm does not flap.
const DISARM_DELAY: Duration = Duration::from_secs(3);
/// For this long after the disk was low, the leader's alarm may still be on its way.
const MARKER_LIFETIME: Duration = Duration::from_secs(30);

/// What this member reports to its peers.
pub(crate) fn report(server: &Server) -> DiskSpace {
    DiskSpace {
        is_tight: server.engine.is_tight(),
        is_exhausted: server.quota.is_disk_exhausted(),
        explains_alarm: server.quota.disk_explains_alarm(),
    }
}

/// Every member keeps this up to date, since it may become the leader.
pub(super) struct DiskAlarm {
    marker: PathBuf,
    has_marker: bool,
    exhausted_at: Instant,
    /// When a quorum last lacked room, as far as this member knew.
    lacked_room_at: Instant,
    /// The members whose disks explain their alarms, by their last reports.
    explained: BTreeSet<u64>,
}

impl DiskAlarm {
    pub fn new(server: &Server) -> Self {
        let marker = server.engine.directory().join(MARKER);
        let has_marker = marker.exists();
        server.quota.set_disk_explains_alarm(has_marker);
        let now = Instant::now();
        let explained = BTreeSet::new();
        Self { marker, has_marker, exhausted_at: now, lacked_room_at: now, explained }
    }

    /// Must follow each check of the disk.
    pub async fn update(&mut self, server: &Server) {
        if server.config.canary {
            return;
        }
        self.update_marker(server).await;
        let me = server.identity.member_id;
        let liveness = server.members.presence();
        let is_alarmed = |id: &u64| server.state.is_alarmed(*id, AlarmType::Nospace);
        let leader = server.consensus.status().leader;
        let voters = server.consensus.voters();
        let [mut roomy, mut unknown] = [0; 2];
        let mut exhausted = Vec::new();
        self.explained.retain(|id| is_alarmed(id) || voters.contains(id));
        for &id in &voters {
            let reported = liveness.seen(id).map(|peer| (peer.disk_is_low, peer.disk_space));
            let own = (id == me).then(|| (server.engine.is_low(), Some(report(server))));
            let Some((is_low, space)) = own.or(reported) else {
                let absence = liveness.gone(id).map(|gone| gone.since.elapsed());
                let is_lost = leader == me
                    && absence > Some(RESTART_GRACE_PERIOD)
                    && server.consensus.leader_since().elapsed() > DISARM_DELAY;
                unknown += usize::from(!is_lost);
                continue;
            };
            let space = space.unwrap_or_default();
            roomy += usize::from(!is_low);
            exhausted.extend((is_low && space.is_exhausted).then_some(id));
            self.explained.remove(&id);
            self.explained.extend(space.explains_alarm.then_some(id));
        }
        let quorum = voters.len() / 2 + 1;
        let own_room = usize::from(!server.engine.is_low());
        server
            .quota
            .set_quorum_needs_disk(voters.contains(&me) && roomy + unknown < quorum + own_room);
        let mut alarms = server.state.alarms();
        alarms.retain(|alarm| alarm.r#type() == AlarmType::Nospace);
        server.quota.set_alarm_clears_itself(
            !self.explained.is_empty()
                && alarms.iter().all(|alarm| self.explained.contains(&alarm.member_id)),
        );
        if roomy < quorum {
            self.lacked_room_at = Instant::now();
        }

        // The leader of an older release leaves each alarm to its member.
        let has_old_leader = liveness.seen(leader).is_some_and(|peer| peer.disk_space.is_none());
        let decides = |id: &u64| leader == me || (has_old_leader && *id == me);
        if roomy + unknown < quorum {
            for id in exhausted.into_iter().filter(|id| decides(id) && !is_alarmed(id)) {
                raise(server, id).await;
            }
        } else if self.lacked_room_at.elapsed() > DISARM_DELAY {
            for &id in self.explained.iter().filter(|id| decides(id) && is_alarmed(id)) {
                if quota::propose_alarm(server, Action::Deactivate, id).await {
                    tracing::info!(
                        member = format!("{id:x}"),
                        "a quorum has disk space again; disarmed the NOSPACE alarm"
                    );
                }
            }
        }
    }

    async fn update_marker(&mut self, server: &Server) {
        let is_exhausted = server.quota.is_disk_exhausted();
        // A member that is cut off or behind may not have seen its alarm yet.
        if is_exhausted || server.consensus.leader() == 0 {
            self.exhausted_at = Instant::now();
        }
        if !server.state.is_alarmed(server.identity.member_id, AlarmType::Nospace)
            && (is_exhausted || self.exhausted_at.elapsed() > MARKER_LIFETIME)
        {
            server.quota.set_disk_explains_alarm(is_exhausted);
        }
        let is_wanted = server.quota.disk_explains_alarm();
        if is_wanted == self.has_marker {
            return;
        }
        let path = self.marker.clone();
        // An empty file needs no block. If even that fails, the next check tries again.
        let change = tokio::task::spawn_blocking(move || {
            let changed = if is_wanted {
                rusd_storage::engine::write_synced(&path, &[])
            } else {
                std::fs::remove_file(&path)
            };
            if changed.is_ok() { is_wanted } else { path.exists() }
        });
        self.has_marker = change.await.unwrap_or(self.has_marker);
    }
}

async fn raise(server: &Server, id: u64) {
    let why = if id == server.identity.member_id {
        quota::disk_full_message(server)
    } else {
        "the quorum depends on a member whose disk is nearly full. Its log has the details".into()
    };
    if quota::propose_alarm(server, Action::Activate, id).await {
        tracing::warn!(
            alarm = "NOSPACE",
            member = format!("{id:x}"),
            "no space for further writes: {why}. The alarm clears itself once there is room"
        );
    }
}
