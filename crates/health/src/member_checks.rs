//! Health checks of individual members: alarms, quota, disk space, backups and fragmentation.

use super::member::Member;
use super::report::{CheckContext, Finding, Step, names};
use rusd_gocompat::iec_bytes;
use rusd_role::MemberRole;

/// Quota usage at which a finding is reported.
const QUOTA_WARN_PERCENT: u64 = 80;
/// The same as in the alert `rusdStandbyLags`.
const STANDBY_LAG_MAX_SECS: f64 = 30.0;
const DAY_SECS: i64 = 24 * 60 * 60;
/// Smaller databases are not worth defragmenting.
const MIN_DEFRAG_BYTES: u64 = 100 << 20;

fn finding(name: &'static str, member: &Member, text: String, next: Vec<Step>) -> Finding {
    Finding { name, members: vec![member.name.clone()], text, next }
}

/// Reports the members through which no write would commit.
pub fn stalls(context: &CheckContext<'_>) -> Vec<Finding> {
    // A standby that is behind has a finding of its own, and delays no write at a voter.
    let awaited = context.reachable().filter(|member| member.member_role().may_be_awaited());
    let members = Vec::from_iter(awaited.filter(|member| member.are_writes_stalled == Some(true)));
    if members.is_empty() {
        return Vec::new();
    }
    let next = members.iter().map(|member| context.log_of(member)).collect();
    let members = names(&members);
    let text = format!(
        "Writes are stalled on {}, although there is a leader. Check for disks that hang, and for \
         a peer network that drops large packets (MTU).",
        members.join(", ")
    );
    vec![Finding { name: "writes_stalled", members, text, next }]
}

/// Reports the members that refuse writes because too many wait.
pub fn overloads(context: &CheckContext<'_>) -> Vec<Finding> {
    let of = |member: &Member| {
        let text = format!(
            "Overload on {}: more writes arrive than the cluster applies, so some are refused. \
             Find the client that sends them.",
            member.name
        );
        finding("overloaded", member, text, vec![context.connection.rusd("top")])
    };
    context.reachable().filter(|member| member.is_overloaded == Some(true)).map(of).collect()
}

pub fn standbys(context: &CheckContext<'_>) -> Vec<Finding> {
    let of = |member: &Member| {
        let lag = match member.standby_lag_secs {
            Some(secs) if secs > STANDBY_LAG_MAX_SECS => format!("may lack the last {secs:.0} s"),
            None if member.behind_entries > Some(0) => "has not caught up yet".into(),
            _ => return None,
        };
        let text =
            format!("Standby {} {lag}. Check its disk, and its link to the voters.", member.name);
        Some(finding("standby_lags", member, text, vec![context.log_of(member)]))
    };
    // Without a quorum there is nothing to follow.
    let follows =
        |it: &&Member| it.member_role() == MemberRole::Standby && context.cluster.has_quorum;
    context.reachable().filter(follows).filter_map(of).collect()
}

pub fn scrubs(context: &CheckContext<'_>) -> Vec<Finding> {
    let of = |member: &Member| {
        let text = format!(
            "The scrub fails on {}: a file is damaged or unreadable, so the member may not start \
             again. Its log names the file.",
            member.name
        );
        finding("scrub", member, text, vec![context.log_of(member)])
    };
    context.reachable().filter(|member| member.is_scrub_failing == Some(true)).map(of).collect()
}

/// Reports active alarms, deduplicated: every member lists all of them.
pub fn alarms(context: &CheckContext<'_>) -> Vec<Finding> {
    let mut alarms = Vec::new();
    for alarm in context.reachable().flat_map(|member| &member.alarms) {
        if !alarms.contains(&alarm) {
            alarms.push(alarm);
        }
    }
    let of = |alarm: &super::member::Alarm| {
        context.cluster.members.iter().find(|member| member.id == alarm.member_id)
    };
    let mut found: Vec<Finding> = Vec::new();
    for alarm in alarms {
        let member = of(alarm);
        let name = member.map_or("unknown member", |member| &member.name);
        let members: Vec<&Member> = member.into_iter().collect();
        let (kind, text, next) = match &alarm.name[..] {
            "NOSPACE" => (
                "alarm_nospace",
                format!(
                    "NOSPACE alarm on {name}: the cluster rejects writes. {}",
                    nospace_remedy(member)
                ),
                free_space(context, true),
            ),
            "CORRUPT" => (
                "alarm_corrupt",
                format!(
                    "CORRUPT alarm: data on {} is inconsistent with the other members, so \
                     writes are rejected. Find the corrupt member, keep its data dir, replace \
                     it, and disarm the alarm.",
                    member.map_or("some member", |member| &member.name)
                ),
                vec![context.ctl("endpoint hashkv --cluster"), context.ctl("alarm disarm")],
            ),
            other => {
                ("alarm", format!("{other} alarm on {name}."), vec![context.ctl("alarm list")])
            }
        };
        found.push(Finding { name: kind, members: names(&members), text, next });
    }
    found
}

/// Returns the remedy for NOSPACE, depending on whether the disk or the quota is exhausted.
fn nospace_remedy(member: Option<&Member>) -> String {
    let quota = member.and_then(|member| Some((member.db_size_bytes?, member.quota_bytes?)));
    let disk = member.and_then(|member| Some((member.disk_free_bytes?, member.disk_low_bytes?)));
    match (quota, disk) {
        (_, Some((free, low))) if free < low => {
            format!(
                "Its disk has {} free. Free disk space, and the alarm clears itself.",
                iec_bytes(free)
            )
        }
        (Some((size, quota)), _) => {
            format!(
                "Its database uses {} of a {} quota. Compact, defragment and disarm the alarm; \
                 current keys are kept.",
                iec_bytes(size),
                iec_bytes(quota)
            )
        }
        _ => "Compact, defragment and disarm the alarm; current keys are kept.".to_owned(),
    }
}

/// The commands that reclaim database space.
fn free_space(context: &CheckContext<'_>, is_alarmed: bool) -> Vec<Step> {
    let revision =
        context.reachable().filter_map(|member| member.revision).max().unwrap_or_default();
    let all: Vec<&Member> = context.regular().collect();
    let mut steps = vec![
        context.ctl(&format!("compaction {revision}")),
        context.connection.ctl_at(&all, "defrag"),
    ];
    steps.extend(is_alarmed.then(|| context.ctl("alarm disarm")));
    steps
}

/// Warns about quota and disk usage before an alarm is raised.
pub fn space(context: &CheckContext<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    let alarmed = |member: &Member| {
        member.alarms.iter().any(|alarm| alarm.name == "NOSPACE" && alarm.member_id == member.id)
    };
    for member in context.reachable().filter(|member| !alarmed(member)) {
        if let (Some(size), Some(quota)) = (member.db_size_bytes, member.quota_bytes)
            && let Some(percent) = (u128::from(size) * 100).checked_div(u128::from(quota))
            && !member.is_canary
            && percent >= u128::from(QUOTA_WARN_PERCENT)
        {
            let effect = match member.member_role().may_be_awaited() {
                true => "Writes are rejected once it is full",
                false => "As a voter, it would reject writes once it is full",
            };
            let text = format!(
                "Quota nearly exhausted: {} uses {percent}% of {}. {effect}. \
                 Compact and defragment, or raise --quota-backend-bytes on all members.",
                member.name,
                iec_bytes(quota)
            );
            found.push(finding("quota", member, text, free_space(context, false)));
        }
        if let (Some(free), Some(low)) = (member.disk_free_bytes, member.disk_low_bytes)
            && free < low.saturating_mul(2)
        {
            let effect = match member.member_role() {
                role @ (MemberRole::Canary | MemberRole::Standby) => {
                    format!("A full disk stops this {}.", role.name())
                }
                MemberRole::Voter | MemberRole::PendingVoter | MemberRole::Learner => {
                    format!("Writes are rejected below {}.", iec_bytes(low))
                }
            };
            let text =
                format!("Low disk space on {}: {} free. {effect}", member.name, iec_bytes(free));
            found.push(finding(
                "disk",
                member,
                text,
                vec![Step { on: Some(member.name.clone()), command: "df -h".into() }],
            ));
        }
    }
    found
}

/// Formats a duration in minutes, hours or days.
pub fn days(secs: i64) -> String {
    match secs {
        ..3600 => format!("{} min", (secs / 60).max(1)),
        3600..172_800 => format!("{} h", secs / 3600),
        _ => format!("{} days", secs / DAY_SECS),
    }
}

pub fn backups(context: &CheckContext<'_>) -> Vec<Finding> {
    let of = |member: &Member| {
        let text = format!(
            "Scheduled backups fail on {}. Its log has the cause; check that --rusd-backup-dir is \
             writable and has space.",
            member.name
        );
        finding("backup", member, text, vec![context.log_of(member)])
    };
    context.reachable().filter(|member| member.is_backup_failing == Some(true)).map(of).collect()
}

/// Reports errors from members that no other check covers.
pub fn complaints(context: &CheckContext<'_>) -> Vec<Finding> {
    let of = |member: &Member| {
        let each = member
            .complaints
            .iter()
            .map(|complaint| format!("Error on {}: {complaint}.", member.name));
        each.map(|text| finding("complaint", member, text, vec![context.log_of(member)]))
            .collect::<Vec<_>>()
    };
    context.reachable().flat_map(of).collect()
}

/// Reports databases that are mostly free space.
pub fn fragmented(context: &CheckContext<'_>) -> Vec<Finding> {
    let sizes = context
        .regular()
        .filter_map(|member| Some((member, member.db_size_bytes?, member.db_size_in_use_bytes?)));
    let fragmented = sizes.filter(|(_, size, used)| *size > MIN_DEFRAG_BYTES && size / 2 > *used);
    let text = |name: &str, size, used| {
        format!(
            "Fragmented database on {name}: {} allocated, {} in use. Defragment it to release \
             the rest.",
            iec_bytes(size),
            iec_bytes(used)
        )
    };
    fragmented
        .map(|(member, size, used)| {
            let next = vec![context.connection.ctl_at(&[member], "defrag")];
            finding("store_loose", member, text(&member.name, size, used), next)
        })
        .collect()
}
