//! `rusd backup`: lists and verifies a continuous backup, and generates its keys.

use super::archive::{self, Reader};
use super::{EXIT_FAILURE, EXIT_USAGE, print, print_stderr};
use clap::{Arg, ArgMatches, Command};
use rusd_backup::continuous::TargetError;
use rusd_backup::continuous::audit::Finding;
use rusd_backup::continuous::catalog::{Catalog, Window};
use rusd_backup::continuous::names::{Cut, Kind};
use rusd_backup::continuous::time::format_time;
use rusd_backup::continuous::verify::{Depth, Passed};
use rusd_backup::continuous::{ArchiveError, generate_key};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

/// A key that is missing fails every object that it has encrypted, so only this many are named.
const MAX_NAMED_PER_KEY: usize = 10;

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
        "verify" => verify(reader, &catalogs),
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

fn missing(catalog: &Catalog) -> impl Iterator<Item = String> {
    catalog.lost_bases().into_iter().chain(catalog.missing()).map(|(name, _)| name)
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
    missing(catalog).fold(text, |text, name| format!("{text}  missing: {name}\n"))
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
        "missing": Vec::from_iter(missing(catalog)),
    })
}

/// Prints what can be restored, and then all faults.
fn verify(mut reader: Reader, catalogs: &[Catalog]) -> ExitCode {
    let scratch = reader.choose_scratch();
    let mut code = ExitCode::SUCCESS;
    let mut missing_keys = BTreeMap::<u64, usize>::new();
    for catalog in catalogs {
        let mut text = String::new();
        let mut faults = Vec::new();
        let mut report = |finding: Finding<'_>| match finding {
            Finding::Fault(fault @ ArchiveError::WrongKey { id, .. }) => {
                let count = missing_keys.entry(id).or_default();
                *count += 1;
                faults.extend((*count <= MAX_NAMED_PER_KEY).then_some(fault));
            }
            Finding::Fault(fault) => faults.push(fault),
            Finding::Window(window) => text += &format!("{window}\n"),
            Finding::Passed(Passed { base, revision, keys, is_compared }) => {
                let result =
                    if is_compared { "equal to the next base" } else { "the newest state" };
                let from = base.cut.revision;
                text +=
                    &format!("  restored revision {from} to {revision}: {keys} keys, {result}\n");
            }
        };
        // An object is read alone and up to twice for a restore, a base also for the comparison.
        let bytes = 3 * catalog.objects().map(|object| object.bytes).sum::<u64>()
            + catalog.bases.iter().skip(1).map(|base| base.bytes).sum::<u64>();
        let audit = || reader.archive.audit(catalog, Depth::Store, &scratch, &mut report);
        let result = reader.downloading(bytes, audit);
        let printed = print(&text);
        if printed != ExitCode::SUCCESS {
            code = printed;
        }
        for fault in faults {
            code = fail(EXIT_FAILURE, &fault.to_string());
        }
        if let Err(error) = result {
            code = fail(EXIT_FAILURE, &format!("{error}. The verification is incomplete"));
        }
    }
    for (id, count) in missing_keys.into_iter().filter(|(_, count)| *count > MAX_NAMED_PER_KEY) {
        code = fail(EXIT_FAILURE, &format!("{count} objects in all need key {id:016x}"));
    }
    code
}
