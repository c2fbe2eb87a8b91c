//! Ends a takeover or restore that was interrupted.
//!
//! | `member.new` | `member` | result |
//! |---|---|---|
//! | incomplete | any | `member.new` is removed |
//! | complete | missing, or a placeholder file | `member.new` becomes `member` |
//! | complete | the directory that it was to replace | `member.new` is moved aside |
//! | complete | perhaps created since, by a start of etcd | refused |

use super::directory::{DataDir, remove, rename};
use super::error::{ToEtcdError, failed};
use super::layout;
use rusd_identity as identity;
use rusd_storage::layout::{Aside, ETCD_SNAPSHOT, STAGED};
use std::path::{Path, PathBuf};

/// Returns the directory that has the member's current data.
pub fn current(directory: &DataDir) -> Result<PathBuf, ToEtcdError> {
    let (member, staged) = (directory.member.clone(), directory.root.join(STAGED));
    if !is_complete(&staged)? {
        return Ok(member);
    }
    if !member.is_dir() && !member.is_symlink() {
        return Ok(staged);
    }
    let is_original = directory.holds_etcd() && layout::originals(&directory.root)?.is_empty();
    if is_original || identity::exists(&member) {
        return Ok(member);
    }
    Err(ToEtcdError::TwoMembers { member, staged })
}

/// Leaves the member's current data in `member`. The caller holds the lock of the data dir.
pub fn settle(directory: &DataDir) -> Result<(), ToEtcdError> {
    let root = &directory.root;
    let staged = root.join(STAGED);
    layout::check_movable(&staged)?;
    if current(directory)? == staged {
        remove(&directory.member)?;
        rename(&staged, &directory.member)?;
    } else if is_complete(&staged)? {
        rename(&staged, &Aside::Abandoned.next_path(root))?;
    }
    if directory.holds_etcd() || identity::exists(&directory.member) {
        remove(&staged)?;
        remove(&root.join(ETCD_SNAPSHOT))?;
    }
    Ok(())
}

fn is_complete(staged: &Path) -> Result<bool, ToEtcdError> {
    // An unreadable directory must not pass for an incomplete one.
    staged.join(".").try_exists().map_err(failed("read", staged))?;
    Ok(identity::exists(staged))
}
