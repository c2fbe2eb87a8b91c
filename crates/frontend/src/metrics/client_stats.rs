//! Per-client metrics. Each family has series for the top clients, and one for all others.
//!
//! `/metrics` needs no authentication, so user names appear only with `--metrics=extensive`.
//! Otherwise the label is empty, which Prometheus treats as absent, and the users of one address
//! are summed.

use super::Sources;
use super::page::Page;
use rusd_watch::client_stats::{Client, ClientCounter, ClientStats, MAX_LISTED, OTHER};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

pub(super) fn read(page: &mut Page, sources: &Sources<'_>, callers: &ClientStats) {
    let label_users = sources.server.config.extensive_metrics;
    for (name, help, cost) in [
        (
            "rusd_client_writes_total",
            "Number of puts, deletes and transactions, for the top clients.",
            ClientCounter::Writes,
        ),
        (
            "rusd_client_written_bytes_total",
            "Bytes of write requests, for the top clients.",
            ClientCounter::WrittenBytes,
        ),
        (
            "rusd_client_calls_total",
            "Number of requests and streams started, for the top clients.",
            ClientCounter::Calls,
        ),
        (
            "rusd_client_sent_bytes_total",
            "Bytes of responses and events sent, for the top clients.",
            ClientCounter::SentBytes,
        ),
        (
            "rusd_client_refused_total",
            "Number of requests rejected by a limit, for the top clients.",
            ClientCounter::Refused,
        ),
        (
            "rusd_client_late_events_total",
            "Number of watch events delayed by more than 1 s because the client was slow to \
             read them.",
            ClientCounter::LateEvents,
        ),
    ] {
        let (top, others) =
            if label_users { callers.top_clients(cost) } else { callers.top_hosts(cost) };
        let mut family = page.counters(name, help);
        for (client, count) in &top {
            let user = if label_users { client.user.as_str() } else { "" };
            family.add(&[("client", &client.host), ("user", user)], *count);
        }
        if others > 0 {
            family.add(&[("client", OTHER), ("user", "")], others);
        }
    }
    for (name, help, streams) in [
        (
            "rusd_client_waiting_events",
            "Number of watch events queued for delivery, for the top clients.",
            sources.hub.pending_events_by_client(),
        ),
        (
            "rusd_client_watchers",
            "Number of open watches, for the top clients.",
            sources.hub.watchers_by_client(),
        ),
    ] {
        let (top, others) = by_client(streams, label_users);
        let mut family = page.gauges(name, help);
        for ((host, user), count) in &top {
            family.add(&[("client", host), ("user", user)], *count as f64);
        }
        if others > 0 {
            family.add(&[("client", OTHER), ("user", "")], others as f64);
        }
    }
}

/// Address and user of a client.
type ClientLabels = (String, String);

/// Aggregates streams by client host and user.
fn by_client(
    streams: Vec<(Arc<Client>, usize)>,
    label_users: bool,
) -> (Vec<(ClientLabels, usize)>, usize) {
    let mut clients: HashMap<(String, String), usize> = HashMap::new();
    for (client, events) in streams {
        let user = if label_users { client.user.clone() } else { String::new() };
        *clients.entry((client.host.clone(), user)).or_default() += events;
    }
    let mut clients: Vec<_> = clients.into_iter().collect();
    clients.sort_by_key(|(_, events)| Reverse(*events));
    let others =
        clients.split_off(MAX_LISTED.min(clients.len())).iter().map(|(_, events)| events).sum();
    (clients, others)
}
