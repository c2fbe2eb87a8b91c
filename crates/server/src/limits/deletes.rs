//! Charges deletes to write-rate limits. They are never rejected, so they are charged afterwards,
//! and only if they deleted a key. Otherwise any client could use up a limit at no cost.

use super::Meter;
use super::write_limit::Folder;
use rusd_storage::command::operation::Operation;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{DeleteRange, Response, Txn};
use rusd_storage::limits::PrefixMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// The deletes of a command, in the shape of its response.
#[derive(Default)]
pub struct PendingDeletes(Node);

#[derive(Default)]
enum Node {
    #[default]
    Other,
    /// A delete, with the limits whose prefixes it overlaps, and its folder under each.
    Delete(Vec<(Arc<Meter>, Folder)>),
    Txn {
        success: Vec<Node>,
        failure: Vec<Node>,
    },
}

impl PendingDeletes {
    pub(super) fn of(meters: &PrefixMap<Arc<Meter>>, command: &Command) -> Self {
        Self(match command {
            _ if meters.is_empty() => Node::Other,
            Command::DeleteRange(delete) => Node::delete(meters, delete),
            Command::Txn(txn) => Node::txn(meters, txn),
            _ => Node::Other,
        })
    }

    /// Charges the deletes that had an effect, according to the command's response.
    pub fn charge(self, response: &Response) {
        self.0.charge(response);
    }
}

impl Node {
    fn delete(meters: &PrefixMap<Arc<Meter>>, delete: &DeleteRange) -> Self {
        let overlapped = meters.overlapping(&delete.key, &delete.range_end);
        let charged = overlapped.map(|index| {
            let (prefix, meter) = meters.at(index);
            (meter.clone(), Folder::of(prefix, &delete.key))
        });
        Self::Delete(charged.collect())
    }

    fn txn(meters: &PrefixMap<Arc<Meter>>, txn: &Txn) -> Self {
        let [success, failure] = [&txn.success, &txn.failure].map(|branch| {
            let nodes = branch.iter().map(|one| match &one.operation {
                Some(Operation::DeleteRange(delete)) => Self::delete(meters, delete),
                Some(Operation::Txn(nested)) => Self::txn(meters, &nested.0),
                _ => Self::Other,
            });
            nodes.collect()
        });
        Self::Txn { success, failure }
    }

    fn charge(&self, response: &Response) {
        match (self, response) {
            (Self::Delete(meters), Response::DeleteRange { deleted: 1.., .. }) => {
                for (meter, folder) in meters {
                    let per_second = meter.max.load(Ordering::Relaxed);
                    meter.writes.lock().charge_delete(per_second, *folder, Instant::now());
                }
            }
            (Self::Txn { success, failure }, Response::Txn { succeeded, responses, .. }) => {
                let branch = if *succeeded { success } else { failure };
                branch.iter().zip(responses).for_each(|(node, response)| node.charge(response));
            }
            _ => {}
        }
    }
}

#[test]
fn only_deletes_that_had_an_effect_are_charged() {
    use std::time::Duration;
    let charged = |command: Command, response: Response| {
        let meters: PrefixMap<Arc<Meter>> = ["/a/", "/a/b/", "/c/"]
            .map(|prefix| (prefix.into(), Arc::new(Meter::new(1))))
            .into_iter()
            .collect();
        PendingDeletes::of(&meters, &command).charge(&response);
        let past = Instant::now() - Duration::from_secs(1);
        let is_charged =
            |place: &usize| !meters.at(*place).1.writes.lock().bucket.take(1, 1, 0.0, past);
        (0..3).filter(is_charged).collect::<Vec<usize>>()
    };
    let range = |key: &'static str, end: &'static str| DeleteRange {
        key: key.into(),
        range_end: end.into(),
        ..DeleteRange::default()
    };
    let deleted = |deleted| Response::DeleteRange { revision: 2, deleted, prev_kvs: Vec::new() };
    let delete = |key, end, count| charged(Command::DeleteRange(range(key, end)), deleted(count));
    assert_eq!(
        [
            delete("/a/b/1", "", 1),
            delete("/", "/b", 5),
            delete("/b", "\0", 1),
            delete("/", "\0", 0)
        ],
        [vec![0, 1], vec![0, 1], vec![2], vec![]]
    );
    let branch = |key| {
        let operation = Some(Operation::DeleteRange(range(key, "")));
        vec![rusd_storage::command::Operation { operation }]
    };
    let txn = Txn { success: branch("/a/1"), failure: branch("/c/1"), ..Txn::default() };
    let response = Response::Txn { revision: 2, succeeded: false, responses: vec![deleted(1)] };
    assert_eq!(charged(Command::Txn(txn), response), [2]);
}
