//! Runs `rusd status`, and compares its report with what the scenario knows.

use crate::cluster::{Cluster, client_url, name};
use crate::security;
use serde_json::Value;

/// The findings which say that the service is reduced.
const OUTAGES: [&str; 14] = [
    "no_answer",
    "no_majority",
    "no_leader",
    "waits_for_all_voters",
    "member_down",
    "member_unready",
    "member_unstarted",
    "link_down",
    "peer_port_unreachable",
    "alarm_nospace",
    "overloaded",
    "writes_stalled",
    "damaged",
    "diverged",
];

/// The report, as JSON. Only one may run at a time.
async fn report(cluster: &Cluster) -> Value {
    let endpoints: Vec<String> = cluster.members().into_iter().map(client_url).collect();
    let arguments =
        ["status".into(), "-w=json".into(), format!("--endpoints={}", endpoints.join(","))];
    let (_, output) =
        cluster.run_tool([arguments.into(), security::command_flags()].concat()).await;
    let report: Value = serde_json::from_str(&output).unwrap_or_else(|_| {
        cluster.violation(format!("status has printed {output:?}"));
        Value::Null
    });
    for finding in items(&report, "findings") {
        println!("status: {} {}", finding["name"], finding["text"]);
    }
    report
}

fn items<'a>(report: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> {
    report[list].as_array().into_iter().flatten()
}

/// While faults last: all is not well with a member or a link down, and no running member is called
/// down or unstarted.
pub async fn check_during_faults(cluster: &Cluster) {
    let members = cluster.members();
    let process = |seat: usize| {
        let state = &cluster.seats[seat];
        (state.is_running.get() && !state.is_paused.get()).then(|| state.starts.get())
    };
    let before: Vec<_> = members.iter().map(|seat| process(*seat)).collect();
    tokio::time::sleep(cluster.world.detection_time()).await;
    let report = report(cluster).await;
    let steady = members.iter().zip(before).filter(|(seat, before)| process(**seat) == *before);
    let mut is_reduced = cluster
        .cut_links
        .borrow()
        .iter()
        .any(|(from, to)| members.contains(from) && members.contains(to));
    for (seat, process) in steady {
        is_reduced |= process.is_none() && !cluster.seats[*seat].is_supervised.get();
        is_reduced |= cluster.seats[*seat].is_paused.get();
        let is_it = |member: &&Value| {
            member["peer_urls"][0] == cluster.peer_url(*seat)
                || member["endpoint"] == client_url(*seat)
        };
        let role = items(&report, "members").find(is_it).and_then(|it| it["role"].as_str());
        if process.is_some() && matches!(role, Some("down" | "unstarted")) {
            cluster.violation(format!("status calls {} {role:?}, but it runs", name(*seat)));
        }
    }
    if is_reduced && report["is_well"] == true {
        cluster.violation("status says that all is well, but a member or a link is down");
    }
}

/// In full service it must report no outage.
pub async fn check_in_full_service(cluster: &Cluster) {
    let report = report(cluster).await;
    let is_outage = |finding: &&Value| OUTAGES.iter().any(|name| finding["name"] == *name);
    if let Some(finding) = items(&report, "findings").find(is_outage) {
        cluster
            .violation(format!("the cluster has recovered, but status says {}", finding["text"]));
    }
}

/// Whether it says that the election waits for all voters, and names the way out.
pub async fn explains_missing_voters(cluster: &Cluster) -> bool {
    let report = report(cluster).await;
    let mut texts = items(&report, "findings").filter_map(|finding| finding["text"].as_str());
    texts.any(|text| text.contains("for all voters") && text.contains("--force-new-cluster"))
}
