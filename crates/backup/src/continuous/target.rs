//! Resolves what an operator asks for (a time, a revision, or the latest state) to a point in one
//! window. Where there is a choice, it refuses and lists the candidates.

use super::catalog::{Catalog, Window};
use super::names::{Cut, Object, Timeline};
use super::recover::Point;
use super::segment::SegmentHead;
use super::time::format_time;
use super::{Archive, ArchiveError, TargetError};
use std::fmt;

/// How long after a timeline's end a time still selects that end. An idle cluster uploads once a
/// minute.
const IDLE_MS_MAX: i64 = 65_000;

/// What to recover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest state.
    Latest,
    /// The state at this time, in Unix milliseconds.
    Time(i64),
    /// The last state at this revision.
    Revision(i64),
    /// Exactly this point.
    Point(Point),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => write!(f, "the latest state"),
            Self::Time(time_ms) => write!(f, "{}", format_time(*time_ms)),
            Self::Revision(revision) | Self::Point(Point { revision, .. }) => {
                write!(f, "revision {revision}")
            }
        }
    }
}

/// A resolved target.
#[derive(Clone, Debug)]
pub struct Resolved {
    /// The window that has it.
    pub window: Window,
    /// The point.
    pub point: Point,
    /// Whether the target time is after the last upload, so that changes before it may be missing.
    pub is_after_end: bool,
    /// A later revision that may also be from before the target time, if times were lost.
    pub uncertain_until: Option<i64>,
    /// A missing base that would have been nearer to the point than those of the window.
    pub lost_base: Option<String>,
    /// The object with the highest revision of any timeline at the URL.
    pub highest: Cut,
}

/// A point, with the revision at which the restored cluster starts: everything that the hosts of a
/// restore must agree on, in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    /// The timeline.
    pub timeline: Timeline,
    /// The point in it.
    pub point: Point,
    /// The first revision of the restored cluster.
    pub start: i64,
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { timeline, point: Point { revision, index }, start } = self;
        write!(f, "{timeline}-{revision}-{index}-{start}")
    }
}

impl RestorePoint {
    /// The inverse of `Display`.
    pub fn parse(word: &str) -> Option<Self> {
        let [timeline, revision, index, start] = word.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let point = Point { revision: revision.parse().ok()?, index: index.parse().ok()? };
        let start = start.parse().ok().filter(|start| *start >= point.revision)?;
        Some(Self { timeline: Timeline::parse(timeline)?, point, start })
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (start, end) = (self.start(), self.end());
        let (from, to) = (format_time(start.time_ms), format_time(end.time_ms));
        let (timeline, first, last) = (self.timeline, start.revision, end.revision);
        write!(f, "timeline {timeline}: {from} to {to}, revisions {first} to {last}")
    }
}

impl Window {
    /// The segments during which the clock passed `time_ms`, each with the state before it.
    fn crossings(&self, time_ms: i64) -> Vec<(Cut, &Object)> {
        let ends = std::iter::once(self.start()).chain(self.segments.iter().map(|at| at.cut));
        let steps = ends.zip(&self.segments);
        steps.filter(|(from, to)| from.time_ms <= time_ms && time_ms < to.cut.time_ms).collect()
    }

    fn contains(&self, target: Target) -> bool {
        let (start, end) = (self.start(), self.end());
        match target {
            Target::Latest => true,
            Target::Time(time_ms) => time_ms == end.time_ms || !self.crossings(time_ms).is_empty(),
            Target::Revision(revision) => (start.revision..=end.revision).contains(&revision),
            Target::Point(Point { revision, index }) => {
                self.contains(Target::Revision(revision))
                    && (start.position.index..=end.position.index).contains(&index)
            }
        }
    }
}

impl Archive {
    /// Finds the point for a target, in `timeline` or else in any.
    ///
    /// # Errors
    /// There is none, there are several, or the store is unreadable.
    pub fn resolve(
        &self,
        timeline: Option<Timeline>,
        target: Target,
    ) -> Result<Resolved, ArchiveError> {
        self.resolve_in(&self.catalogs()?, timeline, target)
    }

    /// Like [`Self::resolve`], with the result of [`Self::catalogs`].
    ///
    /// # Errors
    /// The same.
    pub fn resolve_in(
        &self,
        mut catalogs: &[Catalog],
        timeline: Option<Timeline>,
        target: Target,
    ) -> Result<Resolved, ArchiveError> {
        let cuts = catalogs.iter().flat_map(Catalog::objects).map(|object| object.cut);
        let highest =
            cuts.max_by_key(|cut| (cut.revision, cut.time_ms)).ok_or(TargetError::Empty)?;
        if let Some(timeline) = timeline {
            let chosen = catalogs.iter().find(|catalog| catalog.timeline == timeline);
            catalogs =
                std::slice::from_ref(chosen.ok_or(TargetError::NoTimeline(timeline.to_string()))?);
        }
        let window = choose(catalogs, target)?;
        let at = Point::from;
        let mut uncertain_until = None;
        let point = match target {
            Target::Latest => at(window.end()),
            Target::Revision(revision) => Point { revision, index: window.end().position.index },
            Target::Point(point) => point,
            Target::Time(time_ms) => match window.crossings(time_ms)[..] {
                [] => at(window.end()),
                [(before, segment)] => {
                    let head: SegmentHead = self.read([*segment])?.head()?;
                    let known = head.times.iter().take_while(|at| at.time_ms <= time_ms).count();
                    let late = head.times[known..].iter().take_while(|at| at.is_late).last();
                    uncertain_until = late.map(|sample| sample.revision);
                    let sample = head.times[..known].last();
                    sample.map_or(at(before), |at| Point { revision: at.revision, index: at.index })
                }
                [(first, _), .., (second, _)] => {
                    let (first, second) = (first.revision, second.revision);
                    return Err(TargetError::ClockSetBack {
                        target: target.to_string(),
                        first,
                        second,
                    }
                    .into());
                }
            },
        };
        let is_after_end = !window.contains(target);
        let uncertain_until = uncertain_until.filter(|revision| *revision > point.revision);
        let used = window.base_for(point).cut;
        let lost_base = catalogs
            .iter()
            .filter(|catalog| catalog.timeline == window.timeline)
            .flat_map(Catalog::lost_bases)
            .find(|(_, cut)| *cut > used && point.includes(cut.position.index, cut.revision))
            .map(|(name, _)| name);
        Ok(Resolved { window, point, is_after_end, uncertain_until, lost_base, highest })
    }
}

/// Chooses the window. `catalogs` has the most recent last.
fn choose(catalogs: &[Catalog], target: Target) -> Result<Window, TargetError> {
    let all: Vec<Vec<Window>> = catalogs.iter().map(Catalog::windows).collect();
    let list = |windows: &mut dyn Iterator<Item = &Window>| {
        let lines: String = windows.map(|window| format!("\n  {window}")).collect();
        if lines.is_empty() { " none".into() } else { lines }
    };
    let outside = |missing| TargetError::Outside {
        target: target.to_string(),
        missing,
        windows: list(&mut all.iter().flatten()),
    };
    // The first object whose loss hides the target.
    let missing = |catalog: &Catalog, windows: &[Window]| {
        let ends = windows.iter().map(Window::end).filter(|end| match target {
            Target::Latest => true,
            Target::Time(time_ms) => end.time_ms < time_ms,
            Target::Revision(revision) | Target::Point(Point { revision, .. }) => {
                end.revision <= revision
            }
        });
        let end = ends.max().unwrap_or_default().position;
        catalog.missing().into_iter().find(|(_, next)| next.position > end).map(|(name, _)| name)
    };
    let mut found: Vec<&Window> = all
        .iter()
        .filter_map(|windows| windows.iter().rfind(|window| window.contains(target)))
        .collect();
    let lost = catalogs.iter().zip(&all).rev().map(|(catalog, windows)| missing(catalog, windows));
    let lost: Vec<Option<String>> = lost.collect();
    let is_at_end = match target {
        // An older state must not pass for the latest.
        Target::Latest if lost[0].is_some() => return Err(outside(lost[0].clone())),
        Target::Latest => true,
        Target::Time(time_ms) if found.is_empty() && lost.iter().all(Option::is_none) => {
            let is_near = |window: &&Window| {
                (0..=IDLE_MS_MAX).contains(&time_ms.saturating_sub(window.end().time_ms))
            };
            found = all.iter().filter_map(|windows| windows.last().filter(is_near)).collect();
            true
        }
        _ => false,
    };
    // A cluster that was restored supersedes its source. A copy or a new cluster does not.
    if let [older @ .., newest] = &found[..]
        && let Some(first) = all.iter().flatten().find(|at| at.timeline == newest.timeline)
        && is_at_end
        && older.iter().all(|window| supersedes(first.start(), window.end()))
    {
        found = vec![newest];
    }
    match found[..] {
        [window] => Ok(window.clone()),
        [] => Err(outside(lost.into_iter().flatten().next())),
        _ => Err(TargetError::Ambiguous {
            target: target.to_string(),
            windows: list(&mut found.into_iter()),
        }),
    }
}

fn supersedes(start: Cut, older_end: Cut) -> bool {
    start.time_ms > older_end.time_ms && start.revision >= older_end.revision
}
