//! `rusd utl`, or a link named `etcdutl`: offline operations on a stopped member's files.
//! `rusd-ctl` parses the arguments and prints the results; this file implements the operations for
//! rusd's and etcd's formats.

use super::{log_at, passthrough};
use clap::{ArgMatches, Command};
use rusd_backup::inspect::inspect;
use rusd_backup::restore::{Restore, RestoreError};
use rusd_backup::{hash, migrate, rewrite};
use rusd_config::urls;
use rusd_ctl::utl::{self, DataFiles, Hash, LockTimeout, Status};
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

pub fn command() -> Command {
    passthrough("utl").about("Run the built-in etcdutl on the files of stopped members")
}

pub fn run(_: &ArgMatches) -> ExitCode {
    main(2)
}

/// Whether the binary was invoked as `etcdutl`, through a link.
pub fn is_invoked_as_etcdutl() -> bool {
    let name = std::env::args_os().next().unwrap_or_default();
    Path::new(&name).file_name().is_some_and(|name| name == utl::NAME)
}

/// Runs etcdutl, ignoring the first `skipped` arguments.
pub fn main(skipped: usize) -> ExitCode {
    log_at("info");
    let arguments: Vec<OsString> = std::env::args_os().skip(skipped).collect();
    utl::main::<LocalFiles>(arguments.into_iter(), std::env::vars_os())
}

/// The file operations of etcdutl, and of `etcdctl snapshot`.
pub struct LocalFiles;

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl DataFiles for LocalFiles {
    fn restore(request: &utl::Restore) -> Result<(), String> {
        // Run through etcdctl, nothing has set up logging yet.
        log_at("info");
        let peers = urls::parse_list(&request.peer_urls).map_err(text)?;
        let restore = Restore {
            snapshot: request.file.clone(),
            name: request.name.clone(),
            data_dir: request.data_dir.clone(),
            peer_urls: urls::texts(&peers),
            cluster: urls::parse_cluster(&request.cluster).map_err(text)?,
            token: request.token.clone(),
            skip_hash_check: request.skip_hash_check,
            bump: Some(i64::try_from(request.bump).unwrap_or(i64::MAX)).filter(|by| *by > 0),
            replaced: rusd_backup::high_water::HighWater::default(),
        };
        if let Some(path) = request.wal_dir.as_ref().filter(|path| path.exists()) {
            return Err(format!("wal-dir {path:?} exists"));
        }
        tracing::info!(path = %request.file.display(), data_dir = %request.data_dir.display(), "restoring snapshot");
        let revision = restore.run_with_note(super::database_note().as_deref()).map_err(
            |error| match error {
                // Scripts match etcd's message. `rusd snapshot restore` gives more detail.
                RestoreError::NoDigest(_) => {
                    "snapshot missing hash but --skip-hash-check=false".into()
                }
                error => text(error),
            },
        )?;
        tracing::info!(path = %request.file.display(), data_dir = %request.data_dir.display(), revision, "restored snapshot");
        Ok(())
    }

    fn status(file: &Path) -> Result<Status, String> {
        let found = inspect(file, None, false).map_err(text)?.status;
        Ok(Status {
            hash: found.hash,
            revision: found.revision,
            total_key: found.total_key,
            total_size: found.total_size,
            version: found.version,
        })
    }

    fn hash(file: &Path, revision: i64, lock_wait: LockTimeout) -> Result<Hash, String> {
        let (hash, hash_revision, compact_revision) =
            hash::of(file, revision, lock_wait).map_err(text)?;
        Ok(Hash { hash, hash_revision, compact_revision })
    }

    fn defragment(data_dir: &Path, lock_wait: LockTimeout) -> Result<(), String> {
        rewrite::defragment(data_dir, lock_wait).map_err(text)
    }

    fn migrate(
        data_dir: &Path,
        target: (i64, i64),
        forced: bool,
        lock_wait: LockTimeout,
    ) -> Result<(), String> {
        migrate::run(data_dir, target, forced, lock_wait).map_err(text)
    }
}
