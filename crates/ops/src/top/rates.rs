//! Computes rates from two samples, as table rows. The field names are the schema of `-w json` and
//! must not change.

use super::observer::{MemberSample, Observation};
use super::parse_choice;
use rusd_client::pb::inspect::{self, ClientsResponse, PrefixesResponse};
use rusd_ctl::client::HttpResponse;
use rusd_ctl::exit::Outcome;
use rusd_gocompat::quote;
use serde::{Serialize, Serializer};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

/// Deeper folders get no total. This bounds the work for keys with very many slashes.
const MAX_TOTAL_DEPTH: usize = 16;

/// Sort order of prefixes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrefixOrder {
    Size,
    Growth,
    Writes,
}

impl PrefixOrder {
    pub const NAMES: [(&str, Self); 3] =
        [("size", Self::Size), ("growth", Self::Growth), ("writes", Self::Writes)];

    pub fn named(value: &str) -> Outcome<Self> {
        parse_choice("sort", value, &Self::NAMES)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Size => "size",
            Self::Growth => "growth",
            Self::Writes => "writes",
        }
    }
}

/// Sort order of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientOrder {
    Calls,
    Bytes,
    /// Bytes written only, to find the client that fills the database.
    Written,
    Watches,
    Refused,
}

impl ClientOrder {
    pub const NAMES: [(&str, Self); 5] = [
        ("calls", Self::Calls),
        ("bytes", Self::Bytes),
        ("written", Self::Written),
        ("watches", Self::Watches),
        ("refused", Self::Refused),
    ];

    pub fn named(value: &str) -> Outcome<Self> {
        parse_choice("sort-clients", value, &Self::NAMES)
    }
}

/// Everything that is displayed. Unknown values are `null`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Rates {
    pub revision: i64,
    pub members: Vec<MemberRow>,
    /// Totals for the requested prefix.
    pub keys: Option<PrefixRow>,
    /// Disjoint prefixes, and among them the totals of those that were divided.
    #[serde(flatten, serialize_with = "serialize_apart")]
    pub prefixes: Vec<PrefixRow>,
    pub clients: Vec<ClientRow>,
    /// The newest first.
    pub slow_calls: Vec<SlowRow>,
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct MemberRow {
    pub name: String,
    /// In hex, as commands accept it.
    pub id: String,
    /// `leader`, `follower`, `learner` or `down`.
    pub role: &'static str,
    /// Why it is down.
    pub error: Option<String>,
    /// Committed entries that it has not applied.
    pub behind_entries: u64,
    /// Round-trip time of the Status RPC.
    pub answer_millis: f64,
    /// Mean WAL fsync latency.
    pub sync_millis: Option<f64>,
    pub calls_per_second: Option<f64>,
    pub size_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct PrefixRow {
    /// Non-printable bytes are escaped.
    pub prefix: String,
    #[serde(skip)]
    pub name: Vec<u8>,
    /// Whether this is a single key.
    pub is_key: bool,
    /// Whether this is the sum of other rows.
    #[serde(skip)]
    pub is_total: bool,
    pub keys: u64,
    pub bytes: u64,
    pub revisions: u64,
    /// Bytes of all these revisions: the space the prefix uses until the next compaction.
    pub history: u64,
    pub history_growth_per_second: Option<f64>,
    pub changes_per_second: Option<f64>,
    /// Unknown for a total, because one watcher may count in several of its parts.
    pub watchers: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ClientRow {
    /// Its address, or `other` for all clients not tracked individually.
    pub client: String,
    pub user: String,
    pub calls_per_second: Option<f64>,
    pub writes_per_second: Option<f64>,
    pub written_bytes_per_second: Option<f64>,
    pub sent_bytes_per_second: Option<f64>,
    pub watchers: u64,
    /// Cumulative.
    pub written_bytes: u64,
    /// Cumulative.
    pub late_events: u64,
    /// Requests rejected by a limit.
    pub refused_per_second: Option<f64>,
    /// Cumulative.
    pub refused: u64,
    /// Its most frequent requests under the selected prefix, such as `Put /config/*`.
    pub asks_for: Vec<String>,
    /// Whether any of those requests may write.
    #[serde(skip)]
    pub writes_here: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct SlowRow {
    pub seconds_ago: u64,
    pub took_millis: u64,
    pub client: String,
    pub member: String,
    pub method: String,
    pub content: String,
    pub code: String,
    pub request_bytes: u64,
}

impl Rates {
    /// Rates are `None` without an earlier sample.
    pub fn between(
        before: Option<&Observation>,
        now: &Observation,
        order: (PrefixOrder, ClientOrder),
    ) -> Self {
        let seconds = before.map_or(0.0, |before| now.at.duration_since(before.at).as_secs_f64());
        let earlier =
            |id| before.and_then(|before| before.members.iter().find(|seen| seen.member.id == id));
        let committed = now
            .members
            .iter()
            .filter_map(|seen| seen.status.as_ref())
            .map(|status| status.raft_index)
            .max()
            .unwrap_or_default();
        let mut rates = Self {
            members: now
                .members
                .iter()
                .map(|seen| member(earlier(seen.member.id), seen, committed, seconds))
                .collect(),
            clients: clients(before, now, seconds),
            slow_calls: now.members.iter().flat_map(slow).collect(),
            notes: now.notes.clone(),
            ..Self::default()
        };
        match &now.prefixes {
            Ok(prefixes) => {
                let was = before.and_then(|before| before.prefixes.as_ref().ok());
                let known: HashMap<(&[u8], bool), u64> = was
                    .into_iter()
                    .flat_map(all)
                    .map(|part| ((&part.name[..], part.is_key), part.history_bytes))
                    .collect();
                let row = |part: &inspect::Prefix| {
                    let was = known.get(&(&part.name[..], part.is_key)).copied();
                    prefix(part, was, prefixes.lately_millis, seconds)
                };
                rates.revision = prefixes.revision;
                rates.keys = prefixes.whole.as_ref().map(row);
                let parts: Vec<_> = prefixes.parts.iter().map(row).collect();
                // The sort is stable, so a total stays above a part with the same figure.
                rates.prefixes = [totals(&parts), parts].concat();
            }
            Err(why) => rates.notes.push(format!("Prefixes unavailable: {why}.")),
        }
        rates.slow_calls.sort_by_key(|call| call.seconds_ago);
        rates.sort(order);
        rates
    }

    /// Sorts in descending order.
    pub fn sort(&mut self, (prefixes, clients): (PrefixOrder, ClientOrder)) {
        let descending = |figure: Option<f64>| Reverse(figure.unwrap_or_default() as i64);
        self.prefixes.sort_by_key(|row| match prefixes {
            PrefixOrder::Size => {
                (Reverse(i64::try_from(row.history).unwrap_or(i64::MAX)), Reverse(0))
            }
            PrefixOrder::Growth => {
                (descending(row.history_growth_per_second), Reverse(row.history))
            }
            PrefixOrder::Writes => (
                descending(row.changes_per_second.map(|changes| changes * 100.0)),
                Reverse(row.history),
            ),
        });
        self.clients.sort_by_key(|row| match clients {
            ClientOrder::Calls => {
                (descending(row.calls_per_second.map(|calls| calls * 100.0)), Reverse(row.watchers))
            }
            ClientOrder::Bytes => {
                let bytes = row.written_bytes_per_second.unwrap_or_default()
                    + row.sent_bytes_per_second.unwrap_or_default();
                (descending(Some(bytes)), Reverse(row.watchers))
            }
            // Break ties by the total: the client that filled the database may have stopped.
            ClientOrder::Written => {
                (descending(row.written_bytes_per_second), Reverse(row.written_bytes))
            }
            ClientOrder::Watches => {
                (Reverse(i64::try_from(row.watchers).unwrap_or(i64::MAX)), Reverse(0))
            }
            ClientOrder::Refused => (
                descending(row.refused_per_second.map(|calls| calls * 100.0)),
                Reverse(row.refused),
            ),
        });
        if clients == ClientOrder::Written {
            // Clients that write under the selected prefix come first.
            self.clients.sort_by_key(|row| !row.writes_here);
        }
    }
}

/// Sums the rows below each folder that has several, such as that of a large tenant. A folder is
/// left out if the one above it, or the whole table, has the same rows.
fn totals(rows: &[PrefixRow]) -> Vec<PrefixRow> {
    let mut folders: BTreeMap<&[u8], Vec<&PrefixRow>> = BTreeMap::new();
    for row in rows {
        // The slash that begins a key names no folder.
        let ends = (1..row.name.len()).filter(|at| row.name[*at] == b'/');
        for end in ends.take(MAX_TOTAL_DEPTH) {
            folders.entry(&row.name[..=end]).or_default().push(row);
        }
    }
    let mut totals = Vec::new();
    let mut previous: Option<(&[u8], usize)> = None;
    for (name, parts) in folders {
        let is_repeated =
            previous.is_some_and(|(above, count)| name.starts_with(above) && count == parts.len());
        previous = Some((name, parts.len()));
        if is_repeated || parts.len() == 1 || parts.len() == rows.len() {
            continue;
        }
        let sum = |figure: fn(&PrefixRow) -> u64| {
            parts.iter().map(|part| figure(part)).fold(0, u64::saturating_add)
        };
        let sum_rates = |figure: fn(&PrefixRow) -> Option<f64>| {
            parts.iter().map(|part| figure(part)).sum::<Option<f64>>().map(rounded)
        };
        totals.push(PrefixRow {
            prefix: printable(name),
            name: name.to_vec(),
            is_key: false,
            is_total: true,
            keys: sum(|part| part.keys),
            bytes: sum(|part| part.bytes),
            revisions: sum(|part| part.revisions),
            history: sum(|part| part.history),
            history_growth_per_second: sum_rates(|part| part.history_growth_per_second),
            changes_per_second: sum_rates(|part| part.changes_per_second),
            watchers: None,
        });
    }
    totals
}

/// Writes the fields `prefixes` and `totals`, so that a script can add up the former.
fn serialize_apart<S: Serializer>(rows: &[PrefixRow], serializer: S) -> Result<S::Ok, S::Error> {
    let (totals, prefixes): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.is_total);
    serializer.collect_map([("prefixes", prefixes), ("totals", totals)])
}

fn all(prefixes: &PrefixesResponse) -> impl Iterator<Item = &inspect::Prefix> {
    prefixes.whole.iter().chain(&prefixes.parts)
}

/// Rounds to two decimals, so that scripts need not.
fn rate(more: f64, seconds: f64) -> Option<f64> {
    (seconds > 0.0).then(|| rounded(more / seconds))
}

fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

fn member(
    before: Option<&MemberSample>,
    now: &MemberSample,
    committed: u64,
    seconds: f64,
) -> MemberRow {
    let listed = &now.member;
    let name = if listed.name.is_empty() {
        listed.client_ur_ls.first().or(listed.peer_ur_ls.first())
    } else {
        Some(&listed.name)
    };
    let row = MemberRow {
        name: name.cloned().unwrap_or_default(),
        id: format!("{:x}", listed.id),
        ..MemberRow::default()
    };
    let Some(status) = &now.status else {
        return MemberRow { role: "down", error: now.error.clone(), ..row };
    };
    let grown = |family: &str| {
        let more = total(&now.page, family)? - total(&before?.page, family)?;
        // Counters reset when a member restarts.
        (more >= 0.0).then_some(more)
    };
    let synced = grown("etcd_disk_wal_fsync_duration_seconds_sum")
        .zip(grown("etcd_disk_wal_fsync_duration_seconds_count"));
    MemberRow {
        role: match () {
            () if status.is_learner => rusd_health::Member::own_role(&now.page, true).name(),
            () if status.leader == listed.id => "leader",
            () => "follower",
        },
        behind_entries: committed.saturating_sub(status.raft_applied_index),
        answer_millis: rounded(now.latency.as_secs_f64() * 1000.0),
        sync_millis: synced
            .filter(|(_, count)| *count > 0.0)
            .map(|(sum, count)| rounded(sum / count * 1000.0)),
        calls_per_second: grown("grpc_server_started_total").and_then(|more| rate(more, seconds)),
        size_bytes: u64::try_from(status.db_size).unwrap_or_default(),
        ..row
    }
}

/// Sums all series of a metric family; `None` if there is none.
fn total(page: &HttpResponse, family: &str) -> Option<f64> {
    let series = page
        .text
        .lines()
        .filter_map(|line| line.strip_prefix(family))
        .filter(|rest| rest.starts_with(['{', ' ']));
    series
        .filter_map(|rest| rest.rsplit_once(' ')?.1.parse::<f64>().ok())
        .reduce(|sum, value| sum + value)
}

/// Escapes non-printable bytes.
fn printable(name: &[u8]) -> String {
    let quoted = quote(name);
    quoted[1..quoted.len() - 1].to_owned()
}

fn prefix(part: &inspect::Prefix, was: Option<u64>, window_millis: u64, seconds: f64) -> PrefixRow {
    PrefixRow {
        prefix: printable(&part.name),
        name: part.name.clone(),
        is_key: part.is_key,
        keys: part.keys,
        bytes: part.bytes,
        revisions: part.revisions,
        history: part.history_bytes,
        history_growth_per_second: was
            .and_then(|was| rate(part.history_bytes as f64 - was as f64, seconds)),
        changes_per_second: rate(part.changes as f64, window_millis as f64 / 1000.0),
        watchers: Some(part.watchers),
        is_total: false,
    }
}

#[derive(Clone, Copy, Default)]
struct Counters {
    calls: u64,
    writes: u64,
    written_bytes: u64,
    sent_bytes: u64,
    watchers: u64,
    late_events: u64,
    refused: u64,
}

/// Sums each client's counters across members.
fn sums<'a>(
    responses: impl Iterator<Item = &'a ClientsResponse>,
) -> HashMap<(&'a str, &'a str), Counters> {
    let mut sums: HashMap<(&str, &str), Counters> = HashMap::new();
    for client in responses.flat_map(|response| &response.clients) {
        let sum = sums.entry((&client.host[..], &client.user[..])).or_default();
        sum.calls += client.calls;
        sum.writes += client.writes;
        sum.written_bytes += client.written_bytes;
        sum.sent_bytes += client.sent_bytes;
        sum.watchers += client.watchers;
        sum.late_events += client.late_events;
        sum.refused += client.refused;
    }
    sums
}

fn clients(before: Option<&Observation>, now: &Observation, seconds: f64) -> Vec<ClientRow> {
    let earlier = |seen: &MemberSample| {
        before?.members.iter().find(|was| was.member.id == seen.member.id)?.clients.as_ref()
    };
    // A member without an earlier sample contributes no delta.
    let was = sums(now.members.iter().filter_map(|seen| earlier(seen).or(seen.clients.as_ref())));
    let mut asks: HashMap<(&str, &str), Vec<&inspect::Ask>> = HashMap::new();
    for client in now
        .members
        .iter()
        .filter_map(|seen| seen.clients.as_ref())
        .flat_map(|response| &response.clients)
    {
        let known = asks.entry((&client.host, &client.user)).or_default();
        known.extend(client.asks.iter().filter(|ask| !known.contains(ask)).collect::<Vec<_>>());
        known.sort_by_key(|ask| !ask.may_write);
    }
    let rows = sums(now.members.iter().filter_map(|seen| seen.clients.as_ref())).into_iter().map(
        |((host, user), counters)| {
            let was = was.get(&(host, user)).copied().unwrap_or_default();
            let grown = |now: u64, was: u64| rate(now.saturating_sub(was) as f64, seconds);
            let asks = asks.get(&(host, user)).map_or(&[][..], Vec::as_slice);
            ClientRow {
                client: if host.is_empty() { "other".into() } else { host.to_owned() },
                user: user.to_owned(),
                calls_per_second: grown(counters.calls, was.calls),
                writes_per_second: grown(counters.writes, was.writes),
                written_bytes_per_second: grown(counters.written_bytes, was.written_bytes),
                sent_bytes_per_second: grown(counters.sent_bytes, was.sent_bytes),
                watchers: counters.watchers,
                written_bytes: counters.written_bytes,
                late_events: counters.late_events,
                refused_per_second: grown(counters.refused, was.refused),
                refused: counters.refused,
                asks_for: asks
                    .iter()
                    .map(|ask| format!("{} {}*", ask.method, printable(&ask.prefix)))
                    .collect(),
                writes_here: asks.iter().any(|ask| ask.may_write),
            }
        },
    );
    rows.collect()
}

fn slow(seen: &MemberSample) -> impl Iterator<Item = SlowRow> {
    seen.clients.iter().flat_map(|response| &response.slow).map(move |call| SlowRow {
        seconds_ago: call.ago_millis / 1000,
        took_millis: call.took_millis,
        client: call.client.clone(),
        member: seen.member.name.clone(),
        method: call.method.rsplit('/').next().unwrap_or_default().to_owned(),
        content: call.content.clone(),
        code: call.code.clone(),
        request_bytes: call.request_bytes,
    })
}

#[test]
fn writers_sort_before_readers() {
    let client = |name: &str, written: f64, sent: f64, written_bytes| ClientRow {
        client: name.into(),
        written_bytes_per_second: Some(written),
        sent_bytes_per_second: Some(sent),
        written_bytes,
        ..ClientRow::default()
    };
    let clients = vec![
        client("reads", 0.0, 1e9, 7),
        client("wrote", 0.0, 0.0, 1 << 30),
        client("writes", 100.0, 0.0, 200),
    ];
    let mut rates = Rates { clients, ..Rates::default() };
    for (order, names) in [
        (ClientOrder::Written, ["writes", "wrote", "reads"]),
        (ClientOrder::Bytes, ["reads", "writes", "wrote"]),
    ] {
        rates.sort((PrefixOrder::Size, order));
        assert_eq!(rates.clients.iter().map(|row| &row.client[..]).collect::<Vec<_>>(), names);
    }
}
