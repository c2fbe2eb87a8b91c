//! Background tasks, each an independent loop that is cancelled when the member stops. Leader-only
//! tasks start each iteration with `Consensus::wait_until_leader`.

pub mod audit_prefixes;
pub mod backups;
pub mod certificates;
pub mod cluster_version;
pub mod compactor;
pub mod corruption;
pub mod delta_purging;
pub mod handover;
pub(crate) mod low_disks;
pub mod publish;
pub mod reclaim;
pub mod revision_times;
pub mod scrub;
pub mod self_check;
pub mod slow_disk;
pub mod space;
