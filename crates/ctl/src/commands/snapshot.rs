//! `snapshot save`: downloads a member's snapshot and writes it to a file atomically.

use crate::client::{RpcError, client_of, method, with_deadline};
use crate::exit::{Exit, INTERRUPTED, NO_CONNECTION, Outcome, fail};
use crate::log;
use crate::pb::{SnapshotRequest, SnapshotResponse};
use crate::print::stdout;
use crate::settings::Settings;
use crate::{EtcdQuota, Invocation};
use rusd_gocompat::{format_duration, format_size};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use tokio::time::Instant;

/// A snapshot is a whole number of pages followed by a 32-byte checksum.
const PAGE_BYTES: u64 = 512;
const CHECKSUM_BYTES: u64 = 32;

pub async fn save(mut call: Invocation) -> Outcome {
    call.expect_args(1, "snapshot save expects one argument <filename>")?;
    let version = download(&mut call, false).await?;
    let version = if version.is_empty() { version } else { format!("Server version {version}\n") };
    stdout(format!("Snapshot saved at {}\n{version}", call.arg(0)).as_bytes());
    Ok(())
}

/// Saves a snapshot at the first argument, and returns its version.
pub async fn download(call: &mut Invocation, is_quiet: bool) -> Outcome<String> {
    let settings = call.settings().await?;
    let shown = call.arg(0);
    let path = OsString::from_vec(call.args[0].clone());
    // A snapshot may take long, so there is no timeout by default.
    let deadline = if call.flags.is_set("command-timeout") { settings.deadline() } else { None };
    let mut part = path.clone();
    part.push(".part");
    let saved = with_deadline(
        deadline,
        fetch(&settings, Path::new(&part), Path::new(&path), &shown, is_quiet),
    )
    .await;
    if !matches!(saved, Ok(Ok(_))) {
        let _ = std::fs::remove_file(&part);
    }
    saved.unwrap_or_else(|_| fail(INTERRUPTED, crate::client::DEADLINE_EXCEEDED))
}

fn failed(what: &str, error: &io::Error) -> Exit {
    Exit::Error(INTERRUPTED, format!("{what}: {}", rusd_sys::os_error_text(error)))
}

/// Downloads to `part` and renames it to `path` once complete. Returns the snapshot's version.
async fn fetch(
    settings: &Settings,
    part: &Path,
    path: &Path,
    shown: &str,
    is_quiet: bool,
) -> Outcome<String> {
    let logger = if is_quiet { log::SILENT } else { None };
    let client_logger = logger.or(log::ENDPOINT_CLIENT);
    let [endpoint] = &settings.endpoints[..] else {
        let endpoints = settings.endpoints.join(" ");
        return fail(
            INTERRUPTED,
            format!("snapshot must be requested to one selected node, not multiple [{endpoints}]"),
        );
    };
    let client =
        client_of(settings, &settings.endpoints, client_logger).await.map_err(
            |exit| match exit {
                Exit::Error(NO_CONNECTION, message) => Exit::Error(INTERRUPTED, message),
                other => other,
            },
        )?;
    // Readable by the owner only.
    let opened = rusd_sys::private_file().truncate(true).open(part);
    let mut file = opened.map_err(|error| {
        let why = rusd_sys::os_error_text(&error);
        Exit::Error(INTERRUPTED, format!("could not open {shown}.part (open {shown}.part: {why})"))
    })?;
    log::info(logger, "created temporary db file", &[("path", format!("{shown}.part").into())]);
    let (start, stream_failed) = (Instant::now(), |failure: RpcError| {
        log::warn(
            client_logger,
            "failed to receive from snapshot stream; closing",
            &[("error", failure.status().into())],
        );
        Exit::Error(INTERRUPTED, failure.status())
    });
    let opened =
        client.server_stream::<_, SnapshotResponse>(method::SNAPSHOT, SnapshotRequest {}).await;
    log::info(client_logger, "opened snapshot stream; downloading", &[]);
    let mut chunks = opened.map_err(stream_failed)?;
    let (mut version, mut size) = (None, 0);
    while let Some(chunk) = chunks.message().await.map_err(stream_failed)? {
        if version.is_none() {
            log::info(logger, "fetching snapshot", &[("endpoint", endpoint.as_str().into())]);
        }
        version.get_or_insert(chunk.version);
        size += chunk.blob.len() as u64;
        file.write_all(&chunk.blob).map_err(|error| failed("could not write snapshot", &error))?;
    }
    log::info(client_logger, "completed snapshot read; closing", &[]);
    if size % PAGE_BYTES != CHECKSUM_BYTES {
        return fail(INTERRUPTED, format!("sha256 checksum not found [bytes: {size}]"));
    }
    file.sync_all().map_err(|error| failed("could not fsync snapshot", &error))?;
    let version = version.unwrap_or_default();
    let fields = [
        ("endpoint", endpoint.as_str().into()),
        ("size", format_size(size).into()),
        ("took", format_duration(start.elapsed()).into()),
        ("etcd-version", version.as_str().into()),
    ];
    log::info(logger, "fetched snapshot", &fields);
    std::fs::rename(part, path)
        .map_err(|error| failed(&format!("could not rename {shown}.part to {shown}"), &error))?;
    // Sync the directory, so that the rename survives a power loss. If it may not be read, or its
    // file system cannot do that, sync the file again, which commits the rename in a journal.
    let directory = path
        .parent()
        .filter(|directory| !directory.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    File::open(directory)
        .and_then(|directory| directory.sync_all())
        .or_else(|_| file.sync_all())
        .map_err(|error| failed("could not fsync snapshot", &error))?;
    let note = EtcdQuota::for_snapshot(size).to_string();
    log::info(logger, "saved", &[("path", shown.into()), ("note", note.into())]);
    Ok(version)
}
