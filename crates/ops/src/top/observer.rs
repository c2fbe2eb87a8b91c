//! Samples all members concurrently, each over its own persistent connection.

use crate::status::{Listing, MemberRole, own_urls};
use futures::future::{join_all, join3};
use rusd_client::pb::inspect::{
    ClientsRequest, ClientsResponse, Prefix, PrefixesRequest, PrefixesResponse,
};
use rusd_client::pb::sites::{DescribeRequest, DescribeResponse};
use rusd_client::pb::{Member, StatusResponse};
use rusd_ctl::client::{
    Client, Deadline, HttpResponse, PERMISSION_DENIED, RpcError, http_get, member_client, method,
    quiet_client, unreachable,
};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::settings::Settings;
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Code;

/// Per-member timeout, unless `--command-timeout` is set.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// One sample of one member.
pub struct MemberSample {
    pub member: Member,
    /// `None` if it is unreachable; `error` then has the reason.
    pub status: Option<StatusResponse>,
    pub error: Option<String>,
    /// Round-trip time of the Status RPC.
    pub latency: Duration,
    pub page: HttpResponse,
    /// `None` if the member is not rusd, or the user lacks permission.
    pub clients: Option<ClientsResponse>,
    /// Likewise.
    prefixes: Option<PrefixesResponse>,
}

impl MemberSample {
    fn down(member: &Member, why: String) -> Self {
        Self {
            member: member.clone(),
            status: None,
            error: Some(why),
            latency: Duration::ZERO,
            page: HttpResponse::default(),
            clients: None,
            prefixes: None,
        }
    }
}

/// One sample of the whole cluster.
pub struct Observation {
    pub at: Instant,
    pub members: Vec<MemberSample>,
    /// Prefix statistics with the watchers of all members, or why they are unavailable.
    pub prefixes: Result<PrefixesResponse, String>,
    pub notes: Vec<String>,
}

/// Polls the members.
pub struct Observer {
    settings: Settings,
    request_timeout: Duration,
    /// For requests that any member can serve.
    any: Client,
    listing: Listing,
    clients: HashMap<u64, Client>,
    /// The given endpoints that have not responded yet.
    unidentified: Vec<String>,
}

impl Observer {
    pub async fn new(settings: Settings, has_timeout_flag: bool) -> Outcome<Self> {
        let any = quiet_client(&settings).await?;
        let request_timeout =
            if has_timeout_flag { settings.command_timeout } else { REQUEST_TIMEOUT };
        let unidentified = settings.endpoints.clone();
        let mut observer = Self {
            settings,
            request_timeout,
            any,
            listing: Listing::default(),
            clients: HashMap::new(),
            unidentified,
        };
        // Advertised URLs may not resolve from here, so prefer the given endpoints.
        observer.identify().await;
        Ok(observer)
    }

    async fn identify(&mut self) {
        let known = join_all(self.unidentified.iter().map(|endpoint| self.known(endpoint))).await;
        let mut is_unknown = known.iter().map(Option::is_none);
        self.unidentified.retain(|_| is_unknown.next() == Some(true));
        self.clients.extend(known.into_iter().flatten());
    }

    /// Whether this is a canary without a known endpoint. It publishes a name, but no client URL.
    fn is_hidden(&self, member: &Member) -> bool {
        self.listing.role(member) == MemberRole::Learner
            && !member.name.is_empty()
            && member.client_ur_ls.is_empty()
            && !self.clients.contains_key(&member.id)
    }

    fn deadline(&self) -> Deadline {
        Some(Instant::now() + self.request_timeout)
    }

    /// Identifies the member behind an endpoint.
    async fn known(&self, endpoint: &str) -> Option<(u64, Client)> {
        let client = member_client(&self.settings, &[endpoint.to_owned()]).await.ok()?;
        let id = client.status(self.deadline()).await.ok()?.header?.member_id;
        Some((id, client))
    }

    /// Fetches the member list, the statistics of `prefix`, and each member's load.
    ///
    /// # Errors
    /// No member has ever responded, or authentication failed.
    pub async fn observe(&mut self, prefix: &[u8]) -> Outcome<Observation> {
        match Listing::of(&self.any, false, self.deadline()).await {
            Ok(listing) => self.listing = listing,
            // Keep using the last known member list.
            Err(failure) if self.listing.members.is_empty() && failure.is_timeout => {
                return fail(FAILED, unreachable("list the members", &self.settings, &failure));
            }
            Err(failure) if self.listing.members.is_empty() => return Err(failure.into()),
            Err(_) => {}
        }
        if self.listing.members.iter().any(|member| self.is_hidden(member)) {
            self.identify().await;
        }
        let (hidden, listed): (Vec<_>, Vec<_>) =
            self.listing.members.iter().partition(|member| self.is_hidden(member));
        let seen = join_all(listed.into_iter().map(|member| self.sample(member, prefix))).await;
        let (mut members, mut refusal) = (Vec::new(), None);
        for (seen, client, why) in seen {
            match client {
                Some(client) => drop(self.clients.insert(seen.member.id, client)),
                None if seen.member.client_ur_ls.is_empty() => {}
                None => drop(self.clients.remove(&seen.member.id)),
            }
            members.push(seen);
            refusal = refusal.or(why);
        }
        self.hide_outsiders(&mut members).await;
        let is_partial = members.iter().any(|sample| sample.clients.is_some());
        let scope = if is_partial { " for some members" } else { "" };
        let mut notes: Vec<String> = refusal
            .map(|why| format!("Clients and slow requests unavailable{scope}: {why}."))
            .into_iter()
            .collect();
        for Member { name, .. } in hidden {
            notes.push(format!("Canary {name} is not shown: add its client URL to --endpoints."));
        }
        let responses: Vec<_> = members.iter().filter_map(|one| one.prefixes.as_ref()).collect();
        let prefixes = match with_all_watchers(&responses) {
            Some(prefixes) => Ok(prefixes),
            None => self.prefixes(&self.any, prefix).await,
        };
        for sample in members.iter().filter(|one| prefixes.is_ok() && one.prefixes.is_none()) {
            // A learner serves no watches.
            if sample.status.as_ref().is_some_and(|status| !status.is_learner) {
                notes.push(format!("Watchers on {} are not counted.", sample.member.name));
            }
        }
        Ok(Observation {
            at: Instant::now(),
            members,
            prefixes: prefixes.map_err(|failure| describe_prefix_error(&failure)),
            notes,
        })
    }

    /// A listed member may serve another incarnation by now, whose load is not this cluster's. The
    /// members then name different leaders, so they are asked only in that case.
    async fn hide_outsiders(&self, samples: &mut [MemberSample]) {
        let leaders = samples.iter().filter_map(|it| Some(it.status.as_ref()?.leader));
        if HashSet::<u64>::from_iter(leaders).len() < 2 {
            return;
        }
        let incarnation = async |client: Option<&Client>| {
            let own =
                client?.call(method::DESCRIBE_SITES, DescribeRequest::default(), self.deadline());
            own.await.ok().map(|it: DescribeResponse| it.incarnation).filter(|id| *id != 0)
        };
        let Some(home) = incarnation(Some(&self.any)).await else { return };
        let theirs = samples.iter().map(|it| incarnation(self.clients.get(&it.member.id)));
        for (theirs, sample) in join_all(theirs).await.into_iter().zip(samples) {
            if theirs.is_some_and(|theirs| theirs != home) {
                *sample = MemberSample::down(&sample.member, "it is in another incarnation".into());
            }
        }
    }

    /// Samples a member. Also returns its client for reuse, and why client statistics are
    /// unavailable.
    async fn sample(
        &self,
        member: &Member,
        prefix: &[u8],
    ) -> (MemberSample, Option<Client>, Option<String>) {
        let down = |why| MemberSample::down(member, why);
        let client = match self.client(member).await {
            Ok(client) => client,
            Err(why) => return (down(why), None, None),
        };
        let begun = Instant::now();
        let status = match client.status(self.deadline()).await {
            Ok(status) => status,
            Err(failure) => return (down(failure.reason()), None, None),
        };
        let latency = begun.elapsed();
        let reading = async { http_get(&mut client.dial_http().await?, "/metrics").await };
        let request = client.call::<_, ClientsResponse>(
            method::CLIENTS,
            ClientsRequest { prefix: prefix.to_vec() },
            self.deadline(),
        );
        let (read, clients, prefixes) =
            join3(timeout(self.request_timeout, reading), request, self.prefixes(&client, prefix))
                .await;
        let (clients, refusal) = match clients {
            Ok(clients) => (Some(clients), None),
            Err(failure) => (None, Some(describe(&failure))),
        };
        let page = read.ok().and_then(Result::ok).unwrap_or_default();
        (
            MemberSample {
                member: member.clone(),
                status: Some(status),
                error: None,
                latency,
                page,
                clients,
                prefixes: prefixes.ok(),
            },
            Some(client),
            refusal,
        )
    }

    async fn prefixes(&self, client: &Client, prefix: &[u8]) -> Result<PrefixesResponse, RpcError> {
        let request = PrefixesRequest { prefix: prefix.to_vec() };
        client.call(method::PREFIXES, request, self.deadline()).await
    }

    async fn client(&self, member: &Member) -> Result<Client, String> {
        if let Some(client) = self.clients.get(&member.id) {
            return Ok(client.clone());
        }
        if member.client_ur_ls.is_empty() {
            let is_new = member.name.is_empty();
            return Err(if is_new { "added but never started" } else { "no client URL" }.into());
        }
        member_client(&self.settings, &own_urls(member, &self.listing.members))
            .await
            .map_err(|failure| failure.reason())
    }
}

/// Returns the most recent of the members' statistics, with the watchers of all.
fn with_all_watchers(responses: &[&PrefixesResponse]) -> Option<PrefixesResponse> {
    let mut merged = (*responses.iter().max_by_key(|response| response.revision)?).clone();
    if let Some(whole) = &mut merged.whole {
        let each = responses.iter().filter_map(|response| Some(response.whole.as_ref()?.watchers));
        whole.watchers = each.fold(0, u64::saturating_add);
    }
    for part in &mut merged.parts {
        let each = responses.iter().map(|response| watchers_of(part, &response.parts));
        part.watchers = each.fold(0, u64::saturating_add);
    }
    Some(merged)
}

/// One member's watchers of a part. A member at another revision may have divided the keys
/// differently; the most watched of its overlapping parts then stands in.
fn watchers_of(wanted: &Prefix, parts: &[Prefix]) -> u64 {
    let contains =
        |outer: &Prefix, inner: &Prefix| !outer.is_key && inner.name.starts_with(&outer.name);
    let overlaps = |part: &&Prefix| {
        part.name == wanted.name || contains(part, wanted) || contains(wanted, part)
    };
    parts.iter().filter(overlaps).map(|part| part.watchers).max().unwrap_or_default()
}

/// Explains why statistics are unavailable.
fn describe(failure: &RpcError) -> String {
    match &failure.text {
        text if failure.code == Code::Unimplemented || text.contains("unknown service") => {
            "not supported by etcd members".into()
        }
        _ => failure.reason(),
    }
}

/// Explains why prefix statistics are unavailable. The user may still have access to a narrower
/// prefix.
fn describe_prefix_error(failure: &RpcError) -> String {
    let advice = if failure.is(PERMISSION_DENIED) {
        "; run `rusd top PREFIX` with a prefix that you can read"
    } else {
        ""
    };
    format!("{}{advice}", describe(failure))
}
