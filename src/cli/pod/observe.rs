//! Gathers what a pod's decision depends on. It asks only what can matter, because each request to
//! a pod that is down adds to the outage of a migration. What it does not ask counts as silence.

use super::decision::{Entry, Hazard, Observed, Other, Peers, Volume, has_served, is_first};
use super::membership::{CONNECT_TIMEOUT, Reachability, own_entry, peer_dialer, probe};
use super::{Chart, ChartKind, Outcome, notice};
use crate::boot::WaitingPod;
use rusd_client::pb::Member;
use rusd_config::Config;
use rusd_identity as identity;
use rusd_identity::bootstrap::member_dir;
use rusd_identity::remote::{self, RemoteCluster};
use rusd_storage::LogPosition;
use rusd_storage::command::ApplyResult;
use rusd_storage::layout::{self, Aside, markers};
use rusd_storage::{engine, raft};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// A store that is only inspected needs no value cache.
const MEMORY_BYTES: u64 = 64 << 20;
/// How long a cluster may accept connections without responding. A member without data that gave up
/// sooner would offer to found a second cluster, and be rejected.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);
/// Finding the source may take requests to an object store.
const SOURCE_INTERVAL: Duration = Duration::from_secs(5);

/// What a pod has observed since its volume last changed.
pub struct Observer<'a> {
    config: &'a Config,
    chart: &'a Chart,
    volume: Volume,
    /// What this pod had agreed to restore before it was restarted.
    agreed: Option<String>,
    /// The name of what it would restore, and when that was looked up.
    source: Option<(Option<String>, Instant)>,
    has_run: bool,
    was_omitted: bool,
    busy_since: Option<Instant>,
    /// The last responses of the peers that have served.
    views: Vec<RemoteCluster>,
    /// The last member list of a quorum.
    members: Vec<Member>,
}

impl<'a> Observer<'a> {
    pub fn new(config: &'a Config, chart: &'a Chart) -> Self {
        let agreed = fs::read_to_string(config.data_dir.join(markers::AGREED_SNAPSHOT)).ok();
        let member = member_dir(config);
        let volume = if identity::holds_etcd(&member) {
            Volume::Etcd
        } else if member.join(markers::REMOVED).exists() {
            Volume::Removed
        } else if !has_data(config) {
            Volume::Empty
        } else if agreed.is_some() {
            Volume::Restored
        } else {
            Volume::Rusd
        };
        Self {
            config,
            chart,
            volume,
            agreed,
            source: None,
            has_run: chart.has_run || config.data_dir.join(Aside::Removed.name()).exists(),
            was_omitted: false,
            busy_since: None,
            views: Vec::new(),
            members: Vec::new(),
        }
    }

    pub fn volume(&self) -> Volume {
        self.volume
    }

    /// Whether the pod must answer probes while it waits.
    pub fn needs_probes(&self) -> bool {
        match self.volume {
            Volume::Rusd | Volume::Removed => false,
            Volume::Restored => true,
            Volume::Etcd => self.chart.kind != ChartKind::Own,
            Volume::Empty => self.chart.kind != ChartKind::Own || self.source_name().is_some(),
        }
    }

    pub fn source_name(&self) -> Option<&str> {
        match self.volume {
            Volume::Restored => self.agreed.as_deref(),
            _ => self.source.as_ref()?.0.as_deref(),
        }
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The member list of an etcd that omits this pod.
    pub fn etcd_without_me(&self) -> Option<&RemoteCluster> {
        self.views.iter().find(|view| view.protocol.is_none() && !self.is_listed(view))
    }

    pub fn observe(&mut self, probes: Option<&WaitingPod>) -> Outcome<Observed> {
        let is_alone = match self.volume {
            Volume::Rusd | Volume::Removed => true,
            Volume::Etcd => self.chart.kind == ChartKind::Own,
            Volume::Empty | Volume::Restored => false,
        };
        let peers = if is_alone { Peers::Silent } else { self.ask_peers(probes) };
        let omits_me =
            matches!(peers, Peers::Etcd { omits_me } | Peers::Rusd { omits_me } if omits_me);
        self.has_run |= has_served(peers);
        self.was_omitted |= omits_me;
        let mut hazard = self.possible_hazard();
        let pages = match self.volume {
            Volume::Empty | Volume::Restored => self.ask_others(),
            _ if hazard.is_some() => self.ask_others(),
            _ => Vec::new(),
        };
        if hazard == Some(Hazard::UnknownAuthentication) && is_first(peers, &self.interpret(&pages))
        {
            hazard = match self.chart.cluster.has_authentication() {
                Ok(true) => None,
                Ok(false) => Some(Hazard::OpenEtcd),
                Err(_) => hazard,
            };
        }
        let is_busy = self.interpret(&pages).iter().any(|it| it.may_serve());
        let may_have_quorum = match (self.volume, peers) {
            (Volume::Etcd, Peers::Rusd { omits_me }) => omits_me,
            (Volume::Empty, Peers::Rusd { .. }) => true,
            // A pod with generated certificates cannot ask its peers.
            (Volume::Empty, Peers::Silent) => is_busy,
            // The voters may be in another site.
            (Volume::Empty, Peers::New) => is_busy && self.has_run,
            _ => false,
        };
        let entry = if may_have_quorum { self.ask_quorum() } else { None };
        if self.volume == Volume::Empty && entry.is_none() && !has_served(peers) {
            self.find_source()?;
        }
        self.busy_since = is_busy.then(|| self.busy_since.unwrap_or_else(Instant::now));
        Ok(Observed {
            volume: self.volume,
            others: self.interpret(&pages),
            peers,
            entry,
            has_run: self.has_run,
            has_source: self.source_name().is_some(),
            has_agreed: self.agreed.is_some() && self.agreed.as_deref() == self.source_name(),
            was_omitted: self.was_omitted,
            is_tired: self.busy_since.is_some_and(|since| since.elapsed() > BUSY_TIMEOUT),
            may_replace: self.chart.may_replace,
            hazard,
        })
    }

    fn is_listed(&self, view: &RemoteCluster) -> bool {
        let is_own = |url: &String| self.config.advertise_peer_urls.contains(url);
        view.members.iter().any(|it| it.name == self.config.name || it.peer_urls.iter().any(is_own))
    }

    fn ask_peers(&mut self, probes: Option<&WaitingPod>) -> Peers {
        let others = self.config.initial_cluster.iter().filter(|it| it.0 != self.config.name);
        let urls = Vec::from_iter(others.flat_map(|(_, urls)| urls.clone()));
        self.views = match probes {
            Some(probes) => probes.ask_peers(&urls),
            None => peer_dialer(self.config).map_or_else(Vec::new, |dialer| {
                Handle::current().block_on(remote::all(&dialer, &urls, CONNECT_TIMEOUT))
            }),
        };
        let are_rusd = !self.views.is_empty() && self.views.iter().all(|it| it.protocol.is_some());
        // A member that only waits for its conversion or its bootstrap lists no client URLs.
        self.views.retain(|view| view.members.iter().any(|it| !it.client_urls.is_empty()));
        let omits_me = self.views.iter().any(|view| !self.is_listed(view));
        if self.views.iter().any(|view| view.protocol.is_some()) {
            Peers::Rusd { omits_me }
        } else if !self.views.is_empty() {
            Peers::Etcd { omits_me }
        } else if are_rusd {
            Peers::New
        } else {
            Peers::Silent
        }
    }

    /// The page of each other pod, or why there is none.
    fn ask_others(&self) -> Vec<Result<String, Other>> {
        let ask = |url: &String| match probe(url) {
            Reachability::Unresolved => Err(Other::Unresolved),
            Reachability::Unreachable => Err(Other::Closed),
            Reachability::Listening => self.chart.cluster.rollout_page(url).ok_or(Other::Mute),
        };
        self.chart.others.iter().map(ask).collect()
    }

    fn interpret(&self, pages: &[Result<String, Other>]) -> Vec<Other> {
        let read = |page: &Result<String, Other>| match page {
            Ok(page) => notice::read(page, self.source_name()),
            Err(other) => *other,
        };
        pages.iter().map(read).collect()
    }

    fn ask_quorum(&mut self) -> Option<Entry> {
        self.members = self.chart.cluster.members().ok()?;
        let is_named = self.members.iter().any(|it| it.name == self.config.name);
        Some(match own_entry(self.config, &self.members) {
            Some(own) if own.client_ur_ls.is_empty() => Entry::Reserved,
            Some(_) => Entry::Started,
            // Its URLs may have changed, and its data is moved only if it surely is no member's.
            None if is_named && self.volume == Volume::Etcd => Entry::Started,
            None => Entry::Missing,
        })
    }

    fn find_source(&mut self) -> Outcome {
        if self.source.as_ref().is_none_or(|(_, found)| found.elapsed() > SOURCE_INTERVAL) {
            let name = (self.chart.source)()?.map(|source| source.name);
            // A source that disappears must not lead to an empty cluster.
            self.has_run |= name.is_some();
            self.source = Some((name, Instant::now()));
        }
        Ok(())
    }

    fn possible_hazard(&self) -> Option<Hazard> {
        let ChartKind::Bitnami { has_disaster_recovery, has_password } = self.chart.kind else {
            return None;
        };
        // With fewer than three pods, the others are no quorum even for the first undo.
        if self.volume != Volume::Etcd || self.config.initial_cluster.len() < 3 {
            None
        } else if has_disaster_recovery {
            Some(Hazard::DisasterRecovery)
        } else {
            has_password.then_some(Hazard::UnknownAuthentication)
        }
    }
}

/// Whether the data directory holds anything that a member could resume from.
fn has_data(config: &Config) -> bool {
    // An unreadable directory may hold data.
    let holds_anything = |directory: &Path| match fs::read_dir(directory) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != ErrorKind::NotFound,
    };
    let (member, successor) = (member_dir(config), config.data_dir.join(layout::STAGED));
    if !holds_anything(&member) {
        return holds_anything(&successor);
    }
    let mark = config.data_dir.join(markers::FOUNDING);
    // With --wal-dir part of the store is elsewhere, and only the member opens both parts.
    if !mark.exists() || config.wal_dir.is_some() {
        return true;
    }
    if has_no_raft_state(&member) {
        return false;
    }
    // Skip this check on later starts. If the removal fails, it just runs again.
    let _ = fs::remove_file(&mark);
    true
}

/// Whether an initial member has never voted or applied an entry, so that its data can be ignored.
fn has_no_raft_state(member: &Path) -> bool {
    struct NoopSink;
    impl raft::ResultSink for NoopSink {
        fn applied(&self, _: u64, _: u64, _: LogPosition, _: ApplyResult) {}
        fn advanced(&self, _: LogPosition) {}
    }
    match identity::load(member) {
        Ok(Some(stored)) if !stored.joins => {}
        Ok(None) => return true,
        _ => return false,
    }
    // Opening rewrites the commit index, which the member needs afterwards.
    let engine = engine::Options { newest_commit: true, ..engine::Options::default() };
    let options = raft::Options { memory_bytes: MEMORY_BYTES, engine, ..raft::Options::default() };
    // If the store doesn't open, the member reports why.
    let Ok(opened) = raft::open(member, options, Arc::new(NoopSink)) else { return false };
    let is_untouched = !opened.has_vote && opened.state.applied().is_none();
    opened.engine.close().is_ok() && is_untouched
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_config::Flags;

    #[test]
    fn any_file_in_the_member_directory_counts_as_data() {
        let directory = tempfile::tempdir().expect("a directory");
        let config = Config::new(
            &Flags::read(&[format!("--data-dir={}", directory.path().display())], &[])
                .expect("it parses"),
        );
        let config = config.expect("a config");
        assert!(!has_data(&config));
        fs::create_dir(directory.path().join("member")).expect("it makes");
        assert!(!has_data(&config), "an empty directory");
        // A member that took over from etcd starts in this directory.
        fs::create_dir_all(directory.path().join("member.new/x")).expect("it makes");
        assert!(has_data(&config));
        fs::remove_dir_all(directory.path().join("member.new")).expect("it goes");
        fs::write(directory.path().join("member/x"), b"").expect("it writes");
        assert!(has_data(&config));
    }
}
