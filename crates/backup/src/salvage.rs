//! Writes a snapshot file from what is intact in the damaged data dirs of a cluster.

use crate::inspect::{InspectError, inspect};
use crate::status::Status;
use rusd_etcdfiles::bolt::DigestWriter;
use rusd_snapshot::export::{Export, ExportError};
use rusd_storage::StorageError;
use rusd_storage::engine::sync_directory;
use rusd_storage::layout;
use rusd_storage::raft::salvage::{Losses, SalvageSource, Salvaged, salvage};
use std::collections::BTreeSet;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

const SCRATCH_PREFIX: &str = ".rusd-salvage-";

/// Why no snapshot was written.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum SalvageError {
    #[error("{} is not the data dir of a rusd member", .0.display())]
    NoDataDir(PathBuf),
    #[error("{} belongs to a canary; its etcd cluster has the data", .0.display())]
    Canary(PathBuf),
    #[error("the directories belong to different clusters")]
    DifferentClusters,
    #[error("{} exists already; choose another --output", .0.display())]
    Exists(PathBuf),
    #[error("{} is inside a directory that is being salvaged; choose another --output", .0.display())]
    Inside(PathBuf),
    #[error("nothing readable was found")]
    Nothing,
    #[error(
        "the newest writes may be lost, so any key may have changed after revision {0}. Add the \
         data dirs of other members, or accept the older values with --keep-uncertain"
    )]
    Outdated(i64),
    #[error("write {}: {error}", path.display())]
    Write { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Store(#[from] StorageError),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Verify(#[from] InspectError),
}

/// What a salvage has written.
pub struct SalvageReport {
    /// The snapshot's revision.
    pub revision: i64,
    /// The snapshot's statistics, from reading it back.
    pub status: Status,
    /// The damage that was found.
    pub damage: Vec<String>,
    /// What the snapshot lacks.
    pub losses: Losses,
}

/// Only reads `data_dirs`, of which there must be 1 to 64. `output` appears complete or not at all.
///
/// # Errors
/// No snapshot was written.
pub fn write_snapshot(
    data_dirs: &[PathBuf],
    output: &Path,
    keeps_uncertain: bool,
) -> Result<SalvageReport, SalvageError> {
    let failed = |error| SalvageError::Write { path: output.into(), error };
    let sources = sources(data_dirs)?;
    if output.symlink_metadata().is_ok() {
        return Err(SalvageError::Exists(output.into()));
    }
    let parent =
        Path::new(".").join(output.parent().unwrap_or(output)).canonicalize().map_err(failed)?;
    if data_dirs.iter().flat_map(|path| path.canonicalize()).any(|path| parent.starts_with(path)) {
        return Err(SalvageError::Inside(output.into()));
    }
    let scratch = tempfile::TempDir::with_prefix_in(SCRATCH_PREFIX, &parent).map_err(failed)?;
    let Salvaged { state, damage, losses } = salvage(&sources, scratch.path(), keeps_uncertain)?;
    let revision = state.revision();
    if state.applied.is_none() {
        return Err(SalvageError::Nothing);
    }
    if losses.newest_writes && !keeps_uncertain {
        return Err(SalvageError::Outdated(revision));
    }
    let file = tempfile::NamedTempFile::new_in(scratch.path()).map_err(failed)?;
    let out = DigestWriter::new(BufWriter::new(file.as_file()));
    Export::measure(state, &|| true)?.write(out)?.seal().map_err(failed)?;
    file.as_file().sync_all().map_err(failed)?;
    let status = inspect(file.path(), None, true)?.status;
    file.persist_noclobber(output).map_err(|refused| failed(refused.error))?;
    sync_directory(&parent).map_err(failed)?;
    Ok(SalvageReport { revision, status, damage, losses })
}

/// Any single file may be missing or damaged, the identity too.
fn sources(data_dirs: &[PathBuf]) -> Result<Vec<SalvageSource>, SalvageError> {
    let mut clusters = BTreeSet::new();
    let mut sources = Vec::new();
    for path in data_dirs {
        let is_member = |member: &PathBuf| {
            ["FORMAT", "CURRENT", rusd_identity::FILE].iter().any(|name| member.join(name).exists())
        };
        let member = [path.join(layout::MEMBER), path.clone()].into_iter().find(is_member);
        let member = member.ok_or_else(|| SalvageError::NoDataDir(path.clone()))?;
        if let Ok(Some(identity)) = rusd_identity::load(&member) {
            if identity.is_canary() {
                return Err(SalvageError::Canary(path.clone()));
            }
            clusters.insert(identity.cluster_id);
        }
        let journal_dir = rusd_identity::bootstrap::recorded_wal_dir(&member).map(PathBuf::from);
        sources.push(SalvageSource { member, journal_dir });
    }
    if clusters.len() > 1 { Err(SalvageError::DifferentClusters) } else { Ok(sources) }
}
