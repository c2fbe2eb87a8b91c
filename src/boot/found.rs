//! An empty member founds a cluster with the others, unless one of them has data. The rule is
//! `rusd_network::membership::begin`; this asks the founders, and measures the time.
//!
//! While it waits, the cluster may run already, and it has promised nothing yet (`anew.rs`).

use super::patience::Patience;
use crate::identity::{self, remote};
use crate::server::Server;
use crate::server::consensus::reach;
use rusd_network::Links;
use rusd_network::membership::{Begin, Expulsion, Founder, Waited, begin};
use rusd_network::timeouts::{FOUNDER_STARTING, SOLE_START};
use rusd_transport::port_is_open;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Pause between two looks at the other founders.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Founds the cluster, unless another founder has data. `patience` logs what this member waits for.
pub async fn found(server: Arc<Server>, founders: Vec<identity::Founder>, patience: Arc<Patience>) {
    let founders: BTreeMap<u64, Vec<String>> = founders.into_iter().map(|founder| (founder.id, founder.peer_urls)).collect();
    let others: Vec<u64> = founders.keys().copied().filter(|id| *id != server.identity.member_id).collect();
    if others.is_empty() {
        tokio::time::sleep(SOLE_START).await;
    }
    let first = decide(&server, &others, &patience).await;
    patience.founding(None);
    if let Some(first) = first.filter(|_| !server.consensus.links().expelled.is_set())
        && let Err(error) = server.consensus.initialize(founders, first).await
    {
        tracing::error!(%error, "the cluster can't be founded");
    }
}

/// Waits until it is clear what to do. Returns `None` if this member founds nothing, and else
/// whether it goes first.
async fn decide(server: &Server, others: &[u64], patience: &Patience) -> Option<bool> {
    let (links, presence, began) = (server.consensus.links(), server.members.presence(), Instant::now());
    let me = server.identity.member_id;
    loop {
        let founder = |id: u64| match presence.seen(id) {
            Some(seen) => Founder::Accepts(seen.origin),
            None if links.rejections.borrow().verdict_of(id).is_some() => Founder::Rejects,
            None => Founder::Absent,
        };
        let founders = || others.iter().map(|id| (*id, founder(*id))).collect::<Vec<_>>();
        let mut decision = begin(me, &founders(), if server.config.is_orchestrated { Waited::ForAll } else { Waited::NotYet });
        if let Begin::Wait(missing) = &decision
            && !missing.is_empty()
            && !server.config.is_orchestrated
            && began.elapsed() >= links.timeouts.round_trip.max(Duration::from_secs(2))
            && (began.elapsed() >= FOUNDER_STARTING || !any_starts(links, missing).await)
        {
            tracing::info!(missing = list(server, missing), "founding the cluster without members that can't be reached");
            decision = begin(me, &founders(), Waited::Enough);
        }
        patience.founding(match decision {
            Begin::Found { first } => return Some(first),
            Begin::Follow(from, origin) => {
                server.roster.belong_to(origin);
                tracing::info!(from = format!("{from:x}"), "another founder brings data; this empty member takes them from there");
                return None;
            }
            Begin::Exit(other) => {
                links.expelled.set(Expulsion::NotAFounder(other));
                return None;
            }
            Begin::Conflict(ids) => Some(format!(
                "these founders bring different data, so they can't form a cluster: {}. Stop all that shouldn't count",
                list(server, &ids)
            )),
            // A missing majority is logged elsewhere.
            Begin::Wait(ids) if ids.is_empty() => None,
            Begin::Wait(ids) if server.config.is_orchestrated => {
                Some(format!("waiting for all founders, since one that is absent may have the cluster's data: {}", list(server, &ids)))
            }
            Begin::Wait(ids) => Some(format!(
                "waiting for founders that have opened their peer port and say nothing yet: {}. One may be reading a backup",
                list(server, &ids)
            )),
        });
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn list(server: &Server, members: &[u64]) -> String {
    members.iter().map(|id| format!("{} ({id:x})", reach::name(server, *id))).collect::<Vec<_>>().join(", ")
}

/// Whether one of these members has opened its port, and neither answers nor refuses. So it is with
/// a process that is still opening its store.
async fn any_starts(links: &Links, missing: &[u64]) -> bool {
    let each = missing.iter().map(|id| async {
        let (urls, timeouts) = (links.table.to_dial(*id), links.timeouts);
        port_is_open(&urls, timeouts.election).await && remote::says_nothing(&links.dialer, &urls, timeouts.round_trip).await
    });
    futures::future::join_all(each).await.contains(&true)
}
