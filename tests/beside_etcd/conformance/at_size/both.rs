//! Differential driver for long request sequences. Each server gets them in order at its own pace,
//! so both reach the same revisions.

use super::reply::Reply;
use crate::conformance::call::{Call, Outcome};
use crate::conformance::pair::{MAX_RESTARTED_TTL_DIFF_SECS, Pair, with_time_of};
use rusd_testkit::client::{Client, channel};
use rusd_testkit::cluster::Cluster;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// How many responses one server may be ahead of the other.
const MAX_AHEAD: usize = 8;
/// How many of the last requests are printed when something differs.
const MAX_PRINTED_REQUESTS: usize = 6;
/// How many characters of a request or response are printed.
const MAX_PRINTED_CHARS: usize = 600;

/// A list of 300,000 keys takes long with a debug build on a busy machine. Each step prints how
/// long it took, so slow requests are still seen.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);

/// Both servers, and the requests that they were sent.
pub struct PairDriver {
    pub pair: Pair,
    clients: [Client; 2],
    /// The newest revision.
    pub revision: i64,
    /// Number of requests so far.
    pub count: usize,
    /// Whether the comparison is over, because etcd has crashed or timed out a write.
    pub over: bool,
    last: VecDeque<Call>,
    /// What was done, one line for each step.
    steps: Vec<String>,
    begun: Instant,
}

impl PairDriver {
    pub fn new(pair: Pair) -> Self {
        let clients = [&pair.etcd, &pair.rusd].map(|cluster| {
            Client::over(channel(&cluster.members[0].client_url(), REQUEST_TIMEOUT))
        });
        Self {
            pair,
            clients,
            revision: 1,
            count: 0,
            over: false,
            last: VecDeque::new(),
            steps: Vec::new(),
            begun: Instant::now(),
        }
    }

    /// Sends all these requests, and panics at the first response that differs. `what` names the
    /// step.
    pub async fn all(&mut self, what: &str, calls: Vec<Call>) {
        self.steps.push(format!(
            "{what} ({} requests from revision {})",
            calls.len(),
            self.revision
        ));
        let calls: Arc<[Call]> = calls.into();
        let [(mut etcd, etcd_time), (mut rusd, rusd_time)] =
            self.clients.clone().map(|client| send_all(client, calls.clone()));
        for call in calls.iter() {
            if self.over {
                break;
            }
            let (Some(etcd), Some(rusd)) = tokio::join!(etcd.recv(), rusd.recv()) else {
                panic!("a client has ended")
            };
            self.compare(call, etcd, rusd).await;
        }
        drop((etcd, rusd));
        let times = tokio::join!(etcd_time, rusd_time);
        self.print_step(times.0.unwrap_or_default(), times.1.unwrap_or_default());
    }

    /// Sends one request whose response the next requests depend on.
    pub async fn one(&mut self, call: Call) -> Option<Reply> {
        let [etcd, rusd] = &self.clients;
        let (etcd, rusd) = tokio::join!(Reply::to(&call, etcd), Reply::to(&call, rusd));
        let answer = rusd.clone();
        self.compare(&call, etcd, rusd).await;
        (!self.over).then_some(answer)
    }

    async fn compare(&mut self, call: &Call, etcd: Reply, rusd: Reply) {
        let rusd = match (call, &etcd, rusd) {
            (Call::TimeToLive(_), Reply::Other(etcd), Reply::Other(rusd)) => {
                Reply::Other(with_time_of(etcd, rusd, MAX_RESTARTED_TTL_DIFF_SECS))
            }
            (_, _, rusd) => rusd,
        };
        if etcd != rusd {
            if let Reply::Other(outcome @ Outcome::Refusal(..)) = &etcd
                && self.pair.crashed_by(call, outcome).await
            {
                println!("  etcd has died of a txn after {} requests", self.count);
                self.over = true;
                return;
            }
            if matches!(&etcd, Reply::Other(Outcome::Refusal(_, text)) if text == "etcdserver: request timed out")
            {
                println!(
                    "  etcd timed out a write after {} requests: its outcome is unknown",
                    self.count
                );
                self.over = true;
                return;
            }
            panic!("{}", self.difference(call, &etcd, &rusd));
        }
        self.count += 1;
        self.revision = self.revision.max(rusd.revision().unwrap_or(0));
        if self.last.len() == MAX_PRINTED_REQUESTS {
            self.last.pop_front();
        }
        self.last.push_back(call.clone());
    }

    fn difference(&self, call: &Call, etcd: &Reply, rusd: &Reply) -> String {
        let (etcd, rusd) = (etcd.odd(rusd), rusd.odd(etcd));
        let last: Vec<String> =
            self.last.iter().map(|call| format!("  {}", cut(&format!("{call:?}"), 0))).collect();
        let (etcd, rusd) = (format!("{etcd:?}"), format!("{rusd:?}"));
        let at = etcd
            .bytes()
            .zip(rusd.bytes())
            .position(|(a, b)| a != b)
            .unwrap_or(etcd.len().min(rusd.len()));
        format!(
            "after {} requests, at revision {}:\n  {}\nthe last requests:\n{}\ndifferent \
             answers, from character {at} on, to\n  {}\n  etcd: {}\n  rusd: {}",
            self.count,
            self.revision,
            self.steps.join("\n  "),
            last.join("\n"),
            cut(&format!("{call:?}"), 0),
            cut(&etcd, at),
            cut(&rusd, at)
        )
    }

    /// Prints how long a step took, and how much memory each server has now.
    pub fn print_step(&mut self, etcd: Duration, rusd: Duration) {
        let memory = |cluster: &Cluster| {
            cluster.members[0].process.as_ref().map_or(0, |process| process.resident_bytes() >> 20)
        };
        let (at, what) =
            (self.begun.elapsed().as_secs_f64(), self.steps.last().map_or("", String::as_str));
        let memory = [&self.pair.etcd, &self.pair.rusd].map(memory);
        println!(
            "  {at:6.1} s  etcd {etcd:6.2?} {:4} MiB  rusd {rusd:6.2?} {:4} MiB  {what}",
            memory[0], memory[1]
        );
    }

    /// Records a step that doesn't consist of requests.
    pub fn note(&mut self, what: String) {
        self.steps.push(what);
    }
}

/// Responses arrive in request order. The task returns how long they took.
fn send_all(
    client: Client,
    calls: Arc<[Call]>,
) -> (mpsc::Receiver<Reply>, tokio::task::JoinHandle<Duration>) {
    let (sender, receiver) = mpsc::channel(MAX_AHEAD);
    let asking = tokio::spawn(async move {
        let mut time = Duration::ZERO;
        for call in calls.iter() {
            let begun = Instant::now();
            let reply = Reply::to(call, &client).await;
            time += begun.elapsed();
            if sender.send(reply).await.is_err() {
                break;
            }
        }
        time
    });
    (receiver, asking)
}

/// The part of a text around a position.
fn cut(text: &str, at: usize) -> String {
    let from = at.saturating_sub(MAX_PRINTED_CHARS / 2);
    let shown: String = text.chars().skip(from).take(MAX_PRINTED_CHARS).collect();
    let (before, after) = (
        if from > 0 { "..." } else { "" },
        if from + MAX_PRINTED_CHARS < text.len() { "..." } else { "" },
    );
    format!("{before}{shown}{after}")
}
