//! Text output: a table of members, then findings and suggested commands. Everything except
//! commands fits in 80 columns.

use rusd_ctl::print::{OutputBuffer, iec_bytes};
use rusd_gocompat::escape_unprintable;
use rusd_health::{Canary, Cluster, Finding, Member, MemberRole, Role, days};
use rustix::termios::tcgetwinsize;
use std::collections::BTreeSet;
use std::io::IsTerminal;

const HEADER: [&str; 8] = ["NAME", "ROLE", "VERSION", "BEHIND", "SIZE", "FREE", "CERT", "ALARMS"];
const WIDTH: usize = 80;
/// Names are never truncated below this width.
const MIN_NAME_WIDTH: usize = 8;
/// Placeholder for an unreported value.
const UNKNOWN: &str = "-";

/// The terminal width, or 80 if it is narrower or stdout is not a terminal.
pub fn width() -> usize {
    let stdout = std::io::stdout();
    let columns = if stdout.is_terminal() {
        tcgetwinsize(&stdout).map_or(0, |size| size.ws_col.into())
    } else {
        0
    };
    columns.max(WIDTH)
}

pub fn show(cluster: &Cluster, findings: &[Finding], now_secs: i64, width: usize) -> OutputBuffer {
    let mut text = OutputBuffer::default();
    table(&mut text, &cluster.members, now_secs, width);
    scrubs(&mut text, &cluster.members, now_secs, width);
    if let Some((_, backup)) = rusd_health::continuous_backup_of(cluster.members.iter()) {
        text.line(format!("\nContinuous backup: {backup}."));
    }
    undo_reach(&mut text, &cluster.members);
    for member in &cluster.members {
        if let Some(canary) = &member.canary {
            verdict(&mut text, &member.name, canary, width);
        }
    }
    if findings.is_empty() {
        text.line("\nAll is well.");
    }
    for finding in findings {
        text.line("");
        wrapped(&mut text, &finding.text, width);
        for step in &finding.next {
            text.line(format!("    {step}"));
        }
    }
    for note in &cluster.notes {
        text.line("");
        wrapped(&mut text, &format!("Note: {note}"), width);
    }
    text
}

fn scrubs(text: &mut OutputBuffer, members: &[Member], now_secs: i64, width: usize) {
    let describe = |member: &Member| match member.last_scrub {
        Some(at) => format!("{} {} ago", member.name, days(now_secs.saturating_sub(at))),
        None => format!("{} none yet", member.name),
    };
    let scrubbing = members.iter().filter(|member| member.is_scrub_failing.is_some());
    let each: Vec<String> = scrubbing.map(describe).collect();
    if !each.is_empty() {
        text.line("");
        wrapped(text, &format!("Last complete scrub: {}.", each.join(", ")), width);
    }
}

fn undo_reach(text: &mut OutputBuffer, members: &[Member]) {
    let Some(history) = members.iter().filter_map(|it| it.history_age_secs).max() else { return };
    let backup = rusd_health::continuous_backup_of(members.iter()).map(|(_, backup)| backup);
    let (seconds, source) = match backup.and_then(|backup| backup.oldest_restorable_age_secs) {
        Some(backup) if backup > history => (backup, "the continuous backup"),
        _ => (history, "the history that is not compacted"),
    };
    let reach = rusd_gocompat::format_duration(std::time::Duration::from_secs(seconds));
    text.line(format!("\nUndo reaches back {reach}, with {source}."));
}

fn verdict(text: &mut OutputBuffer, name: &str, canary: &Canary, width: usize) {
    text.line("");
    wrapped(text, &format!("Canary {name}: {}.", canary.summary()), width);
    let heading = [String::new(), "canary".into(), escape_unprintable(&canary.etcd_heading())];
    for [resource, own, etcd] in [heading].into_iter().chain(canary.figures()) {
        text.line(truncate(&format!("    {resource:8}{own:12}{etcd}"), width));
    }
    wrapped(text, &canary.note(), width);
}

fn table(text: &mut OutputBuffer, members: &[Member], now_secs: i64, width: usize) {
    let rows: Vec<(&Member, [String; 8])> =
        members.iter().map(|member| (member, cells(member, now_secs))).collect();
    let mut widths = HEADER.map(str::len);
    for (member, row) in &rows {
        // Unreachable members have an error message instead of values.
        let counted = if member.is_reachable() { HEADER.len() } else { 2 };
        widths
            .iter_mut()
            .zip(row)
            .take(counted)
            .for_each(|(width, cell)| *width = cell.chars().count().max(*width));
    }
    // An alarm in the last column may overflow.
    let others: usize =
        widths[1..7].iter().sum::<usize>() + HEADER[7].len() + 2 * (HEADER.len() - 1);
    widths[0] = widths[0].min(width.saturating_sub(others).max(MIN_NAME_WIDTH));
    // Rows must stay distinct, even if the line gets too long for it.
    let names: Vec<String> = rows.iter().map(|(_, row)| row[0].clone()).collect();
    let names = shorten(&names, widths[0]).unwrap_or(names);
    widths[0] = names.iter().map(|name| name.chars().count()).fold(widths[0], usize::max);
    let head = HEADER.iter().zip(widths).map(|(name, width)| format!("{name:width$}"));
    text.line(head.collect::<Vec<_>>().join("  ").trim_end());
    for ((member, mut row), name) in rows.into_iter().zip(names) {
        row[0] = name;
        if member.is_reachable() {
            // The last column needs no padding or truncation.
            let last = std::mem::take(&mut row[7]);
            let padded = row
                .iter()
                .zip(widths)
                .take(7)
                .map(|(cell, width)| format!("{:width$}", truncate(cell, width)));
            text.line(format!("{}  {last}", padded.collect::<Vec<_>>().join("  ")));
        } else {
            let left = width.saturating_sub(widths[0] + widths[1] + 4);
            let why =
                truncate(&escape_unprintable(member.error.as_deref().unwrap_or_default()), left);
            text.line(format!(
                "{:name$}  {:role$}  {why}",
                truncate(&row[0], widths[0]),
                row[1],
                name = widths[0],
                role = widths[1]
            ));
        }
    }
}

fn cells(member: &Member, now_secs: i64) -> [String; 8] {
    let or_unknown = |cell: Option<String>| cell.unwrap_or_else(|| UNKNOWN.to_owned());
    let percent = |size: u64, quota: u64| (u128::from(size) * 100).checked_div(u128::from(quota));
    let share =
        member.db_size_bytes.zip(member.quota_bytes).and_then(|(size, quota)| percent(size, quota));
    let share = share.map(|share| format!(" {share}%")).unwrap_or_default();
    let first_expiry =
        [member.certificate_ends, member.peer_certificate_ends, member.ca_certificate_ends]
            .into_iter()
            .flatten()
            .min();
    let certificate = first_expiry
        .map(|ends| if ends <= now_secs { "expired".to_owned() } else { days(ends - now_secs) });
    let own = member
        .alarms
        .iter()
        .filter(|alarm| alarm.member_id == member.id || alarm.member_id.is_empty());
    let alarms: Vec<String> = own.map(|alarm| escape_unprintable(&alarm.name)).collect();
    let lag = member.standby_lag_secs.map(|secs| format!("{secs:.1}s"));
    let role = match (member.role, member.member_role()) {
        (Role::Unstarted, _) => "new",
        (Role::Learner, listed @ (MemberRole::Standby | MemberRole::Canary)) => listed.name(),
        (Role::Follower, MemberRole::PendingVoter) => "pending",
        (Role::Learner, _) if member.is_canary => "canary",
        (role, _) => role.name(),
    };
    [
        escape_unprintable(&member.name),
        role.to_owned(),
        or_unknown(member.own_version().map(escape_unprintable)),
        or_unknown(lag.or(member.behind_entries.map(|behind| behind.to_string()))),
        or_unknown(member.db_size_bytes.map(|size| iec_bytes(size) + &share)),
        or_unknown(member.disk_free_bytes.map(iec_bytes)),
        or_unknown(certificate),
        if alarms.is_empty() { UNKNOWN.to_owned() } else { alarms.join(",") },
    ]
}

/// Shortens names at their end, or else at their start, as the URLs that stand in for unknown names
/// need. `None` if either way would make different names equal.
fn shorten(names: &[String], width: usize) -> Option<Vec<String>> {
    let reversed = |text: &str| text.chars().rev().collect::<String>();
    let count = |names: &[String]| names.iter().collect::<BTreeSet<_>>().len();
    let starts = names.iter().map(|name| truncate(name, width)).collect();
    let ends = names.iter().map(|name| reversed(&truncate(&reversed(name), width))).collect();
    [starts, ends].into_iter().find(|short: &Vec<String>| count(short) == count(names))
}

fn truncate(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

fn wrapped(text: &mut OutputBuffer, message: &str, width: usize) {
    let message = escape_unprintable(message);
    let mut line = String::new();
    for word in message.split(' ') {
        if !line.is_empty() && line.chars().count() + 1 + word.chars().count() > width {
            text.line(std::mem::take(&mut line));
        }
        let gap = if line.is_empty() { "" } else { " " };
        line = line + gap + word;
    }
    text.line(line);
}
