//! The parts of `rusd to-etcd` that need this host: the member's files, and its command line.

use super::print_stderr;
use rusd_config::flags::{self, LegacyFlag};
use rusd_ctl::native::NativeCommand;
use rusd_doctor::RunningMember;
use rusd_identity::{self as identity, bootstrap};
use rusd_migration::to_etcd::{Assessment, Obstacle, Summary, ToEtcd, ToEtcdError, check_running};
use rusd_ops::status::LocalConnection;
use rusd_ops::to_etcd::{Action, Peers, Report, Request};
use rusd_storage::engine::free_bytes;
use rusd_storage::layout;
use rusd_storage::progress::ProgressTracker;
use rusd_sys::processes::lock_holder;
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// How often the progress of a stage is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub fn command() -> NativeCommand {
    rusd_ops::to_etcd::command(on_files, find_member)
}

fn on_files(request: &Request) -> Result<Option<Report>, Box<dyn Error>> {
    super::log_at("error");
    // Each segment takes a descriptor. If the limit stays too low, opening one says so.
    let _ = rusd_sys::raise_open_file_limit();
    let progress = Arc::<ProgressTracker>::default();
    let conversion = ToEtcd {
        data_dir: request.data_dir.as_deref().expect("the caller has checked it"),
        wal_dir: request.wal_dir.as_deref(),
        version: &request.version,
        force: request.action == Action::Force,
        on_stage: &|stage| {
            if request.action != Action::Check {
                print_stderr(&format!("{stage}\n"));
            }
        },
        progress: Arc::clone(&progress),
    };
    let report = std::thread::scope(|scope| {
        let (_working, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Some(text) = progress.describe() {
                    print_stderr(&format!("  {text}\n"));
                }
            }
        });
        act(&conversion, request)
    });
    match report {
        Err(ToEtcdError::InUse(_)) if request.action == Action::Check => Ok(None),
        report => Ok(Some(report?)),
    }
}

fn act(conversion: &ToEtcd<'_>, request: &Request) -> Result<Report, ToEtcdError> {
    let directory = conversion.data_dir.display();
    let version = conversion.version;
    let only = |line| Ok(Report { lines: vec![line], ..Report::default() });
    let done = match request.action {
        Action::Undo => {
            let when = if conversion.undo()? { "again" } else { "already" };
            return only(format!("{directory} holds rusd's data {when}. Start rusd"));
        }
        Action::Check => conversion.check_after(request.etcd_term)?.map(|summary| (summary, None)),
        Action::Convert | Action::Force => match conversion.run_after(request.etcd_term) {
            Err(ToEtcdError::Refused(obstacles)) => {
                return refusal(conversion, request, &obstacles);
            }
            done => done?.map(|(summary, kept)| (summary, Some(kept))),
        },
    };
    let Some((Assessment { summary, leaves_members_behind, .. }, kept)) = done else {
        // A rusd that waits to take over holds this lock, and a check takes none.
        if request.action == Action::Check && lock_holder(conversion.data_dir).is_some() {
            let obstacles = vec![ToEtcdError::InUse(conversion.data_dir.into()).to_string()];
            return Ok(Report { obstacles, ..Report::default() });
        }
        return only(format!("{directory} holds etcd's data already"));
    };
    let Summary { owner, revision, entries, database_bytes, obstacles, .. } = summary;
    let mut report = refusal(conversion, request, if kept.is_none() { &obstacles } else { &[] })?;
    report.member = Some(owner.member);
    report.add_needs(version, database_bytes, summary.learners);
    if summary.is_out_of_space {
        report.lines.push("etcd keeps the NOSPACE alarm until `etcdctl alarm disarm`".into());
    }
    if leaves_members_behind {
        report.lines.push(
            "Members that never served as rusd get a snapshot. If one then reports \"too many \
             requests\", write any key through another member"
                .into(),
        );
    }
    let Some(kept) = kept else {
        report.check_disk("this member", free_bytes(conversion.data_dir), database_bytes);
        return Ok(report);
    };
    report.lines.extend(obstacles.iter().map(|obstacle| format!("Forced: {obstacle}")));
    let wal_dir = conversion.wal_dir.map(|path| format!(" with --wal-dir={}", path.display()));
    let wal_dir = wal_dir.unwrap_or_default();
    report.lines.extend([
        format!(
            "Converted member {:x} of cluster {:x} at revision {revision}; log entries after it: \
             {entries}",
            owner.member, owner.cluster
        ),
        format!("rusd's files are kept in {}", kept.display()),
        format!(
            "Start etcd {version} on {directory}{wal_dir}, without --rusd-* flags. It serves once \
             a quorum runs etcd"
        ),
    ]);
    Ok(report)
}

/// Reports the obstacles, and whom to ask if the other members can clear one.
fn refusal(
    conversion: &ToEtcd<'_>,
    request: &Request,
    obstacles: &[Obstacle],
) -> Result<Report, ToEtcdError> {
    let mut report = Report::default();
    report.obstacles.extend(obstacles.iter().map(ToString::to_string));
    let is_undecided = obstacles.iter().any(|it| matches!(it, Obstacle::Uncommitted { .. }));
    if is_undecided && request.etcd_term == 0 {
        let (owner, urls) = conversion.peers()?;
        report.peers = Some(Peers { cluster_id: owner.cluster, member_id: owner.member, urls });
    }
    Ok(report)
}

fn find_member(request: &Request, report: &mut Report) -> Option<LocalConnection> {
    let version = &request.version;
    let member = match &request.data_dir {
        Some(data_dir) => RunningMember::on(data_dir),
        None => RunningMember::only().ok().flatten(),
    };
    let Some(member) = member else {
        // A stopped member has no flags, and its files have been checked.
        if report.member.is_none() {
            report.obstacles.push(
                "no member's flags and directories were checked. Run this on the member's host, as \
                 root or its user, with its --data-dir"
                    .into(),
            );
        }
        return RunningMember::connection().ok().flatten().filter(|_| request.data_dir.is_none());
    };
    for argument in member.arguments().iter().filter(|argument| argument.starts_with('-')) {
        let name = argument.trim_start_matches('-').split('=').next().unwrap_or_default();
        if let Some(advice) = flag_advice(name, version) {
            // rusd may need its own flags until it stops. The others can be changed now.
            let is_own = name.starts_with("rusd-");
            let list = if is_own { &mut report.flags } else { &mut report.obstacles };
            list.push(format!("etcd {version} rejects --{name} of {member}: {advice}"));
        }
    }
    // It is no surprise that etcd ignores rusd's own settings.
    for (name, shown) in other_settings(&member).iter().filter(|it| !it.0.starts_with("rusd-")) {
        if let Some(advice) = flag_advice(name, version) {
            report.lines.push(format!("etcd {version} ignores {shown} of {member}: {advice}"));
        }
    }
    if member.flags.boolean("force-new-cluster") {
        report.obstacles.push(format!(
            "{member} has --force-new-cluster, with which etcd removes all other members at each \
             start. Remove the flag"
        ));
    }
    let wal_dir = member.flags.text("wal-dir");
    if !wal_dir.is_empty() {
        report.lines.push(format!("Convert {member} with --wal-dir={wal_dir}"));
    }
    let files = member.data_dir().join(layout::MEMBER);
    report.member = identity::load(&files).ok().flatten().map(|stored| stored.member_id);
    // With --data-dir, the paths are those of the conversion. Without it, they are the member's.
    let own = bootstrap::recorded_wal_dir(&files).filter(|_| request.data_dir.is_none());
    let wal_dir = request.wal_dir.clone().or(own.map(PathBuf::from));
    if let Err(error) = check_running(member.data_dir(), wal_dir.as_deref()) {
        report.obstacles.push(error.to_string());
    }
    member.own_connection()
}

/// The keys of a member's configuration file, or else its variables: as a flag, and as written.
fn other_settings(member: &RunningMember) -> Vec<(String, String)> {
    if member.flags.from_file {
        let keys = flags::all().map(|flag| flag.name).filter(|name| member.flags.is_set(name));
        return keys.map(|key| (key.into(), format!("{key} in the configuration file"))).collect();
    }
    let named = |variable: String| {
        Some((variable.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"), variable))
    };
    member.variables().into_iter().filter_map(named).collect()
}

/// What to do with a flag that rusd accepts and this etcd does not.
fn flag_advice(name: &str, version: &str) -> Option<String> {
    let is_oldest = version == "3.5";
    let plain = name.trim_start_matches("experimental-");
    let is_v3_discovery = name
        .strip_prefix("discovery-")
        .is_some_and(|rest| !rest.starts_with("srv") && rest != "fallback");
    let is_missing = if is_oldest {
        is_v3_discovery
            || ["log-format", "max-learners", "warning-unary-request-duration"].contains(&plain)
    } else {
        name.starts_with("proxy") || plain.starts_with("enable-v2")
    };
    if is_missing || name.starts_with("rusd-") {
        return Some("remove it".into());
    }
    let former = format!("experimental-{name}");
    match (version, flags::find_legacy(name)) {
        ("3.5", _) if name == "feature-gates" => Some("use its --experimental-* flags".into()),
        ("3.5", _) => flags::find_legacy(&former).map(|_| format!("use --{former}")),
        (_, Some(LegacyFlag::Renamed(new))) if version == "3.7" || new == "max-learners" => {
            Some(format!("use --{new}"))
        }
        ("3.7", Some(LegacyFlag::Gate(gate))) => Some(format!("set {gate} in --feature-gates")),
        _ => None,
    }
}
