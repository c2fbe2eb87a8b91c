//! Shows what a copy will do, and refuses what would destroy keys unasked. All checks here come
//! before the claim, so a mistyped command does not stop a copier that is running.

use super::cli::{Mode, Request};
use super::cut_over::{Fence, has_unreliable_watches, observe_quiet};
use super::freeze::Freeze;
use super::record::Record;
use super::side::{Side, check_header};
use super::source::Source;
use super::target::{self, Found, foreign_write};
use super::{Step, Stop, counted, say, sync};
use crate::raise::Raising;
use rusd_gocompat::quote;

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
}

/// Prints the plan, and asks for a confirmation if keys will be lost.
pub async fn make<'a>(
    request: &'a Request,
    source: &'a Source<'a>,
    target: &Side<'_>,
) -> Step<Plan<'a>> {
    let (source_id, issued) = source.identity().await?;
    let count = source.count(0).await?;
    let mut found = target::find(target, &request.prefix).await?;
    let present = target.count(0).await?;
    found.is_empty = present == 0 && found.record.is_none();
    let raising = target.raising().await?;
    say(format_args!("Copy of {}", target.keys.described));
    say(format_args!("  from {}: {} at revision {issued}", source.name(), counted(count, "key")));
    let revision = found.read_at;
    say(format_args!(
        "  to {}: {} at revision {revision}",
        target.address(),
        counted(present, "key")
    ));
    say("Users, roles, passwords and limits are not copied.");

    if count == 0 && request.mode == Mode::CutOver {
        return Err(Stop::Refused("the source has no such keys. Check --prefix".into()));
    }
    // A restore that was interrupted begins again, because it may be from another backup.
    let continued = found.record.as_ref().filter(|it| !request.replaces && it.source_id != 0);
    let mut is_destructive = false;
    match (continued, source.live()) {
        (Some(record), Some(side)) if record.foreign_key.is_empty() => {
            check_header(record.source_id, record.issued, side.header().await?)?;
            say(format_args!("Continuing from {}.", record.state()));
        }
        (Some(record), Some(_)) => return Err(foreign_write(record)),
        (Some(_), None) => {
            return Err(Stop::Refused(
                "the target is a standby of a cluster. To overwrite it, add --replace".into(),
            ));
        }
        (None, _) if present > 0 => {
            is_destructive = check_present_keys(request, source, count, target, &found).await?;
        }
        (None, _) if count == 0 => say("Warning: the source has no such keys. Check --prefix."),
        (None, _) => {}
    }
    let margin = match raising {
        Raising::ByCall if request.mode != Mode::Follow && source.live().is_some() => {
            NARROW_MARGIN.saturating_add(count.saturating_mul(MARGIN_PER_KEY))
        }
        _ => raising.margin(),
    };
    let will_raise = match (continued.map_or(0, |record| record.floor), source.live()) {
        (_, None) => revision < issued,
        (floor, _) if floor > issued || (floor > 0 && request.mode == Mode::Follow) => false,
        _ => revision <= issued.saturating_add(margin / 2),
    };
    if will_raise {
        let wanted = issued.saturating_add(margin);
        say(format_args!("The target's revision will rise to {wanted}. That cannot be undone."));
        if !request.allows_lower_revisions {
            raising.check(wanted - revision).map_err(|error| target.stop_raising(error))?;
        }
    }
    let fence = match source.live().filter(|_| request.mode != Mode::Once) {
        Some(side) => plan_live(request, side).await?,
        None => None,
    };
    if is_destructive && !request.is_confirmed && !request.is_dry_run {
        crate::undo::show::confirm()?;
    }
    let fresh = continued.is_none().then(|| {
        let old = found.record.as_ref();
        Record {
            // The leases of an earlier copy must still be found, and its keys keep their revisions.
            id: old.map_or_else(rand::random, |old| old.id),
            floor: old.map(|old| old.floor).filter(|floor| *floor > issued).unwrap_or(0),
            source_id,
            // The target's own keys may expire until they are replaced.
            has_real_leases: present > 0,
            ..Record::default()
        }
    });
    Ok(Plan { found, fresh, raising, margin, fence })
}

/// Compares the keys that the target has already. Returns whether clients may be using them.
async fn check_present_keys(
    request: &Request,
    source: &Source<'_>,
    count: i64,
    target: &Side<'_>,
    found: &Found,
) -> Step<bool> {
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
        "the target has such keys, and is not a standby. Clients may be using them, for example \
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
    match request.replaces {
        true => Ok(true),
        false if is_unfinished_restore && changed + extra == 0 => Ok(false),
        false => Err(refusal),
    }
}

/// Checks what only a follower and a cut-over need of the source.
async fn plan_live<'a>(request: &'a Request, source: &'a Side<'a>) -> Step<Option<Fence<'a>>> {
    match source.status().await? {
        Some(status) if has_unreliable_watches(&status.version) => say(format_args!(
            "Warning: a watch of etcd {} can miss changes. A cut-over therefore compares all keys \
             during its pause, and may need a longer --max-pause.",
            status.version
        )),
        Some(_) => {}
        None => say(
            "Warning: the user may not read the source's status. So a restore of the source with \
             --bump-revision may go unnoticed.",
        ),
    }
    if request.mode != Mode::CutOver {
        return Ok(None);
    }
    let freeze = Freeze::plan(source, &request.roles).await?;
    for role in &freeze.others {
        say(format_args!("Warning: the role {} can also write, and is not frozen.", quote(role)));
    }
    if freeze.has_read_only {
        say("A permission is read-only already, and stays so even if this command fails.");
        say("If a cut-over that was killed has frozen it, that one printed how to undo it.");
    }
    if freeze.is_empty() {
        say(match request.roles[..] {
            [] => "No role will be made read-only, so the writers must be stopped. Checking that.",
            _ => "The role is read-only already. Checking that nobody else writes.",
        });
        return Ok(Some(Fence::Stopped(observe_quiet(source).await?)));
    }
    let roles = Vec::from_iter(request.roles.iter().map(quote)).join(", ");
    say(format_args!("At the end, {roles} will become read-only on the source."));
    Ok(Some(Fence::Roles(freeze)))
}
