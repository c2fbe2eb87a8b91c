//! `rusd history`: lists a key's changes from the oldest retained revision to the newest. A watch
//! replays the changes; the key's state at the last compaction is read separately, so that each
//! change can be diffed against its predecessor.

use super::archive::{Archive, HistoryStep};
use super::replay::{self, ReplayEnd};
use super::target::{RevisionTimes, age, times};
use super::value_diff::DiffOptions;
use crate::kv::cluster::Cluster;
use crate::kv::range::KeyRange;
use chrono::{DateTime, SecondsFormat, Utc};
use rusd_client::pb::event::EventType;
use rusd_client::pb::{Event, KeyValue, WatchCreateRequest};
use rusd_ctl::args::Flags;
use rusd_ctl::client::COMPACTED;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_ctl::print::{Format, OutputBuffer, iec_bytes, is_text, json, lease};
use rusd_gocompat::format_duration;
use serde::Serialize;
use std::collections::VecDeque;
use std::time::Duration;

/// The approximate time of a revision, if a rusd member recorded it.
#[derive(Clone, Debug, Serialize)]
pub struct RevisionTime {
    /// By the local clock.
    time: String,
    seconds_ago: u64,
}

impl RevisionTime {
    pub fn of(times: &[RevisionTimes], revision: i64) -> Option<Self> {
        let age = age(times, revision)?;
        let time = Utc::now() - chrono::Duration::from_std(age).ok()?;
        Some(Self {
            time: time.to_rfc3339_opts(SecondsFormat::Secs, true),
            seconds_ago: age.as_secs(),
        })
    }

    fn at(time_ms: i64) -> Option<Self> {
        let time = DateTime::from_timestamp_millis(time_ms)?;
        Some(Self {
            time: time.to_rfc3339_opts(SecondsFormat::Millis, true),
            seconds_ago: (Utc::now() - time).to_std().unwrap_or_default().as_secs(),
        })
    }

    /// Formats the time as a suffix for a revision number.
    pub fn describe(when: Option<&Self>) -> String {
        when.map(|when| {
            format!(
                ", about {} ago ({})",
                format_duration(Duration::from_secs(when.seconds_ago)),
                when.time
            )
        })
        .unwrap_or_default()
    }
}

#[derive(Serialize)]
struct KeyJson<'a> {
    #[serde(serialize_with = "json::base64")]
    key: &'a [u8],
}

/// A change in `-w json`.
#[derive(Serialize)]
struct ChangeJson<'a> {
    revision: i64,
    #[serde(flatten)]
    when: Option<RevisionTime>,
    change: &'static str,
    /// Whether earlier changes were compacted.
    #[serde(skip_serializing_if = "json::is_zero")]
    is_first_known: bool,
    #[serde(flatten)]
    put: Option<PutJson<'a>>,
}

#[derive(Serialize)]
struct PutJson<'a> {
    version: i64,
    create_revision: i64,
    lease: i64,
    bytes: usize,
    #[serde(serialize_with = "json::base64")]
    value: &'a [u8],
    /// Whether the value is left out, because it is a Secret.
    #[serde(skip_serializing_if = "json::is_zero")]
    is_hidden: bool,
    difference: Vec<String>,
}

#[derive(Serialize)]
struct EndJson {
    #[serde(skip_serializing_if = "json::is_zero")]
    left_out: u64,
    #[serde(skip_serializing_if = "json::is_zero")]
    is_partial: bool,
    revision: i64,
    compacted_before: i64,
}

/// Prints the history of one key.
pub async fn show(cluster: &Cluster, keys: &KeyRange, flags: &Flags) -> Outcome {
    let mut printer = HistoryPrinter::new(flags, cluster.settings.printer.format)?;
    let newest = cluster.current_revision(keys).await?;
    printer.times = times(cluster).await;
    printer.out.begin(keys);
    let mut oldest = 1;
    let mut from = oldest;
    loop {
        let request = WatchCreateRequest {
            key: keys.key.clone(),
            start_revision: from,
            ..WatchCreateRequest::default()
        };
        let print = |event: &Event| printer.event(event);
        match replay::read(cluster, request, newest, replay::IDLE_TIMEOUT, print).await {
            ReplayEnd::Complete => break,
            ReplayEnd::Compacted(revision) if revision > oldest => oldest = revision,
            ReplayEnd::Compacted(_) => return fail(FAILED, COMPACTED),
            ReplayEnd::TimedOut => {
                return fail(
                    FAILED,
                    "timed out waiting for the end of the history; raise --command-timeout",
                );
            }
            ReplayEnd::Canceled(reason) => return fail(FAILED, reason),
        }
        // Read the key at the compaction revision; the watch resumes after it.
        let then = match cluster.read(&[&keys.key], oldest).await {
            // Compacted again in the meantime; the watch will report the new revision.
            Err(failure) if failure.is(COMPACTED) => {
                from = oldest;
                continue;
            }
            then => then?.pop().flatten(),
        };
        // A compaction keeps a deletion made at the compaction revision itself.
        from = if then.is_some() || printer.last == oldest { oldest + 1 } else { oldest };
        printer.compacted(oldest, then);
    }
    printer.out.end(newest, oldest, keys);
    Ok(())
}

/// Like [`show`], from a continuous backup.
pub fn show_archived(
    archive: &dyn Archive,
    keys: &KeyRange,
    flags: &Flags,
    format: Format,
) -> Outcome {
    let (mut printer, mut oldest) = (HistoryPrinter::new(flags, format)?, None);
    let newest = archive.history(&keys.key, printer.out.limit, &mut |step| match step {
        HistoryStep::Skipped(revision, last) => {
            oldest = Some(revision);
            printer.out.begin(keys);
            printer.skip(revision, last.map(KeyValue::from));
        }
        HistoryStep::Window(revision, then) => {
            let notice = match oldest {
                None => format!("The backup begins at revision {revision}.\n"),
                Some(_) => format!("The backup has a gap before revision {revision}.\n"),
            };
            if oldest.is_none() {
                oldest = Some(revision);
                printer.out.begin(keys);
            }
            printer.resume(revision, then.map(KeyValue::from), notice);
        }
        HistoryStep::Change(kv, time_ms) => {
            let (kv, when) = (KeyValue::from(kv), time_ms.and_then(RevisionTime::at));
            printer.change_at(Some(&kv).filter(|kv| kv.version > 0), kv.mod_revision, when);
        }
    });
    printer.out.end(newest.or_else(|error| fail(FAILED, error))?, oldest.unwrap_or(1), keys);
    Ok(())
}

/// Formats changes, each diffed against the previous one.
struct HistoryPrinter {
    detail: DiffOptions,
    times: Vec<RevisionTimes>,
    /// The key's previous state; `None` if absent or unknown.
    was: Option<KeyValue>,
    /// The last revision printed.
    last: i64,
    /// Whether changes between that revision and the next may have been compacted.
    is_gap: bool,
    out: ChangeWriter,
}

impl HistoryPrinter {
    fn new(flags: &Flags, format: Format) -> Outcome<Self> {
        let Ok(limit) = usize::try_from(flags.int("limit")) else {
            return fail(
                USAGE_ERROR,
                "--limit must be the number of most recent changes to show, or 0 for all",
            );
        };
        Ok(Self {
            detail: DiffOptions::read(flags)?,
            times: Vec::new(),
            was: None,
            last: 0,
            is_gap: false,
            out: ChangeWriter {
                format,
                limit,
                tail: VecDeque::new(),
                count: 0,
                left_out: 0,
                is_partial: false,
            },
        })
    }

    fn event(&mut self, event: &Event) {
        let Some(kv) = &event.kv else { return };
        self.change((event.r#type() == EventType::Put).then_some(kv), kv.mod_revision);
    }

    /// Resumes from the key's state at the oldest retained revision.
    fn compacted(&mut self, oldest: i64, then: Option<KeyValue>) {
        let notice =
            format!("History before revision {oldest} is compacted; only backups have it.\n");
        self.resume(oldest, then, notice);
    }

    /// Begins after unread changes since the revision `oldest`, which ended with `last`.
    fn skip(&mut self, oldest: i64, last: Option<KeyValue>) {
        let known = |kv: &KeyValue| if kv.create_revision > oldest { kv.version } else { 1 };
        self.out.left_out = last.as_ref().map_or(0, known).unsigned_abs();
        self.out.is_partial = true;
        self.last = last.as_ref().map_or(0, |kv| kv.mod_revision);
        self.was = last.filter(|kv| kv.version > 0);
    }

    /// Resumes after changes that are not known.
    fn resume(&mut self, oldest: i64, then: Option<KeyValue>, notice: String) {
        let revision = then.as_ref().map_or(oldest, |then| then.mod_revision);
        if then.is_some() && revision == self.last {
            return;
        }
        (self.was, self.is_gap) = (None, true);
        if self.out.format != Format::Json {
            self.out.add(notice.into_bytes(), false);
        }
        if let Some(then) = then {
            self.change(Some(&then), revision);
        }
    }

    fn change(&mut self, kv: Option<&KeyValue>, revision: i64) {
        self.change_at(kv, revision, RevisionTime::of(&self.times, revision));
    }

    fn change_at(&mut self, kv: Option<&KeyValue>, revision: i64, when: Option<RevisionTime>) {
        let was = self.was.as_ref().map_or(&b""[..], |was| &was.value[..]);
        let shown = if self.out.format == Format::Json {
            let is_hidden = kv.is_some_and(|kv| self.detail.hides(&kv.key, was, &kv.value));
            let put = kv.map(|kv| PutJson {
                version: kv.version,
                create_revision: kv.create_revision,
                lease: kv.lease,
                bytes: kv.value.len(),
                value: if is_hidden { &[] } else { &kv.value },
                is_hidden,
                difference: if is_hidden {
                    self.detail.describe(&kv.key, was, &kv.value)
                } else {
                    self.detail.difference(was, &kv.value)
                },
            });
            let change = if kv.is_some() { "put" } else { "delete" };
            json::text(&ChangeJson { revision, when, change, is_first_known: self.is_gap, put })
        } else {
            let mut text = format!(
                "revision {revision}{}: {}\n",
                RevisionTime::describe(when.as_ref()),
                described(self.was.as_ref(), kv)
            );
            for line in kv.iter().flat_map(|kv| self.detail.describe(&kv.key, was, &kv.value)) {
                text += &format!("  {line}\n");
            }
            text.into_bytes()
        };
        self.out.add(shown, true);
        (self.was, self.last, self.is_gap) = (kv.cloned(), revision, false);
    }
}

/// Describes a change.
fn described(was: Option<&KeyValue>, is: Option<&KeyValue>) -> String {
    let Some(is) = is else { return "deleted".into() };
    let same = if was.is_some_and(|was| was.value == is.value) { ", value unchanged" } else { "" };
    let kind = if is_text(&is.value) { "" } else { ", binary" };
    let lease =
        if is.lease == 0 { String::new() } else { format!(", with lease {}", lease(is.lease)) };
    format!("version {}, {}{kind}{same}{lease}", is.version, iec_bytes(is.value.len() as u64))
}

/// Streams changes to stdout. With a limit, the most recent ones are buffered until the end of the
/// history.
struct ChangeWriter {
    format: Format,
    /// 0 for none.
    limit: usize,
    tail: VecDeque<Vec<u8>>,
    count: u64,
    left_out: u64,
    /// Whether older changes were not read, so that `left_out` is a lower bound.
    is_partial: bool,
}

impl ChangeWriter {
    fn begin(&self, keys: &KeyRange) {
        if self.format == Format::Json {
            let (mut text, head) =
                (OutputBuffer::default(), json::text(&KeyJson { key: &keys.key }));
            text.add(&head[..head.len() - 1]);
            text.add(",\"changes\":[");
            text.print();
        }
    }

    /// Notices that are not changes are printed immediately.
    fn add(&mut self, shown: Vec<u8>, is_change: bool) {
        if !is_change || self.limit == 0 {
            return self.print(shown, is_change);
        }
        self.tail.push_back(shown);
        if self.tail.len() > self.limit {
            self.tail.pop_front();
            self.left_out += 1;
        }
    }

    fn print(&mut self, shown: Vec<u8>, is_change: bool) {
        let mut text = OutputBuffer::default();
        if self.format == Format::Json && self.count > 0 {
            text.add(",");
        }
        text.add(shown);
        text.print();
        self.count += u64::from(is_change);
    }

    fn end(mut self, newest: i64, oldest: i64, keys: &KeyRange) {
        let mut text = OutputBuffer::default();
        if self.is_partial && self.format != Format::Json {
            text.line("Any older changes are omitted.");
            text.print();
        } else if self.left_out > 0 && self.format != Format::Json {
            text.line(format!("{} older changes omitted.", self.left_out));
            text.print();
        }
        for shown in std::mem::take(&mut self.tail) {
            self.print(shown, true);
        }
        let mut text = OutputBuffer::default();
        if self.format == Format::Json {
            let end = json::text(&EndJson {
                left_out: self.left_out,
                is_partial: self.is_partial,
                revision: newest,
                compacted_before: oldest,
            });
            text.add("],");
            text.line(&end[1..]);
        } else if self.count == 0 {
            let since =
                if oldest > 1 { format!(" since revision {oldest}") } else { String::new() };
            text.line(format!("No changes to {}{since}.", keys.described));
        }
        text.print();
    }
}
