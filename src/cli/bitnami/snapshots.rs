//! The snapshots of `disasterRecovery` and `startFromSnapshot`.

use super::{Outcome, Variables, say};
use rusd_backup::inspect::check_transfer;
use rusd_storage::engine::sync_directory;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The chart tells its job nothing about the number of members.
const PODS_MAX: usize = 9;
/// Part of the name of a snapshot that is being saved.
const UNVERIFIED: &str = ".unverified";
/// Beside the periodic snapshots. It names the initial one, and the last of them before that.
const STARTED_FILE: &str = ".started-from";

fn directory(variables: &Variables) -> &Path {
    Path::new(
        Some(variables.text("ETCD_SNAPSHOTS_DIR"))
            .filter(|it| !it.is_empty())
            .unwrap_or("/snapshots"),
    )
}

/// The periodic snapshots, oldest first. Their names are `db-` and a time.
fn list(directory: &Path) -> Outcome<Vec<PathBuf>> {
    let is_periodic = |name: &str| {
        let time = name.strip_prefix("db-20").filter(|time| time.contains('_'));
        time.is_some_and(|time| time.bytes().all(|it| it.is_ascii_digit() || b"-_".contains(&it)))
    };
    let mut paths = fs::read_dir(directory)
        .and_then(|all| all.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>())
        .map_err(|error| {
            format!("failed to list the snapshots in {}: {error}", directory.display())
        })?;
    paths.retain(|path| path.file_name().and_then(|it| it.to_str()).is_some_and(is_periodic));
    paths.sort();
    Ok(paths)
}

/// Saves a snapshot of a member that has a quorum. As with the chart's own job, the limit counts
/// the snapshots that stay beside the new one.
pub fn save(variables: &Variables) -> Outcome {
    let kept = variables.number("ETCD_SNAPSHOT_HISTORY_LIMIT", 1)?.max(1) as usize;
    let (set, domain) = (variables.text("MY_STS_NAME"), variables.text("ETCD_CLUSTER_DOMAIN"));
    let directory = directory(variables);
    fs::create_dir_all(directory)?;
    make_room(directory, kept)?;
    super::user::leave_root_for_job(variables, directory)?;
    let name = chrono::Utc::now().format("db-%F_%H-%M-%S").to_string();
    // The chart's start script would restore any file whose name begins with `db-`.
    let (path, unverified) =
        (directory.join(&name), directory.join(format!("{UNVERIFIED}-{name}")));
    let save_from = |host: &str| -> Outcome {
        let member = variables.admin(&[variables.client_url(host)])?;
        member.members()?;
        member.save_snapshot(&unverified)?;
        check_transfer(&unverified)?;
        fs::rename(&unverified, &path)?;
        Ok(sync_directory(directory)?)
    };
    let is_saved = (0..PODS_MAX).any(|ordinal| {
        let saved = save_from(&format!("{set}-{ordinal}.{domain}"));
        let _ = fs::remove_file(&unverified);
        saved.map_err(|error| say(&format!("no snapshot of {set}-{ordinal}: {error}"))).is_ok()
    });
    if !is_saved {
        return Err("no member gave a snapshot. The newest old ones are kept".into());
    }
    say(&format!("saved {}", path.display()));
    Ok(())
}

/// Removes what killed jobs have left, and all but the newest `kept` snapshots.
fn make_room(directory: &Path, kept: usize) -> Outcome {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // Release 0.5.0 puts the word at the end.
        if name.starts_with(UNVERIFIED) || (name.starts_with("db-20") && name.contains(UNVERIFIED))
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(list(directory)?.into_iter().rev().skip(kept).try_for_each(fs::remove_file)?)
}

/// The snapshot from which a cluster starts if none of its pods has data.
pub fn choose(variables: &Variables) -> Outcome<Option<PathBuf>> {
    let newest = newest(variables)?;
    let is_outdated =
        recorded(variables).is_some_and(|then| newest.as_ref().is_some_and(|it| *it > then));
    if !variables.is_on("ETCD_START_FROM_SNAPSHOT") || is_outdated {
        return Ok(newest);
    }
    let name = variables.text("ETCD_INIT_SNAPSHOT_FILENAME");
    Ok(Some(Path::new(variables.text("ETCD_INIT_SNAPSHOTS_DIR")).join(name)))
}

fn newest(variables: &Variables) -> Outcome<Option<PathBuf>> {
    let directory = directory(variables);
    // The job creates a directory of its own only with its first snapshot.
    let is_used = variables.is_on("ETCD_DISASTER_RECOVERY") && directory.try_exists()?;
    Ok(if is_used { list(directory)?.pop() } else { None })
}

/// A directory further down that has snapshots. The chart tells its `snapshotsDir` only to the job.
pub fn overlooked(variables: &Variables) -> Option<PathBuf> {
    fn below(directory: &Path) -> Option<PathBuf> {
        let entries = fs::read_dir(directory).ok()?.flatten();
        let mut inner =
            entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir())).map(|it| it.path());
        inner.find_map(|it| if list(&it).ok()?.is_empty() { below(&it) } else { Some(it) })
    }
    let is_needed =
        variables.is_on("ETCD_DISASTER_RECOVERY") && matches!(choose(variables), Ok(None));
    is_needed.then(|| below(directory(variables)))?
}

/// The periodic snapshot that was the newest when the values first named this initial one.
fn recorded(variables: &Variables) -> Option<PathBuf> {
    let text = fs::read_to_string(directory(variables).join(STARTED_FILE)).ok()?;
    let (name, then) = text.split_once('\n')?;
    (name == variables.text("ETCD_INIT_SNAPSHOT_FILENAME")).then(|| then.into())
}

/// Lets later periodic snapshots take precedence over the initial one. In a migration, etcd has
/// started from that one already, so all of them are later.
pub fn record_start(variables: &Variables, is_migration: bool) {
    let path = directory(variables).join(STARTED_FILE);
    let name = variables.text("ETCD_INIT_SNAPSHOT_FILENAME");
    let record = || -> Outcome {
        let then = newest(variables)?.filter(|_| !is_migration).unwrap_or_default();
        fs::create_dir_all(directory(variables))?;
        Ok(fs::write(&path, format!("{name}\n{}", then.display()))?)
    };
    if variables.is_on("ETCD_START_FROM_SNAPSHOT")
        && variables.is_on("ETCD_DISASTER_RECOVERY")
        && recorded(variables).is_none()
        && let Err(error) = record()
    {
        say(&format!(
            "after a disaster, {name} would be restored again: {}: {error}",
            path.display()
        ));
    }
}

#[test]
fn a_disaster_leads_to_the_newest_snapshot_since_the_start() {
    let volume = tempfile::tempdir().expect("a directory");
    let path = &volume.path().to_string_lossy()[..];
    let all = [
        ("ETCD_DISASTER_RECOVERY", "yes"),
        ("ETCD_SNAPSHOTS_DIR", path),
        ("ETCD_START_FROM_SNAPSHOT", "yes"),
        ("ETCD_INIT_SNAPSHOTS_DIR", path),
        ("ETCD_INIT_SNAPSHOT_FILENAME", "first"),
    ];
    let variables = Variables(all.map(|(name, value)| (name.into(), value.into())).into());
    let newest = "db-2027-01-02_03-04-05";
    for name in ["db-2027-01-02_03-04", "db-2027-01-03_00-00.part", "db-mine"] {
        fs::write(volume.path().join(name), "").expect("a file");
    }
    record_start(&variables, false);
    assert_eq!(choose(&variables).ok(), Some(Some(volume.path().join("first"))));
    fs::write(volume.path().join(newest), "").expect("a file");
    record_start(&variables, false);
    assert_eq!(choose(&variables).ok(), Some(Some(volume.path().join(newest))));
}

#[test]
fn a_job_removes_only_old_snapshots_and_what_killed_jobs_have_left() {
    let volume = tempfile::tempdir().expect("a directory");
    let kept = [STARTED_FILE, "db-2027-01-02_00-00", "db-mine"];
    let removed = [
        "db-2027-01-01_00-00",
        "db-2027-01-03_00-00-00.unverified.part",
        ".unverified-db-2027.part",
    ];
    for name in kept.iter().chain(&removed) {
        fs::write(volume.path().join(name), "").expect("a file");
    }
    make_room(volume.path(), 1).expect("a healthy disk");
    assert!(kept.iter().all(|name| volume.path().join(name).exists()));
    assert_eq!(fs::read_dir(volume.path()).expect("it lists").count(), kept.len());
}
