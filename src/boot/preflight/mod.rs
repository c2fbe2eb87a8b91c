//! The checks before etcd is stopped, for a live takeover and for `rusd check-takeover`.
//!
//! | check | where |
//! |---|---|
//! | directories, disk space, database, log and members | `checks.rs` of the takeover |
//! | a snapshot of the running etcd | `source.rs` |
//! | the other members' lists and hashes | `peers.rs` |
//! | HTTP/2 on the way to them | `http2.rs` |
//! | this member's stopped database against the others | `own_data.rs` |
//! | all of them, as the readiness of a pod in a rolling update | `rollout.rs` |

pub mod http2;
pub mod own_data;
pub mod peers;
pub mod rollout;
pub mod source;

use super::TlsSetup;
use rusd_backup::continuous::Archive;
use rusd_client::{NoEndpoints, RpcError};
use rusd_config::Config;
use rusd_etcdfiles::bolt::read::{Database, ReadError};
use rusd_migration::takeover::{LogError, TakeOver, TakeOverError};
use rusd_server::access::Tokens;
use source::SnapshotSource;
use std::error::Error;
use std::path::PathBuf;

/// A check has failed, or could not be completed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum CheckError {
    #[error(transparent)]
    TakeOver(#[from] TakeOverError),
    #[error("no data of etcd in {}; check --data-dir, and run this as etcd's user", .0.display())]
    NoEtcd(PathBuf),
    #[error(
        "etcd gave no snapshot: {}. With authentication this needs --rusd-take-over-user, and with \
         TLS a certificate that allows clientAuth", .0.reason()
    )]
    Snapshot(#[from] RpcError),
    #[error(transparent)]
    NoUrl(#[from] NoEndpoints),
    #[error("failed to save etcd's snapshot: {0}")]
    Io(#[from] std::io::Error),
    #[error("failed to read etcd's snapshot: {0}")]
    Read(#[from] ReadError),
    #[error("etcd's snapshot stalled or ended early")]
    Truncated,
    #[error(
        "member {member} could not be checked: {cause}. All listed members must run, and none may \
         be a canary"
    )]
    Unseen { member: String, cause: String },
    #[error(
        "member {member} has another cluster ID or member list than this host's database: \
         {theirs}, instead of {ours}. If that lasts, migrate by `rusd restore --members`"
    )]
    MembersDiffer { member: String, theirs: String, ours: String },
    #[error("the hashes could not be compared: members lag, or are at different compactions")]
    Incomparable,
    #[error(
        "etcd's members have different data at revision {revision}: {hashes}. Replace the damaged \
         member first, because a takeover could copy its data to the others"
    )]
    HashesDiffer { revision: i64, hashes: String },
    #[error(
        "this member and another had different data, as {} records. It is not converted until a \
         quorum has its hash. Replace it with an empty member", .0.display()
    )]
    HasDiffered(PathBuf),
    #[error(
        "a proxy at {0} does not pass HTTP/2 through, which rusd's peers need. Make it forward TCP"
    )]
    NoHttp2(String),
    #[error(
        "member {rusd} runs rusd from an earlier migration, which was given up on {etcd}. That rusd \
         would reject the members that are converted again. If etcd serves, stop it, and replace it \
         with a new etcd member. If rusd serves, replace {etcd} with a new rusd member instead"
    )]
    GivenUp { rusd: String, etcd: String },
}

impl CheckError {
    /// Whether it takes an operator, and not just another attempt.
    pub(super) fn is_final(&self) -> bool {
        match self {
            Self::TakeOver(error) => !matches!(
                error,
                TakeOverError::Log(LogError::Undecided { .. } | LogError::Missing { .. })
            ),
            Self::HashesDiffer { .. } | Self::NoHttp2(_) | Self::GivenUp { .. } => true,
            _ => false,
        }
    }
}

/// Locks etcd's database; `None` while another process has it.
pub(super) fn try_lock(place: &TakeOver) -> Result<Option<Database>, TakeOverError> {
    match place.lock() {
        Err(ReadError::LockedByEtcd | ReadError::LockedByReader) => Ok(None),
        locked => Ok(Some(locked?)),
    }
}

/// The dry run. It tells `passed` what it has checked, and changes nothing.
///
/// # Errors
/// The first check that fails, or cannot be completed.
pub fn check_takeover(config: &Config, passed: &dyn Fn(&str)) -> Result<(), Box<dyn Error>> {
    let place = TakeOver::new(config);
    if !place.holds_etcd() {
        return Err(CheckError::NoEtcd(config.data_dir.clone()).into());
    }
    rusd_identity::canary::check_directory(config)?;
    let dialer = TlsSetup::new(config)?.dialer;
    Tokens::new(&config.auth_token, config.auth_token_ttl)?;
    if let Some(backup) = &config.backups.continuous {
        Archive::check_settings(&backup.access)?;
    }
    place.check_directories()?;
    passed("flags, certificates and directories");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (survey, snapshot) = match try_lock(&place)? {
        Some(locked) => (place.survey_stopped(&locked)?, None),
        None => {
            let snapshot = runtime.block_on(SnapshotSource::new(config).fetch(&place))?;
            // Only a live takeover needs room for a snapshot and its import at once.
            (place.survey_running(&snapshot, 0)?, config.take_over.then_some(snapshot))
        }
    };
    passed("the database, the log and their members");
    place.check_room(&survey)?;
    drop(snapshot);
    passed(if config.take_over {
        "disk space for a live migration"
    } else {
        "disk space for a migration with downtime"
    });
    passed(&runtime.block_on(peers::check(config, &dialer, &survey))?);
    Ok(())
}
