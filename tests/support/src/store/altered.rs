//! Changes the log of a member that is down, like a bug that makes members apply the same entry
//! differently. All checksums are right afterwards.

use super::ResultCollector;
use prost::Message;
use rusd_storage::command::{Proposal, Put, proposal::Command};
use rusd_storage::raft::{Options, open};
use std::path::Path;
use std::sync::Arc;

/// Replaces the first put that the member has not applied durably by these bytes.
pub fn alter(data_dir: &Path, with: impl Fn(Put) -> Vec<u8>) {
    let mut is_first = true;
    let has_changed =
        alter_puts(data_dir, |_, put| std::mem::take(&mut is_first).then(|| with(put)));
    assert!(has_changed, "the log has no put that is not applied yet");
}

/// Replaces the puts that the member has not applied durably, where `change` returns another.
/// Returns whether it did.
pub fn alter_put(data_dir: &Path, change: impl Fn(Put) -> Option<Put>) -> bool {
    alter_puts(data_dir, |proposal, put| {
        Some(Proposal { command: Some(Command::Put(change(put)?)), ..proposal }.encode_to_vec())
    })
}

fn alter_puts(data_dir: &Path, mut change: impl FnMut(Proposal, Put) -> Option<Vec<u8>>) -> bool {
    let options = Options { memory_bytes: 64 << 20, ..Options::default() };
    let opened = open(&data_dir.join("member"), options, Arc::new(ResultCollector::default()))
        .expect("it opens");
    let engine = &opened.engine;
    let mut entries = Vec::new();
    if let Some((oldest, last)) = engine.log_bounds().0 {
        let first = opened.state.applied().map_or(oldest, |applied| applied.index + 1);
        entries = engine.read_log(first, last.index + 1, usize::MAX).expect("it is readable");
    }
    let mut first_changed = None;
    // Other entries begin with a zero.
    let commands = entries
        .iter_mut()
        .enumerate()
        .filter(|(_, entry)| entry.body.first().is_some_and(|byte| *byte != 0));
    for (at, entry) in commands {
        let mut proposal = Proposal::decode(entry.body.clone()).expect("a proposal");
        if let Some(Command::Put(put)) = proposal.command.take()
            && let Some(body) = change(proposal, put)
        {
            entry.body = body.into();
            first_changed.get_or_insert(at);
        }
    }
    if let Some(at) = first_changed {
        let (sender, done) = std::sync::mpsc::channel();
        let after = sender.clone();
        engine.truncate(
            entries[at].position.index,
            Box::new(move |result| sender.send(result).expect("awaited")),
        );
        engine.append(
            entries.split_off(at),
            Box::new(move |result| after.send(result).expect("awaited")),
        );
        (0..2).for_each(|_| done.recv().expect("answered").expect("durable"));
    }
    engine.close().expect("it closes");
    first_changed.is_some()
}
