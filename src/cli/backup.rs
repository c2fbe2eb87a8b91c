//! `rusd backup`: lists and verifies a continuous backup, and generates its keys.

use super::archive::{self, Reader};
use super::{EXIT_FAILURE, EXIT_USAGE, print, print_stderr};
use crate::backup::continuous::TargetError;
use crate::backup::continuous::catalog::{Catalog, Window};
use crate::backup::continuous::names::{Cut, Kind};
use crate::backup::continuous::time::format_time;
use crate::backup::continuous::verify::{Depth, Passed, Verification};
use crate::backup::continuous::{ArchiveError, generate_key};
use clap::{Arg, ArgMatches, Command};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::ExitCode;

pub fn command() -> Command {
    let with_url = |name: &'static str| {
        let url = Arg::new("url").value_name("URL").required(true);
        Command::new(name).arg(url.help("The value of --rusd-backup-to")).args(archive::arguments())
    };
    let format = Arg::new("write-out").long("write-out").short('w').value_name("FORMAT");
    let format = format.value_parser(["simple", "json"]).default_value("simple");
    Command::new("backup")
        .about("List or verify a continuous backup, or generate its key")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(
            with_url("list")
                .about("Show the windows of time and revisions that can be restored; needs no key")
                .arg(format.help("Output format")),
        )
        .subcommand(with_url("verify").about(
            "Restore each base with its segments in TMPDIR, and compare the result with the next \
             base; exits with code 1 on any fault",
        ))
        .subcommand(Command::new("key").about("Print a new key for --rusd-backup-key-file"))
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let (name, matches) = matches.subcommand().expect("clap requires one");
    if name == "key" {
        return print(&format!("{}\n", generate_key()));
    }
    super::log_at("warn");
    let url = matches.get_one::<String>("url").expect("clap requires it");
    let reader = match Reader::open(&archive::options(url, matches), None) {
        Ok(reader) => reader,
        Err(message) => return fail(EXIT_USAGE, &message),
    };
    let catalogs = match catalogs(&reader) {
        Ok(catalogs) => catalogs,
        Err(error) => return fail(EXIT_FAILURE, &error.to_string()),
    };
    match name {
        "verify" => verify(&reader, &catalogs),
        _ if matches.get_one::<String>("write-out").is_some_and(|format| format == "json") => {
            print(&format!("{}\n", json!({"timelines": Vec::from_iter(catalogs.iter().map(json))})))
        }
        _ => print(&catalogs.iter().map(describe).collect::<Vec<_>>().join("\n")),
    }
}

pub(super) fn fail(code: u8, message: &str) -> ExitCode {
    print_stderr(&format!("Error: {message}\n"));
    ExitCode::from(code)
}

fn catalogs(reader: &Reader) -> Result<Vec<Catalog>, ArchiveError> {
    let mut all = reader.archive.catalogs()?;
    all.retain(|catalog| reader.timeline.is_none_or(|timeline| timeline == catalog.timeline));
    match all[..] {
        [] => Err(reader
            .timeline
            .map_or(TargetError::Empty, |id| TargetError::NoTimeline(id.to_string()))
            .into()),
        _ => Ok(all),
    }
}

/// When each base of a window that has passed a verification last did.
fn verifications(catalog: &Catalog, window: &Window) -> Vec<i64> {
    window.bases.iter().filter_map(|base| catalog.verified_ms(base)).collect()
}

/// The ids of the bases' keys.
fn keys(catalog: &Catalog) -> BTreeSet<String> {
    let key = |kind| match kind {
        Kind::Base(id @ 1..) => format!("{id:016x}"),
        _ => "none".into(),
    };
    catalog.bases.iter().map(|base| key(base.kind)).collect()
}

fn describe(catalog: &Catalog) -> String {
    let mebibytes = catalog.objects().map(|object| object.bytes).sum::<u64>() as f64 / 1_048_576.0;
    let mut text = format!(
        "timeline {}: {mebibytes:.1} MiB; bases: {}; segments: {}; keys: {}\n",
        catalog.timeline,
        catalog.bases.len(),
        catalog.segments.len(),
        Vec::from_iter(keys(catalog)).join(", ")
    );
    for (at, window) in catalog.windows().iter().enumerate() {
        let (start, end) = (window.start(), window.end());
        let passed = verifications(catalog, window);
        let last = passed.iter().max().map(|time| format!(", the last at {}", format_time(*time)));
        let verified =
            format!("{} of {}{}", passed.len(), window.bases.len(), last.unwrap_or_default());
        text += &format!(
            "{}  {} to {}, revisions {} to {}\n    bases verified: {verified}\n",
            if at > 0 { "  gap\n" } else { "" },
            format_time(start.time_ms),
            format_time(end.time_ms),
            start.revision,
            end.revision
        );
    }
    catalog.missing().iter().fold(text, |text, (name, _)| format!("{text}  missing: {name}\n"))
}

fn json(catalog: &Catalog) -> Value {
    let cut = |cut: Cut| json!({"time": format_time(cut.time_ms), "revision": cut.revision});
    let window = |window: &Window| {
        let passed = verifications(catalog, window);
        json!({
            "from": cut(window.start()),
            "to": cut(window.end()),
            "bases": window.bases.len(),
            "verified_bases": passed.len(),
            "verified": passed.into_iter().max().map(format_time),
        })
    };
    json!({
        "id": catalog.timeline.to_string(),
        "bytes": catalog.objects().map(|object| object.bytes).sum::<u64>(),
        "bases": catalog.bases.len(),
        "segments": catalog.segments.len(),
        "keys": keys(catalog),
        "windows": Vec::from_iter(catalog.windows().iter().map(window)),
        "missing": Vec::from_iter(catalog.missing().into_iter().map(|(name, _)| name)),
    })
}

/// Verifies every window, also after a fault in another.
fn verify(reader: &Reader, catalogs: &[Catalog]) -> ExitCode {
    let (scratch, mut code) = (std::env::temp_dir(), ExitCode::SUCCESS);
    for catalog in catalogs {
        let missing = catalog.missing().into_iter().map(|(name, _)| ArchiveError::Missing(name));
        let mut faults: Vec<ArchiveError> = missing.collect();
        for window in &catalog.windows() {
            let (bases, mut report) = (&window.bases[..], format!("{window}\n"));
            let mut passed = |Passed { base, revision, keys, is_compared }: Passed<'_>| {
                let result =
                    if is_compared { "equal to the next base" } else { "the newest state" };
                let from = base.cut.revision;
                report +=
                    &format!("  restored revision {from} to {revision}: {keys} keys, {result}\n");
                Ok(())
            };
            let verification =
                Verification { window, bases, live: None, depth: Depth::Store, scratch: &scratch };
            let objects = window.bases.iter().chain(window.changes_after(window.start().position));
            let objects: Vec<_> = objects.copied().collect();
            let verify = || reader.archive.verify(verification, &mut passed);
            faults.extend(reader.downloading(&objects, verify).err());
            print(&report);
        }
        for fault in faults {
            code = fail(EXIT_FAILURE, &fault.to_string());
        }
    }
    code
}
