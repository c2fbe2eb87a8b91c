//! `rusd diff`: compares a key range at two revisions. Intermediate writes appear only as a count;
//! `rusd history` lists them.

use super::archive::{self, Archive, ArchiveTarget};
use super::key_history::RevisionTime;
use super::pairs::{Batch, OldKeys, Pair, Pairs, fetch_values, is_same};
use super::plan::Confirmation;
use super::progress::Progress;
use super::target::{self, RevisionTimes, times};
use super::value_diff::DiffOptions;
use crate::kv::cluster::{Cluster, Pages};
use crate::kv::range::KeyRange;
use rusd_client::pb::KeyValue;
use rusd_ctl::args::Flags;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_ctl::print::{Format, OutputBuffer, iec_bytes, is_text, json};
use rusd_gocompat::quote;
use serde::Serialize;

/// A key at one of the two revisions.
#[derive(Serialize)]
struct SideJson<'a> {
    mod_revision: i64,
    create_revision: i64,
    version: i64,
    /// Omitted with `--keys-only`.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<usize>,
    #[serde(serialize_with = "json::base64", skip_serializing_if = "<[u8]>::is_empty")]
    value: &'a [u8],
    /// Whether the value is left out, because it is a Secret.
    #[serde(skip_serializing_if = "json::is_zero")]
    is_hidden: bool,
}

#[derive(Serialize)]
struct PairJson<'a> {
    #[serde(serialize_with = "json::base64")]
    key: &'a [u8],
    change: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    was: Option<SideJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    is: Option<SideJson<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    difference: Vec<String>,
}

#[derive(Default, Serialize)]
struct Count {
    created: u64,
    changed: u64,
    deleted: u64,
}

/// Prints the keys that differ, in key order.
pub async fn show(cluster: &Cluster, keys: &KeyRange, flags: &Flags) -> Outcome {
    let detail = DiffOptions::read(flags)?;
    let Some(from) = target::find("from", flags, cluster, keys, Confirmation::DryRun).await? else {
        return fail(USAGE_ERROR, "missing revision to compare with: use --from=N, or --before=5m");
    };
    let newest = cluster.current_revision(keys).await?;
    let to = if flags.is_set("to") { flags.int("to") } else { newest };
    if from.max(to) > newest {
        return fail(
            FAILED,
            format!("revision {} is in the future; the current revision is {newest}", from.max(to)),
        );
    }
    if to < from {
        return fail(USAGE_ERROR, format!("--to={to} is older than --from={from}; swap them"));
    }
    let times = times(cluster).await;
    let mut printer = DiffPrinter {
        format: cluster.settings.printer.format,
        keys,
        revisions: (from, to),
        detail,
        keys_only: flags.bool("keys-only"),
        count: Count::default(),
    };
    printer.begin(&times);
    let before = OldKeys::Revision(Pages::new(cluster, keys, from));
    let (mut pairs, mut batch) =
        (Pairs { before, after: Pages::new(cluster, keys, to) }, Batch::new());
    let mut progress = Progress::new("compared");
    while let Some(pair) = pairs.next().await? {
        progress.step(1);
        if !is_same(&pair) && batch.add(pair) {
            printer.print_batch(cluster, &mut batch).await?;
        }
    }
    printer.print_batch(cluster, &mut batch).await?;
    printer.end();
    Ok(())
}

/// Like [`show`], between two states of a continuous backup.
pub fn show_archived(
    archive: &dyn Archive,
    keys: &KeyRange,
    flags: &Flags,
    format: Format,
) -> Outcome {
    let (detail, keys_only) = (DiffOptions::read(flags)?, flags.bool("keys-only"));
    let Some(from) = archive::target(flags, &["from", "from-time", "before"])? else {
        return fail(
            USAGE_ERROR,
            "missing state to compare with: use --from, --from-time or --before",
        );
    };
    let to = archive::target(flags, &["to", "to-time"])?.unwrap_or(ArchiveTarget::Latest);
    let (old, new) = (archive::keys(archive, &from, keys)?, archive::keys(archive, &to, keys)?);
    let revisions = (old.revision, new.revision);
    if revisions.1 < revisions.0 {
        return fail(USAGE_ERROR, "the new state is older than the old one; swap them");
    }
    let mut printer =
        DiffPrinter { format, keys, revisions, detail, keys_only, count: Count::default() };
    printer.begin(&[]);
    let mut sides = [old.keys, new.keys];
    let mut next = |side: usize| match sides[side].next().transpose() {
        Ok(found) => Ok(found.map(KeyValue::from)),
        Err(error) => fail(FAILED, error),
    };
    let (mut was, mut is) = (next(0)?, next(1)?);
    while let Some(key) = [&was, &is].into_iter().flatten().map(|kv| kv.key.clone()).min() {
        let mut take = |side: usize, kv: &mut Option<KeyValue>| match kv {
            Some(current) if current.key == key => next(side).map(|new| std::mem::replace(kv, new)),
            _ => Ok(None),
        };
        let mut pair = (take(0, &mut was)?, take(1, &mut is)?);
        // Two timelines may have different values at one revision.
        if pair.0 != pair.1 {
            if keys_only {
                [&mut pair.0, &mut pair.1].into_iter().flatten().for_each(|kv| kv.value.clear());
            }
            printer.print(&[pair]);
        }
    }
    printer.end();
    Ok(())
}

struct DiffPrinter<'a> {
    format: Format,
    keys: &'a KeyRange,
    revisions: (i64, i64),
    detail: DiffOptions,
    keys_only: bool,
    count: Count,
}

impl DiffPrinter<'_> {
    fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    fn begin(&self, times: &[RevisionTimes]) {
        let ((from, to), mut text) = (self.revisions, OutputBuffer::default());
        if self.is_json() {
            text.add(format!("{{\"from\":{from},\"to\":{to},\"keys\":["));
        } else {
            let when =
                |revision| RevisionTime::describe(RevisionTime::of(times, revision).as_ref());
            text.line(format!(
                "From revision {from}{} to {to}{}: {}",
                when(from),
                when(to),
                self.keys.described
            ));
        }
        text.print();
    }

    /// Fetches the values of a batch of pairs and prints them.
    async fn print_batch(&mut self, cluster: &Cluster, batch: &mut Batch) -> Outcome {
        let mut pairs = batch.take();
        if !self.keys_only {
            let (from, to) = self.revisions;
            fetch_values(
                cluster,
                self.keys,
                pairs.iter_mut().filter_map(|(was, _)| was.as_mut()).collect(),
                from,
            )
            .await?;
            fetch_values(
                cluster,
                self.keys,
                pairs.iter_mut().filter_map(|(_, is)| is.as_mut()).collect(),
                to,
            )
            .await?;
            batch.adapt_size(&pairs);
        }
        self.print(&pairs);
        Ok(())
    }

    fn print(&mut self, pairs: &[Pair]) {
        let mut text = OutputBuffer::default();
        for pair in pairs {
            if self.is_json() {
                let is_first = self.count.created + self.count.changed + self.count.deleted == 0;
                text.add(if is_first { "" } else { "," });
            }
            let (change, tally) = match pair {
                (None, _) => ("created", &mut self.count.created),
                (_, None) => ("deleted", &mut self.count.deleted),
                _ => ("changed", &mut self.count.changed),
            };
            *tally += 1;
            self.pair(change, pair, &mut text);
        }
        text.print();
    }

    fn pair(&self, change: &'static str, (was, is): &Pair, text: &mut OutputBuffer) {
        let Some(key) = was.as_ref().or(is.as_ref()).map(|kv| &kv.key) else { return };
        let (old, new) = (
            was.as_ref().map_or(&b""[..], |was| &was.value[..]),
            is.as_ref().map_or(&b""[..], |is| &is.value[..]),
        );
        let is_hidden = self.is_json() && self.detail.hides(key, old, new);
        let difference = if self.keys_only {
            Vec::new()
        } else if self.is_json() && !is_hidden {
            self.detail.difference(old, new)
        } else {
            self.detail.describe(key, old, new)
        };
        if self.is_json() {
            let (was, is) = (
                was.as_ref().map(|was| self.side(was, is_hidden)),
                is.as_ref().map(|is| self.side(is, is_hidden)),
            );
            return text.add(json::text(&PairJson { key, change, was, is, difference }));
        }
        let mut parts = vec![format!("{change} {}", quote(key))];
        if !self.keys_only {
            parts.push(sizes(was.as_ref(), is.as_ref()));
        }
        parts.extend(is.as_ref().map(|is| format!("revision {}", is.mod_revision)));
        if let (Some(was), Some(is)) = (was, is) {
            parts.push(match is.version - was.version {
                _ if is.create_revision != was.create_revision => "deleted and recreated".into(),
                1 => "written once".into(),
                times => format!("written {times} times"),
            });
            if !self.keys_only && was.value == is.value {
                parts.push("value unchanged".into());
            }
        }
        text.line(parts.join(", "));
        difference.iter().for_each(|line| text.line(format!("  {line}")));
    }

    fn side<'a>(&self, kv: &'a KeyValue, is_hidden: bool) -> SideJson<'a> {
        let KeyValue { mod_revision, create_revision, version, lease, value, .. } = kv;
        SideJson {
            mod_revision: *mod_revision,
            create_revision: *create_revision,
            version: *version,
            lease: (!self.keys_only).then_some(*lease),
            bytes: (!self.keys_only).then_some(value.len()),
            value: if is_hidden { &[] } else { value },
            is_hidden,
        }
    }

    fn end(&self) {
        let (Count { created, changed, deleted }, mut text) =
            (&self.count, OutputBuffer::default());
        if self.is_json() {
            text.add("],");
            text.line(&json::text(&self.count)[1..]);
        } else if created + changed + deleted == 0 {
            text.line("No differences.");
        } else {
            text.line(format!("{created} created, {changed} changed, {deleted} deleted."));
        }
        text.print();
    }
}

/// Formats the value sizes, marking binary values.
fn sizes(was: Option<&KeyValue>, is: Option<&KeyValue>) -> String {
    let size = |kv: &KeyValue| {
        let kind = if is_text(&kv.value) { "" } else { " (binary)" };
        format!("{}{kind}", iec_bytes(kv.value.len() as u64))
    };
    match (was, is) {
        (Some(was), Some(is)) => format!("{} -> {}", size(was), size(is)),
        (was, is) => was.or(is).map(size).unwrap_or_default(),
    }
}
