//! Health checks of individual members: alarms, quota, disk space, certificate expiry and
//! fragmentation.

use super::member::Member;
use super::scene::{Finding, Scene, Step, names};
use crate::go::bytes;

/// Quota usage at which a finding is reported.
const QUOTA_PERCENT: u64 = 80;
/// Matches the threshold at which a rusd member starts to warn in its log.
const CERTIFICATE_DAYS: i64 = 30;
const DAY_SECS: i64 = 24 * 60 * 60;
/// The metric gives the remaining time, so the expiry derived from it is off by a few seconds.
const SAME_SECS: u64 = 60;
/// Smaller databases are not worth defragmenting.
const LOOSE_BYTES: u64 = 100 << 20;

fn finding(name: &'static str, member: &Member, text: String, next: Vec<Step>) -> Finding {
    Finding { name, members: vec![member.name.clone()], text, next }
}

/// Reports active alarms, deduplicated: every member lists all of them.
pub fn alarms(scene: &Scene<'_>) -> Vec<Finding> {
    let mut alarms = Vec::new();
    for alarm in scene.answering().flat_map(|member| &member.alarms) {
        if !alarms.contains(&alarm) {
            alarms.push(alarm);
        }
    }
    let of = |alarm: &super::member::Alarm| scene.cluster.members.iter().find(|member| member.id == alarm.member_id);
    let mut found: Vec<Finding> = Vec::new();
    for alarm in alarms {
        let member = of(alarm);
        let name = member.map_or("Somebody", |member| &member.name);
        let members: Vec<&Member> = member.into_iter().collect();
        let (kind, text, next) = match &alarm.name[..] {
            "NOSPACE" => {
                ("alarm_nospace", format!("{name} has no space, so the cluster refuses writes. {}", want(member)), free_space(scene, true))
            }
            "CORRUPT" => (
                "alarm_corrupt",
                format!(
                    "The data of {} differ from those of the others, so nothing can be written. Find out whose are wrong, keep that data dir, \
                     replace that member, and disarm the alarm.",
                    member.map_or("some member", |member| &member.name)
                ),
                vec![scene.typed.ctl("endpoint hashkv --cluster"), scene.typed.ctl("alarm disarm")],
            ),
            other => ("alarm", format!("{name} has raised the alarm {other}."), vec![scene.typed.ctl("alarm list")]),
        };
        found.push(Finding { name: kind, members: names(&members), text, next });
    }
    found
}

/// Returns the remedy for NOSPACE, depending on whether the disk or the quota is exhausted.
fn want(member: Option<&Member>) -> String {
    let quota = member.and_then(|member| Some((member.db_size_bytes?, member.quota_bytes?)));
    let disk = member.and_then(|member| Some((member.disk_free_bytes?, member.disk_low_bytes?)));
    match (quota, disk) {
        (_, Some((free, low))) if free < low => {
            format!("Its disk has {} left. Free some, then disarm the alarm.", bytes(free))
        }
        (Some((size, quota)), _) => {
            format!("Its store has {} of {}. Give up history, and disarm the alarm; the keys stay.", bytes(size), bytes(quota))
        }
        _ => "Give up history, and disarm the alarm; the keys stay.".to_owned(),
    }
}

/// The commands that reclaim database space.
fn free_space(scene: &Scene<'_>, is_alarmed: bool) -> Vec<Step> {
    let revision = scene.answering().filter_map(|member| member.revision).max().unwrap_or_default();
    let all: Vec<&Member> = scene.answering().collect();
    let mut steps = vec![scene.typed.ctl(&format!("compaction {revision}")), scene.typed.ctl_at(&all, "defrag")];
    steps.extend(is_alarmed.then(|| scene.typed.ctl("alarm disarm")));
    steps
}

/// Warns about quota and disk usage before an alarm is raised.
pub fn space(scene: &Scene<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    let alarmed = |member: &Member| member.alarms.iter().any(|alarm| alarm.name == "NOSPACE" && alarm.member_id == member.id);
    for member in scene.answering().filter(|member| !alarmed(member)) {
        if let (Some(size), Some(quota)) = (member.db_size_bytes, member.quota_bytes)
            && let Some(percent) = (u128::from(size) * 100).checked_div(u128::from(quota))
            && percent >= u128::from(QUOTA_PERCENT)
        {
            let text = format!(
                "The store of {} has reached {percent} % of its quota, {}. When it is full, writes are refused. Give up history, or raise \
                 --quota-backend-bytes on all members.",
                member.name,
                bytes(quota)
            );
            found.push(finding("quota", member, text, free_space(scene, false)));
        }
        if let (Some(free), Some(low)) = (member.disk_free_bytes, member.disk_low_bytes)
            && free < low.saturating_mul(2)
        {
            let text = format!("The disk of {} has {} left. With less than {} writes are refused.", member.name, bytes(free), bytes(low));
            found.push(finding("disk", member, text, vec![Step { on: Some(member.name.clone()), command: "df -h".into() }]));
        }
    }
    found
}

pub fn certificates(scene: &Scene<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for member in &scene.cluster.members {
        let sides = match (member.certificate_ends, member.peer_certificate_ends) {
            // Most members use one certificate for both.
            (Some(client), Some(peer)) if client.abs_diff(peer) < SAME_SECS => {
                vec![("clients and members", "--cert-file and --peer-cert-file", client)]
            }
            (client, peer) => {
                let client = client.map(|ends| ("clients", "--cert-file", ends));
                client.into_iter().chain(peer.map(|ends| ("members", "--peer-cert-file", ends))).collect()
            }
        };
        for (whom, flag, ends) in sides {
            let left = ends - scene.now_secs;
            if left >= CERTIFICATE_DAYS * DAY_SECS {
                continue;
            }
            let when = if left < 0 { format!("has ended {} ago", days(-left)) } else { format!("ends in {}", days(left)) };
            let text = format!(
                "The certificate that {} shows to {whom} {when}. Put a new one into the file of {flag}; no restart is needed.",
                member.name
            );
            let command = "openssl x509 -noout -subject -enddate -in FILE".into();
            found.push(finding("certificate", member, text, vec![Step { on: Some(member.name.clone()), command }]));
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

/// Reports errors from members that no other check covers.
pub fn complaints(scene: &Scene<'_>) -> Vec<Finding> {
    let of = |member: &Member| {
        let each = member.complaints.iter().map(|complaint| format!("{} answers, but: {complaint}.", member.name));
        each.map(|text| finding("complaint", member, text, vec![scene.log_of(member)])).collect::<Vec<_>>()
    };
    scene.answering().flat_map(of).collect()
}

/// Reports databases that are mostly free space.
pub fn loose(scene: &Scene<'_>) -> Vec<Finding> {
    let sizes = scene.answering().filter_map(|member| Some((member, member.db_size_bytes?, member.db_size_in_use_bytes?)));
    let loose = sizes.filter(|(_, size, used)| *size > LOOSE_BYTES && size / 2 > *used);
    let text = |name: &str, size, used| {
        format!("The store of {name} takes {}, and needs {} of it. The rest can go back to the disk.", bytes(size), bytes(used))
    };
    loose
        .map(|(member, size, used)| {
            let next = vec![scene.typed.ctl_at(&[member], "defrag")];
            finding("store_loose", member, text(&member.name, size, used), next)
        })
        .collect()
}
