//! Background load for migration and upgrade tests: clients write, watch and keep a lease alive
//! while servers are replaced, and the result is verified afterwards.

use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::*;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::values::mixed;
use rusd_testkit::{TEST_TIMEOUT, eventually};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

const WRITERS: usize = 4;
/// One write in this many has a large value.
const LARGE_EVERY: usize = 50;

/// Clients of all members, with failover to the next one.
#[derive(Clone)]
struct Clients(Vec<Client>);

/// The writes acknowledged so far.
#[derive(Default)]
struct Acknowledgements {
    /// Each writer's last acknowledged write.
    acknowledged: [AtomicUsize; WRITERS],
    /// The longest time without any acknowledged write, in milliseconds.
    pause: AtomicUsize,
    last: Mutex<Option<Instant>>,
}

/// Revision, key and value of a put.
type Event = (i64, Vec<u8>, Vec<u8>);

/// The running clients.
pub struct Load {
    clients: Clients,
    patient: Client,
    acks: Arc<Acknowledgements>,
    stop: Arc<AtomicBool>,
    /// The revision at which the watchers end; 0 = not known yet.
    until: Arc<AtomicUsize>,
    /// The first revision that they watch.
    from: i64,
    lease: i64,
    tasks: Vec<JoinHandle<()>>,
    watchers: Vec<JoinHandle<Vec<Event>>>,
}

impl Load {
    /// Starts them all, with one watcher for each member.
    pub async fn start(cluster: &Cluster) -> Self {
        Self::on(&cluster.endpoints()).await
    }

    /// Does the same with these endpoints only.
    pub async fn on(urls: &[String]) -> Self {
        let clients = Clients(urls.iter().map(|url| Client::new(url)).collect());
        let id = clients.0[0]
            .lease
            .clone()
            .lease_grant(LeaseGrantRequest { id: 99, ttl: 12 })
            .await
            .expect("a lease")
            .into_inner()
            .id;
        let put =
            PutRequest { key: "leased".into(), value: "1".into(), lease: id, ..Default::default() };
        let from = clients.0[0]
            .kv
            .clone()
            .put(put)
            .await
            .expect("a put")
            .into_inner()
            .header
            .expect("a header")
            .revision
            + 1;
        let (acks, stop, until) = (
            Arc::new(Acknowledgements::default()),
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicUsize::new(0)),
        );
        let mut tasks: Vec<_> = (0..WRITERS)
            .map(|name| tokio::spawn(write(clients.clone(), name, acks.clone(), stop.clone())))
            .collect();
        tasks.push(tokio::spawn(keep_alive(clients.clone(), id, stop.clone())));
        let watchers = (0..urls.len())
            .map(|first| tokio::spawn(watch(clients.clone(), first, from, until.clone())))
            .collect();
        let patient = Client::long_timeout(&urls[0]);
        Self { clients, patient, acks, stop, until, from, lease: id, tasks, watchers }
    }

    /// Waits until a writer has had `more` further writes acknowledged.
    pub async fn wait_for_writes(&self, more: usize) {
        let written = || self.acks.acknowledged[0].load(Ordering::Relaxed);
        let before = written();
        eventually("more writes", || async { (written() > before + more).then_some(()) }).await;
    }

    /// Stops the clients, and checks that no acknowledged write is lost and that each watcher saw
    /// the history exactly once, in order. Returns the longest gap between two writes in
    /// milliseconds.
    pub async fn end(self) -> usize {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.expect("it ends");
        }
        let client = self.patient;
        assert_eq!(client.get("leased").await.expect("an answer"), Some(b"1".to_vec()));
        // It is no longer renewed, and nothing may change after this.
        client
            .lease
            .clone()
            .lease_revoke(LeaseRevokeRequest { id: self.lease })
            .await
            .expect("revoked");
        let last = client.put("w/last", "").await.expect("a put");
        self.until.store(last as usize, Ordering::Relaxed);
        let history = watch(self.clients.clone(), 0, self.from, self.until.clone());
        let history = tokio::time::timeout(TEST_TIMEOUT, history).await.expect("in time");
        for (name, acknowledged) in self.acks.acknowledged.iter().enumerate() {
            let own = history.iter().filter(|(_, key, _)| *key == format!("w/{name}").into_bytes());
            // A writer that got no response has retried the same write.
            let numbers: BTreeSet<usize> = own
                .map(|(_, _, value)| {
                    let text = String::from_utf8_lossy(value);
                    let number = text.split(' ').next().unwrap_or_default();
                    let number: usize = number.parse().expect("a number");
                    assert!(text == value_of(name, number), "write {number} of writer {name}");
                    number
                })
                .collect();
            let lost =
                (1..=acknowledged.load(Ordering::Relaxed)).find(|number| !numbers.contains(number));
            assert_eq!(lost, None, "writer {name} lost an acknowledged write");
        }
        for watcher in self.watchers {
            let live = tokio::time::timeout(TEST_TIMEOUT, watcher)
                .await
                .expect("in time")
                .expect("it ends");
            let different = live.iter().zip(&history).find(|(live, history)| live != history);
            assert_eq!((live.len(), different), (history.len(), None));
        }
        self.acks.pause.load(Ordering::Relaxed)
    }
}

/// The number of the write. Some are followed by 4 to 70 KB, which may or may not compress.
fn value_of(name: usize, number: usize) -> String {
    if !number.is_multiple_of(LARGE_EVERY) {
        return number.to_string();
    }
    format!("{number} {}", mixed((name, number), 4_000 + (number + name) * 7919 % 66_000))
}

async fn write(clients: Clients, name: usize, acks: Arc<Acknowledgements>, stop: Arc<AtomicBool>) {
    let mut at = name;
    for number in 1.. {
        while clients.0[at % clients.0.len()]
            .put(format!("w/{name}"), value_of(name, number))
            .await
            .is_err()
        {
            at += 1;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        acks.acknowledged[name].store(number, Ordering::Relaxed);
        let pause = acks
            .last
            .lock()
            .await
            .replace(Instant::now())
            .map_or(0, |last| last.elapsed().as_millis() as usize);
        acks.pause.fetch_max(pause, Ordering::Relaxed);
        if stop.load(Ordering::Relaxed) {
            return;
        }
    }
}

fn watch_from(start_revision: i64) -> WatchRequest {
    let create = WatchCreateRequest {
        key: "w/".into(),
        range_end: "w0".into(),
        start_revision,
        ..Default::default()
    };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Watches until revision `until`, resuming after the last event whenever the connection breaks.
async fn watch(clients: Clients, first: usize, from: i64, until: Arc<AtomicUsize>) -> Vec<Event> {
    let mut events: Vec<Event> = Vec::new();
    for at in first.. {
        let next = events.last().map_or(from, |(revision, _, _)| revision + 1);
        let (sender, requests) = tokio::sync::mpsc::channel(1);
        sender.send(watch_from(next)).await.expect("there is room");
        let mut client = clients.0[at % clients.0.len()].watch.clone();
        let opened = tokio::time::timeout(
            Duration::from_secs(2),
            client.watch(tokio_stream::wrappers::ReceiverStream::new(requests)),
        );
        if let Ok(Ok(answers)) = opened.await {
            let mut answers = answers.into_inner();
            while let Ok(Ok(Some(answer))) =
                tokio::time::timeout(Duration::from_secs(3), answers.message()).await
            {
                assert!(!answer.canceled, "{answer:?}");
                let kvs = answer.events.into_iter().filter_map(|event| event.kv);
                events.extend(kvs.map(|kv| (kv.mod_revision, kv.key.to_vec(), kv.value.to_vec())));
                let end = until.load(Ordering::Relaxed);
                if end != 0 && events.last().is_some_and(|(at, _, _)| *at as usize >= end) {
                    return events;
                }
            }
        }
    }
    unreachable!("the loop has no end")
}

async fn keep_alive(clients: Clients, id: i64, stop: Arc<AtomicBool>) {
    for at in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let requests = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
        let renewal = async {
            let mut answers = clients.0[at % clients.0.len()]
                .lease
                .clone()
                .lease_keep_alive(requests)
                .await
                .ok()?
                .into_inner();
            answers.message().await.ok()?
        };
        if let Ok(Some(answer)) = tokio::time::timeout(Duration::from_secs(1), renewal).await {
            assert!(answer.ttl > 0, "the lease has ended");
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    }
}
