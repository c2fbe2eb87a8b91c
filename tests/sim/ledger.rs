//! Writes of new keys, with what their clients were told. An acknowledged write must be there in
//! the end, and a refused one must not.

use crate::cluster::Cluster;
use crate::requests::{REQUEST_TIMEOUT, until_ok};
use rusd::pb::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use rusd_testkit::client::Client;
use rusd_testkit::values::incompressible;
use std::cell::RefCell;
use tonic::Code;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Outcome {
    Acknowledged,
    /// For lack of space, or by a limit.
    Refused,
    Unknown,
}

pub struct Ledger {
    /// It ends with a slash.
    pub prefix: String,
    /// By the number in the key.
    outcomes: RefCell<Vec<Outcome>>,
}

impl Ledger {
    pub fn new(prefix: String) -> Self {
        Self { prefix, outcomes: RefCell::default() }
    }

    pub async fn put(&self, client: Client, bytes: usize) -> Outcome {
        let number = self.outcomes.borrow().len();
        self.outcomes.borrow_mut().push(Outcome::Unknown);
        let put = client.put(format!("{}{number}", self.prefix), incompressible(number, bytes));
        let outcome = match tokio::time::timeout(REQUEST_TIMEOUT, put).await {
            Ok(Ok(_)) => Outcome::Acknowledged,
            Ok(Err(status)) if status.code() == Code::ResourceExhausted => Outcome::Refused,
            _ => Outcome::Unknown,
        };
        self.outcomes.borrow_mut()[number] = outcome;
        outcome
    }

    /// Compares the store with the outcomes, and deletes the keys. Returns their size.
    pub async fn settle(&self, cluster: &Cluster) -> usize {
        let (key, range_end) = (&*self.prefix, format!("{}z", self.prefix));
        let range = RangeRequest {
            key: key.to_owned().into(),
            range_end: range_end.clone().into(),
            ..Default::default()
        };
        let found = until_ok(cluster, async |mut client| client.kv.range(range.clone()).await)
            .await
            .into_inner()
            .kvs;
        for (number, outcome) in self.outcomes.take().into_iter().enumerate() {
            let key = format!("{key}{number}");
            let is_there = found.iter().any(|kv| kv.key == key);
            if outcome == if is_there { Outcome::Refused } else { Outcome::Acknowledged } {
                cluster.violation(format!(
                    "the write of {key} was {outcome:?}, but the key exists: {is_there}"
                ));
            }
        }
        let delete = DeleteRangeRequest {
            key: key.to_owned().into(),
            range_end: range_end.into(),
            prev_kv: false,
        };
        until_ok(cluster, async |mut client| client.kv.delete_range(delete.clone()).await).await;
        found.iter().map(|kv| kv.key.len() + kv.value.len()).sum()
    }
}
