//! Output of a Kubernetes restore, as text or JSON: the plan by kind, and the result.

use super::health::{Health, finalizer_warning, finished_finalizers};
use super::intent;
use super::object::{items, string};
use super::plan::{Action, Plan};
use crate::undo::past::Past;
use crate::undo::value_diff::DiffOptions;
use rusd_ctl::exit::{Exit, FAILED, Outcome, fail};
use rusd_ctl::print::{Format, OutputBuffer};
use rusd_gocompat::{escape_json, escape_unprintable, shell_quote};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// Names listed for each kind.
const MAX_NAMES: usize = 3;
/// Terminating objects that are named. JSON has all.
const MAX_MARKED: usize = 20;

#[derive(Default, serde::Serialize)]
struct Row<'a> {
    restore: usize,
    exist: usize,
    left_out: usize,
    first: Vec<&'a str>,
    /// Every object to restore, as `--exclude` takes it.
    objects: Vec<String>,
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
                let namespace = object.namespace.iter().map(|name| format!("{name}/"));
                row.objects.push(format!(
                    "{}/{}{}",
                    object.resource,
                    String::from_iter(namespace),
                    object.name
                ));
                row.first.extend((row.restore <= MAX_NAMES).then_some(&object.name[..]));
            }
            Some(Action::Exists) => row.exist += 1,
            _ => row.left_out += 1,
        }
    }
    let root = graph.objects[graph.root].to_string();
    let width = kinds.keys().map(String::len).max().unwrap_or_default().clamp(4, 60);
    let title = graph.scope.title.as_ref().unwrap_or(&root);
    let mut lines = vec![format!("{title}, from {}:", past.described())];
    let unmarked =
        plan.with(Action::Restore).filter(|at| plan.unmarks(*at) && plan.request.output.is_none());
    let unmarked = Vec::from_iter(unmarked.map(|index| graph.objects[index].to_string()));
    let endangered = Vec::from_iter(plan.endangered().iter().map(|(now, _)| now.to_string()));
    for (marked, fate) in [(&unmarked, "unmarked first"), (&endangered, "left to their finalizers")]
    {
        if !marked.is_empty() {
            lines.push(format!("Still Terminating, and {fate}: {}.", names(marked, MAX_MARKED)));
        }
    }
    lines.push(format!("  {:width$}  RESTORE  EXIST  LEFT OUT", "KIND"));
    for (kind, Row { restore, exist, left_out, first, .. }) in &kinds {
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
    let notes = [&notes(plan)[..], more_notes, &graph.scope.notes].concat();
    lines.extend(notes.iter().flat_map(|note| note.lines()).map(String::from));
    let fields = json!({
        "object": root,
        "from": past.described(),
        "unmarked": unmarked,
        "left_terminating": endangered,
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
    let mut later = Vec::new();
    for index in plan.with(Action::Restore) {
        let old = &plan.graph.objects[index];
        let now = plan.current(index);
        if let Some(now) = plan.changed(index) {
            let value = intent::reverted(old, now).unwrap_or_else(|_| old.kv.value.clone());
            let mut lines = DiffOptions::WHOLE.describe(&old.kv.key, &now.kv.value, &value);
            lines.retain(|line| !line.starts_with("written by") && !line.starts_with("--show"));
            notes.push(format!("{old} is reverted:\n  {}", lines.join("\n  ")));
        } else if !finished_finalizers(old, now).is_empty() {
            notes.push(format!("{old}: {}.", finalizer_warning(old, now)));
        } else if let Some(name) = old.destructive_finalizers().next() {
            notes
                .push(format!("{old}: its finalizer {name} has not finished, but may have begun."));
        }
        later.extend((old.kv.mod_revision > plan.graph.revision).then(|| old.to_string()));
    }
    if !later.is_empty() {
        let later = names(&later, MAX_MARKED);
        notes.push(format!(
            "Written after that revision, and restored in their last state: {later}."
        ));
    }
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

/// Prints the result of a restore. Its last line says what was checked.
pub fn restored(
    plan: &Plan<'_>,
    count: usize,
    removed: usize,
    health: &Health,
    format: Format,
) -> Outcome {
    let blocked = plan.with(Action::Blocked).count();
    let mut lines = Vec::new();
    if removed > 0 {
        lines.push(format!("Kubernetes has already replaced or removed {}.", objects(removed)));
    }
    if plan.request.controllers_stopped && plan.actions[plan.graph.root] != Some(Action::Blocked) {
        lines.push("You can start kube-controller-manager again.".into());
    }
    let Health { ready, not_ready, needs_a_person } = health;
    let mut faulty = Vec::new();
    for (object, problem) in needs_a_person {
        lines.push(format!("{object}: {problem}."));
        faulty.push(object.clone());
    }
    faulty.extend(plan.with(Action::Blocked).map(|index| plan.graph.objects[index].to_string()));
    if blocked > 0 {
        lines.push(format!(
            "Conflicts have kept out {}. Resolve them, and run it again.",
            objects(blocked)
        ));
    }
    if count + removed == 0 && faulty.is_empty() && !not_ready.is_empty() {
        lines.push(format!("Not ready yet: {}.", names(not_ready, MAX_NAMES)));
    }
    let mut last = format!("{} restored.", objects(count));
    for (title, list) in
        [("Ready", ready), ("Not ready yet", not_ready), ("Needs a person", &faulty)]
    {
        if !list.is_empty() {
            last += &format!(" {title}: {}.", names(list, MAX_NAMES));
        }
    }
    lines.push(if count + removed == 0 && faulty.is_empty() {
        "Nothing to do.".into()
    } else {
        last
    });
    let fields =
        json!({"restored": count, "replaced": removed, "blocked": blocked, "health": health});
    print(&lines, &fields, format);
    if faulty.is_empty() { Ok(()) } else { Err(Exit::Reported(FAILED)) }
}

fn names(all: &[String], limit: usize) -> String {
    match all.split_at_checked(limit) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => all.join(", "),
    }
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
