//! Asks the members: all of them at once, each over a connection of its own that stays.

use crate::client::{Client, Failure, PERMISSION_DENIED, Page, Until, client_of, method, page};
use crate::exit::{Exit, Outcome};
use crate::log;
use crate::pb::inspect::{ClientsRequest, ClientsResponse, PrefixesRequest, PrefixesResponse};
use crate::pb::{Member, StatusResponse};
use crate::settings::Settings;
use futures::future::{join, join_all};
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Code;

/// How long a member may take, unless `--command-timeout` says otherwise.
const PATIENCE: Duration = Duration::from_secs(2);

/// What one member says.
pub struct Seen {
    pub member: Member,
    /// `None` if it doesn't answer, and then `error` says why.
    pub status: Option<StatusResponse>,
    pub error: Option<String>,
    /// How long its answer took.
    pub answered_in: Duration,
    pub page: Page,
    /// Nothing if it is no rusd, or if the user may not ask.
    pub clients: Option<ClientsResponse>,
}

/// What all of them say.
pub struct Observation {
    pub at: Instant,
    pub members: Vec<Seen>,
    /// Of one member, or why it doesn't say it.
    pub prefixes: Result<PrefixesResponse, String>,
    pub notes: Vec<String>,
}

/// Asks them again and again.
pub struct Observer {
    settings: Settings,
    patience: Duration,
    /// For what any member may answer.
    any: Client,
    members: Vec<Member>,
    clients: HashMap<u64, Client>,
}

impl Observer {
    pub async fn new(settings: Settings, is_patient: bool) -> Outcome<Self> {
        let any = client_of(&settings, &settings.endpoints, log::NOBODY).await?;
        let patience = if is_patient { settings.command_timeout } else { PATIENCE };
        let mut observer = Self { settings, patience, any, members: Vec::new(), clients: HashMap::new() };
        // Others may reach a member by a name that means nothing here, so the endpoints count more.
        let known = join_all(observer.settings.endpoints.iter().map(|endpoint| observer.known(endpoint))).await;
        observer.clients = known.into_iter().flatten().collect();
        Ok(observer)
    }

    fn until(&self) -> Until {
        Some(Instant::now() + self.patience)
    }

    /// Finds out which member is behind an endpoint.
    async fn known(&self, endpoint: &str) -> Option<(u64, Client)> {
        let client = client_of(&self.settings, &[endpoint.to_owned()], log::NOBODY).await.ok()?;
        let id = client.status(self.until()).await.ok()?.header?.member_id;
        Some((id, client))
    }

    /// Asks for the members, for what is in keys with a prefix, and for what each member does.
    ///
    /// # Errors
    /// Nobody has ever answered, or the user isn't let in.
    pub async fn observe(&mut self, prefix: &[u8]) -> Outcome<Observation> {
        match self.any.members(false, self.until()).await {
            Ok(answer) => self.members = answer.members,
            // Those that were known are looked at.
            Err(failure) if self.members.is_empty() => return Err(failure.into()),
            Err(_) => {}
        }
        let asking = PrefixesRequest { prefix: prefix.to_vec() };
        let prefixes = self.any.call::<_, PrefixesResponse>(method::PREFIXES, asking, self.until());
        let asked = join_all(self.members.iter().map(|member| self.see(member, prefix)));
        let (prefixes, seen) = join(prefixes, asked).await;
        let (mut members, mut refusal) = (Vec::new(), None);
        for (seen, client, why) in seen {
            match client {
                Some(client) => drop(self.clients.insert(seen.member.id, client)),
                None => drop(self.clients.remove(&seen.member.id)),
            }
            members.push(seen);
            refusal = refusal.or(why);
        }
        let notes = refusal.map(|why| format!("Clients and slow calls aren't shown: {why}.")).into_iter().collect();
        Ok(Observation { at: Instant::now(), members, prefixes: prefixes.map_err(|failure| denied(&failure)), notes })
    }

    /// Looks at a member. Returns its client for the next time, and why it doesn't tell of clients.
    async fn see(&self, member: &Member, prefix: &[u8]) -> (Seen, Option<Client>, Option<String>) {
        let silent = |why| Seen {
            member: member.clone(),
            status: None,
            error: Some(why),
            answered_in: Duration::ZERO,
            page: Page::default(),
            clients: None,
        };
        let client = match self.client(member).await {
            Ok(client) => client,
            Err(why) => return (silent(why), None, None),
        };
        let begun = Instant::now();
        let status = match client.status(self.until()).await {
            Ok(status) => status,
            Err(failure) => return (silent(failure.text), None, None),
        };
        let answered_in = begun.elapsed();
        let reading = async { page(&mut client.dial_http().await?, "/metrics").await };
        let asking = client.call::<_, ClientsResponse>(method::CLIENTS, ClientsRequest { prefix: prefix.to_vec() }, self.until());
        let (read, clients) = join(timeout(self.patience, reading), asking).await;
        let (clients, refusal) = match clients {
            Ok(clients) => (Some(clients), None),
            Err(failure) => (None, Some(said(&failure))),
        };
        let page = read.ok().and_then(Result::ok).unwrap_or_default();
        (Seen { member: member.clone(), status: Some(status), error: None, answered_in, page, clients }, Some(client), refusal)
    }

    async fn client(&self, member: &Member) -> Result<Client, String> {
        if let Some(client) = self.clients.get(&member.id) {
            return Ok(client.clone());
        }
        if member.client_ur_ls.is_empty() {
            return Err("it was added, and has never run".into());
        }
        client_of(&self.settings, &member.client_ur_ls, log::NOBODY).await.map_err(|exit| match exit {
            Exit::Because(_, why) | Exit::Misused(why) => why,
            Exit::Told(_) => "it can't be reached".into(),
        })
    }
}

/// Says why something isn't told.
fn said(failure: &Failure) -> String {
    match &failure.text {
        text if failure.code == Code::Unimplemented || text.contains("unknown service") => "only members of rusd tell it".into(),
        text => text.clone(),
    }
}

/// Says why no prefixes are told. Of some the user may read the keys.
fn denied(failure: &Failure) -> String {
    let advice = if failure.is(PERMISSION_DENIED) { "; `rusd top PREFIX` looks at keys that you may read" } else { "" };
    format!("{}{advice}", said(failure))
}
