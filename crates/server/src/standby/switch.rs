//! The file `SWITCH`: the voters that `rusd switch` last set out from, and those that it aimed at.
//!
//! No member knows its site. Halfway through a switch, the member list therefore looks like that of
//! any cluster with standbys. The record lets `rusd status` tell the two apart. It decides nothing
//! in a member, so it is not in the log, and a lost record only loses that report.

use crate::Server;
use prost::Message;
use rusd_api::sites::Switch;
use rusd_storage::engine::write_durably;
use rusd_storage::markers;
use tonic::Status;

/// The last switch that this member was told of, unless that was in another incarnation.
pub fn last(server: &Server) -> Option<Switch> {
    server.standby.switch.lock().clone().filter(|it| it.incarnation == server.roster.incarnation())
}

/// Reads the file. It blocks.
pub fn load(server: &Server) {
    let text = std::fs::read_to_string(server.engine.directory().join(markers::SWITCH));
    *server.standby.switch.lock() = text.ok().and_then(|text| parse(&text));
}

/// Records a switch. The caller has just caught up with the leader, so the applied index orders
/// the records of all members.
///
/// # Errors
/// The request is too large, or the disk has failed.
pub async fn record(server: &Server, from: Vec<u64>, to: Vec<u64>) -> Result<(), Status> {
    let (incarnation, index) = (server.roster.incarnation(), server.consensus.applied_index());
    let switch = Switch { incarnation, index, from, to };
    if switch.encoded_len() > RECORD_BYTES_MAX {
        return Err(Status::invalid_argument("the switch names too many members"));
    }
    let _one_at_a_time = server.standby.promoting.lock().await;
    let (path, text) = (server.engine.directory().join(markers::SWITCH), format(&switch));
    match tokio::task::spawn_blocking(move || write_durably(&path, &text)).await {
        Ok(Ok(())) => *server.standby.switch.lock() = Some(switch),
        Ok(Err(error)) => return Err(Status::internal(error.to_string())),
        Err(error) => return Err(Status::internal(error.to_string())),
    }
    Ok(())
}

/// This is enough for hundreds of members.
const RECORD_BYTES_MAX: usize = 8 << 10;

fn format(Switch { incarnation, index, from, to }: &Switch) -> String {
    let line = |ids: &[u64]| Vec::from_iter(ids.iter().map(|id| format!("{id:x}"))).join(" ");
    format!("{}\n{}\n{}\n", line(&[*incarnation, *index]), line(from), line(to))
}

fn parse(text: &str) -> Option<Switch> {
    let mut lines = text.lines();
    let mut line = || -> Option<Vec<u64>> {
        lines.next()?.split_whitespace().map(|id| u64::from_str_radix(id, 16).ok()).collect()
    };
    let [incarnation, index] = line()?[..] else { return None };
    Some(Switch { incarnation, index, from: line()?, to: line()? })
}

#[test]
fn a_record_is_read_back_and_a_damaged_one_is_ignored() {
    let switch = Switch { incarnation: u64::MAX, index: 7, from: Vec::new(), to: vec![10, 11] };
    assert_eq!(parse(&format(&switch)), Some(switch));
    for damaged in ["", "1\n2\n3\n", "1 2\n3\n", "1 2\n3\nx\n"] {
        assert_eq!(parse(damaged), None, "{damaged:?}");
    }
}
