//! Health checks of damaged state and its repair.

use super::member::Member;
use super::report::{CheckContext, Finding};

/// One or two repairs in a day may be chance.
const SUSPICIOUS_REPAIRS: u64 = 3;

pub fn findings(context: &CheckContext<'_>) -> Vec<Finding> {
    let of = |member: &Member| {
        let (name, text) = describe(member)?;
        let members = vec![member.name.clone()];
        let next = match name {
            "diverged" => vec![
                context.connection.rusd("compare"),
                context
                    .connection
                    .rusd(&format!("accept-majority {}", rusd_gocompat::shell_quote(&member.name))),
            ],
            _ => vec![context.log_of(member)],
        };
        Some(Finding { name, members, text, next })
    };
    context.reachable().filter_map(of).collect()
}

fn describe(member: &Member) -> Option<(&'static str, String)> {
    let Some(condition) = &member.damage else {
        let count = member.recent_repairs.filter(|count| *count >= SUSPICIOUS_REPAIRS)?;
        let text = format!(
            "Repeated damage: {} was repaired {count} times in 24 hours. Check its disk and memory.",
            member.name
        );
        return Some(("repeated_damage", text));
    };
    if condition == "diverged" {
        let text = format!(
            "Diverged state: the data on {} differs from the majority's. It serves no clients, but \
             votes and keeps its files. A majority can be wrong, so compare the keys first. If the \
             majority is right, accept its state.",
            member.name
        );
        return Some(("diverged", text));
    }
    let detail = match (&condition[..], member.repair_percent) {
        ("only_copy", _) => "no peer has an intact copy, so some reads fail. Restore a backup, or \
             stop it and run `rusd salvage`"
            .into(),
        ("repairing", Some(percent @ 1..)) => {
            format!("it serves no clients, and has fetched {percent}% of a peer's state")
        }
        ("repairing", _) => "it serves no clients until it has a healthy peer's state".into(),
        ("verifying", _) => "it serves again once its peers confirm its hash".into(),
        ("blocked", _) => {
            "it serves no clients, because a write needs a value that it lacks".into()
        }
        _ => "it serves no clients, and repair is off or has stopped. Replace it".into(),
    };
    Some(("damaged", format!("Damaged state on {}: {detail}.", member.name)))
}
