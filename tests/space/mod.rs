//! Space: the quota, full disks, and files that get smaller.
//!
//! | file | what |
//! |---|---|
//! | `quota` | `--quota-backend-bytes` and the NOSPACE alarm, the same with etcd and rusd |
//! | `small_disks` | members on disks that fill up, and come back without a larger one |
//! | `file_systems` | a full XFS or btrfs, and a full disk of `--wal-dir` |
//! | `reserve` | what a disk keeps for root |
//! | `reclaim` | files that shrink by themselves and by `defrag`, under writes |

#[allow(dead_code)] // Other tests use the rest of it.
#[path = "../fault/disk.rs"]
mod disk;

mod file_systems;
mod quota;
mod reclaim;
mod reserve;
mod small_disks;

use crate::harness::client::Client;
use rusd::pb::etcdserverpb as pb;
use tonic::{Code, Status};

/// What etcd says when there is no space.
const EXCEEDED: &str = "etcdserver: mvcc: database space exceeded";

/// Whether an answer says that there is no space.
fn is_refused(error: &Status) -> bool {
    error.code() == Code::ResourceExhausted && error.message() == EXCEEDED
}

async fn alarm(client: &Client, action: pb::alarm_request::AlarmAction, member_id: u64) -> Result<Vec<pb::AlarmMember>, Status> {
    let request = pb::AlarmRequest { action: action as i32, member_id, alarm: pb::AlarmType::Nospace as i32 };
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
        alarm(client, pb::alarm_request::AlarmAction::Deactivate, member).await.expect("it is disarmed");
    }
}

/// Compacts everything up to now, and waits until that is done on the member that is asked.
async fn compact(client: &Client) {
    // A linearizable read: this member may not have applied yet what another one was asked for.
    let everything = pb::RangeRequest { key: "a".into(), count_only: true, ..Default::default() };
    let header = client.kv.clone().range(everything).await.expect("a read").into_inner().header.expect("a header");
    let request = pb::CompactionRequest { revision: header.revision, physical: true };
    if let Err(error) = client.kv.clone().compact(request).await {
        assert_eq!(error.message(), "etcdserver: mvcc: required revision has been compacted");
    }
}

async fn defragment(client: &Client) {
    client.maintenance.clone().defragment(pb::DefragmentRequest {}).await.expect("it is defragmented");
}
