//! The Inspect service, a rusd extension: space usage, client activity and recent metrics, for
//! `rusd top` and the web UI. Key search is in `search.rs`.

mod findings;

use super::recipe::prefix_range;
use super::{Api, blocking_read, search, unpack};
use crate::metrics::recent;
use pb::inspect_server::Inspect;
use rusd_api::inspect as pb;
use rusd_config::names::alarm_name;
use rusd_server::overview;
use rusd_server::prefix_stats::{self, PartitionStats};
use rusd_server::requests::quota;
use rusd_storage::command::state::AlarmMember;
use rusd_storage::command::{MemberRecord, MemberRole};
use rusd_transport::Address;
use rusd_watch::client_stats::{Client, ClientCounter, RequestGroup};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl Inspect for Api {
    async fn prefixes(
        &self,
        request: Request<pb::PrefixesRequest>,
    ) -> Result<Response<pb::PrefixesResponse>, Status> {
        let (credentials, pb::PrefixesRequest { prefix }) = unpack(request);
        // Require read permission for the whole prefix, so that counts of hidden keys do not leak.
        let (key, end) = prefix_range(&prefix);
        let permit = self.access.read_keys(&credentials, &[(&key, &end)]).await?;
        let (server, hub) = (self.server.clone(), self.hub.clone());
        let stats =
            blocking_read(&self.budgets, move || Ok(prefix_stats::collect(&server, &hub, &prefix)))
                .await?;
        self.access.confirm(permit)?;
        Ok(Response::new(pb::PrefixesResponse {
            revision: stats.revision,
            whole: Some(encode_prefix(stats.whole)),
            parts: stats.parts.into_iter().map(encode_prefix).collect(),
            lately_millis: millis(stats.window),
        }))
    }

    async fn clients(
        &self,
        request: Request<pb::ClientsRequest>,
    ) -> Result<Response<pb::ClientsResponse>, Status> {
        let (credentials, pb::ClientsRequest { prefix }) = unpack(request);
        self.access.require_root(&credentials).await?;
        let ask = |RequestGroup { method, prefix, may_write }| pb::Ask {
            method: method.into(),
            prefix: prefix.into(),
            may_write,
        };
        let callers = &self.metrics.callers;
        let mut watchers: HashMap<*const Client, u64> = HashMap::new();
        // Hold the clients until their pointers have been compared, so that no address is reused.
        let watching = self.hub.watchers_by_client();
        for (client, count) in &watching {
            *watchers.entry(Arc::as_ptr(client)).or_default() += *count as u64;
        }
        let client = |client: Arc<Client>| pb::Client {
            host: client.host.clone(),
            user: client.user.clone(),
            calls: client.counter(ClientCounter::Calls),
            writes: client.counter(ClientCounter::Writes),
            written_bytes: client.counter(ClientCounter::WrittenBytes),
            sent_bytes: client.counter(ClientCounter::SentBytes),
            watchers: watchers.get(&Arc::as_ptr(&client)).copied().unwrap_or_default(),
            late_events: client.counter(ClientCounter::LateEvents),
            refused: client.counter(ClientCounter::Refused),
            asks: client.samples.within(&prefix).into_iter().map(ask).collect(),
        };
        let slow = callers.slow.all().into_iter().map(|call| pb::SlowCall {
            ago_millis: millis(call.at.elapsed()),
            took_millis: millis(call.latency),
            client: call.client,
            method: call.method,
            content: call.content,
            code: call.code,
            request_bytes: call.request_bytes,
        });
        let clients = callers
            .all()
            .into_iter()
            .map(client)
            .filter(|client| client.calls + client.watchers > 0)
            .collect();
        let expiring = self.server.certificates.expiring_clients().map(|(client, left_secs)| {
            let host = match client.address {
                Address::Tcp(address) => address.ip().to_canonical().to_string(),
                Address::Unix => "localhost".into(),
            };
            pb::ClientCertificate { subject: client.certificate.subject(), host, left_secs }
        });
        Ok(Response::new(pb::ClientsResponse {
            clients,
            slow: slow.collect(),
            expiring_certificates: expiring.collect(),
        }))
    }

    async fn recent(
        &self,
        request: Request<pb::RecentRequest>,
    ) -> Result<Response<pb::RecentResponse>, Status> {
        self.access.require_authenticated(&unpack(request).0).await?;
        Ok(Response::new(pb::RecentResponse {
            step_millis: millis(recent::SAMPLE_INTERVAL),
            samples: self.metrics.recent.samples(),
        }))
    }

    async fn overview(
        &self,
        request: Request<pb::OverviewRequest>,
    ) -> Result<Response<pb::OverviewResponse>, Status> {
        self.access.require_authenticated(&unpack(request).0).await?;
        let server = &self.server;
        let (mut reports, has_quorum) =
            tokio::join!(overview::describe_members(server), findings::has_quorum(server));
        let members = server.state.members();
        let findings = findings::collect(server, &reports, has_quorum);
        let notes = findings::notes(server, &members, &reports);
        let alarms =
            quota::alarms(server).iter().map(|alarm| describe_alarm(alarm, &members)).collect();
        let member = |member: MemberRecord| {
            let figures = reports.remove(&member.id).map(|report| report.response);
            let (answers, figures) = (figures.is_some(), figures.unwrap_or_default());
            let page = rusd_health::HttpResponse { text: figures.metrics, date_secs: None };
            pb::MemberState {
                id: member.id,
                is_standby: member.role() == MemberRole::Standby,
                is_learner: !member.role().is_listed_as_voter(),
                lag_millis: rusd_health::standby_lag_secs(&page)
                    .map_or(0, |secs| (secs * 1000.0).ceil() as u64),
                name: member.name,
                client_urls: member.client_urls,
                answers,
                version: figures.rusd_version,
                applied_index: figures.applied_index,
                last_index: figures.committed_index,
                db_size: figures.held_bytes,
                db_in_use: figures.live_bytes,
                is_etcd: server.config.canary && member.id != server.identity.member_id,
            }
        };
        Ok(Response::new(pb::OverviewResponse {
            cluster_id: server.identity.cluster_id,
            member_id: server.identity.member_id,
            leader_id: server.consensus.status().leader,
            members: members.into_iter().map(member).collect(),
            alarms,
            quota_bytes: server
                .config
                .quota_bytes
                .map_or(0, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX)),
            revision: server.state.store().revision(),
            findings,
            notes,
            canary: findings::canary(server),
        }))
    }

    type SearchStream = search::SearchResponses;

    async fn search(
        &self,
        request: Request<pb::SearchRequest>,
    ) -> Result<Response<Self::SearchStream>, Status> {
        let (credentials, request) = unpack(request);
        Ok(Response::new(search::begin(self, &credentials, request).await?))
    }
}

fn describe_alarm(alarm: &AlarmMember, members: &[MemberRecord]) -> String {
    let kind = alarm_name(alarm.r#type);
    match members.iter().find(|member| member.id == alarm.member_id) {
        Some(member) if !member.name.is_empty() => format!("{kind} of member {}", member.name),
        // The members' data differs, and it is unknown which member is right.
        None if alarm.member_id == 0 => kind.into(),
        _ => format!("{kind} of member {:x}", alarm.member_id),
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn encode_prefix(PartitionStats { part, changes, watchers }: PartitionStats) -> pb::Prefix {
    pb::Prefix {
        name: part.name.into(),
        is_key: part.is_key,
        keys: part.sum.keys as u64,
        bytes: part.sum.bytes,
        revisions: part.sum.revisions,
        history_bytes: part.sum.history,
        changes,
        watchers,
    }
}
