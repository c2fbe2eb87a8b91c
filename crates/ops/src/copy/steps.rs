//! Performs the steps that `machine.rs` chooses, on a range that this copier has claimed.

use super::cli::{Mode, Request};
use super::cut_over::{CutOver, Fence};
use super::follow::Follower;
use super::leases::Leases;
use super::machine::{Action, Keys, LeaseKind, Lineage, Revisions, State, next_step};
use super::metrics::Metrics;
use super::pairs::Position;
use super::plan::Plan;
use super::source::Source;
use super::target::Target;
use super::{Step, Stop, counted, lineage, revisions, say, sync};
use crate::kv::raise::{MAX_WRITTEN_GAP, Raising, WIDE_MARGIN};
use rusd_ctl::print::stderr_escaped;
use rusd_gocompat::quote;

/// After the source has used up a margin, the next one is this many times as large.
const MARGIN_GROWTH: i64 = 4;

/// A copy whose range is claimed.
pub struct Copier<'a> {
    pub request: &'a Request,
    /// A promotion has none.
    pub source: Option<&'a Source<'a>>,
    pub metrics: &'a Metrics,
    pub plan: Plan<'a>,
    pub target: Target<'a>,
    pub memory: Memory,
}

/// What one attempt leaves for the next. A step may take longer than the source keeps its history,
/// so it must not begin anew each time.
#[derive(Default)]
pub struct Memory {
    /// The keys at which the comparison of old keys, and the deletions, continue.
    checked: Position,
    trimmed: [Position; 2],
    difference: sync::Difference,
    /// Whether the changes after the record's revision cannot be applied one by one.
    needs_pass: bool,
    /// The source's revision at the last raise.
    raised_for: Option<i64>,
    written: u64,
}

impl<'a> Copier<'a> {
    /// Continues from the record, until the copy is finished or something fails.
    pub async fn attempt(&mut self) -> Step {
        let result = self.run().await;
        let memory = &mut self.memory;
        match &result {
            Err(Stop::Compacted) => memory.needs_pass = true,
            Err(Stop::Full(_)) => (memory.needs_pass, memory.trimmed) = (true, Default::default()),
            // After an outage, another cluster may answer.
            _ => memory.checked = Default::default(),
        }
        result
    }

    async fn run(&mut self) -> Step {
        let mode = self.request.mode;
        self.target.side.log_in().await?;
        self.resume().await?;
        self.metrics.update(&self.target.record, 0);
        // No transaction of an earlier attempt can be applied after this one.
        self.target.commit(Vec::new()).await?;
        let is_restore = matches!(self.source, Some(Source::Backup(_)));
        let mut leases = Leases::load(&self.target, is_restore).await?;
        let record = &self.target.record;
        let may_follow = mode == Mode::Follow && !self.memory.needs_pass;
        let mut state = State {
            lineage: Lineage::Unchecked,
            keys: if record.is_exact && may_follow { Keys::Exact } else { Keys::Outdated },
            leases: if record.has_real_leases { LeaseKind::Expiring } else { LeaseKind::StandIn },
            revisions: Revisions::Overlapping,
        };
        loop {
            if state.lineage == Lineage::Confirmed || self.source.is_none() {
                state.revisions = self.revisions().await?;
            }
            let action = next_step(mode, state);
            self.perform(action, &mut state, &mut leases).await?;
            if action == Action::HandOver {
                return Ok(());
            }
        }
    }

    /// Reads the record. Clients may write during a restore or a promotion, and at no other time.
    async fn resume(&mut self) -> Step {
        self.target.reload().await?;
        if self.source.and_then(Source::live).is_some() {
            self.target.start_guard().await?;
        }
        Ok(())
    }

    async fn perform(
        &mut self,
        action: Action,
        state: &mut State,
        leases: &mut Leases<'a>,
    ) -> Step {
        let Self { target, memory, source, .. } = self;
        let needed = || source.expect("a promotion has no step that needs a source");
        match action {
            Action::HoldLeases => {
                leases.hold(target).await?;
                // A pass brings back the keys that have expired already.
                (state.leases, state.keys) = (LeaseKind::StandIn, Keys::Outdated);
            }
            Action::CheckHistory => state.lineage = lineage::check(needed(), target).await?,
            Action::CompareOldKeys => {
                lineage::compare_old_keys(needed(), target, &mut memory.checked).await?;
                (state.lineage, state.keys) = (Lineage::Confirmed, Keys::Outdated);
            }
            Action::Raise => self.raise().await?,
            Action::MakeRoom => {
                leases.adopt(needed(), target).await?;
                let mut writer = sync::Writer::new(needed(), target, leases, &mut memory.written);
                writer.make_room(&mut memory.trimmed).await?;
                state.keys = Keys::Trimmed;
            }
            Action::Pass => {
                sync::Writer::new(needed(), target, leases, &mut memory.written).pass().await?;
                if target.record.is_exact {
                    target.settle_guard().await?;
                    (memory.needs_pass, memory.trimmed) = Default::default();
                    state.keys = Keys::Exact;
                }
            }
            Action::Follow => {
                let source = needed();
                self.follow(source, leases).await?;
            }
            Action::CompareAll => {
                let (revision, difference) = (target.record.revision, &mut memory.difference);
                let is_same_lease = |wanted, found| leases.is_same(wanted, found);
                sync::compare(needed(), revision, target.side, is_same_lease, difference).await?;
                if let Some(key) = difference.first().filter(|_| needed().live().is_some()) {
                    return target.refuse_foreign(key.clone()).await;
                }
                state.keys = Keys::Compared;
            }
            Action::Lift => revisions::lift(target, self.plan.margin).await?,
            Action::MakeLeasesReal => {
                leases.make_real(*source, target).await?;
                state.leases = LeaseKind::Real;
            }
            Action::HandOver => self.hand_over(leases).await?,
        }
        Ok(())
    }

    async fn revisions(&mut self) -> Step<Revisions> {
        let (mode, record) = (self.request.mode, &mut self.target.record);
        if let Some(source) = self.source {
            record.issued = record.issued.max(source.revision().await?);
        }
        let found = Revisions::of(mode, record, record.highest(), self.plan.margin);
        Ok(if self.plan.raises && !self.plan.awaits_keys { found } else { Revisions::Settled })
    }

    async fn raise(&mut self) -> Step {
        let (plan, issued) = (&mut self.plan, self.target.record.highest());
        if let Some(before) = self.memory.raised_for.replace(issued) {
            let used = (issued - before).saturating_mul(MARGIN_GROWTH);
            let affordable = match plan.raising {
                Raising::ByCall => WIDE_MARGIN,
                Raising::ByWriting(_) => MAX_WRITTEN_GAP - (issued - self.target.written_at).max(0),
            };
            plan.margin = plan.margin.max(used.min(affordable));
        }
        let allows_lower = self.request.allows_lower_revisions;
        plan.raises = revisions::raise(&mut self.target, plan.margin, allows_lower).await?;
        Ok(())
    }

    /// Returns without an error only when an empty source has got its first key.
    async fn follow(&mut self, source: &'a Source<'a>, leases: &mut Leases<'a>) -> Step {
        let target = &mut self.target;
        self.memory.checked = Default::default();
        self.metrics.update(&target.record, std::mem::take(&mut self.memory.written));
        let mut follower = Follower::open(source, target, false).await?;
        follower.ends_at_first_change = self.plan.awaits_keys;
        say(format_args!("Following. The target has {}.", target.record.state()));
        let (side, padding_key) = (target.side, revisions::padding_key(&target.record));
        let source = source.live().expect("the flags allow only a cluster");
        let plan = &mut self.plan;
        let keeps_up = plan.raises && !plan.awaits_keys && plan.raising != Raising::ByCall;
        tokio::select! {
            result = follower.run(target, leases, self.metrics) => result?,
            result = revisions::keep_up(source, side, &padding_key), if keeps_up => result?,
        }
        plan.awaits_keys = false;
        Ok(())
    }

    async fn hand_over(&mut self, leases: &mut Leases<'a>) -> Step {
        let Self { target, plan, request, .. } = self;
        // The target may have been upgraded since the raise.
        if target.record.needs_compaction {
            target.record.needs_compaction =
                !target.side.compact_range(target.record.raised).await?;
        }
        if let Some((source, fence)) = self.source.zip(plan.fence.as_ref()) {
            let (keeps_floor, max_pause) = (plan.raises, request.max_pause);
            CutOver { source, target, leases, keeps_floor, max_pause }.run(fence).await?;
        } else {
            target.settle_guard().await?;
            target.finish().await?;
        }
        let difference = &self.memory.difference;
        if let Some(key) = difference.first() {
            return Err(Stop::Refused(format!(
                "the backup was restored, but clients have changed {} meanwhile, such as {}. For \
                 an exact result, stop them and repeat the command",
                counted(difference.missing + difference.changed + difference.extra, "key"),
                quote(key)
            )));
        }
        self.report(leases);
        Ok(())
    }

    fn report(&self, leases: &Leases<'_>) {
        let (record, keys) = (&self.target.record, &self.target.side.keys.described);
        if self.source.is_some() {
            say(format_args!(
                "Compared {}, after writing or deleting {}. The target equals the source at \
                 revision {}.",
                counted(self.memory.difference.equal, "key"),
                self.memory.written,
                record.revision
            ));
        } else {
            say(format_args!("Promoted {keys}. The target has {}.", record.state()));
            say(format_args!(
                "Later writes to the source are not here. Its last known revision is {}, and every \
                 key here has a revision above {}.",
                record.highest(),
                record.floor
            ));
        }
        let (count, renamed) = leases.real_counts();
        if count > 0 {
            say(format_args!("Leases that now expire unless clients renew them here: {count}."));
        }
        if renamed > 0 {
            say(format_args!(
                "Leases with a new ID, because the target already had theirs: {renamed}."
            ));
        }
        if record.needs_compaction {
            say(crate::kv::raise::advise_compaction(record.raised));
        }
        if self.source.is_none() {
            say("Keep the clients away from the old source, and restart them with this address.");
        }
        if let Some(fence) = &self.plan.fence {
            say("Now restart the clients with the target's address.");
            if matches!(fence, Fence::Roles(_)) {
                say("Leave the source read-only, so that no forgotten client can write there.");
            }
        }
    }

    /// Leaves a mirror behind that can be promoted, after a copy from a cluster has stopped.
    pub async fn leave(&mut self, stop: &Stop) {
        let Some(source) = self.source.and_then(Source::live) else { return };
        let has_real_leases = self.target.record.has_real_leases;
        // A restored source has issued revisions that the record does not know of.
        let seen = source.highest_seen();
        if has_real_leases || seen > self.target.record.highest() {
            let leaving = async {
                self.resume().await?;
                let target = &mut self.target;
                target.record.other_issued = target.record.other_issued.max(seen);
                target.commit(Vec::new()).await?;
                Leases::load(target, false).await?.hold(target).await
            };
            if leaving.await.is_err() && has_real_leases && !matches!(stop, Stop::Refused(_)) {
                stderr_escaped(
                    "Warning: leased keys may expire on the target until the copy continues.",
                );
            }
        }
        if self.request.mode == Mode::CutOver && !matches!(stop, Stop::Refused(_)) {
            stderr_escaped(
                "No copier follows the source now. Start --follow again, or repeat this.",
            );
        }
    }
}
