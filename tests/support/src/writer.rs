//! Background writer that records which writes were acknowledged, and the longest gap between them.

use crate::client::Client;
use crate::cluster::Cluster;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// What the writer has recorded.
#[derive(Debug, Default)]
pub struct Written {
    /// The numbers whose write was acknowledged.
    pub acknowledged: Vec<u64>,
    /// The writes that no endpoint accepted, with their last error.
    pub failed: Vec<(u64, String)>,
    /// The longest time between two acknowledgements.
    pub gap: Duration,
}

/// A running writer.
pub struct Writer {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Written>,
}

impl Writer {
    /// Writes `w/N` = N for one number after the other. Like an etcd client it tries the next
    /// endpoint when one is Unavailable.
    pub fn start(cluster: &Cluster) -> Self {
        let clients: Vec<Client> = cluster.endpoints().iter().map(|url| Client::new(url)).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let task = tokio::spawn(write(clients, stop.clone()));
        Self { stop, task }
    }

    /// Stops the writer, and returns what it has recorded.
    pub async fn stop(self) -> Written {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("the writer doesn't panic")
    }
}

async fn write(clients: Vec<Client>, stop: Arc<AtomicBool>) -> Written {
    let mut written = Written::default();
    let (mut at, mut last) = (0, Instant::now());
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let mut error = String::new();
        let mut done = false;
        for _ in 0..clients.len() * 20 {
            match clients[at % clients.len()]
                .put(format!("w/{number:08}"), number.to_string())
                .await
            {
                Ok(_) => {
                    done = true;
                    break;
                }
                Err(status) => error = status.to_string(),
            }
            at += 1;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        if done {
            written.gap = written.gap.max(last.elapsed());
            last = Instant::now();
            written.acknowledged.push(number);
        } else {
            written.failed.push((number, error));
        }
    }
    written
}

impl Written {
    /// Checks that a member has every acknowledged write, and panics with the first one
    /// that is missing.
    pub async fn must_be_at(&self, client: &Client) {
        for number in &self.acknowledged {
            let value = client.read(format!("w/{number:08}"), true).await.expect("it reads");
            assert_eq!(
                value.as_deref(),
                Some(number.to_string().as_bytes()),
                "acknowledged write {number}"
            );
        }
    }
}
