//! The health findings of the Overview RPC. The checks are those of `rusd status`.
//!
//! Any authenticated user may see them, so their input is only what such a user can read anyway:
//! the member list, alarms and metrics. That excludes KV hashes and the names of clients.

use rusd_api::inspect as pb;
use rusd_config::names::alarm_name;
use rusd_health::{
    ClusterReport, Finding, MemberReport, Promotion, REQUEST_TIMEOUT, ReportedState, Switch, View,
    hex_ids,
};
use rusd_server::Server;
use rusd_server::overview::{Description, Descriptions};
use rusd_server::requests::quota;
use rusd_storage::command::MemberRecord;

/// Whether a linearizable read succeeds in the time that `rusd status` allows.
pub async fn has_quorum(server: &Server) -> bool {
    server.consensus.status().leader != 0
        && tokio::time::timeout(REQUEST_TIMEOUT, server.read.linearizable())
            .await
            .is_ok_and(|read| read.is_ok())
}

pub fn collect(server: &Server, descriptions: &Descriptions, has_quorum: bool) -> Vec<pb::Finding> {
    let member = |member: MemberRecord| MemberReport {
        id: member.id,
        role: member.role(),
        view: (member.id == server.identity.member_id).then(|| view(server)),
        name: member.name,
        peer_urls: member.peer_urls,
        client_urls: member.client_urls,
        state: descriptions.get(&member.id).map(state),
    };
    let alarms = quota::alarms(server).into_iter();
    let report = ClusterReport {
        members: server.state.members().into_iter().map(member).collect(),
        leader_id: server.consensus.status().leader,
        has_quorum,
        alarms: alarms.map(|alarm| (alarm_name(alarm.r#type).into(), alarm.member_id)).collect(),
        quota_bytes: server.config.quota_bytes,
        is_downgraded: server.state.downgrade().is_some_and(|target| !target.is_empty()),
    };
    report.findings().into_iter().map(encode).collect()
}

fn view(server: &Server) -> View {
    let own = rusd_server::standby::promotion::describe(server);
    View {
        incarnation: own.incarnation,
        is_waiting: own.is_waiting && !own.former_incarnations.is_empty(),
        members: hex_ids(own.members.iter().map(|member| member.id)),
        standbys: hex_ids(own.members.iter().filter(|it| it.is_standby).map(|it| it.id)),
        voters: Some(hex_ids(own.voters)),
        promotion: own.ballot.map(|it| Promotion::new(it.ids, it.last_term, it.last_index)),
        switch: own.last_switch.map(|it| Switch::new(it.index, it.from, it.to)),
    }
}

/// Says which members could not be checked in full.
pub fn notes(
    server: &Server,
    members: &[MemberRecord],
    descriptions: &Descriptions,
) -> Vec<String> {
    if server.config.canary {
        return vec!["Only `rusd status` checks the lag, quota and certificates of etcd.".into()];
    }
    let lacks_metrics = |member: &&MemberRecord| {
        descriptions.get(&member.id).is_some_and(|one| one.response.metrics.is_empty())
    };
    let note = |member: &MemberRecord| {
        format!(
            "{} runs an older release, so only `rusd status` checks its disk, certificates and \
             backups.",
            member.name
        )
    };
    members.iter().filter(lacks_metrics).map(note).collect()
}

/// The verdict, if this member is a canary.
pub fn canary(server: &Server) -> Option<pb::CanaryVerdict> {
    let canary = rusd_server::verdict::report(server)?;
    let figure = |[name, canary, etcd]: [String; 3]| pb::CanaryFigure { name, canary, etcd };
    Some(pb::CanaryVerdict {
        is_stopped: canary.stop.is_some(),
        summary: canary.summary(),
        etcd_member: canary.etcd_heading(),
        figures: canary.figures().map(figure).into(),
        note: canary.note(),
    })
}

fn state(Description { response, behind_entries, clock }: &Description) -> ReportedState {
    ReportedState {
        metrics: response.metrics.clone(),
        rusd_version: response.rusd_version.clone(),
        db_size_bytes: response.held_bytes,
        db_size_in_use_bytes: response.live_bytes,
        behind_entries: *behind_entries,
        clock: *clock,
    }
}

fn encode(finding: Finding) -> pb::Finding {
    let is_critical = finding.is_critical();
    let steps = finding.next.into_iter();
    pb::Finding {
        name: finding.name.into(),
        members: finding.members,
        text: finding.text,
        next: steps
            .map(|step| pb::Step { on: step.on.unwrap_or_default(), command: step.command })
            .collect(),
        is_critical,
    }
}
