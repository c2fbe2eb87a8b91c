//! Shows what a copy will do, and refuses what would destroy keys unasked. All checks here come
//! before the claim, so a mistyped command does not stop a copier that is running.

use super::access::Access;
use super::cli::{Mode, Request};
use super::cut_over::{Fence, has_unreliable_watches, observe_quiet};
use super::freeze::{Freeze, without_authentication};
use super::machine::Revisions;
use super::side::{Side, check_header};
use super::source::Source;
use super::target::{self, Found, foreign_write};
use super::{Step, Stop, counted, feed, say, space, sync};
use crate::kv::copy_record::{RECORDS, Record};
use crate::kv::raise::{NEEDS_COMPACTION, Raising};
use rusd_gocompat::{format_size, quote};

/// The margin of the revision for a copy that soon ends. A gap of this size can be closed on the
/// way back to etcd. It grows with the keys, because the time does.
const NARROW_MARGIN: i64 = 100_000;
const MARGIN_PER_KEY: i64 = 10;

/// What was decided before the claim.
pub struct Plan<'a> {
    pub found: Found,
    /// The record to begin with, unless the one that was found is continued.
    pub fresh: Option<Record>,
    pub raising: Raising,
    /// How far the target's revision is raised above the source's.
    pub margin: i64,
    /// Only a cut-over has one.
    pub fence: Option<Fence<'a>>,
    /// Whether the target's revisions must be above the source's. A cluster's own backup needs no
    /// raise, and the operator may have allowed lower revisions.
    pub raises: bool,
    /// Whether the raise waits for the source's first key, because the prefix may be mistyped.
    pub awaits_keys: bool,
    /// Whether the operator must agree to something that was printed.
    needs_consent: bool,
}

impl Plan<'_> {
    async fn new(request: &Request, target: &Side<'_>) -> Step<Self> {
        target.log_in().await?;
        let (found, raising) =
            (target::find(target, &request.prefix).await?, target.raising().await?);
        let margin = raising.margin();
        Ok(Self {
            found,
            fresh: None,
            raising,
            margin,
            fence: None,
            raises: true,
            awaits_keys: false,
            needs_consent: false,
        })
    }

    /// Says what happens to the target's revisions. `issued` is the source's.
    async fn announce_raise(&mut self, request: &Request, target: &Side<'_>, issued: i64) -> Step {
        let record = self.fresh.as_ref().or(self.found.record.as_ref()).expect("one is planned");
        let (issued, current) = (issued.max(record.highest()), self.found.read_at);
        let will_raise = self.raises
            && !self.awaits_keys
            && Revisions::of(request.mode, record, issued, self.margin) == Revisions::Overlapping;
        if will_raise && current <= issued.saturating_add(self.margin / 2) {
            let wanted = issued.saturating_add(self.margin);
            say(format_args!(
                "The target's revision will rise to {wanted}. That cannot be undone."
            ));
            if !request.allows_lower_revisions {
                self.raising.check(wanted - current).map_err(|error| target.stop_raising(error))?;
            }
        }
        let will_compact = will_raise || record.needs_compaction;
        if will_compact && target.compact_range(0).await? {
            say("The target's earlier history of these keys will be compacted.");
        } else if will_compact {
            say(NEEDS_COMPACTION);
            // A follower runs unattended, and no client moves before a later command asks.
            self.needs_consent |= request.mode != Mode::Follow;
        }
        Ok(())
    }

    /// Asks if that is needed. A dry run ends here.
    fn confirmed(self, request: &Request) -> Step<Option<Self>> {
        if self.needs_consent && !request.is_confirmed && !request.is_dry_run {
            crate::undo::show::confirm()?;
        }
        Ok((!request.is_dry_run).then_some(self))
    }
}

/// Prints the plan of a copy. Returns `None` if nothing is to be written.
pub async fn make<'a>(
    request: &'a Request,
    source: &'a Source<'a>,
    target: &Side<'_>,
) -> Step<Option<Plan<'a>>> {
    source.connect().await?;
    let (source_id, issued) = source.identity().await?;
    let count = source.count(0).await?;
    let mut plan = Plan::new(request, target).await?;
    let present = target.count(0).await?;
    plan.found.is_empty = present == 0 && plan.found.record.is_none();
    let found = &plan.found;
    say(format_args!("Copy of {}", target.keys.described));
    say(format_args!("  from {}: {} at revision {issued}", source.name(), counted(count, "key")));
    say(format_args!(
        "  to {}: {} at revision {}",
        target.address(),
        counted(present, "key"),
        found.read_at
    ));
    if let Some(rate) = request.rate {
        say(format_args!("  at most {} per second", format_size(rate)));
    }
    say("Users, roles, passwords and limits are not copied.");

    if count == 0 && request.mode == Mode::CutOver {
        return Err(Stop::Refused("the source has no such keys. Check --prefix".into()));
    }
    let upstream = upstream(request, source, target).await?;
    // A restore that was interrupted begins again, because it may be from another backup.
    let continued = found.record.as_ref().filter(|record| !request.replaces && record.is_mirror());
    let mut differing_bytes = None;
    match (continued, source.live()) {
        (Some(record), Some(side)) if record.foreign_key.is_empty() => {
            check_header(record.source_id, record.issued, side.header().await?)?;
            say(format_args!("Continuing from {}.", record.state()));
        }
        (Some(record), Some(_)) => return Err(foreign_write(record)),
        (Some(_), None) => {
            return Err(Stop::Refused(
                "the target is a mirror of a cluster. To overwrite it, add --replace".into(),
            ));
        }
        (None, _) if present > 0 => {
            differing_bytes =
                Some(check_present_keys(request, source, count, target, found).await?);
            plan.needs_consent = request.replaces;
        }
        (None, _) if count == 0 => {
            say("Warning: the source has no such keys. Check --prefix.");
            if request.mode == Mode::Once && found.is_empty && !request.prefix.is_empty() {
                return Ok(None);
            }
        }
        (None, _) => {}
    }
    if continued.is_none() {
        space::plan(source, target, &request.prefix, differing_bytes).await?;
        let old = found
            .record
            .clone()
            .unwrap_or_else(|| Record { id: rand::random(), ..Record::default() });
        plan.fresh = Some(Record {
            // The leases of an earlier copy must still be found, and its keys keep their revisions.
            id: old.id,
            floor: if old.floor > issued && old.raised > issued { old.floor } else { 0 },
            other_issued: old.highest(),
            source_id,
            upstream,
            // The target's own keys may expire until they are replaced.
            has_real_leases: present > 0,
            ..Record::default()
        });
    }
    plan.awaits_keys = count == 0 && request.mode == Mode::Follow;
    match source {
        Source::Backup(saved) => {
            plan.raises = match &saved.newest {
                _ if found.record.as_ref().is_some_and(Record::is_mirror) => true,
                Some(newest) => target
                    .raiser()
                    .is_foreign(issued, newest)
                    .await
                    .map_err(|failure| target.stop(failure))?,
                None => false,
            };
        }
        Source::Cluster(_) if plan.raising == Raising::ByCall && request.mode != Mode::Follow => {
            plan.margin = NARROW_MARGIN.saturating_add(count.saturating_mul(MARGIN_PER_KEY));
        }
        Source::Cluster(_) => {}
    }
    plan.announce_raise(request, target, issued).await?;
    if let Some(side) = source.live() {
        check_watches(request, side, target).await?;
        if request.mode == Mode::CutOver {
            plan_fence(&mut plan, &request.roles, side, target).await?;
        }
    }
    plan.confirmed(request)
}

/// Prints the plan of `--promote` or `--abandon`.
pub async fn make_without_source<'a>(
    request: &Request,
    target: &Side<'_>,
) -> Step<Option<Plan<'a>>> {
    let mut plan = Plan::new(request, target).await?;
    let keys = &target.keys.described;
    let Some(record) = &plan.found.record else {
        return Err(Stop::Failed(format!(
            "the target is not a mirror for {keys}. It may be promoted already, or have another \
             --prefix"
        )));
    };
    say(format_args!("The mirror for {keys} has {}.", record.state()));
    if !record.foreign_key.is_empty() {
        say(format_args!("Warning: a client has changed {} there.", quote(&record.foreign_key)));
    }
    if request.mode == Mode::Abandon {
        if !record.is_mirror() {
            return Err(Stop::Refused(
                "this is an unfinished restore, so clients may be using the keys. Repeat the \
                 restore, or keep the keys as they are with --promote"
                    .into(),
            ));
        }
        say(format_args!("Its {} will be deleted.", counted(target.count(0).await?, "key")));
        plan.needs_consent = true;
        return plan.confirmed(request);
    }
    if record.revision == 0 {
        say("Warning: the first copy was never completed, so keys are missing.");
        plan.needs_consent = true;
    }
    if record.has_real_leases {
        say("Warning: an earlier command did not finish, so leased keys may have expired since.");
    }
    plan.raises = record.is_mirror();
    plan.announce_raise(request, target, 0).await?;
    plan.confirmed(request)
}

/// The clusters that the source's keys came through, if it is a mirror. The target must not be
/// among them, or the copiers would pass each change around for ever.
async fn upstream(request: &Request, source: &Source<'_>, target: &Side<'_>) -> Step<Vec<u64>> {
    let Some(side) = source.live() else { return Ok(Vec::new()) };
    let mut ids = Vec::new();
    for kv in side.read_bookkeeping(RECORDS).await? {
        let other = kv.key.strip_prefix(RECORDS).unwrap_or_default();
        if other.starts_with(&request.prefix) || request.prefix.starts_with(other) {
            let record = Record::read(&kv)?;
            ids.extend(record.upstream.into_iter().chain([record.source_id]));
        }
    }
    // Without --replace, a target that has the original keys is refused anyway.
    if request.replaces && ids.contains(&target.header().await?.cluster_id) {
        return Err(Stop::Refused(
            "the source is a mirror of the target. End that copy first, with --cut-over or --promote".into(),
        ));
    }
    Ok(ids)
}

/// Compares the keys that the target has already. Returns the size of those that differ.
async fn check_present_keys(
    request: &Request,
    source: &Source<'_>,
    count: i64,
    target: &Side<'_>,
    found: &Found,
) -> Step<u64> {
    if count == 0 {
        return Err(Stop::Refused(
            "the source has no such keys, so the copy would only delete the target's. If you mean \
             that, use `etcdctl del`"
                .into(),
        ));
    }
    // A command that is repeated after a cut-over must not take the keys back, even if they are
    // still equal.
    let refusal = Stop::Refused(
        "the target has such keys, and is not a mirror. Clients may be using them, for example \
         after a cut-over. To overwrite them, add --replace"
            .into(),
    );
    let is_unfinished_restore = found.record.is_some() && source.live().is_none();
    if !request.replaces && !is_unfinished_restore && !request.is_dry_run {
        return Err(refusal);
    }
    let mut difference = sync::Difference::default();
    loop {
        let revision = source.revision().await?;
        match sync::compare(source, revision, target, |_, _| true, &mut difference).await {
            Err(Stop::Compacted) => {}
            compared => break compared?,
        }
    }
    let sync::Difference { equal, missing, changed, extra, .. } = difference;
    say(format_args!(
        "Keys to create: {missing}, to overwrite: {changed}, to delete: {extra}. Equal: {equal}."
    ));
    for (change, key) in &difference.examples {
        say(format_args!("  {change} {}", quote(key)));
    }
    let is_allowed = request.replaces || (is_unfinished_restore && changed + extra == 0);
    if is_allowed { Ok(difference.bytes) } else { Err(refusal) }
}

/// Checks the watches that a copy between clusters relies on.
async fn check_watches(request: &Request, source: &Side<'_>, target: &Side<'_>) -> Step {
    feed::check_progress(target).await?;
    if request.mode == Mode::Once {
        return Ok(());
    }
    feed::check_progress(source).await?;
    if let Some(status) =
        source.status().await?.filter(|status| has_unreliable_watches(&status.version))
    {
        say(format_args!(
            "Warning: a watch of etcd {} can miss changes. A cut-over therefore compares all keys \
             during its pause, and may need a longer --max-pause.",
            status.version
        ));
    }
    if request.mode == Mode::Follow && !target.is_alone().await? {
        say(
            "The target has other keys, so the copier does not compact it. Make sure that it is compacted regularly.",
        );
    }
    Ok(())
}

/// Decides how a cut-over stops the writers, and checks that they can write on the target.
async fn plan_fence<'a>(
    plan: &mut Plan<'a>,
    roles: &[String],
    source: &'a Side<'a>,
    target: &Side<'_>,
) -> Step {
    let mut read = async |side: &Side<'_>| match Access::read(side).await {
        Err(Stop::Failed(reason)) => {
            say(format_args!(
                "Warning: permissions are not checked, because that needs root on {reason}."
            ));
            plan.needs_consent = true;
            Ok(None)
        }
        access => access,
    };
    let on_target = read(target).await?;
    let on_source =
        if roles.is_empty() { read(source).await? } else { Access::read(source).await? };
    let freeze = match &on_source {
        _ if roles.is_empty() => None,
        Some(access) => Some(Freeze::plan(source, access, roles)?),
        None => return Err(without_authentication()),
    };
    if on_source.is_none()
        && on_target.as_ref().is_some_and(|access| access.writers().next().is_none())
    {
        say(
            "Warning: on the target only root may write these keys. Create the clients' users there.",
        );
        plan.needs_consent = true;
    }
    let was_frozen = freeze.as_ref().is_some_and(Freeze::is_done);
    if let Some((on_source, on_target)) = on_source.as_ref().zip(on_target) {
        let frozen = on_source.grants().filter(|(_, role, _)| was_frozen && roles.contains(role));
        for (user, _, permission) in on_source.writers().chain(frozen) {
            on_target.admit(user, permission, source.keys)?;
        }
    }
    let Some(freeze) = freeze else {
        say("No role will be made read-only, so the writers must be stopped. Checking that.");
        plan.fence = Some(Fence::Stopped(observe_quiet(source).await?));
        if let Some((user, role, _)) = on_source.iter().flat_map(Access::writers).next() {
            say(format_args!(
                "Warning: the user {} can still write to the source, through the role {}. Such a \
                 write would be lost. --freeze-role prevents that.",
                quote(user),
                quote(role)
            ));
            plan.needs_consent = true;
        }
        return Ok(());
    };
    let names = Vec::from_iter(roles.iter().map(quote)).join(", ");
    if was_frozen {
        say(format_args!("{names} is read-only already, and stays so even if this command fails."));
        say("If a cut-over that was killed has frozen it, that one printed how to undo it.");
    } else {
        say(format_args!("At the end, {names} will become read-only on the source."));
    }
    plan.fence = Some(Fence::Roles(freeze));
    Ok(())
}
