//! Runs `rusd status`, and compares its report with what the scenario knows.

use crate::cluster::{Cluster, client_url, client_urls, name};
use crate::requests::until_ok_at;
use crate::{operator, security};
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

/// What `rusd status` advises after the loss of the quorum.
#[derive(Debug)]
pub enum Advice {
    Promote,
    Force(usize),
}

/// The report for all members, as JSON.
async fn report(cluster: &Cluster) -> Value {
    report_of(cluster, &cluster.members()).await
}

async fn report_of(cluster: &Cluster, seats: &[usize]) -> Value {
    let line = operator::words(&format!("status -w=json --endpoints={}", client_urls(seats)));
    let words = [line, security::command_flags()].concat();
    let output = operator::run_quietly(cluster, None, words).await.output;
    let report: Value = serde_json::from_str(&output).unwrap_or_else(|_| {
        cluster.violation(format!("status has printed {output:?}"));
        Value::Null
    });
    for finding in items(&report, "findings") {
        println!("status: {} {} {}", finding["name"], finding["text"], finding["next"]);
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

/// In full service it must report no outage. A standby may have just returned, and its peers need a
/// moment to notice that.
pub async fn check_in_full_service(cluster: &Cluster) {
    let is_outage = |finding: &&Value| OUTAGES.iter().any(|name| finding["name"] == *name);
    let mut report = report(cluster).await;
    if !cluster.standbys().is_empty() && items(&report, "findings").any(|it| is_outage(&it)) {
        tokio::time::sleep(cluster.world.detection_time()).await;
        report = self::report(cluster).await;
    }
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

/// A report that lists any member must list the one that was asked, and no other cluster instead.
pub async fn check_shows(cluster: &Cluster, seat: usize) {
    let report = report_of(cluster, &[seat]).await;
    let is_it = |it: &Value| it["name"] == name(seat) || it["endpoint"] == client_url(seat);
    let has_run_throughout = cluster.seats[seat].is_running.get();
    if has_run_throughout
        && items(&report, "members").next().is_some()
        && !items(&report, "members").any(is_it)
    {
        cluster.violation(format!("status at {} shows only other members", name(seat)));
    }
}

/// The first way out that a finding has among its steps. If only the text advises a forced start,
/// the operator chooses among these `voters` by the guide.
pub async fn advice(cluster: &Cluster, voters: &[usize]) -> Option<Advice> {
    let report = report(cluster).await;
    let says = |text: &Value, phrase| text.as_str().is_some_and(|text| text.contains(phrase));
    for step in items(&report, "findings").flat_map(|finding| items(finding, "next")) {
        if says(&step["command"], "rusd promote") {
            return Some(Advice::Promote);
        } else if says(&step["command"], "--force-new-cluster") {
            return (0..cluster.seats.len()).find(|it| step["on"] == name(*it)).map(Advice::Force);
        }
    }
    items(&report, "findings").find(|finding| says(&finding["text"], "--force-new-cluster"))?;
    let mut indexes = Vec::new();
    for &seat in voters {
        indexes.push((until_ok_at(seat, async |it| it.status().await).await.raft_index, seat));
    }
    indexes.into_iter().max().map(|(_, seat)| Advice::Force(seat))
}
