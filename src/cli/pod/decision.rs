//! What a pod does before its member starts, as a pure function of what it has observed.
//!
//! A pod may start before its network and DNS are ready, which makes the others seem absent. So
//! silence never leads to a step that cannot be taken back. Each such step needs a statement:
//!
//! | step | needs |
//! |---|---|
//! | restore | every other pod says that it has no data, or one says that it has seen that |
//! | move data aside, add or replace a member | the member list of a quorum |
//! | a new cluster | every initial member says that it is empty; the member itself asks them |

/// What a pod's data directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volume {
    Empty,
    Etcd,
    Rusd,
    /// rusd's data from an agreed restore, which has not served yet.
    Restored,
    /// rusd's data, which its cluster has said is of a removed member.
    Removed,
}

/// What another pod shows on its client port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Other {
    /// Its name has no address.
    Unresolved,
    /// Nothing accepts connections.
    Closed,
    /// It accepts connections, but does not respond.
    Mute,
    /// It is an etcd or a rusd that has started.
    Serves,
    /// It runs rusd, has data, and does not serve yet.
    Starts,
    /// It has no data, and would not restore what this pod would.
    NoData,
    /// It has no data, and would restore the same as this pod.
    WouldRestore,
    /// It has seen that no pod has data, and restores the same as this pod.
    Restores,
}

impl Other {
    /// Whether it may belong to a running cluster.
    pub fn may_serve(self) -> bool {
        matches!(self, Self::Mute | Self::Serves | Self::Starts)
    }

    fn runs_rusd(self) -> bool {
        matches!(self, Self::Starts | Self::NoData | Self::WouldRestore | Self::Restores)
    }
}

/// What the peer ports of the other initial members show. Their lists may lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peers {
    Silent,
    /// All that respond run rusd, and wait for their first start or their conversion.
    New,
    /// A cluster has served, and no member of it runs rusd yet.
    Etcd {
        omits_me: bool,
    },
    /// A cluster has served under rusd.
    Rusd {
        omits_me: bool,
    },
}

/// What the member list of a quorum says about this pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    Missing,
    /// It was added, and has never started.
    Reserved,
    Started,
}

/// All that a decision depends on.
#[derive(Clone, Debug)]
pub struct Observed {
    pub volume: Volume,
    pub others: Vec<Other>,
    pub peers: Peers,
    /// `None` if no quorum has responded.
    pub entry: Option<Entry>,
    /// A cluster has existed, by the chart's word or by this pod's own observation.
    pub has_run: bool,
    /// A snapshot or a point of a backup is there to be restored.
    pub has_source: bool,
    /// This pod had agreed to restore that before it was restarted.
    pub has_agreed: bool,
    /// Peers have omitted this pod at some time since its start.
    pub was_omitted: bool,
    /// Others have accepted connections for a long time, without a quorum's response.
    pub is_tired: bool,
    /// The chart guarantees that only one process has this pod's flags.
    pub may_replace: bool,
    /// A setting with which a migration must not begin.
    pub hazard: Option<Hazard>,
}

/// Why a migration must not begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hazard {
    /// After an undo at a later pod, the chart's start script would restore an old snapshot.
    DisasterRecovery,
    /// rusd would enable authentication, and so lock out the clients that have no password.
    OpenEtcd,
    /// That may be so, because etcd has not said whether it requires a password.
    UnknownAuthentication,
}

/// The next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start the member on its data.
    Start,
    /// Start an empty member, which waits until all initial members say that they are empty too.
    OfferToFound,
    /// Start as the member that the cluster has reserved.
    FinishJoining,
    Add,
    /// Remove the member that has lost its data, and add a new one.
    Replace,
    /// Exit, because a mistyped `--data-dir` looks like lost data.
    RefuseToReplace,
    /// Move the data of a removed member aside, and decide again.
    MoveAside,
    Restore,
    Wait(Wait),
}

/// What a pod waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The operator, who must undo the rollout and change this setting.
    Undo(Hazard),
    /// The conversion of an etcd cluster that has removed this pod. The rollout may go on.
    Conversion,
    /// The operator, because a pod without data cannot join etcd.
    Rusd,
    /// A quorum to join, or the word of all others that they have no data.
    Agreement,
    /// The others, which must learn of the restore.
    Followers,
    Quorum,
    Network,
    Members,
    /// The operator, who must stage a snapshot for the only member.
    StagedRestore,
}

pub fn decide(seen: &Observed) -> Action {
    match seen.volume {
        Volume::Rusd => Action::Start,
        // Without a chart, the member reports its removal and exits.
        Volume::Removed if !seen.may_replace => Action::Start,
        Volume::Removed => Action::MoveAside,
        Volume::Restored => after_restore(seen),
        Volume::Etcd => with_etcds_data(seen),
        Volume::Empty => without_data(seen),
    }
}

/// The member may start once a quorum has agreed, and no pod is about to. Silent ones join later.
fn after_restore(seen: &Observed) -> Action {
    let has_agreed = |it: &&Other| matches!(it, Other::Restores | Other::Starts | Other::Serves);
    let is_settled = 2 * seen.others.iter().filter(has_agreed).count() >= seen.others.len()
        && !seen.others.contains(&Other::WouldRestore);
    if is_settled || has_served(seen.peers) { Action::Start } else { Action::Wait(Wait::Followers) }
}

/// Up to Bitnami's chart 10, each stopping etcd pod removes its member. The last pod is then
/// converted alone, and the others join it.
fn with_etcds_data(seen: &Observed) -> Action {
    if let Some(hazard) = seen.hazard.filter(|_| is_first(seen.peers, &seen.others)) {
        return Action::Wait(Wait::Undo(hazard));
    }
    match (seen.peers, seen.entry) {
        (Peers::Etcd { omits_me: false } | Peers::Rusd { omits_me: false }, _) => Action::Start,
        (Peers::Silent | Peers::New, _) if !seen.was_omitted => Action::Start,
        (Peers::Rusd { omits_me: true }, Some(Entry::Missing)) => Action::MoveAside,
        // The list of a member that lagged has omitted this one.
        (Peers::Rusd { omits_me: true }, Some(Entry::Reserved | Entry::Started)) => Action::Start,
        _ => Action::Wait(Wait::Conversion),
    }
}

fn without_data(seen: &Observed) -> Action {
    let has = |wanted: Other| seen.others.contains(&wanted);
    let all = |wanted: Other| seen.others.iter().all(|it| *it == wanted);
    if matches!(seen.peers, Peers::Etcd { .. }) {
        return Action::Wait(Wait::Rusd);
    }
    match seen.entry {
        Some(Entry::Missing) => return Action::Add,
        Some(Entry::Reserved) => return Action::FinishJoining,
        Some(Entry::Started) if seen.may_replace => return Action::Replace,
        Some(Entry::Started) => return Action::RefuseToReplace,
        None => {}
    }
    if seen.has_source {
        let is_agreed = seen.has_agreed || all(Other::WouldRestore) || has(Other::Restores);
        let restores = is_agreed && !has_served(seen.peers);
        return if restores { Action::Restore } else { Action::Wait(Wait::Agreement) };
    }
    let may_found = !seen.has_run && !has_served(seen.peers);
    let (wait, is_worth_a_try) = if seen.others.is_empty() {
        (Wait::StagedRestore, true)
    } else if seen.others.iter().any(|it| it.may_serve()) {
        (Wait::Quorum, seen.peers == Peers::New || seen.is_tired)
    } else if all(Other::Unresolved) {
        (Wait::Network, false)
    } else {
        (Wait::Members, true)
    };
    if may_found && is_worth_a_try { Action::OfferToFound } else { Action::Wait(wait) }
}

/// Only the first pod of a rollout may stop it. Once another runs rusd, etcd may lack a quorum, and
/// the way on is safer than the way back.
pub fn is_first(peers: Peers, others: &[Other]) -> bool {
    matches!(peers, Peers::Silent | Peers::Etcd { .. }) && !others.iter().any(|it| it.runs_rusd())
}

pub fn has_served(peers: Peers) -> bool {
    matches!(peers, Peers::Etcd { .. } | Peers::Rusd { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every observation of a pod that has up to two others.
    fn every_observation(mut check: impl FnMut(&Observed, Action)) {
        use Other::*;
        let kinds = [Unresolved, Closed, Mute, Serves, Starts, NoData, WouldRestore, Restores];
        let mut groups = vec![Vec::new()];
        groups.extend(kinds.map(|one| vec![one]));
        groups.extend(kinds.iter().flat_map(|one| kinds.map(|other| vec![*one, other])));
        let mut all_peers = vec![Peers::Silent, Peers::New];
        for omits_me in [false, true] {
            all_peers.extend([Peers::Etcd { omits_me }, Peers::Rusd { omits_me }]);
        }
        let volumes =
            [Volume::Empty, Volume::Etcd, Volume::Rusd, Volume::Restored, Volume::Removed];
        let entries = [None, Some(Entry::Missing), Some(Entry::Reserved), Some(Entry::Started)];
        let hazards = [
            None,
            Some(Hazard::DisasterRecovery),
            Some(Hazard::OpenEtcd),
            Some(Hazard::UnknownAuthentication),
        ];
        for others in groups {
            for mut number in
                0..volumes.len() * all_peers.len() * entries.len() * hazards.len() * 64
            {
                let mut take = |count: usize| {
                    let digit = number % count;
                    number /= count;
                    digit
                };
                let seen = Observed {
                    volume: volumes[take(volumes.len())],
                    others: others.clone(),
                    peers: all_peers[take(all_peers.len())],
                    entry: entries[take(entries.len())],
                    hazard: hazards[take(hazards.len())],
                    has_run: take(2) == 1,
                    has_source: take(2) == 1,
                    has_agreed: take(2) == 1,
                    was_omitted: take(2) == 1,
                    is_tired: take(2) == 1,
                    may_replace: take(2) == 1,
                };
                check(&seen, decide(&seen));
            }
        }
    }

    #[test]
    fn silence_never_leads_to_a_restore_a_new_cluster_or_a_deletion() {
        every_observation(|seen, action| {
            let is_justified = match action {
                Action::Restore => {
                    let all_have_spoken = seen.others.iter().all(|it| *it == Other::WouldRestore);
                    (all_have_spoken || seen.others.contains(&Other::Restores) || seen.has_agreed)
                        && seen.has_source
                        && seen.entry.is_none()
                        && !has_served(seen.peers)
                }
                Action::OfferToFound => {
                    !seen.has_run
                        && !seen.has_source
                        && seen.entry.is_none()
                        && !has_served(seen.peers)
                }
                Action::MoveAside => {
                    seen.volume == Volume::Removed
                        || (seen.volume, seen.entry) == (Volume::Etcd, Some(Entry::Missing))
                }
                Action::Replace => seen.entry == Some(Entry::Started) && seen.may_replace,
                Action::Add => seen.entry == Some(Entry::Missing),
                Action::FinishJoining => seen.entry == Some(Entry::Reserved),
                Action::Start => seen.volume != Volume::Empty,
                Action::RefuseToReplace | Action::Wait(_) => true,
            };
            assert!(is_justified, "{action:?} for {seen:?}");
            let keeps_data = matches!(action, Action::Start | Action::MoveAside | Action::Wait(_));
            assert!(keeps_data || seen.volume == Volume::Empty, "{action:?} for {seen:?}");
        });
    }

    #[test]
    fn a_hazard_stops_the_first_pod_of_a_migration_and_no_other() {
        every_observation(|seen, action| {
            let is_first = seen.volume == Volume::Etcd
                && !matches!(seen.peers, Peers::New | Peers::Rusd { .. })
                && seen.others.iter().all(|it| {
                    matches!(it, Other::Unresolved | Other::Closed | Other::Mute | Other::Serves)
                });
            let stops = matches!(action, Action::Wait(Wait::Undo(_)));
            assert_eq!(stops, is_first && seen.hazard.is_some(), "{seen:?}");
        });
    }

    #[test]
    fn no_pod_waits_once_a_quorum_of_rusd_responds() {
        every_observation(|seen, action| {
            let responds = matches!(seen.peers, Peers::Rusd { .. }) && seen.entry.is_some();
            assert!(!responds || !matches!(action, Action::Wait(_)), "{seen:?}");
        });
    }
}
