//! Warnings about settings that are valid, but probably not read as they were meant.
//!
//! A list of names or prefixes accepts any text. So `/a/ /b/` is one prefix with a space, which
//! matches no key, and nothing else would ever tell. etcd reads its lists in the same way, and a
//! name may really contain a space, so these are warnings and no errors.

use super::flag_values::{Flags, LISTS};
use super::threads::{MAX_THREADS, MIN_THREADS};
use serde_json::{Map, Value};

/// The flags that hold a [`crate::Rotation`], and its fields.
const ROTATIONS: [&str; 2] = ["rusd-audit-rotation", "log-rotation-config-json"];
const ROTATION_FIELDS: [&str; 5] = ["maxsize", "maxage", "maxbackups", "localtime", "compress"];

/// Adds a notice for each doubtful value.
pub(super) fn note(flags: &mut Flags) {
    for name in LISTS {
        let entries = flags.text(name).split(',');
        let doubts: Vec<String> = entries.filter_map(|entry| doubt(name, entry)).collect();
        for message in doubts {
            flags.note(true, &message, name);
        }
    }
    let threads = flags.uint("rusd-threads");
    let possible = threads.clamp(MIN_THREADS as u64, MAX_THREADS as u64);
    if threads != 0 && threads != possible {
        flags.note(true, &format!("using {possible} threads instead of {threads}"), "rusd-threads");
    }
    let has_backups = !flags.text("rusd-backup-dir").is_empty() || flags.boolean("rusd-drop-in");
    for name in ["rusd-backup-interval", "rusd-backup-keep", "rusd-backup-by"] {
        if flags.is_set(name) && !has_backups {
            flags.note(true, "no snapshots are saved without --rusd-backup-dir", name);
        }
    }
    if flags.boolean("rusd-ui-edit") && flags.text("rusd-ui") == "off" {
        flags.note(true, "this flag has no effect with --rusd-ui=off", "rusd-ui-edit");
    }
    for name in ROTATIONS {
        let fields: Map<String, Value> = serde_json::from_str(flags.text(name)).unwrap_or_default();
        let is_known =
            |field: &str| ROTATION_FIELDS.iter().any(|it| it.eq_ignore_ascii_case(field));
        for field in fields.keys().filter(|field| !is_known(field)) {
            let known = ROTATION_FIELDS.join(", ");
            flags.note(
                true,
                &format!("ignoring the unknown field {field:?}; the fields are {known}"),
                name,
            );
        }
    }
}

fn doubt(name: &str, entry: &str) -> Option<String> {
    let is_prefix = name.starts_with("rusd-audit-");
    // Prefixes are trimmed, and may stand on lines of their own.
    if is_prefix && entry.contains('\n') {
        return entry.lines().find_map(|line| doubt(name, line));
    }
    let entry = if is_prefix { entry.trim() } else { entry };
    let may_have_spaces = name.ends_with("-cn") || name == "log-outputs";
    let has_space =
        entry != entry.trim() || (!may_have_spaces && entry.contains(char::is_whitespace));
    let why = if has_space || entry.contains([';', '\n']) {
        "only commas separate the entries, and spaces count"
    } else if entry.contains(['"', '\'', '“', '”']) || (is_prefix && entry.contains(['[', ']']))
    {
        "quotes and brackets are part of it"
    } else if is_prefix && entry.trim_end_matches('*').contains('*') {
        "`*` is a wildcard only at its end"
    } else {
        return None;
    };
    Some(format!("{entry:?} is read as one entry of this list: {why}"))
}

#[cfg(test)]
mod tests {
    use crate::Flags;

    fn warnings(arguments: &[&str]) -> Vec<String> {
        let arguments: Vec<String> = arguments.iter().map(|it| (*it).to_owned()).collect();
        let notices = Flags::read(&arguments, &[]).expect("they parse").notices.into_iter();
        notices.filter(|notice| notice.warn).map(|notice| notice.subject).collect()
    }

    #[test]
    fn a_list_that_may_be_misread_gets_a_warning() {
        for name in super::LISTS {
            let warns = |value: &str| warnings(&[&format!("--{name}={value}")]) == [name];
            assert!(!warns("a,b") && warns("a;b") && warns("\"a,b") && warns("a, b c"), "{name}");
            assert_eq!(warnings(&[&format!("--{name}=a"), &format!("--{name}=b")]), [name]);
        }
        for (argument, count) in [
            ("--rusd-audit-writes=/a/ /b/", 1),
            ("--rusd-audit-writes=/a/*/b", 1),
            ("--rusd-audit-writes=[/a/, /b/]", 2),
            ("--rusd-audit-writes= /a/*, /b/\n/c/\n", 0),
            ("--peer-cert-allowed-cn=etcd peer", 0),
            ("--peer-cert-allowed-cn=a, b", 1),
            ("--rusd-threads=1", 1),
            ("--rusd-threads=2", 0),
            ("--rusd-threads=2000", 1),
            (r#"--rusd-audit-rotation={"MaxSize": 1, "max_backups": 2}"#, 1),
            (r#"--log-rotation-config-json={"max-size": 1}"#, 1),
        ] {
            assert_eq!(warnings(&[argument]).len(), count, "{argument}");
        }
    }

    #[test]
    fn a_flag_of_a_feature_that_is_off_gets_a_warning() {
        assert_eq!(warnings(&["--rusd-backup-keep=3"]), ["rusd-backup-keep"]);
        assert_eq!(warnings(&["--rusd-backup-keep=3", "--rusd-backup-dir=b"]).len(), 0);
        assert_eq!(warnings(&["--rusd-ui=off", "--rusd-ui-edit"]), ["rusd-ui-edit"]);
    }

    #[test]
    fn a_variable_without_its_prefix_gets_a_warning() {
        for (name, advice) in [
            ("RUSD_THREADS", Some("did you mean ETCD_RUSD_THREADS?")),
            ("RUSD_DATA_DIR", Some("did you mean ETCD_DATA_DIR?")),
            // Kubernetes sets this for a Service named rusd.
            ("RUSD_SERVICE_HOST", None),
        ] {
            let flags = Flags::read(&[], &[(name.into(), "4".into())]).expect("they parse");
            let notice = flags.notices.into_iter().find(|notice| notice.warn);
            assert_eq!(notice.and_then(|notice| notice.advice).as_deref(), advice, "{name}");
        }
    }

    #[test]
    fn a_repeated_key_of_a_file_gets_a_warning() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "name: a\nrusd-audit-writes: /a/\nrusd-audit-writes: /b/\n")
            .expect("written");
        let argument = format!("--config-file={}", file.path().display());
        assert_eq!(warnings(&[&argument]), ["rusd-audit-writes"]);
    }
}
