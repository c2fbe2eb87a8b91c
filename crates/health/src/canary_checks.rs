//! Health checks of canaries.

use super::report::{CheckContext, Finding};

pub fn findings(context: &CheckContext<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for member in context.reachable().filter(|member| member.is_canary) {
        let name = &member.name;
        let finding = |kind, text, next| Finding {
            name: kind,
            members: vec![name.clone()],
            text,
            next: vec![next],
        };
        let is_listed_as_voter = member.member_role().is_listed_as_voter();
        if member.canary.as_ref().map_or(is_listed_as_voter, |canary| canary.is_promoted) {
            let text = format!(
                "Canary {name} was promoted to a voter. It never leads, so the cluster may not \
                 survive the failure of an etcd member. Remove it, and keep it running until then."
            );
            let remove = context.ctl(&format!("member remove {}", member.id));
            found.push(finding("canary_promoted", text, remove));
        }
        let Some(canary) = &member.canary else { continue };
        if let Some(stop) = canary.stop {
            let cause = if stop.is_mismatch { "hash mismatch at" } else { "unknown entry after" };
            let text = format!(
                "Canary {name} has stopped serving: {cause} revision {}. etcd is not affected. Do \
                 not migrate; copy the canary's data dir and log now, and report it.",
                stop.revision
            );
            found.push(finding("canary_stopped", text, context.log_of(member)));
        } else if canary.is_unverified {
            let text = format!(
                "Canary {name} is unverified: a hash comparison with etcd is overdue. Its log has \
                 the cause."
            );
            found.push(finding("canary_unverified", text, context.log_of(member)));
        } else if canary.hash_matches == 0 {
            let text =
                format!("Canary {name} is unverified: it has not compared a hash with etcd yet.");
            found.push(finding("canary_unverified", text, context.log_of(member)));
        }
        let members = context.cluster.members.iter();
        for etcd in members.filter(|etcd| canary.diverged_members.contains(&etcd.id)) {
            found.push(Finding {
                name: "etcd_diverged",
                members: vec![etcd.name.clone()],
                text: format!(
                    "Data inconsistency in etcd: {} differs from another etcd member, with which \
                     canary {name} agrees.",
                    etcd.name
                ),
                next: vec![context.ctl("endpoint hashkv")],
            });
        }
    }
    found
}
