//! Randomized differential tests: sends random requests in sequence, and compares responses and
//! watch events.

use crate::conformance::build::range;
use crate::conformance::call::Call;
use crate::conformance::generate::Generator;
use crate::conformance::pair::{Pair, until_etcd_survives};
use crate::conformance::recreated::Recreated;
use crate::conformance::watching::{Seen, Streams};
use rusd::pb::etcdserverpb::HashKvRequest;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// The requests sent to both servers so far.
#[derive(Default)]
struct SentRequests {
    calls: Vec<Call>,
    recreated: Recreated,
}

/// Sends one random request to both servers, and panics with the previous requests if the responses
/// differ. Returns false if the request crashed etcd: some nested transactions that rusd rejects
/// make etcd panic when it applies them. Requests that etcd is known to get wrong are skipped.
async fn step(pair: &Pair, generator: &mut Generator, sent: &mut SentRequests, call: Call) -> bool {
    if sent.recreated.misleads(pair, &call, generator.revision).await {
        return true;
    }
    let [etcd, rusd] = pair.send(&call).await;
    if pair.crashed_by(&call, &etcd).await {
        eprintln!("after {} calls etcd has died of a txn", sent.calls.len());
        return false;
    }
    if etcd != rusd {
        let before = &sent.calls[sent.calls.len().saturating_sub(12)..];
        panic!(
            "after {} calls, the last of them {before:#?}\n{call:#?}\n  etcd: {etcd:?}\n  rusd: \
             {rusd:?}",
            sent.calls.len()
        );
    }
    generator.revision = generator.revision.max(rusd.revision().unwrap_or(0));
    sent.recreated.note(&call, &rusd);
    sent.calls.push(call);
    true
}

#[tokio::test]
async fn any_request_after_any_other() {
    until_etcd_survives(compare_responses).await;
}

async fn compare_responses(seed: u64) -> bool {
    let mut generator = Generator::new(seed);
    let pair = Pair::start(&[]).await;
    let mut sent = SentRequests::default();
    for _ in 0..number("CONFORM_STEPS", 3000) {
        let call = generator.call();
        if !step(&pair, &mut generator, &mut sent, call).await {
            return false;
        }
    }
    pair.same(range("\0", "\0")).await;
    step(&pair, &mut generator, &mut sent, HashKvRequest { revision: 0 }.into()).await
}

/// Watches begin at any revision, and nothing is compacted. Each watch must see the same events in
/// the same order from both servers.
#[tokio::test]
async fn what_watchers_see() {
    until_etcd_survives(compare_events).await;
}

async fn compare_events(seed: u64) -> bool {
    let mut generator = Generator::new(seed);
    let pair = Pair::start(&[]).await;
    let mut sent = SentRequests::default();
    let mut streams = Streams::open(&pair);
    let mut watches = 0;
    let mut seen = Seen::both();
    let steps = number("CONFORM_STEPS", 1500);
    for at in 0..steps {
        // No watch is created near the end, because one that begins in the future delays progress
        // notifications until that revision comes.
        if at % 25 == 0 && at < steps - 100 {
            let create = generator.watch(1);
            streams.send(RequestUnion::CreateRequest(create)).await;
            watches += 1;
            // The watch must exist on both servers before anything else happens, so that "now" is
            // the same revision for both.
            for (stream, seen) in streams.0.iter_mut().zip(&mut seen) {
                while seen.created < watches {
                    seen.take(stream).await;
                }
            }
        }
        let call = generator.call();
        if !matches!(call, Call::Compact(_)) && !step(&pair, &mut generator, &mut sent, call).await
        {
            return false;
        }
    }
    for (stream, seen) in streams.0.iter_mut().zip(&mut seen) {
        seen.catch_up(stream, generator.revision).await;
    }
    let [etcd, rusd] = seen;
    Seen::assert_same(&etcd, &rusd);
    assert!(etcd.count() > 100, "something was seen");
    true
}
