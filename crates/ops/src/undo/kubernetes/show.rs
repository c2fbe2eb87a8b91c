//! Output of a Kubernetes restore, as text or JSON: the plan by kind, and the result.

use super::object::{items, string};
use super::plan::{Action, Plan};
use crate::undo::past::Past;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::print::{Format, OutputBuffer};
use rusd_gocompat::{escape_json, escape_unprintable, shell_quote};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// Names listed for each kind.
const MAX_NAMES: usize = 3;

#[derive(Default, serde::Serialize)]
struct Row<'a> {
    restore: usize,
    exist: usize,
    left_out: usize,
    first: Vec<&'a str>,
}

pub fn plan(plan: &Plan<'_>, past: &Past, more_notes: &[String], format: Format) {
    let graph = plan.graph;
    let mut kinds: BTreeMap<String, Row<'_>> = BTreeMap::new();
    for &index in &graph.selected {
        let object = &graph.objects[index];
        let kind = match object.api_version.split_once('/') {
            Some((group, _)) if object.is_custom() => format!("{}.{group}", object.kind),
            _ => object.kind.clone(),
        };
        let row = kinds.entry(kind).or_default();
        match plan.actions[index] {
            Some(Action::Restore) => {
                row.restore += 1;
                row.first.extend((row.restore <= MAX_NAMES).then_some(&object.name[..]));
            }
            Some(Action::Exists) => row.exist += 1,
            _ => row.left_out += 1,
        }
    }
    let root = graph.objects[graph.root].to_string();
    let width = kinds.keys().map(String::len).max().unwrap_or_default().clamp(4, 60);
    let mut lines = vec![
        format!("{root}, from {} (--to-revision={}):", past.described, past.revision),
        format!("  {:width$}  RESTORE  EXIST  LEFT OUT", "KIND"),
    ];
    for (kind, Row { restore, exist, left_out, first }) in &kinds {
        let names = first.join(", ") + if *restore > MAX_NAMES { ", ..." } else { "" };
        lines.push(format!("  {kind:width$}  {restore:7}  {exist:5}  {left_out:8}  {names}"));
    }
    for (action, title) in [
        (Action::Skip, "Left out:"),
        (Action::Restore, "Conflicts that do not prevent the restore:"),
        (Action::Blocked, "Conflicts; these objects and their dependents are not restored:"),
    ] {
        let mut found = plan.conflicts.iter().filter(|found| found.action == action).peekable();
        lines.extend(found.peek().map(|_| title.to_owned()));
        lines.extend(found.map(|conflict| format!("  {conflict}.")));
    }
    let notes = [&notes(plan)[..], more_notes].concat();
    lines.extend(notes.iter().flat_map(|note| note.lines()).map(String::from));
    let fields = json!({
        "object": root,
        "from": past.described,
        "revision": past.revision,
        "kinds": kinds,
        "conflicts": plan.conflicts,
        "notes": notes,
    });
    print(&lines, &fields, format);
}

fn notes(plan: &Plan<'_>) -> Vec<String> {
    let restored = |resources: &'static [&'static str]| {
        let objects = plan.with(Action::Restore).map(|index| &plan.graph.objects[index]);
        objects.filter(move |object| object.is(resources))
    };
    let mut notes = Vec::new();
    if restored(&["persistentvolumeclaims", "persistentvolumes"]).next().is_some() {
        notes.push("Undo cannot bring back the data on a volume.".into());
    }
    if plan.request.output.is_some() {
        notes.push("Owner references, and what controllers create again, are left out.".into());
        for claim in restored(&["persistentvolumeclaims"]) {
            let fields = claim.decode();
            let volume = string(&fields["spec"]["volumeName"]);
            if !volume.is_empty() {
                notes.push(format!(
                    "If its volume is Released, let {claim} bind it:\n  kubectl patch pv {} -p '{}'",
                    shell_quote(volume),
                    json!({"spec": {"claimRef": {"uid": null}}})
                ));
            }
        }
    } else if restored(&["services"]).any(|service| {
        items(&service.decode()["spec"]["ports"]).iter().any(|port| !port["nodePort"].is_null())
    }) {
        let note = "The API server reserves the node ports again within 3 minutes. Until then it \
                    could give one\nto a new Service.";
        notes.push(note.into());
    }
    notes
}

/// Prints the result of a restore. Fails if it is incomplete.
pub fn restored(plan: &Plan<'_>, count: usize, removed: usize, format: Format) -> Outcome {
    let blocked = plan.with(Action::Blocked).count();
    let mut lines = Vec::new();
    if removed > 0 {
        lines.push(format!("Kubernetes has already replaced or removed {}.", objects(removed)));
    }
    if plan.request.controllers_stopped && blocked == 0 {
        lines.push("You can start kube-controller-manager again.".into());
    }
    lines.push(match (count, blocked) {
        (0, 0) => "Nothing to do.".into(),
        (_, 0) => format!("{} restored and verified.", objects(count)),
        _ => format!("{} restored.", objects(count)),
    });
    print(&lines, &json!({"restored": count, "replaced": removed, "blocked": blocked}), format);
    check_complete(blocked)
}

/// Prints the result of `--output`. Fails if it is incomplete.
pub fn saved(plan: &Plan<'_>, count: usize, path: &Path, format: Format) -> Outcome {
    let blocked = plan.with(Action::Blocked).count();
    let line = format!(
        "Wrote {} for `kubectl apply -f {}`, with any Secrets unencrypted. The cluster is unchanged.",
        objects(count),
        shell_quote(path.display())
    );
    print(&[line], &json!({"manifests": count, "blocked": blocked}), format);
    check_complete(blocked)
}

fn check_complete(blocked: usize) -> Outcome {
    if blocked == 0 {
        return Ok(());
    }
    let blocked = objects(blocked);
    fail(FAILED, format!("conflicts have kept out {blocked}. Resolve them, and run it again"))
}

fn objects(count: usize) -> String {
    format!("{count} object{}", if count == 1 { "" } else { "s" })
}

fn print(lines: &[String], fields: &Value, format: Format) {
    let mut text = OutputBuffer::default();
    if format == Format::Json {
        text.line(escape_json(fields.to_string()));
    } else {
        for line in lines {
            text.line(escape_unprintable(line.trim_end()));
        }
    }
    text.print();
}
