//! The steps of each mode, and their retries.

use super::cli::{self, Destination, Mode, Origin, Request};
use super::cut_over::{CutOver, Fence};
use super::follow::Follower;
use super::leases::Leases;
use super::metrics::Metrics;
use super::plan::{self, Plan};
use super::record::{Record, record_key};
use super::revisions::{self, MIN_MARGIN};
use super::side::{Role, Side};
use super::source::{SavedKeys, Source};
use super::target::{self, Target};
use super::{BackupFiles, RETRY_DELAY, Step, Stop, counted, file, lineage, say, sync};
use crate::raise::{MAX_WRITTEN_GAP, Raising, WIDE_MARGIN};
use crate::undo::RecordsLocation;
use crate::undo::cli::KeyRange;
use crate::undo::cluster::Cluster;
use rusd_ctl::Invocation;
use rusd_ctl::client::unauthenticated_client;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::print::stderr_escaped;
use rusd_ctl::settings::Settings;
use rusd_gocompat::quote;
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
/// After the source has used up a margin, the next one is this many times as large.
const MARGIN_GROWTH: i64 = 4;

pub async fn command(call: Invocation, files: &dyn BackupFiles) -> Outcome {
    let (request, origin, destination) = cli::read(call).await?;
    let keys = KeyRange::prefixed(&request.prefix);
    let metrics = Metrics::start(request.metrics_address).await?;
    let cluster;
    let source = match origin {
        None => None,
        Some(Origin::Cluster(settings)) => {
            cluster = connect(&settings, Role::Source).await?;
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
            source.revision().await?;
            let mut compactions = 0;
            let write = async || {
                match file::write(source, &keys, &path, files, request.is_dry_run).await {
                Err(Stop::Compacted) if compactions == MAX_FILE_RESTARTS => Err(Stop::Failed(
                    "the source compacts its history before all keys are read. Raise --rate, or save \
                     a whole snapshot and copy from that"
                        .into(),
                )),
                result => {
                    compactions += u32::from(matches!(result, Err(Stop::Compacted)));
                    result
                }
            }
            };
            Ok(with_retries(&request, write).await?)
        }
        (Destination::File(_), None) => unreachable!("only --promote has no source"),
        (Destination::Cluster(settings), source) => {
            let cluster = connect(&settings, Role::Target).await?;
            let side = Side::new(&cluster, &keys, Role::Target, request.rate);
            match source {
                Some(source) => Ok(copy(&request, source, &side, &metrics).await?),
                None => Ok(promote(&request, &side).await?),
            }
        }
    }
}

async fn connect(settings: &Settings, role: Role) -> Outcome<Cluster> {
    let client = unauthenticated_client(settings)?;
    match client.log_in().await {
        Ok(()) => Ok(Cluster::new(client, settings)),
        Err(failure) => fail(FAILED, role.describe(&settings.endpoints, &failure.reason())),
    }
}

/// Repeats `attempt` after failures that may pass.
async fn with_retries<T>(request: &Request, mut attempt: impl AsyncFnMut() -> Step<T>) -> Step<T> {
    let mut outage_began: Option<Instant> = None;
    let mut last_reason = String::new();
    let mut retries = 0;
    loop {
        let began = Instant::now();
        let reason = match attempt().await {
            Err(Stop::Retry(reason)) => reason,
            Err(Stop::Compacted) => "history was compacted".into(),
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
        sleep((outage / 10).clamp(RETRY_DELAY, MAX_RETRY_DELAY)).await;
    }
}

async fn copy<'a>(
    request: &'a Request,
    source: &'a Source<'a>,
    side: &'a Side<'a>,
    metrics: &'a Metrics,
) -> Step {
    // A wrong address is likelier than an outage, so only a follower waits for the first response.
    if request.mode != Mode::Follow {
        tokio::try_join!(source.revision(), side.revision())?;
    }
    let begin = async || {
        let mut plan = plan::make(request, source, side).await?;
        if request.is_dry_run {
            return Ok(None);
        }
        let target = Target::claim(side, &request.prefix, &plan.found, plan.fresh.take()).await?;
        Ok(Some((plan, target)))
    };
    let Some((plan, target)) = with_retries(request, begin).await? else { return Ok(()) };
    let mut copier = Copier {
        request,
        source,
        metrics,
        plan,
        target,
        lifted_at: None,
        difference: sync::Difference::default(),
        keeps_floor: source.live().is_some(),
        written: 0,
    };
    let result = with_retries(request, async || copier.attempt().await).await;
    if matches!(result, Err(Stop::Failed(_))) && source.live().is_some() {
        copier.hold_leases().await;
    }
    result
}

/// A copy whose range is claimed.
struct Copier<'a> {
    request: &'a Request,
    source: &'a Source<'a>,
    metrics: &'a Metrics,
    plan: Plan<'a>,
    target: Target<'a>,
    difference: sync::Difference,
    /// The source's revision when this process last lifted the target's keys.
    lifted_at: Option<i64>,
    /// Whether every key must have a higher revision than the source has issued. A restore leaves
    /// equal keys alone, and the operator may have allowed lower revisions.
    keeps_floor: bool,
    written: u64,
}

impl<'a> Copier<'a> {
    /// Continues from the record, until the copy is finished or something fails.
    async fn attempt(&mut self) -> Step {
        let Self { request, source, .. } = *self;
        self.target.reload().await?;
        self.metrics.update(&self.target.record, 0);
        if source.live().is_some() {
            self.target.start_guard().await?;
        }
        // No transaction of an earlier attempt can be applied after this one.
        self.target.commit(Vec::new()).await?;
        let mut leases = Leases::load(&self.target, source.live().is_none()).await?;
        // This comes before any request to the source, which may be down. The pass brings back the
        // keys that have expired already.
        if self.target.record.has_real_leases {
            leases.hold(&mut self.target).await?;
        }
        if let Some(side) = source.live() {
            self.check_distinct(side).await?;
        } else {
            let side = self.target.side;
            let (current, saved) = (side.revision().await?, source.revision().await?);
            let raised =
                side.raiser().raise_above_backup(current, saved, request.allows_lower_revisions);
            raised.await.map_err(|error| side.stop_raising(error))?;
        }
        let has_history = lineage::check(source, &self.target).await?;
        if request.mode != Mode::Follow || self.target.record.floor == 0 {
            self.lift().await?;
        }
        let Record { is_exact, has_real_leases, .. } = self.target.record;
        if request.mode != Mode::Follow || !has_history || !is_exact || has_real_leases {
            sync::run(source, &mut self.target, &mut leases, &mut self.written).await?;
        }
        self.target.settle_guard().await?;
        match request.mode {
            Mode::Follow => self.follow(&mut leases).await,
            _ => self.complete(&mut leases).await,
        }
    }

    /// Leaves a standby behind after a failure. Its leased keys would otherwise expire.
    async fn hold_leases(&mut self) {
        let target = &mut self.target;
        let holding = async {
            if target.record.has_real_leases {
                target.reload().await?;
                target.start_guard().await?;
                Leases::load(target, false).await?.hold(target).await?;
            }
            Ok::<_, Stop>(())
        };
        if holding.await.is_err() {
            stderr_escaped(
                "Warning: leased keys may expire on the target until the copy continues.",
            );
        }
        if self.request.mode == Mode::CutOver {
            stderr_escaped(
                "No copier follows the source now. Start --follow again, or repeat this.",
            );
        }
    }

    /// Refuses to copy a cluster onto itself. Two clusters with the same flags have the same ID,
    /// so the test is whether the source shows the record that was written to the target.
    async fn check_distinct(&mut self, source: &Side<'_>) -> Step {
        if self.target.side.header().await?.cluster_id != self.target.record.source_id {
            return Ok(());
        }
        let is_same = match source.get(&record_key(&self.request.prefix), 0).await {
            Ok(kv) => {
                kv.is_some_and(|kv| Record::read(&kv).is_ok_and(|it| it == self.target.record))
            }
            // The user may not read that key.
            Err(Stop::Failed(_)) => true,
            Err(stop) => return Err(stop),
        };
        if !is_same {
            return Ok(());
        }
        if self.target.record.floor == 0 && self.target.record.issued == 0 {
            self.target.finish().await?;
        }
        Err(Stop::Refused("--from and --to are the same cluster, by their cluster ID".into()))
    }

    /// Lifts the target's keys if the source's revision has come near them.
    async fn lift(&mut self) -> Step {
        while self.keeps_floor {
            let issued = self.source.revision().await?;
            if self.target.record.floor > issued.saturating_add(MIN_MARGIN) {
                break;
            }
            if let Some(before) = self.lifted_at.replace(issued)
                && self.plan.margin < WIDE_MARGIN
            {
                let used = (issued - before).saturating_mul(MARGIN_GROWTH);
                let affordable = match self.plan.raising {
                    Raising::ByCall => WIDE_MARGIN,
                    Raising::ByWriting(_) => {
                        MAX_WRITTEN_GAP - (issued - self.target.written_at).max(0)
                    }
                };
                self.plan.margin = self.plan.margin.max(used.min(affordable));
            }
            let allows_lower = self.request.allows_lower_revisions;
            self.keeps_floor =
                revisions::lift(&mut self.target, issued, self.plan.margin, allows_lower).await?;
            if self.request.mode == Mode::Follow {
                break;
            }
        }
        Ok(())
    }

    async fn follow(&mut self, leases: &mut Leases<'a>) -> Step {
        let target = &mut self.target;
        self.metrics.update(&target.record, std::mem::take(&mut self.written));
        let follower = Follower::open(self.source, target, false).await?;
        say(format_args!("Following. The target has {}.", target.record.state()));
        let (side, padding_key) = (target.side, revisions::padding_key(&target.record));
        let source = self.source.live().expect("the flags allow only a cluster");
        let keeps_up = self.keeps_floor && self.plan.raising != Raising::ByCall;
        tokio::select! {
            result = follower.run(target, leases, self.metrics) => result,
            result = revisions::keep_up(source, side, &padding_key), if keeps_up => result,
        }
    }

    /// Compares both sides, and hands the keys over to the target's clients.
    async fn complete(&mut self, leases: &mut Leases<'a>) -> Step {
        let source = self.source;
        let revision = self.target.record.revision;
        let is_same_lease = |wanted, found| leases.is_same(wanted, found);
        let side = self.target.side;
        sync::compare(source, revision, side, is_same_lease, &mut self.difference).await?;
        if let Some(key) = self.difference.first().cloned().filter(|_| source.live().is_some()) {
            return self.target.refuse_foreign(key).await;
        }
        self.lift().await?;
        leases.make_real(Some(source), &mut self.target).await?;
        match &self.plan.fence {
            Some(fence) => {
                let Self { keeps_floor, request, .. } = *self;
                let (target, max_pause) = (&mut self.target, request.max_pause);
                CutOver { source, target, leases, keeps_floor, max_pause }.run(fence).await?;
            }
            None => {
                self.target.settle_guard().await?;
                self.target.finish().await?;
            }
        }
        let difference = &self.difference;
        if let Some(key) = difference.first() {
            return Err(Stop::Refused(format!(
                "the backup was restored, but clients have changed {} meanwhile, such as {}. For \
                 an exact result, stop them and repeat the command",
                counted(difference.missing + difference.changed + difference.extra, "key"),
                quote(key)
            )));
        }
        say(format_args!(
            "Compared {}, after writing or deleting {}. The target equals the source \
             at revision {}.",
            counted(difference.equal, "key"),
            self.written,
            self.target.record.revision
        ));
        report_leases(leases);
        if let Some(fence) = &self.plan.fence {
            say("Now restart the clients with the target's address. They need their users there.");
            if matches!(fence, Fence::Roles(_)) {
                say("Leave the source read-only, so that no forgotten client can write there.");
            }
        }
        Ok(())
    }
}

async fn promote(request: &Request, side: &Side<'_>) -> Step {
    let keys = &side.keys.described;
    let found = target::find(side, &request.prefix).await?;
    let Some(record) = &found.record else {
        return Err(Stop::Failed(format!(
            "the target is not a standby for {keys}. It may be promoted already, or have another \
             --prefix"
        )));
    };
    if record.revision == 0 {
        say("Warning: the first copy was never completed, so keys are missing.");
        if !request.is_confirmed && !request.is_dry_run {
            crate::undo::show::confirm()?;
        }
    }
    if record.has_real_leases {
        say("Warning: an earlier command did not finish, so leased keys may have expired since.");
    }
    if request.is_dry_run {
        say(format_args!("The standby for {keys} has {}.", record.state()));
        return Ok(());
    }
    let mut target = Target::claim(side, &request.prefix, &found, None).await?;
    let attempt = async || {
        target.reload().await?;
        let mut leases = Leases::load(&target, false).await?;
        let margin = side.raising().await?.margin();
        // Nobody knows how far the source went after the copier last saw it.
        let Record { issued, floor, .. } = target.record;
        if floor <= issued.saturating_add(margin / 2) {
            revisions::lift(&mut target, issued, margin, request.allows_lower_revisions).await?;
        }
        leases.make_real(None, &mut target).await?;
        target.finish().await?;
        let record = &target.record;
        say(format_args!("Promoted {keys}. The target has {}.", record.state()));
        say(format_args!(
            "Later writes to the source are not here. Its last known revision is {issued}, and \
             every key here has a revision above {}.",
            record.floor
        ));
        report_leases(&leases);
        say("Keep the clients away from the old source, and restart them with this address.");
        Ok(())
    };
    with_retries(request, attempt).await
}

fn report_leases(leases: &Leases<'_>) {
    let (count, renamed) = leases.real_counts();
    if count > 0 {
        say(format_args!("Leases that now expire unless clients renew them here: {count}."));
    }
    if renamed > 0 {
        say(format_args!(
            "Leases with a new ID, because the target already had theirs: {renamed}."
        ));
    }
}
