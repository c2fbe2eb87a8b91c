//! Finds mounts and symbolic links in a data dir. Nothing here writes.

use super::error::{ToEtcdError, failed};
use rusd_storage::layout::Aside;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Neither server has directories further below `member`.
const DEPTH_MAX: usize = 3;

/// Rejects a directory that can't be renamed or removed as a whole. A mount would move with it and
/// return at the next boot. A link leads to another volume, or in a copy to the original's files.
pub fn check_movable(directory: &Path) -> Result<(), ToEtcdError> {
    visit(directory, DEPTH_MAX, &|link| Err(ToEtcdError::Link(link.into())))
}

/// Rejects a mount that the takeover of an earlier release has moved aside with etcd's files.
pub fn check_former_mounts(root: &Path) -> Result<(), ToEtcdError> {
    originals(root)?.iter().try_for_each(|original| visit(original, 1, &|_| Ok(())))
}

fn visit(
    path: &Path,
    depth: usize,
    on_link: &dyn Fn(&Path) -> Result<(), ToEtcdError>,
) -> Result<(), ToEtcdError> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_symlink() => return on_link(path),
        Ok(found) if found.is_dir() => {}
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(failed("stat", path)(error));
        }
        _ => return Ok(()),
    }
    if rusd_sys::system().mount_of(path).is_some_and(|mount| mount.point == path) {
        return Err(ToEtcdError::Mount(path.into()));
    }
    if depth == 0 {
        return Ok(());
    }
    list(path)?.iter().try_for_each(|entry| visit(entry, depth - 1, on_link))
}

fn list(directory: &Path) -> Result<Vec<PathBuf>, ToEtcdError> {
    match fs::read_dir(directory).and_then(|all| all.map(|entry| Ok(entry?.path())).collect()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.map_err(failed("list", directory)),
    }
}

/// Returns the directories of etcd that takeovers have moved aside.
pub fn originals(root: &Path) -> Result<Vec<PathBuf>, ToEtcdError> {
    let mut all = list(root)?;
    all.retain(|path| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&Aside::Etcd.name()))
    });
    Ok(all)
}
