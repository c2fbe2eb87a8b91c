//! Disk space: the quota, full disks, and space reclamation.
//!
//! | file | covers |
//! |---|---|
//! | `quota` | `--quota-backend-bytes` and the NOSPACE alarm, against etcd and rusd |
//! | `small_disks` | members whose disks fill up, and recovery without a larger disk |
//! | `file_systems` | a full XFS or btrfs, and a full `--wal-dir` disk |
//! | `reserve` | blocks reserved for root |
//! | `reclaim` | files that shrink automatically and by `defrag`, under writes |

mod file_systems;
mod quota;
mod reclaim;
mod reserve;
mod small_disks;

use rusd::pb::etcdserverpb as pb;
use rusd_testkit::client::Client;
use tonic::{Code, Status};

/// etcd's NOSPACE error message.
const EXCEEDED: &str = "etcdserver: mvcc: database space exceeded";

/// Whether this is the NOSPACE error.
fn is_refused(error: &Status) -> bool {
    error.code() == Code::ResourceExhausted && error.message() == EXCEEDED
}

async fn alarm(
    client: &Client,
    action: pb::alarm_request::AlarmAction,
    member_id: u64,
) -> Result<Vec<pb::AlarmMember>, Status> {
    let request =
        pb::AlarmRequest { action: action as i32, member_id, alarm: pb::AlarmType::Nospace as i32 };
    Ok(client.maintenance.clone().alarm(request).await?.into_inner().alarms)
}

/// The members that have the NOSPACE alarm.
async fn alarms(client: &Client) -> Vec<u64> {
    let alarms = alarm(client, pb::alarm_request::AlarmAction::Get, 0).await.expect("a list");
    alarms.into_iter().map(|alarm| alarm.member_id).collect()
}

/// Switches all alarms off, as `etcdctl alarm disarm` does.
async fn disarm(client: &Client) {
    for member in alarms(client).await {
        alarm(client, pb::alarm_request::AlarmAction::Deactivate, member)
            .await
            .expect("it is disarmed");
    }
}

/// Compacts up to the current revision, and waits for the physical compaction on this member.
async fn compact(client: &Client) {
    // A linearizable read, since this member may lag behind writes sent to another.
    let everything = pb::RangeRequest { key: "a".into(), count_only: true, ..Default::default() };
    let header = client
        .kv
        .clone()
        .range(everything)
        .await
        .expect("a read")
        .into_inner()
        .header
        .expect("a header");
    let request = pb::CompactionRequest { revision: header.revision, physical: true };
    if let Err(error) = client.kv.clone().compact(request).await {
        assert_eq!(error.message(), "etcdserver: mvcc: required revision has been compacted");
    }
}

async fn defragment(client: &Client) {
    client
        .maintenance
        .clone()
        .defragment(pb::DefragmentRequest {})
        .await
        .expect("it is defragmented");
}
