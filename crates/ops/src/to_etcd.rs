//! `rusd to-etcd`: its command line, and `--check` of a running cluster. The binary supplies what
//! needs a member's files or process.

use crate::status::local::is_given;
use crate::status::{
    Cluster, Inspector, LocalConnection, Member, MemberRole, PROBE_TIMEOUT, Role, inspect_cluster,
    probe_timeout,
};
use futures::future::{join_all, try_join_all};
use rusd_client::pb::limits::{ListRequest, ListResponse};
use rusd_client::pb::{HashKvRequest, HashKvResponse, SnapshotRequest, SnapshotResponse};
use rusd_ctl::Invocation;
use rusd_ctl::args::{Command, DEFAULT_COMMAND, Flag, FlagKind, text};
use rusd_ctl::client::{Client, Deadline, RpcError, method};
use rusd_ctl::exit::{Exit, FAILED, Outcome, fail};
use rusd_ctl::native::{NativeCommand, USAGE_ERROR};
use rusd_ctl::print::stdout;
use rusd_gocompat::escape_unprintable;
use rusd_health::EtcdQuota;
use std::collections::BTreeSet;
use std::error::Error;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const VERSIONS: [&str; 3] = ["3.5", "3.6", "3.7"];
/// The two WAL segments that etcd preallocates.
const WAL_BYTES: u64 = 128_000_000;

static TO_ETCD: Command = Command {
    usage: "to-etcd --version=VERSION --data-dir=DIR\n\
        to-etcd --version=VERSION --check\n\
        to-etcd --undo --data-dir=DIR",
    about: "Convert a stopped member's data directory for etcd, keeping every acknowledged write",
    details: "IDs, term, vote, revisions, leases and users are kept, so clients resume their \
        watches. Run --check while the cluster serves. Then, host by host and with the same \
        version: stop rusd, convert, and start etcd. Converted members serve once they are a \
        quorum. The same steps give up a migration from etcd at any point.\n\n\
        etcd's files are verified before they replace rusd's, which are kept as member.rusd. \
        After an interruption, repeat the command.\n\n\
        --check uses the member on this host unless endpoints are given, and needs the root \
        role. For a stopped member it reads the data directory. It exits with 1 if something \
        stands in the way, or could not be checked.",
    examples: "rusd to-etcd --version=3.6 --check\n\
        rusd to-etcd --version=3.6 --data-dir=/var/lib/etcd/default",
    flags: &[
        Flag::new("version", FlagKind::Text, "", "Version of the etcd that will run")
            .choices(&VERSIONS),
        Flag::new("data-dir", FlagKind::Text, "", "The member's --data-dir, or ETCD_DATA_DIR"),
        Flag::new("wal-dir", FlagKind::Text, "", "The member's --wal-dir, or ETCD_WAL_DIR"),
        Flag::bool("check", "Only report what stands in the way, and the space that etcd needs"),
        Flag::bool("force", "Convert despite limits, pending voters, standbys or a CORRUPT alarm"),
        Flag::bool("undo", "Put rusd's files back, if etcd has neither voted nor appended"),
    ],
    ..DEFAULT_COMMAND
};

/// What to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// `--check`.
    Check,
    /// The conversion.
    Convert,
    /// The conversion, with `--force`.
    Force,
    /// `--undo`.
    Undo,
}

/// The validated arguments.
#[derive(Debug)]
pub struct Request {
    /// What to do.
    pub action: Action,
    /// Such as `3.6`. It may be empty for [`Action::Undo`].
    pub version: String,
    /// It may be missing for [`Action::Check`].
    pub data_dir: Option<PathBuf>,
    /// etcd's `--wal-dir`.
    pub wal_dir: Option<PathBuf>,
    /// The term in which the other members were seen to serve as etcd; otherwise 0.
    pub etcd_term: u64,
}

/// The other members of a stopped member's cluster.
#[derive(Debug)]
pub struct Peers {
    /// The ID of the cluster.
    pub cluster_id: u64,
    /// The ID of the stopped member.
    pub member_id: u64,
    /// Their client URLs.
    pub urls: Vec<String>,
}

/// The command's output. Its sentences have no final period.
#[derive(Debug, Default)]
pub struct Report {
    /// Results and hints.
    pub lines: Vec<String>,
    /// What stands in the way, each with its remedy.
    pub obstacles: Vec<String>,
    /// Flags that rusd may keep until it stops, but etcd must not get.
    pub flags: Vec<String>,
    /// The ID of the member whose directories were examined.
    pub member: Option<u64>,
    /// Set if an obstacle is gone once these serve as etcd.
    pub peers: Option<Peers>,
}

impl Report {
    /// Says what etcd needs for a database of this size, and for these learners.
    pub fn add_needs(&mut self, version: &str, database_bytes: u64, learners: usize) {
        self.lines.push(format!(
            "etcd's database has {} MiB, and needs --quota-backend-bytes={} or more",
            database_bytes.div_ceil(1 << 20),
            EtcdQuota::for_snapshot(database_bytes).bytes()
        ));
        self.lines.push(format!(
            "Each member needs {} MiB of disk space beside rusd's files: for the database, a \
             snapshot from the leader, and the WAL",
            disk_bytes(database_bytes).div_ceil(1 << 20)
        ));
        if learners > 1 && version != "3.5" {
            self.lines.push(format!("etcd needs --max-learners={learners} or more"));
        }
    }

    /// Adds an obstacle if `member` has too little space for a database of this size.
    pub fn check_disk(&mut self, member: &str, free_bytes: Option<u64>, database_bytes: u64) {
        let Some(free_bytes) = free_bytes else {
            return self.add_unknown(&format!("the free disk space of {member}"));
        };
        let lacking = disk_bytes(database_bytes).saturating_sub(free_bytes);
        if lacking > 0 {
            self.obstacles.push(format!(
                "{member} has too little disk space. Free {} MiB there, or compact the history",
                lacking.div_ceil(1 << 20)
            ));
        }
    }

    fn add_unknown(&mut self, what: &str) {
        self.obstacles.push(format!(
            "{what} could not be checked. See `rusd status`, or repeat with a longer \
             --command-timeout"
        ));
    }
}

fn disk_bytes(database_bytes: u64) -> u64 {
    database_bytes.saturating_mul(2).saturating_add(WAL_BYTES)
}

/// Carries out a request on its data directory. `None` if it is a check, and the member is running.
pub type OnFiles = fn(&Request) -> Result<Option<Report>, Box<dyn Error>>;
/// Finds the member that runs on this host, and reports on its flags.
pub type FindMember = fn(&Request, &mut Report) -> Option<LocalConnection>;

/// `rusd to-etcd`.
pub fn command(on_files: OnFiles, find_member: FindMember) -> NativeCommand {
    NativeCommand::new(&TO_ETCD, move |call| Box::pin(run(call, on_files, find_member)))
}

async fn run(mut call: Invocation, on_files: OnFiles, find_member: FindMember) -> Outcome {
    let mut request = request(&call)?;
    let is_check = request.action == Action::Check;
    let mut of_files = match request.data_dir {
        Some(_) => on_files(&request).or_else(|error| fail(FAILED, error))?,
        None => None,
    };
    if let Some(peers) = of_files.as_mut().and_then(|report| report.peers.take())
        && let Some(term) = etcd_term(&mut call, &peers).await?
    {
        request.etcd_term = term;
        of_files = on_files(&request).or_else(|error| fail(FAILED, error))?;
    }
    let is_online = of_files.is_none() || (is_check && call.flags.is_set("endpoints"));
    let mut report = of_files.unwrap_or_default();
    if is_online {
        report.lines.clear();
        if let Some(connection) = find_member(&request, &mut report)
            && !is_given(&call, &["endpoints", "discovery-srv"])
        {
            connection.apply(&mut call);
        }
        check_cluster(call, &request.version, &mut report).await?;
    } else if is_check {
        report
            .lines
            .push("This check covers the data directory, not flags or other members".into());
    }
    let Report { mut lines, obstacles, flags, .. } = report;
    if !is_check && !obstacles.is_empty() {
        return fail(FAILED, obstacles.join("\n"));
    }
    lines.extend(obstacles.iter().map(|obstacle| format!("In the way: {obstacle}")));
    if is_check && obstacles.is_empty() {
        lines.push(if flags.is_empty() {
            format!("Nothing stands in the way of etcd {}", request.version)
        } else {
            "The data can be converted, but etcd will not start with the same flags".into()
        });
    }
    lines.extend(flags);
    for line in lines {
        stdout(format!("{}.\n", escape_unprintable(&line)).as_bytes());
    }
    if obstacles.is_empty() { Ok(()) } else { Err(Exit::Reported(FAILED)) }
}

fn request(call: &Invocation) -> Outcome<Request> {
    let flags = &call.flags;
    if let Some(word) = call.args.first() {
        let word = text(word);
        return fail(USAGE_ERROR, format!("to-etcd takes no arguments; use --data-dir={word}"));
    }
    let action = match ["check", "force", "undo"].map(|name| flags.bool(name)) {
        [false, false, false] => Action::Convert,
        [true, false, false] => Action::Check,
        [false, true, false] => Action::Force,
        [false, false, true] => Action::Undo,
        _ => return fail(USAGE_ERROR, "--check, --force and --undo exclude each other"),
    };
    let version = flags.text("version");
    if action != Action::Undo && !VERSIONS.contains(&version.as_str()) {
        return fail(USAGE_ERROR, "--version must be 3.5, 3.6 or 3.7: the etcd that will run");
    }
    if flags.text("write-out") != "simple" {
        return fail(USAGE_ERROR, "unsupported output format: to-etcd prints text");
    }
    if action != Action::Check && flags.is_set("endpoints") {
        return fail(USAGE_ERROR, "--endpoints needs --check; a conversion works on --data-dir");
    }
    let path = |flag, variable| {
        let given = [flags.bytes(flag), call.variable(variable)];
        given.into_iter().find(|path| !path.is_empty()).map(|path| OsString::from_vec(path).into())
    };
    let data_dir = path("data-dir", "ETCD_DATA_DIR");
    if action != Action::Check && data_dir.is_none() {
        return fail(USAGE_ERROR, "neither --data-dir nor ETCD_DATA_DIR is set");
    }
    Ok(Request {
        action,
        version,
        data_dir,
        wal_dir: path("wal-dir", "ETCD_WAL_DIR"),
        etcd_term: 0,
    })
}

/// Returns the term of a peer that runs etcd, has a quorum, and lists the stopped member.
async fn etcd_term(call: &mut Invocation, peers: &Peers) -> Outcome<Option<u64>> {
    let settings = call.settings().await?;
    let limit = settings.command_timeout;
    let inspector = &Inspector::new(settings, limit)?;
    let terms = peers.urls.chunks(1).map(|url| async move {
        let seen = inspector.inspect(url).await.ok()?;
        let mut peer = Member::default();
        peer.read_metrics(&seen.page);
        // A read that begins later proves that this term, or a later one, has a committed entry.
        let term = seen.status.ok()?.raft_term;
        let client = seen.client.filter(|_| peer.program == Some("etcd"))?;
        let listed = timeout(limit, client.members(true, None)).await.ok()?.ok()?;
        let is_listed = listed.members.iter().any(|member| member.id == peers.member_id);
        (is_listed && listed.header?.cluster_id == peers.cluster_id).then_some(term)
    });
    Ok(join_all(terms).await.into_iter().flatten().max())
}

async fn check_cluster(mut call: Invocation, version: &str, report: &mut Report) -> Outcome {
    let settings = call.settings().await?;
    let timeout = probe_timeout(&call, PROBE_TIMEOUT);
    let inspector = Inspector::new(settings.clone(), timeout)?;
    let cluster = inspect_cluster(&inspector).await?;
    check_members(&cluster, report);
    for Member { name, id, .. } in cluster.members.iter().filter(|it| !etcd_has(it.member_role())) {
        report.obstacles.push(format!(
            "{name} is a standby, and etcd has none. Run `etcdctl member remove {id}`"
        ));
    }
    check_coverage(&cluster, report);
    match have_equal_data(&inspector, &cluster, settings.command_timeout).await {
        Some(true) => {}
        Some(false) => report.obstacles.push(
            "the members' data differ. Replace the one that `rusd status` or `etcdctl endpoint \
             hashkv --cluster` singles out"
                .into(),
        ),
        None => report.add_unknown("the members' hashes"),
    }
    let remaining = || cluster.members.iter().filter(|member| member.program != Some("etcd"));
    let voters = remaining().filter(|member| member.is_reachable() && is_voter(member));
    let newest = voters.max_by_key(|member| member.raft_applied_index);
    let Some(endpoint) = newest.and_then(|member| member.endpoint.as_deref()) else {
        if remaining().next().is_some() {
            report.add_unknown("the limits and the size");
        }
        return Ok(());
    };
    let measured =
        async { measure(&inspector.client(endpoint).await?, settings.deadline()).await }.await;
    let (limits, bytes) = match measured {
        Ok(measured) => measured,
        Err(error) => {
            report.obstacles.push(format!(
                "the limits and the size are unknown: {}. The check needs a quorum, and with \
                 authentication --user=root, or root's certificate in --cert and --key",
                error.reason()
            ));
            return Ok(());
        }
    };
    if limits > 0 {
        report.obstacles.push(
            "limits are set, and etcd has none. Remove those in `rusd limit list` with `rusd \
             limit remove`"
                .into(),
        );
    }
    report.add_needs(version, bytes, cluster.members.iter().filter(|it| !is_voter(it)).count());
    let quota = EtcdQuota::for_snapshot(bytes).bytes();
    for Member { name, disk_free_bytes, quota_bytes, .. } in
        remaining().filter(|it| it.is_reachable())
    {
        report.check_disk(name, *disk_free_bytes, bytes);
        if quota_bytes.is_some_and(|own| own < quota) {
            report.obstacles.push(format!(
                "the quota of {name} is too small for etcd. Set --quota-backend-bytes={quota} or \
                 more, or compact the history"
            ));
        }
    }
    Ok(())
}

/// Whether a member can keep this role under etcd.
fn etcd_has(role: MemberRole) -> bool {
    match role {
        MemberRole::Voter | MemberRole::PendingVoter | MemberRole::Learner | MemberRole::Canary => {
            true
        }
        MemberRole::Standby => false,
    }
}

fn is_voter(member: &Member) -> bool {
    member.member_role().is_listed_as_voter()
}

/// Compares the hashes of rusd's voters that respond. `None` if they can't be compared.
async fn have_equal_data(
    inspector: &Inspector,
    cluster: &Cluster,
    limit: Duration,
) -> Option<bool> {
    let remaining = || cluster.members.iter().filter(|it| it.program != Some("etcd"));
    let voters = || remaining().filter(|it| is_voter(it) && it.revision.is_some());
    if voters().count() < 2 {
        return Some(true);
    }
    let compare = |hashes: Vec<((i64, i64), u32)>| {
        let is_comparable = hashes.windows(2).all(|pair| pair[0].0 == pair[1].0);
        is_comparable.then(|| hashes.windows(2).all(|pair| pair[0].1 == pair[1].1))
    };
    let probed = voters().map(|it| it.hash.map(|it| ((it.compact_revision, it.revision), it.hash)));
    if let Some(are_equal) = probed.collect::<Option<_>>().and_then(compare) {
        return Some(are_equal);
    }
    // The probe skips large databases. The common revision may be compacted; 0 is the newest.
    for revision in [voters().filter_map(|it| it.revision).min()?, 0] {
        let hashes = voters().map(|member| async move {
            let client = inspector.client(member.endpoint.as_deref().unwrap_or_default()).await?;
            let deadline = Some(Instant::now() + limit);
            let found: HashKvResponse =
                client.call(method::HASH_KV, HashKvRequest { revision }, deadline).await?;
            Ok::<_, RpcError>(((found.compact_revision, found.hash_revision), found.hash))
        });
        if let Some(are_equal) = try_join_all(hashes).await.ok().and_then(compare) {
            return Some(are_equal);
        }
    }
    None
}

/// Reports what the probes have not seen.
fn check_coverage(cluster: &Cluster, report: &mut Report) {
    if !cluster.is_listed {
        report.add_unknown("the member list");
    } else if let Some(id) = report.member.map(|id| format!("{id:x}"))
        && !cluster.members.iter().any(|member| member.id == id)
    {
        let text = format!("the cluster at the endpoints does not list this member, {id}");
        report.obstacles.push(format!("{text}. Check --endpoints and --data-dir"));
    }
    for member in cluster.members.iter().filter(|member| member.is_reachable()) {
        let name = &member.name;
        if !member.complaints.is_empty() {
            report.add_unknown(&format!("{name} ({})", member.complaints.join("; ")));
        } else if is_voter(member) && member.revision.is_none() {
            report.add_unknown(&format!("the status of {name}"));
        } else if cluster.has_quorum && !member.has_leader && member.program != Some("etcd") {
            report.obstacles.push(format!("{name} has no leader; see `rusd status`"));
        }
    }
}

/// Returns the number of limits, and the size of the database, with which a snapshot begins.
async fn measure(client: &Client, deadline: Deadline) -> Result<(usize, u64), RpcError> {
    let listed: ListResponse = client.call(method::LIMITS_LIST, ListRequest {}, deadline).await?;
    let mut chunks = client.server_stream(method::SNAPSHOT, SnapshotRequest {}).await?;
    let first: SnapshotResponse = chunks.message().await?.unwrap_or_default();
    Ok((listed.limits.len(), first.remaining_bytes.saturating_add(first.blob.len() as u64)))
}

fn check_members(cluster: &Cluster, Report { lines, obstacles, .. }: &mut Report) {
    let members = &cluster.members;
    if !cluster.has_quorum {
        obstacles.push(
            "no quorum is reachable; see `rusd status`. To check a stopped member, pass its \
             --data-dir"
                .into(),
        );
    }
    for foreign in &cluster.foreign {
        obstacles.push(format!("{} {}; see `rusd status`", foreign.endpoint, foreign.why));
    }
    for Member { name, id, role, program, error, .. } in members {
        let error = error.as_deref().unwrap_or_default();
        match role {
            Role::Unstarted => obstacles.push(format!(
                "{name} was added, but has not started. Start it, or run `etcdctl member remove \
                 {id}`"
            )),
            Role::Down | Role::Unready => obstacles.push(format!(
                "{name} is unreachable ({error}), which makes the outage longer. Start or replace \
                 it, unless it is converted and waits for a quorum"
            )),
            _ if *program == Some("etcd") => lines.push(format!("{name} runs etcd already")),
            Role::Leader if members.len() > 1 => {
                lines.push(format!("{name} is the leader: convert it last"));
            }
            _ => {}
        }
    }
    let alarms = members.iter().flat_map(|member| &member.alarms).map(|alarm| &alarm.name);
    for alarm in BTreeSet::from_iter(alarms) {
        obstacles.push(format!(
            "the {alarm} alarm is active, and etcd would keep it. `rusd status` says how to clear \
             it, ending with `etcdctl alarm disarm`"
        ));
    }
    if members.iter().any(|it| it.continuous_backup.is_some() || it.is_backup_failing.is_some()) {
        lines.push("etcd makes no backups by itself: schedule `etcdctl snapshot save`".into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_was_not_seen_is_an_obstacle() {
        let obstacles = |change: fn(&mut Cluster)| {
            let member = Member {
                name: "a".into(),
                id: "1".into(),
                role: Role::Leader,
                has_leader: true,
                revision: Some(1),
                disk_free_bytes: Some(u64::MAX),
                ..Member::default()
            };
            let members = vec![member];
            let mut cluster =
                Cluster { members, has_quorum: true, is_listed: true, ..Cluster::default() };
            change(&mut cluster);
            let mut report = Report { member: Some(1), ..Report::default() };
            check_coverage(&cluster, &mut report);
            report.check_disk("a", cluster.members[0].disk_free_bytes, 0);
            report.obstacles.concat()
        };
        assert_eq!(obstacles(|_| {}), "");
        assert!(obstacles(|it| it.is_listed = false).contains("the member list"));
        assert!(obstacles(|it| it.members[0].id = "2".into()).contains("does not list"));
        assert!(obstacles(|it| it.members[0].revision = None).contains("the status of a"));
        assert!(obstacles(|it| it.members[0].has_leader = false).contains("a has no leader"));
        assert!(obstacles(|it| it.members[0].disk_free_bytes = None).contains("disk space of a"));
        assert!(obstacles(|it| it.members[0].complaints.push("x".into())).contains("a (x)"));
    }
}
