//! Metrics of single clients. Each family has few series, and one for all the rest.
//!
//! Whoever reaches the page may read it, also without a password. So it names users only with
//! `--metrics=extensive`; otherwise the label is empty, which to Prometheus means that there is
//! none, and the users of an address count together.

use super::Sources;
use super::page::Page;
use crate::callers::{Callers, Client, Cost, LISTED_MAX, OTHER};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

pub(super) fn read(page: &mut Page, sources: &Sources<'_>, callers: &Callers) {
    let names_users = sources.server.config.extensive_metrics;
    for (name, help, cost) in [
        ("rusd_client_writes_total", "Puts, deletes and transactions of the clients that send most of them.", Cost::Writes),
        ("rusd_client_written_bytes_total", "Bytes of such requests, by the clients that send most.", Cost::WrittenBytes),
        ("rusd_client_calls_total", "Requests and streams of the clients that begin most of them.", Cost::Calls),
        ("rusd_client_sent_bytes_total", "Bytes of answers and events, by the clients that get most.", Cost::SentBytes),
        ("rusd_client_refused_total", "Calls that a limit has refused, by the clients that have most of them.", Cost::Refused),
        (
            "rusd_client_late_events_total",
            "Watch events that came more than a second late because their client was slow to take them.",
            Cost::LateEvents,
        ),
    ] {
        let (told, others) = if names_users { callers.most(cost) } else { callers.most_hosts(cost) };
        let mut family = page.counters(name, help);
        for (client, count) in &told {
            let user = if names_users { client.user.as_str() } else { "" };
            family.add(&[("client", &client.host), ("user", user)], *count);
        }
        if others > 0 {
            family.add(&[("client", OTHER), ("user", "")], others);
        }
    }
    for (name, help, streams) in [
        ("rusd_client_waiting_events", "Watch events that wait for their clients, by those for whom most do.", sources.hub.waiting()),
        ("rusd_client_watchers", "Open watches of the clients that have most.", sources.hub.watching()),
    ] {
        let (told, others) = by_client(streams, names_users);
        let mut family = page.gauges(name, help);
        for ((host, user), count) in &told {
            family.add(&[("client", host), ("user", user)], *count as f64);
        }
        if others > 0 {
            family.add(&[("client", OTHER), ("user", "")], others as f64);
        }
    }
}

/// Address and user of a client.
type Name = (String, String);

/// Puts the streams of each client together, by its host and its user.
fn by_client(streams: Vec<(Arc<Client>, usize)>, names_users: bool) -> (Vec<(Name, usize)>, usize) {
    let mut clients: HashMap<(String, String), usize> = HashMap::new();
    for (client, events) in streams {
        let user = if names_users { client.user.clone() } else { String::new() };
        *clients.entry((client.host.clone(), user)).or_default() += events;
    }
    let mut clients: Vec<_> = clients.into_iter().collect();
    clients.sort_by_key(|(_, events)| Reverse(*events));
    let others = clients.split_off(LISTED_MAX.min(clients.len())).iter().map(|(_, events)| events).sum();
    (clients, others)
}
