//! Output of a restore, as text or JSON: the plan, the confirmation prompt, and the result.

use super::plan::{ChangeKind, Plan, Tally};
use super::write::WriteSummary;
use crate::kv::range::KeyRange;
use rusd_ctl::args::Arg;
use rusd_ctl::exit::Outcome;
use rusd_ctl::print::{Format, OutputBuffer, iec_bytes, json, stdout};
use rusd_gocompat::quote;
use serde::Serialize;

const KUBERNETES_WARNING: &str = "\
Warning: these are Kubernetes' keys, and a plain undo writes them back as they were:
  - Kubernetes marks an object before it deletes it. One that returns as Terminating vanishes again.
  - A wide prefix also reverts other namespaces, and the allocators of node ports and cluster IPs.
  - The garbage collector may delete dependents again, unless you stop kube-controller-manager.
  - Objects share a revision, so a controller may miss some of them until it is restarted.
Plain `rusd undo` lists commands that avoid all this. To revert a change of one object, use
`rusd undo --namespace=NAME --object=RESOURCE/NAME`.";

#[derive(Serialize)]
struct PlanJson<'a> {
    from: &'a str,
    compared_with_revision: i64,
    deleted: Tally,
    changed: Tally,
    created: Created,
    with_lease: u64,
    without_expired_lease: u64,
    skipped_expired: u64,
    held_by_other_leases: u64,
    skipped_locks: u64,
    transactions: u64,
    first: Vec<LineJson<'a>>,
}

#[derive(Serialize)]
struct Created {
    keys: u64,
    is_deleted: bool,
}

#[derive(Serialize)]
struct LineJson<'a> {
    #[serde(serialize_with = "json::base64")]
    key: &'a [u8],
    since: &'static str,
    bytes: u64,
}

fn label(since: ChangeKind) -> &'static str {
    match since {
        ChangeKind::Deleted => "deleted",
        ChangeKind::Changed => "changed",
        ChangeKind::Created => "created",
    }
}

/// Prints the plan.
pub fn plan(plan: &Plan, keys: &KeyRange, source: &str, format: Format) {
    let mut text = OutputBuffer::default();
    if format == Format::Json {
        text.line(json::text(&PlanJson {
            from: source,
            compared_with_revision: plan.now,
            deleted: plan.deleted,
            changed: plan.changed,
            created: Created { keys: plan.created, is_deleted: plan.options.delete_new },
            with_lease: plan.leased,
            without_expired_lease: plan.expired,
            skipped_expired: plan.skipped,
            held_by_other_leases: plan.held,
            skipped_locks: plan.locks,
            transactions: plan.transactions,
            first: plan
                .first
                .iter()
                .map(|(since, key, bytes)| LineJson { key, since: label(*since), bytes: *bytes })
                .collect(),
        }));
    } else {
        lines(plan, keys, source, &mut text);
    }
    text.print();
    if plan.covers_kubernetes {
        rusd_ctl::print::stderr_line(KUBERNETES_WARNING);
    }
}

fn lines(plan: &Plan, keys: &KeyRange, source: &str, text: &mut OutputBuffer) {
    text.line(format!(
        "From {source}, compared with the cluster at revision {}: {}",
        plan.now, keys.described
    ));
    if plan.differing() == 0 {
        let is_same = plan.skipped + plan.held + plan.locks == 0;
        text.line(if is_same {
            "Nothing to do: the keys are unchanged."
        } else {
            "Nothing to do."
        });
    } else {
        let new_keys_action = if plan.options.delete_new {
            "will be deleted"
        } else {
            "will be kept (use --delete-new to delete)"
        };
        let rows = [
            (plan.deleted.keys, "deleted since", "will be restored", Some(plan.deleted.bytes)),
            (plan.changed.keys, "changed since", "will be reverted", Some(plan.changed.bytes)),
            (plan.created, "created since", new_keys_action, None),
        ];
        for (count, since, done, size) in rows.into_iter().filter(|(count, ..)| *count > 0) {
            let size = size.map(|size| format!(", {}", iec_bytes(size))).unwrap_or_default();
            text.line(format!("{count:>9} {since}: {done}{size}"));
        }
        for (since, key, size) in &plan.first {
            let size = if *size > 0 { format!(", {}", iec_bytes(*size)) } else { String::new() };
            text.line(format!("  {} {}{size}", label(*since), quote(key)));
            for line in plan.details.get(key).into_iter().flatten() {
                text.line(format!("      {line}"));
            }
        }
        let more = plan.differing() - plan.first.len() as u64;
        if more > 0 {
            text.line(format!("  and {more} more"));
        }
    }
    notes(plan, text);
}

/// Prints the caveats that matter before confirming.
fn notes(plan: &Plan, text: &mut OutputBuffer) {
    if plan.skipped > 0 {
        text.line(format!(
            "Skipped because they come from another cluster, or their leases have expired: {}.\n\
             --with-expired restores them without a lease, so they never expire.",
            plan.skipped
        ));
    }
    if plan.held > 0 {
        text.line(format!(
            "Skipped because they are attached to leases that they did not have then: {}.",
            plan.held
        ));
    }
    if plan.locks > 0 {
        text.line(format!(
            "Skipped because they are locks or election keys, which nobody would release: {}.",
            plan.locks
        ));
    }
    if plan.is_empty() {
        return;
    }
    if plan.expired > 0 {
        text.line(format!(
            "{} of them had leases that have expired, or are another cluster's. They are\n\
             restored without a lease, so they never expire.",
            plan.expired
        ));
    }
    if plan.leased > 0 {
        text.line(format!(
            "{} of them are reattached to their leases and expire with them.",
            plan.leased
        ));
    }
    text.line("All get new revisions, and the versions of deleted keys restart at 1.");
    if plan.transactions > 1 {
        text.line(format!(
            "This takes {} transactions, so it is not atomic: clients may briefly see a mix of \
             old and\ncurrent keys. If it is interrupted, run it again.",
            plan.transactions
        ));
    }
}

/// Prompts for confirmation.
pub fn confirm() -> Outcome {
    crate::prompt::confirm("use --yes to skip the prompt, or --dry-run to preview")
}

#[derive(Serialize)]
struct DoneJson {
    written: u64,
    left_alone: u64,
    #[serde(serialize_with = "json::each_base64")]
    left_keys: Vec<Arg>,
}

/// Prints the result.
pub fn done(done: WriteSummary, format: Format) {
    let (written, count) = (done.written, done.skipped);
    if format == Format::Json {
        let mut text =
            json::text(&DoneJson { written, left_alone: count, left_keys: done.skipped_keys });
        text.push(b'\n');
        return stdout(&text);
    }
    let skipped = if count == 0 { String::new() } else { format!(", {count} skipped") };
    stdout(
        format!("{written} {} done{skipped}.\n", if written == 1 { "key" } else { "keys" })
            .as_bytes(),
    );
}
