//! The commands, and their retries.

use super::cli::{self, Destination, Mode, Origin, Request};
use super::leases::Leases;
use super::metrics::Metrics;
use super::side::{Role, Side};
use super::source::{SavedKeys, Source};
use super::steps::{Copier, Memory};
use super::target::{Target, delete};
use super::{BackupFiles, RETRY_DELAY, Step, Stop, file, plan, say};
use crate::kv::cluster::Cluster;
use crate::kv::range::KeyRange;
use crate::undo::RecordsLocation;
use rusd_ctl::Invocation;
use rusd_ctl::client::unauthenticated_client;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::print::stderr_escaped;
use rusd_ctl::settings::Settings;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest delay before a step is repeated.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
/// A command other than `--follow` gives up after this many failures in all, or when they have
/// followed each other for this long.
const MAX_RETRIES: u32 = 100;
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// A failure after an attempt of this length begins a new outage. A request times out sooner.
const LONG_ATTEMPT: Duration = Duration::from_secs(40);
/// A file has one revision, so it begins again after a compaction, but only this often.
const MAX_FILE_RESTARTS: u32 = 3;
/// How long a follower waits for room on the target before it tries again.
const FULL_DELAY: Duration = Duration::from_secs(5);

pub async fn command(call: Invocation, files: &dyn BackupFiles) -> Outcome {
    let (request, origin, destination) = cli::read(call).await?;
    let keys = KeyRange::prefixed(&request.prefix);
    let metrics = Metrics::start(request.metrics_address).await?;
    let cluster;
    let source = match origin {
        None => None,
        Some(Origin::Cluster(settings)) => {
            cluster = connect(&settings)?;
            Some(Source::Cluster(Side::new(&cluster, &keys, Role::Source, request.rate)))
        }
        Some(Origin::Backup(location, at)) => {
            let name = match &location {
                RecordsLocation::Snapshot(path) => path.display().to_string(),
                RecordsLocation::Backup(_) => "the continuous backup".into(),
            };
            let (backup, leases) = files
                .open(&location, &at, &keys.key, &keys.end)
                .or_else(|error| fail(FAILED, format!("cannot read {name}: {error}")))?;
            Some(Source::Backup(SavedKeys::new(name, backup, leases)?))
        }
    };
    match (destination, &source) {
        (Destination::File(path), Some(source)) => {
            Ok(save(&request, source, &keys, &path, files).await?)
        }
        (Destination::File(_), None) => unreachable!("the flags require a source for a file"),
        (Destination::Cluster(settings), source) => {
            let cluster = connect(&settings)?;
            let side = Side::new(&cluster, &keys, Role::Target, request.rate);
            Ok(copy(&request, source.as_ref(), &side, &metrics).await?)
        }
    }
}

fn connect(settings: &Settings) -> Outcome<Cluster> {
    Ok(Cluster::new(unauthenticated_client(settings)?, settings))
}

async fn save(
    request: &Request,
    source: &Source<'_>,
    keys: &KeyRange,
    path: &Path,
    files: &dyn BackupFiles,
) -> Step {
    source.connect().await?;
    let mut compactions = 0;
    let write = async || {
        let result = file::write(source, keys, path, files, request.is_dry_run).await;
        compactions += u32::from(matches!(result, Err(Stop::Compacted)));
        if compactions <= MAX_FILE_RESTARTS {
            return result;
        }
        Err(Stop::Failed(
            "the source compacts its history before all keys are read. Raise --rate, or save a \
             whole snapshot and copy from that"
                .into(),
        ))
    };
    with_retries(request, write).await
}

/// Repeats `attempt` after failures that may pass.
async fn with_retries<T>(request: &Request, mut attempt: impl AsyncFnMut() -> Step<T>) -> Step<T> {
    let mut outage_began: Option<Instant> = None;
    let mut last_reason = String::new();
    let mut retries = 0;
    loop {
        let began = Instant::now();
        let (reason, least_delay) = match attempt().await {
            Err(Stop::Retry(reason)) => (reason, RETRY_DELAY),
            Err(Stop::Full(reason)) if request.mode == Mode::Follow => (reason, FULL_DELAY),
            Err(Stop::Compacted) => {
                outage_began = None;
                ("history was compacted, or is too large to receive".into(), RETRY_DELAY)
            }
            result => return result,
        };
        if began.elapsed() > LONG_ATTEMPT {
            outage_began = None;
            last_reason.clear();
        }
        let outage = outage_began.get_or_insert_with(Instant::now).elapsed();
        retries += 1;
        if request.mode != Mode::Follow && (outage > OUTAGE_TIMEOUT || retries > MAX_RETRIES) {
            return Err(Stop::Failed(format!("{reason}. Repeat the command to continue")));
        }
        if reason != last_reason {
            stderr_escaped(format_args!("Interrupted, trying again: {reason}"));
            last_reason = reason;
        }
        sleep((outage / 10).min(MAX_RETRY_DELAY).max(least_delay)).await;
    }
}

async fn copy<'a>(
    request: &'a Request,
    source: Option<&'a Source<'a>>,
    side: &'a Side<'a>,
    metrics: &'a Metrics,
) -> Step {
    // A wrong address is likelier than an outage, so only a follower waits for the first response.
    if request.mode != Mode::Follow {
        if let Some(source) = source {
            source.connect().await?;
        }
        side.log_in().await?;
        side.revision().await?;
    }
    let begin = async || {
        let plan = match source {
            Some(source) => plan::make(request, source, side).await?,
            None => plan::make_without_source(request, side).await?,
        };
        let Some(mut plan) = plan else { return Ok(None) };
        let target = Target::claim(side, &request.prefix, &plan.found, plan.fresh.take()).await?;
        Ok(Some((plan, target)))
    };
    let Some((plan, mut target)) = with_retries(request, begin).await? else { return Ok(()) };
    if request.mode == Mode::Abandon {
        return with_retries(request, async || abandon(&mut target).await).await;
    }
    let mut copier = Copier { request, source, metrics, plan, target, memory: Memory::default() };
    let result = with_retries(request, async || copier.attempt().await).await;
    if let Err(stop) = &result {
        copier.leave(stop).await;
    }
    result
}

/// Deletes the copied keys, their stand-in leases and the bookkeeping.
async fn abandon(target: &mut Target<'_>) -> Step {
    let side = target.side;
    side.log_in().await?;
    target.reload().await?;
    // If this is interrupted, what is left counts as an incomplete first copy.
    let record = &mut target.record;
    (record.revision, record.pass_revision, record.is_exact) = (0, 0, false);
    let (mut listing, mut ops) = (side.list(&side.keys.key, 0), Vec::new());
    while let Some(kv) = listing.next().await? {
        ops.push(delete(kv.key));
        if ops.len() == target.batch_limit().ops {
            target.commit_all(std::mem::take(&mut ops)).await?;
        }
    }
    target.commit_all(ops).await?;
    Leases::load(target, false).await?.retire_all(target).await?;
    target.finish().await?;
    say(format_args!(
        "Abandoned the copy of {}. The target keeps its revision.",
        side.keys.described
    ));
    Ok(())
}
