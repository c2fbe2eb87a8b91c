//! Which kinds of log commands a run has applied. A batch must apply them all, so that a new
//! command cannot be left out of the simulation.

use prost::Message;
use rusd_storage::command::Proposal;
use rusd_storage::raft::log_store::decode_payload;
use rusd_storage::raft::{Options, inspect_with};
use std::collections::BTreeSet;
use std::path::Path;

const PROTO: &str = include_str!("../../proto/rusd/command.proto");

/// The fields of `Proposal.command`, such as `lease_grant`.
pub fn all() -> Vec<&'static str> {
    let fields = PROTO.split("oneof command {").nth(1).and_then(|rest| rest.split('}').next());
    let lines = fields.expect("a proposal has a command").lines().map(str::trim);
    lines.filter(|line| !line.starts_with("//")).filter_map(|line| line.split(' ').nth(1)).collect()
}

/// Those that are committed in the logs that the members have left. Most logs were purged, so a
/// run shows only a part of what it has applied.
pub fn applied(run: &Path) -> BTreeSet<&'static str> {
    let hosts = std::fs::read_dir(run).into_iter().flatten().flatten();
    let variants: BTreeSet<String> =
        hosts.filter_map(|host| variants(&host.path())).flatten().collect();
    all().into_iter().filter(|field| variants.contains(&field.replace('_', ""))).collect()
}

fn variants(host: &Path) -> Option<Vec<String>> {
    let mut options = Options::default();
    options.engine.journal_dir = Some(host.join("wal")).filter(|directory| directory.exists());
    let directory = Some(host.join("data/member")).filter(|directory| directory.exists())?;
    let store = inspect_with(&directory, None, options).ok()?;
    let (first, _) = store.engine.log_bounds().0?;
    let entries =
        store.engine.read_log(first, store.state.applied()?.index + 1, usize::MAX).ok()?;
    let variant = |body| {
        let proposal = Proposal::decode(decode_payload(body)?.command?.into_bytes()).ok()?;
        // Formatting stops at the first byte that does not fit, so a large value costs nothing.
        let mut start = [0; 32];
        let _ =
            std::io::Write::write_fmt(&mut &mut start[..], format_args!("{:?}", proposal.command?));
        Some(String::from_utf8_lossy(&start).split('(').next()?.to_lowercase())
    };
    Some(entries.into_iter().filter_map(|entry| variant(entry.body)).collect())
}
