//! Migration of a member's data dir from etcd to rusd (`takeover`) and back (`to_etcd`). Unlike a
//! restore, it keeps the member's identity, log and vote.

pub mod kept;
pub mod takeover;
pub mod to_etcd;
