//! Data directory checks: its disk is mounted, the member can write to it, and it holds the
//! expected data.

use super::target::{Target, check_markers};
use super::{Finding, mounts, shell_quote};
use rusd_identity::IdentityError;
use rusd_migration::to_etcd;
use rusd_sys::{Mount, effective_user, processes, system};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// How many files are checked for ownership. A member has about a dozen.
const MAX_FILES_SCANNED: usize = 1000;

/// Checks `--data-dir` and `--wal-dir`.
pub fn check(target: &Target) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (flag, directory) in directories(target) {
        let existing = mounts::nearest_existing(directory);
        let absolute = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
        if let Some(point) = mounts::missing(&absolute) {
            let text = format!(
                "{} is in /etc/fstab but not mounted: --{flag}={} would be on a different disk, \
                 and the member's data may be on the missing one",
                point.display(),
                directory.display()
            );
            findings
                .push(Finding::error(text, format!("`mount {}`", shell_quote(point.display()))));
        }
        findings.extend(check_access(flag, directory, &existing));
        findings.extend(
            system()
                .mount_of(&existing)
                .and_then(|mount| check_file_system(flag, directory, &mount)),
        );
    }
    findings.extend(check_content(target));
    if findings.is_empty() {
        let mut text = describe_owner(target);
        if !system().can_inspect_processes() {
            text.push_str("; a running member's flags are found only on Linux, so pass them too");
        }
        findings.push(Finding::ok(text));
    }
    findings
}

/// The directories of the member, each with its flag.
pub fn directories(target: &Target) -> Vec<(&'static str, &Path)> {
    let config = &target.config;
    let wal_dir = config.wal_dir.iter().map(|directory| ("wal-dir", directory.as_path()));
    [("data-dir", config.data_dir.as_path())].into_iter().chain(wal_dir).collect()
}

fn describe_owner(target: &Target) -> String {
    let directory = target.config.data_dir.display();
    match (target.stored(), &target.running) {
        (Some(stored), Some(process)) => {
            format!("{directory} belongs to member {:x}, running as {process}", stored.member_id)
        }
        (Some(stored), None) => format!(
            "{directory} belongs to member {:x} of cluster {:x}",
            stored.member_id, stored.cluster_id
        ),
        (None, _) => format!("{directory} is available for a new member"),
    }
}

/// Checks that the directory can be written to or created. `existing` is the directory, or else its
/// nearest ancestor that exists.
pub fn check_writable(flag: &str, directory: &Path, existing: &Path) -> Option<Finding> {
    let (shown, above) = (shell_quote(directory.display()), shell_quote(existing.display()));
    let user = user_name(effective_user());
    if !existing.is_dir() {
        let text = format!("{above} is a file, but --{flag}={shown} needs a directory");
        return Some(Finding::error(
            text,
            format!("`mv {above} {above}.old`, or choose another --{flag}"),
        ));
    }
    let error = rusd_sys::check_writable(existing).err()?;
    let text = format!("{user} can't write to {above}, which --{flag}={shown} needs: {error}");
    Some(Finding::error(
        text,
        format!("`chown -R {user} {above}`, or run this as the member's user"),
    ))
}

/// Checks permissions and ownership.
fn check_access(flag: &str, directory: &Path, existing: &Path) -> Vec<Finding> {
    if let Some(unusable) = check_writable(flag, directory, existing) {
        return vec![unusable];
    }
    let shown = shell_quote(directory.display());
    let Ok(own) = fs::metadata(directory) else { return Vec::new() };
    let mut findings = Vec::new();
    if let Some((path, owner)) = find_foreign_file(directory, own.uid()) {
        let (owner, right) = (user_name(owner), user_name(own.uid()));
        let text = format!(
            "mixed ownership: {shown} is owned by {right}, but {} by {owner}; the member was \
             started as {owner}",
            path.display()
        );
        findings.push(Finding::error(text, format!("`chown -R {right} {shown}`")));
    }
    if flag == "data-dir" && own.mode() & 0o777 != 0o700 {
        let text = format!(
            "{shown} is accessible to users other than its owner (mode {:03o})",
            own.mode() & 0o777
        );
        findings.push(Finding::warning(text, format!("`chmod 700 {shown}`")));
    }
    findings
}

/// Finds a file under `directory` that `owner` doesn't own.
fn find_foreign_file(directory: &Path, owner: u32) -> Option<(PathBuf, u32)> {
    let (mut open, mut seen) = (vec![directory.to_owned()], 0);
    while let Some(next) = open.pop() {
        for entry in fs::read_dir(&next).into_iter().flatten().flatten() {
            seen += 1;
            let Ok(metadata) = entry.metadata() else { continue };
            // It exists at the root of each file system and is owned by root.
            if entry.file_name() == "lost+found" {
                continue;
            }
            if metadata.uid() != owner {
                return Some((entry.path(), metadata.uid()));
            }
            if seen > MAX_FILES_SCANNED {
                return None;
            }
            if metadata.is_dir() {
                open.push(entry.path());
            }
        }
    }
    None
}

/// Returns the user's name, or the numeric ID if `/etc/passwd` has none.
fn user_name(id: u32) -> String {
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let named = users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(id)).then(|| name.to_owned())
    });
    named.unwrap_or_else(|| id.to_string())
}

/// Warns about file systems known to cause data loss or leader changes.
fn check_file_system(flag: &str, directory: &Path, mount: &Mount) -> Option<Finding> {
    let (shown, kind) = (shell_quote(directory.display()), mount.kind.as_str());
    let (why, next) = match kind {
        _ if mount.is_read_only => {
            let text = format!(
                "--{flag}={shown} is on {}, which is mounted read-only",
                mount.point.display()
            );
            let next = format!(
                "`dmesg | tail` shows whether the disk has failed; if not, `mount -o \
                     remount,rw {}`",
                shell_quote(mount.point.display())
            );
            return Some(Finding::error(text, next));
        }
        "tmpfs" | "ramfs" => {
            ("in memory: all data is lost on reboot", "choose a directory on a disk")
        }
        "overlay" | "aufs" => (
            "a container's writable layer: all data is lost with the container",
            "mount a volume there",
        ),
        "nfs" | "nfs4" | "cifs" | "smb3" | "smbfs" | "9p" | "ceph" | "glusterfs" => (
            "a network file system: it adds write latency, and locks and fsync may be \
                 unreliable",
            "choose a local disk",
        ),
        _ if kind.starts_with("fuse") => {
            ("a user-space file system: it may ignore fsync", "choose a local disk")
        }
        _ => return None,
    };
    Some(Finding::warning(
        format!("--{flag}={shown} is on {kind}, which is {why}"),
        format!("{next}, and set --{flag} to it"),
    ))
}

/// Reports unexpected contents of the data directory.
fn check_content(target: &Target) -> Option<Finding> {
    let (data_dir, member) = (&target.config.data_dir, &target.member_dir);
    let shown = shell_quote(data_dir.display());
    if let Err(refusal) = to_etcd::check_start(data_dir, target.config.wal_dir.as_deref()) {
        return Some(Finding::error(refusal.to_string(), "see docs/back-to-etcd.md"));
    }
    match &target.identity {
        Err(error @ IdentityError::UnknownFormat { .. }) => {
            return Some(Finding::error(
                error.to_string(),
                "`rusd version` shows the installed version; install the newer one",
            ));
        }
        Err(error @ IdentityError::Damaged { .. }) => {
            let next = format!(
                "`findmnt -T {shown}` shows whether the right disk is mounted; `etcdctl member \
                 list` on a peer shows this member's ID"
            );
            return Some(Finding::error(error.to_string(), next));
        }
        Err(error) => {
            return Some(Finding::error(
                error.to_string(),
                format!("`ls -la {}` shows its permissions", shell_quote(member.display())),
            ));
        }
        Ok(Some(_)) => return check_markers(target),
        Ok(None) => {}
    }
    let database = member.join("snap/db");
    if data_dir.join("proxy").is_dir() {
        return Some(Finding::error(
            format!("{shown} was used by an etcd v2 proxy"),
            "choose another --data-dir",
        ));
    }
    if !database.is_file() {
        let wal = target.config.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
        let is_log = |entry: fs::DirEntry| {
            entry.path().extension().is_some_and(|extension| extension == "wal")
        };
        let has_log = fs::read_dir(&wal).into_iter().flatten().flatten().any(is_log);
        let text = format!(
            "{} has an etcd write-ahead log without its database, so it can't be migrated",
            wal.display()
        );
        return has_log.then(|| {
            Finding::error(
                text,
                "`rusd snapshot restore FILE --data-dir NEW`, or choose another --data-dir",
            )
        });
    }
    Some(match processes::lock_holder(&database) {
        Some(process) if !target.config.take_over => Finding::error(
            format!("etcd is running on {shown}: {process}"),
            "stop it first, or set --rusd-take-over so that the member takes over when etcd exits",
        ),
        running => {
            let now = running.map_or_else(String::new, |process| format!(", in use by {process}"));
            Finding::warning(
                format!(
                    "{shown} holds etcd data{now}: the member migrates it at startup and keeps \
                     the old files as member.etcd"
                ),
                format!(
                    "to keep your own backup: `etcdutl snapshot status {}`, then `cp -a {shown} \
                     {shown}.copy`",
                    shell_quote(database.display())
                ),
            )
        }
    })
}
