//! `rusd history`: lists a key's changes from the oldest retained revision to the newest. A watch
//! replays the changes; the key's state at the last compaction is read separately, so that each
//! change can be diffed against its predecessor.

use super::cluster::Cluster;
use super::difference::{Detail, is_text};
use super::history::{self, End};
use super::target::{Times, age, times};
use super::words::Keys;
use crate::client::COMPACTED;
use crate::exit::{FAILED, Outcome, refuse};
use rusd_gocompat::format_duration;
use crate::line::Flags;
use crate::own::MISUSED;
use crate::pb::event::EventType;
use crate::pb::{Event, KeyValue, WatchCreateRequest};
use crate::print::{Format, Text, iec_bytes, json, lease};
use chrono::{SecondsFormat, Utc};
use serde::Serialize;
use std::collections::VecDeque;
use std::time::Duration;

/// The approximate time of a revision, if a rusd member recorded it.
#[derive(Clone, Debug, Serialize)]
pub struct When {
    /// By the local clock.
    time: String,
    seconds_ago: u64,
}

impl When {
    pub fn of(times: &[Times], revision: i64) -> Option<Self> {
        let age = age(times, revision)?;
        let time = Utc::now() - chrono::Duration::from_std(age).ok()?;
        Some(Self { time: time.to_rfc3339_opts(SecondsFormat::Secs, true), seconds_ago: age.as_secs() })
    }

    /// Formats the time as a suffix for a revision number.
    pub fn words(when: Option<&Self>) -> String {
        when.map(|when| format!(", about {} ago ({})", format_duration(Duration::from_secs(when.seconds_ago)), when.time)).unwrap_or_default()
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
    when: Option<When>,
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
    difference: Vec<String>,
}

#[derive(Serialize)]
struct EndJson {
    #[serde(skip_serializing_if = "json::is_zero")]
    left_out: u64,
    revision: i64,
    compacted_before: i64,
}

/// Prints the history of one key.
pub async fn show(cluster: &Cluster, keys: &Keys, flags: &Flags) -> Outcome {
    let Ok(limit) = usize::try_from(flags.int("limit")) else {
        return refuse(MISUSED, "--limit must be the number of most recent changes to show, or 0 for all");
    };
    let detail = Detail::read(flags)?;
    let newest = cluster.newest(keys).await?;
    let format = cluster.settings.printer.format;
    let mut teller = Teller {
        detail,
        times: times(cluster).await,
        was: None,
        last: 0,
        is_gap: false,
        out: Out { format, limit, kept: VecDeque::new(), count: 0, left_out: 0 },
    };
    teller.out.begin(keys);
    let mut oldest = 1;
    let mut from = oldest;
    loop {
        let request = WatchCreateRequest { key: keys.key.clone(), start_revision: from, ..WatchCreateRequest::default() };
        match history::read(cluster, request, newest, |event| teller.event(event)).await {
            End::Told => break,
            End::Compacted(revision) if revision > oldest => oldest = revision,
            End::Compacted(_) => return refuse(FAILED, COMPACTED),
            End::Silent => return refuse(FAILED, "timed out waiting for the end of the history; raise --command-timeout"),
            End::Refused(reason) => return refuse(FAILED, reason),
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
        from = if then.is_some() || teller.last == oldest { oldest + 1 } else { oldest };
        teller.compacted(oldest, then);
    }
    teller.out.end(newest, oldest, keys);
    Ok(())
}

/// Formats changes, each diffed against the previous one.
struct Teller {
    detail: Detail,
    times: Vec<Times>,
    /// The key's previous state; `None` if absent or unknown.
    was: Option<KeyValue>,
    /// The last revision printed.
    last: i64,
    /// Whether changes between that revision and the next may have been compacted.
    is_gap: bool,
    out: Out,
}

impl Teller {
    fn event(&mut self, event: &Event) {
        let Some(kv) = &event.kv else { return };
        self.change((event.r#type() == EventType::Put).then_some(kv), kv.mod_revision);
    }

    /// Resumes from the key's state at the oldest retained revision.
    fn compacted(&mut self, oldest: i64, then: Option<KeyValue>) {
        let revision = then.as_ref().map_or(oldest, |then| then.mod_revision);
        if then.is_some() && revision == self.last {
            return;
        }
        (self.was, self.is_gap) = (None, true);
        if self.out.format != Format::Json {
            self.out.add(format!("History before revision {oldest} is compacted; only backups have it.\n").into_bytes(), false);
        }
        if let Some(then) = then {
            self.change(Some(&then), revision);
        }
    }

    fn change(&mut self, kv: Option<&KeyValue>, revision: i64) {
        let when = When::of(&self.times, revision);
        let was = self.was.as_ref().map_or(&b""[..], |was| &was.value[..]);
        let difference = kv.map(|kv| self.detail.difference(was, &kv.value)).unwrap_or_default();
        let shown = if self.out.format == Format::Json {
            let put = kv.map(|kv| PutJson {
                version: kv.version,
                create_revision: kv.create_revision,
                lease: kv.lease,
                bytes: kv.value.len(),
                value: &kv.value,
                difference,
            });
            let change = if kv.is_some() { "put" } else { "delete" };
            json::text(&ChangeJson { revision, when, change, is_first_known: self.is_gap, put })
        } else {
            let mut text = format!("revision {revision}{}: {}\n", When::words(when.as_ref()), described(self.was.as_ref(), kv));
            difference.iter().for_each(|line| text += &format!("  {line}\n"));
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
    let lease = if is.lease == 0 { String::new() } else { format!(", with lease {}", lease(is.lease)) };
    format!("version {}, {}{kind}{same}{lease}", is.version, iec_bytes(is.value.len() as u64))
}

/// Streams changes to stdout. With a limit, the most recent ones are buffered until the end of the
/// history.
struct Out {
    format: Format,
    /// 0 for none.
    limit: usize,
    kept: VecDeque<Vec<u8>>,
    count: u64,
    left_out: u64,
}

impl Out {
    fn begin(&self, keys: &Keys) {
        if self.format == Format::Json {
            let (mut text, head) = (Text::default(), json::text(&KeyJson { key: &keys.key }));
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
        self.kept.push_back(shown);
        if self.kept.len() > self.limit {
            self.kept.pop_front();
            self.left_out += 1;
        }
    }

    fn print(&mut self, shown: Vec<u8>, is_change: bool) {
        let mut text = Text::default();
        if self.format == Format::Json && self.count > 0 {
            text.add(",");
        }
        text.add(shown);
        text.print();
        self.count += u64::from(is_change);
    }

    fn end(mut self, newest: i64, oldest: i64, keys: &Keys) {
        let mut text = Text::default();
        if self.left_out > 0 && self.format != Format::Json {
            text.line(format!("{} older changes omitted.", self.left_out));
            text.print();
        }
        for shown in std::mem::take(&mut self.kept) {
            self.print(shown, true);
        }
        let mut text = Text::default();
        if self.format == Format::Json {
            let end = json::text(&EndJson { left_out: self.left_out, revision: newest, compacted_before: oldest });
            text.add("],");
            text.line(&end[1..]);
        } else if self.count == 0 {
            let since = if oldest > 1 { format!(" since revision {oldest}") } else { String::new() };
            text.line(format!("No changes to {}{since}.", keys.described));
        }
        text.print();
    }
}
