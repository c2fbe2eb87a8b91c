//! Under which user a pod runs.
//!
//! Bitnami's image runs as user 1001, unless the chart's values name another. Ours must run as root
//! like etcd's, for plain manifests whose volumes belong to root. So under that chart, a process
//! that starts as root gives that up itself. A pod whose data belongs to root stays root.

use super::{Outcome, Variables, say};
use rusd_storage::engine::create_durably;
use rusd_storage::layout;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The user and group of Bitnami's image.
const IMAGE_OWNER: (u32, u32) = (1001, 0);
/// Where the chart mounts its volumes.
const DATA_VOLUME: &str = "/bitnami";
const SNAPSHOT_VOLUME: &str = "/snapshots";

/// Creates a missing data directory for the user of Bitnami's image.
pub fn claim_new_volume(variables: &Variables, data_dir: &Path) -> Outcome {
    let is_new = data_dir.starts_with(DATA_VOLUME) && !data_dir.try_exists()?;
    if is_new && rusd_sys::effective_user() == 0 && can_work_as(variables, IMAGE_OWNER, None) {
        create_durably(data_dir)?;
        if let Err(error) = layout::give_to(data_dir, IMAGE_OWNER) {
            say(&format!("this pod stays root: {error}"));
        }
    }
    Ok(())
}

/// Continues as the owner of the data directory, who also gets what root has written there.
pub fn become_owner(variables: &Variables, data_dir: &Path, wal_dir: Option<&Path>) -> Outcome {
    let Ok(found) = fs::metadata(data_dir) else { return Ok(()) };
    let owner = (found.uid(), found.gid());
    if rusd_sys::effective_user() != 0 || owner.0 == 0 {
        return Ok(());
    }
    let mut directories = wal_dir.filter(|it| it.exists()).into_iter().chain([data_dir]);
    if let Err(error) = directories.try_for_each(|it| layout::give_to(it, owner)) {
        say(&format!("this pod stays root: {error}"));
    } else if can_work_as(variables, owner, Some(data_dir)) {
        rusd_sys::become_user(owner)?;
    }
    Ok(())
}

/// Continues as the user of Bitnami's image, whose start script must be able to read the snapshots.
pub fn leave_root_for_job(variables: &Variables, directory: &Path) -> Outcome {
    if rusd_sys::effective_user() == 0
        && directory.starts_with(SNAPSHOT_VOLUME)
        && can_work_as(variables, IMAGE_OWNER, Some(directory))
    {
        rusd_sys::become_user(IMAGE_OWNER)?;
    }
    Ok(())
}

/// Whether that user can read all files that the settings name, and write where it must. A release
/// that has always run as root may have a key that only root can read.
fn can_work_as(variables: &Variables, owner: (u32, u32), directory: Option<&Path>) -> bool {
    let mut settings = Vec::from_iter(variables.0.iter().map(|(_, value)| value.clone()));
    settings.extend(std::env::args_os().skip(1).map(|it| it.to_string_lossy().into_owned()));
    settings.extend(fs::read_to_string(variables.text("ETCD_CONFIG_FILE")));
    let is_separator = |it: char| it.is_whitespace() || ",='\"?".contains(it);
    let words = Vec::from_iter(settings.iter().flat_map(|text| text.split(is_separator)));
    let files =
        Vec::from_iter(words.iter().map(Path::new).filter(|it| it.is_absolute() && it.is_file()));
    let named = ["ETCD_WAL_DIR", "ETCD_RUSD_BACKUP_DIR"].map(|name| variables.text(name));
    let written = words.iter().filter_map(|word| word.strip_prefix("file://")).chain(named);
    let directories =
        Vec::from_iter(written.map(Path::new).chain(directory).filter(|it| it.is_dir()));
    let denied = rusd_sys::as_user(owner, || {
        let unreadable = files.iter().find(|path| File::open(path).is_err());
        unreadable.or_else(|| directories.iter().find(|it| rusd_sys::check_writable(it).is_err()))
    });
    let obstacle = match denied {
        Ok(None) => return true,
        Ok(Some(path)) => format!("user {} has no access to {}", owner.0, path.display()),
        Err(error) => format!("it cannot become user {}: {error}", owner.0),
    };
    say(&format!("this pod stays root, because {obstacle}"));
    false
}
