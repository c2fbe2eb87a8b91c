//! Refuses writes while too few voters have disk space to form a quorum.
//!
//! Clients see a NOSPACE alarm, but nothing is replicated or stored. Each member derives the alarm
//! from the latest pings. So it ends with its cause, whichever members die or restart meanwhile.
//!
//! Release 0.3.0 raises a replicated alarm instead. Its members mark such an alarm with the file
//! `LOW_DISK`, to tell it from the quota's. This module disarms the alarms that they have left.

use crate::Server;
use crate::requests::quota;
use rusd_network::pb::DiskSpace;
use rusd_storage::command::{AlarmType, alarm::Action};
use rusd_storage::markers;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// A member that had room counts for this long after it became unreachable. It may be restarting.
const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// What this member reports to its peers. The fields for the replicated alarm stay false, so that a
/// leader of release 0.3.0 raises none for this member.
pub(crate) fn report(server: &Server) -> DiskSpace {
    DiskSpace {
        is_tight: server.engine.is_tight(),
        stops_writes: server.quota.is_disk_exhausted(),
        refuses_writes: server.quota.has_low_disks(),
        ..DiskSpace::default()
    }
}

/// The disk of a voter, as this member knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disk {
    HasRoom,
    /// It is low, but garbage is about to be reclaimed.
    Reclaiming,
    Exhausted,
    Unreachable,
}

/// Follows the disks of the voters.
pub(super) struct LowDisks {
    /// When each voter last reported room.
    had_room_at: BTreeMap<u64, Instant>,
    /// The marker of release 0.3.0, while it exists.
    marker: Option<PathBuf>,
}

impl LowDisks {
    pub fn new(server: &Server) -> Self {
        let marker =
            Some(server.engine.directory().join(markers::LOW_DISK)).filter(|path| path.exists());
        Self { had_room_at: BTreeMap::new(), marker }
    }

    /// Must follow each check of this member's disk.
    pub async fn update(&mut self, server: &Server) {
        if server.config.canary {
            return;
        }
        let me = server.identity.member_id;
        let voters = server.consensus.voters();
        self.had_room_at.retain(|id, _| voters.contains(id));
        let disks: Vec<(u64, Disk)> =
            voters.iter().map(|id| (*id, self.disk(server, *id))).collect();
        let others_with_room =
            disks.iter().filter(|(id, disk)| *id != me && *disk == Disk::HasRoom).count();
        server
            .quota
            .set_quorum_needs_disk(voters.contains(&me) && others_with_room <= voters.len() / 2);
        // A follower cannot tell a broken link from a peer's absence, so the leader decides.
        let leader = server.consensus.status().leader;
        let of_leader = server.members.presence().seen(leader).and_then(|peer| peer.disk_space);
        let counts_absent = leader == me || of_leader.is_some_and(|space| space.refuses_writes);
        let blocking = blocking_members(&disks, counts_absent);
        log_change(server, &server.quota.set_low_disks(blocking.clone()), &blocking);
        if blocking.is_empty() && leader != 0 {
            self.disarm_replicated(server).await;
        }
    }

    fn disk(&mut self, server: &Server, id: u64) -> Disk {
        let liveness = server.members.presence();
        let reported = liveness.seen(id).map(|peer| (peer.disk_is_low, peer.disk_space));
        let own = (id == server.identity.member_id)
            .then(|| (server.engine.is_low(), Some(report(server))));
        let Some((is_low, space)) = own.or(reported) else {
            let is_awaited = liveness.gone(id).is_none();
            let may_be_restarting =
                self.had_room_at.get(&id).is_some_and(|at| at.elapsed() < RESTART_GRACE_PERIOD);
            return if is_awaited || may_be_restarting { Disk::HasRoom } else { Disk::Unreachable };
        };
        if !is_low {
            self.had_room_at.insert(id, Instant::now());
            return Disk::HasRoom;
        }
        self.had_room_at.remove(&id);
        // A release that reports no details does not wait for its garbage either.
        if space.is_none_or(|space| space.stops_writes || space.is_exhausted) {
            Disk::Exhausted
        } else {
            Disk::Reclaiming
        }
    }

    /// Disarms what release 0.3.0 has raised for low disks: this member's alarm from before its
    /// upgrade, and, as the leader, those of members that still run that release.
    async fn disarm_replicated(&mut self, server: &Server) {
        let me = server.identity.member_id;
        // The alarm may be among the entries that this member has yet to apply.
        if self.marker.is_some() && server.read.linearizable().await.is_err() {
            return;
        }
        let is_for_disk = |id: u64| {
            let space = server.members.presence().seen(id).and_then(|peer| peer.disk_space);
            let is_explained = space.is_some_and(|space| space.explains_alarm);
            (id == me && self.marker.is_some()) || (is_explained && server.consensus.leader() == me)
        };
        for alarm in server.state.alarms() {
            if alarm.r#type() == AlarmType::Nospace && is_for_disk(alarm.member_id) {
                quota::propose_alarm(server, Action::Deactivate, alarm.member_id).await;
            }
        }
        // A marker that stayed would disarm a later alarm of the quota after the next start.
        if let Some(marker) =
            self.marker.take_if(|_| !server.state.is_alarmed(me, AlarmType::Nospace))
            && let Err(error) = tokio::fs::remove_file(&marker).await
        {
            tracing::warn!(%error, file = %marker.display(), "failed to remove a marker file");
        }
    }
}

/// The members whose disks stop writes. There are none while the voters with room are a quorum.
/// Unless `counts_absent`, an unreachable voter is taken to have room.
fn blocking_members(disks: &[(u64, Disk)], counts_absent: bool) -> Vec<u64> {
    let with = |wanted: Disk| disks.iter().filter(move |(_, disk)| *disk == wanted);
    let presumed = if counts_absent { 0 } else { with(Disk::Unreachable).count() };
    if with(Disk::HasRoom).count() + presumed > disks.len() / 2 {
        return Vec::new();
    }
    with(Disk::Exhausted).map(|(id, _)| *id).collect()
}

fn log_change(server: &Server, before: &[u64], now: &[u64]) {
    for id in now.iter().filter(|id| !before.contains(id)) {
        let why = if *id == server.identity.member_id {
            quota::disk_full_message(server)
        } else {
            "the quorum depends on a member whose disk is nearly full. Its log has the details"
                .into()
        };
        tracing::warn!(
            alarm = "NOSPACE",
            member = format!("{id:x}"),
            "no space for further writes: {why}. The alarm clears itself once there is room"
        );
    }
    if now.is_empty() && !before.is_empty() {
        tracing::info!("low disks no longer stop writes; the NOSPACE alarm has ended");
    }
}

#[cfg(test)]
mod tests {
    use super::Disk::{Exhausted, HasRoom, Reclaiming, Unreachable};
    use super::*;

    #[test]
    fn only_an_exhausted_disk_that_the_quorum_needs_stops_writes() {
        let blocking = |disks: &[Disk]| {
            blocking_members(&(1..).zip(disks.iter().copied()).collect::<Vec<_>>(), true)
        };
        assert_eq!(blocking(&[Exhausted]), [1]);
        assert_eq!(blocking(&[Exhausted, HasRoom, Exhausted]), [1, 3]);
        assert_eq!(blocking(&[Unreachable, HasRoom, Exhausted]), [3]);
        assert_eq!(blocking(&[Exhausted, HasRoom, HasRoom]), [0; 0]);
        assert_eq!(blocking(&[Unreachable, HasRoom, HasRoom]), [0; 0]);
        assert_eq!(blocking(&[Unreachable, HasRoom, Reclaiming]), [0; 0]);
        let behind_a_broken_link = [(1, Exhausted), (2, HasRoom), (3, Unreachable)];
        assert_eq!(blocking_members(&behind_a_broken_link, false), [0; 0]);
    }
}
