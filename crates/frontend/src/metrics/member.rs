//! Member metrics: identity, Raft role, versions and process.

use super::page::Page;
use rusd_config::flags::GATES;
use rusd_server::Server;
use rusd_server::consensus::peer_diagnosis;
use rusd_server::members::PromotionMetrics;
use rusd_server::requests::quota;

pub(super) fn read(page: &mut Page, server: &Server) {
    let status = server.consensus.status();
    let mut flag = |name, help, on: bool| page.gauge(name, help, f64::from(u8::from(on)));
    flag(
        "etcd_server_has_leader",
        "Whether or not a leader exists. 1 is existence, 0 is not.",
        status.leader != 0,
    );
    flag(
        "rusd_writes_stalled",
        "1 while a write through this member would not commit, although it has a leader.",
        status.leader != 0 && server.consensus.stall().is_some(),
    );
    flag(
        "rusd_overloaded",
        "1 while writes wait for admission, and some are refused.",
        server.propose.is_overloaded(),
    );
    flag(
        "rusd_election_needs_all_voters",
        "1 while there is no leader because a new member's vote counts only with all voters.",
        peer_diagnosis::needs_all_voters(server),
    );
    let is_leader = status.leader == server.identity.member_id;
    flag(
        "etcd_server_is_leader",
        "Whether or not this member is a leader. 1 if is, 0 otherwise.",
        is_leader,
    );
    flag(
        "etcd_server_is_learner",
        "Whether or not this member is a learner. 1 if is, 0 otherwise.",
        status.is_learner,
    );
    let help = "Log lines that were dropped because an output was too slow.";
    page.count("rusd_log_dropped_lines_total", help, rusd_logging::dropped_lines());
    let changes = server.consensus.leader_changes();
    page.count(
        "etcd_server_leader_changes_seen_total",
        "The number of leader changes seen.",
        changes,
    );
    // Both are log indexes, as in etcd. After a restore or a takeover from etcd they start at 2^32,
    // so only their difference and rate are meaningful.
    page.gauge(
        "etcd_server_proposals_committed_total",
        "The total number of consensus proposals committed.",
        status.committed as f64,
    );
    page.gauge(
        "etcd_server_proposals_applied_total",
        "The total number of consensus proposals applied.",
        status.applied as f64,
    );
    let end = rusd_server::standby::stored_log_end(server);
    page.gauge("rusd_log_last_term", "The term of the last entry in the log.", end.term as f64);
    page.gauge("rusd_log_last_index", "The index of the last entry in the log.", end.index as f64);
    // As in etcd, a negative value means no quota.
    let quota = server.config.quota_bytes.map_or(-1.0, |bytes| bytes as f64);
    page.gauge(
        "etcd_server_quota_backend_bytes",
        "Current backend storage quota size in bytes.",
        quota,
    );
    page.gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "1 if the server is applying the incoming snapshot. 0 if none.",
        server.measures.installing.get() as f64,
    );
    page.gauge(
        "etcd_debugging_auth_revision",
        "The current revision of auth store.",
        server.state.auth_revision() as f64,
    );
    page.gauge(
        "rusd_history_conflicts",
        "The number of peers whose data belong to another history of this cluster.",
        server.consensus.links().conflicts.peers().len() as f64,
    );
    standby(page, server);
    repair(page, server);
    certificates(page, server);
    backups(page, server);
    super::continuous::read(page, server);
    promotions(page, &server.members.promotions);
    info_metrics(page, server);
    super::process::read(page);
}

/// Writes the backup metrics, if backups are configured.
fn backups(page: &mut Page, server: &Server) {
    if server.config.backups.directory.is_none() {
        return;
    }
    let mut outcomes = page.counters(
        "rusd_backups_total",
        "Number of backups by this member since startup, by outcome.",
    );
    outcomes.add(&[("outcome", "made")], server.backups.made.get());
    outcomes.add(&[("outcome", "failed")], server.backups.failed.get());
    drop(outcomes);
    let is_writer = !server.config.backups.only_leader || server.consensus.is_leader();
    page.gauge(
        "rusd_backup_failing",
        "1 if this member's latest backup has failed or is stuck, otherwise 0.",
        f64::from(is_writer && server.backups.is_failing()),
    );
    if let Some((time, bytes)) = server.backups.newest() {
        page.gauge(
            "rusd_backup_timestamp_seconds",
            "Start time of the newest backup, in Unix time.",
            time.timestamp() as f64,
        );
        page.gauge("rusd_backup_size_bytes", "The size of the newest backup.", bytes as f64);
    }
}

fn certificates(page: &mut Page, server: &Server) {
    let help = "Seconds until this member's certificate expires; negative if it has expired.";
    let mut certificates = page.gauges("rusd_certificate_expiry_seconds", help);
    for (side, left) in server.certificates.left_secs() {
        certificates.add(&[("side", side)], left as f64);
    }
    drop(certificates);
    let help = "1 if the TLS files that were replaced since the start have this problem.";
    let mut problems = page.gauges("rusd_certificate_problem", help);
    for (side, problem) in server.certificates.problems(&server.config) {
        problems.add(&[("problem", problem), ("side", side)], 1.0);
    }
    drop(problems);
    if let Some(left) = server.certificates.ca_left_secs() {
        let help = "Seconds until the first CA certificate expires that this member depends on.";
        page.gauge("rusd_ca_certificate_expiry_seconds", help, left as f64);
    }
    if let Some((_, left)) = server.certificates.clients().first() {
        let help = "Seconds until the first certificate expires that this member's clients use.";
        page.gauge("rusd_client_certificate_expiry_seconds", help, *left as f64);
    }
}

fn standby(page: &mut Page, server: &Server) {
    let help = "How often the hash of a standby has equaled that of this member as its leader.";
    page.counter("rusd_standby_hash_matches_total", help, &server.standby.hash_matches);
    if server.consensus.is_standby() {
        let lag =
            rusd_server::standby::lag::of(server).map_or(f64::INFINITY, |lag| lag.as_secs_f64());
        page.gauge("rusd_standby_lag_seconds", "This standby has every write that is older.", lag);
    }
}

/// Writes the learner promotion metrics. Failure reasons are etcd's.
fn promotions(page: &mut Page, promotions: &PromotionMetrics) {
    page.counter(
        "etcd_server_learner_promote_successes",
        "The total number of successful learner promotions while this member is leader.",
        &promotions.made,
    );
    let mut failures = page.counters(
        "etcd_server_learner_promote_failures",
        "The total number of failed learner promotions (likely learner not ready) while this \
         member is leader.",
    );
    for (reason, counter) in [
        ("membership: ID not found", &promotions.unknown),
        ("membership: can only promote a learner member", &promotions.no_learner),
        (
            "etcdserver: can only promote a learner member which is in sync with leader",
            &promotions.not_ready,
        ),
        (
            "etcdserver: re-configuration failed due to not enough started members",
            &promotions.unhealthy,
        ),
    ] {
        if counter.get() > 0 {
            failures.add(&[("Reason", reason)], counter.get());
        }
    }
}

/// Writes the info metrics, whose value is in a label.
fn info_metrics(page: &mut Page, server: &Server) {
    page.gauges(
        "etcd_server_version",
        "Which version is running. 1 for 'server_version' label with current version.",
    )
    .add(&[("server_version", rusd_config::names::ETCD_VERSION)], 1.0);
    page.gauges("rusd_server_version", "Which version of rusd is running.")
        .add(&[("server_version", env!("CARGO_PKG_VERSION"))], 1.0);
    // etcd leaves out the patch version ("3.7"), and the whole family until there is a version.
    if let Some((minor, _)) = server.state.cluster_version().rsplit_once('.') {
        page.gauges(
            "etcd_cluster_version",
            "Which version is running. 1 for 'cluster_version' label with current cluster version",
        )
        .add(&[("cluster_version", minor)], 1.0);
    }
    let id = format!("{:x}", server.identity.member_id);
    page.gauges(
        "etcd_server_id",
        "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
    )
    .add(&[("server_id", &id)], 1.0);
    features(page, server);
    unreachable_peers(page, server);
    let mut alarms = page.gauges(
        "etcd_debugging_server_alarms",
        "Alarms for every member in cluster. 1 for 'server_id' label with current ID.",
    );
    for alarm in quota::alarms(server) {
        let labels = [
            ("alarm_type", rusd_config::names::alarm_name(alarm.r#type)),
            ("server_id", &format!("{:x}", alarm.member_id)),
        ];
        alarms.add(&labels, 1.0);
    }
}

fn unreachable_peers(page: &mut Page, server: &Server) {
    let links = server.consensus.links();
    let mut peers = links.table.ids();
    peers.retain(|id| *id != server.identity.member_id);
    peers.sort_unstable();
    let mut write = |name, help, holds: &dyn Fn(u64) -> bool| {
        let mut family = page.gauges(name, help);
        for id in &peers {
            family.add(&[("peer", &format!("{id:x}"))], f64::from(u8::from(holds(*id))));
        }
    };
    write(
        "rusd_peer_unreachable",
        "1 for each member that does not respond to this member's pings.",
        &|id| server.members.presence().gone(id).is_some(),
    );
    write(
        "rusd_peer_port_unreachable",
        "1 for each member that responds, although this member cannot connect to its peer port.",
        &|id| links.cannot_dial(id),
    );
}

/// Writes the feature gates as set by the flags. Startup logs which of them have an effect.
fn features(page: &mut Page, server: &Server) {
    let mut family = page.gauges(
        "etcd_server_feature_enabled",
        "Whether or not a feature is enabled. 1 is enabled, 0 is not.",
    );
    for (name, enabled) in &server.config.gates {
        let is_beta =
            GATES.iter().any(|(known, default)| known == name && (*default || *name == "AllBeta"));
        let stage = if is_beta { "BETA" } else { "ALPHA" };
        family.add(&[("name", name), ("stage", stage)], f64::from(u8::from(*enabled)));
    }
}

fn repair(page: &mut Page, server: &Server) {
    let mut family = page.gauges("rusd_damaged", "1 for the condition of a damaged state.");
    for (condition, name) in rusd_server::repair::Condition::DAMAGED {
        family.add(&[("condition", name)], u8::from(server.repair.condition() == condition).into());
    }
    drop(family);
    page.gauge(
        "rusd_repair_progress_ratio",
        "The part of a peer's state that a repair has fetched.",
        server.repair.progress.ratio(),
    );
    page.gauge(
        "rusd_recent_repairs",
        "The number of repairs and replacements of this member in the last 24 hours.",
        server.repair.recent_repairs() as f64,
    );
}
