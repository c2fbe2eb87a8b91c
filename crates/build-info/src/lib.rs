//! Build info: embeds the git commit that the binary is built from.
//!
//! This is a proc macro so that only the calling file is recompiled after a commit. A build script,
//! or a dependency that holds the commit, would make cargo recompile the whole crate.
//!
//! | source of the commit | available in |
//! |---|---|
//! | the variable `RUSD_GIT_SHA` | a packager's build that sets it |
//! | `crates/build-info/commit.txt` | an archive made by `git archive` or a forge |
//! | `.cargo_vcs_info.json` | a package made by cargo |
//! | git, or its reflog | a clone |
//!
//! If the source has no date, `SOURCE_DATE_EPOCH` is used.

use proc_macro::TokenStream;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Expands to the full commit hash, its date, and whether the working tree is dirty: `(&str, &str,
/// bool)`. Unknown values are empty strings.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let root = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let Commit { sha, secs, is_changed, log } = find(&root);
    let secs = secs.or_else(|| variable("SOURCE_DATE_EPOCH")?.parse().ok());
    let date = secs.map(date).unwrap_or_default();
    // The compiler tracks these as dependencies, so cargo rebuilds when they change. They add
    // nothing to the binary.
    let log = log
        .filter(|log| log.exists())
        .map(|log| format!("const _: &[u8] = include_bytes!({:?});", log.display().to_string()));
    let noted = r#"const _: [Option<&str>; 2] = [option_env!("RUSD_GIT_SHA"), option_env!("SOURCE_DATE_EPOCH")];"#;
    format!("{{ {noted} {} ({sha:?}, {date:?}, {is_changed}) }}", log.unwrap_or_default())
        .parse()
        .expect("it is an expression")
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Commit {
    sha: String,
    /// Unix time in seconds.
    secs: Option<u64>,
    is_changed: bool,
    /// The reflog, which changes with each commit.
    log: Option<PathBuf>,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

fn find(root: &Path) -> Commit {
    if let Some(sha) = variable("RUSD_GIT_SHA") {
        return Commit { sha, ..Commit::default() };
    }
    let read = |name: &str| std::fs::read_to_string(root.join(name)).unwrap_or_default();
    let recorded = of_archive(&read("crates/build-info/commit.txt"))
        .or_else(|| of_package(&read(".cargo_vcs_info.json")));
    // An unpacked archive may be checked into an unrelated repository, so git comes last.
    recorded.or_else(|| root.join(".git").exists().then(|| of_clone(root))).unwrap_or_default()
}

/// Parses `HASH SECONDS`. In a clone the file still holds the unexpanded placeholder.
fn of_archive(text: &str) -> Option<Commit> {
    let (sha, secs) = text.trim().split_once(' ').filter(|(sha, _)| is_hash(sha))?;
    Some(Commit { sha: sha.into(), secs: secs.parse().ok(), ..Commit::default() })
}

fn of_package(json: &str) -> Option<Commit> {
    let sha = json.split_once("\"sha1\"")?.1.split('"').nth(1).filter(|sha| is_hash(sha))?;
    Some(Commit {
        sha: sha.into(),
        is_changed: json.contains("\"dirty\": true"),
        ..Commit::default()
    })
}

fn is_hash(text: &str) -> bool {
    text.len() >= 7 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn of_clone(root: &Path) -> Commit {
    let git = |arguments: &[&str]| {
        // When a git hook runs the build, it sets variables that must not apply here.
        let mut command = Command::new("git");
        command
            .current_dir(root)
            .args(arguments)
            .env("GIT_OPTIONAL_LOCKS", "0")
            .env_remove("GIT_DIR")
            .env_remove("GIT_INDEX_FILE");
        let output = command.output().ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"])
        .map_or_else(|| root.join(".git/logs/HEAD"), |path| root.join(path));
    let found = git(&["log", "-1", "--format=%H %ct"]).and_then(|text| of_archive(&text));
    let found = found
        .or_else(|| of_log(&std::fs::read_to_string(&log).unwrap_or_default()))
        .unwrap_or_default();
    let is_changed = git(&["status", "--porcelain", "--untracked-files=no"])
        .is_some_and(|files| !files.is_empty());
    Commit { is_changed, log: Some(log), ..found }
}

/// Parses the last reflog line, for clones without a git binary: `OLD NEW NAME <MAIL> SECONDS
/// ZONE`, a tab, and the message.
fn of_log(text: &str) -> Option<Commit> {
    let entry = text.lines().last()?.split('\t').next()?;
    let sha = entry.split(' ').nth(1).filter(|sha| is_hash(sha))?;
    Some(Commit {
        sha: sha.into(),
        secs: entry.rsplit(' ').nth(1).and_then(|secs| secs.parse().ok()),
        ..Commit::default()
    })
}

/// Formats a time in UTC: `2026-12-23T01:07:00Z`. Years start in March, so that leap days come
/// last.
fn date(secs: u64) -> String {
    let (days, second) = (secs / 86_400 + 719_468, secs % 86_400);
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    let year = era * 400 + year + u64::from(month <= 2);
    format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z",
        second / 3600,
        second / 60 % 60,
        second % 60
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHA: &str = "0123456789abcdef0123456789abcdef01234567";

    #[test]
    fn dates_are_those_of_the_calendar() {
        for (secs, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_709_251_199, "2024-02-29T23:59:59Z"),
            (1_798_761_599, "2026-12-31T23:59:59Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(date(secs), text);
        }
    }

    #[test]
    fn archives_packages_and_logs_name_their_commit() {
        let commit =
            |secs, is_changed| Some(Commit { sha: SHA.into(), secs, is_changed, log: None });
        assert_eq!(of_archive(&format!("{SHA} 1766452020\n")), commit(Some(1_766_452_020), false));
        assert_eq!(of_archive("$Format:%H %ct$\n"), None);
        assert_eq!(
            of_package(&format!("{{\n \"git\": {{\n  \"sha1\": \"{SHA}\"\n }}\n}}")),
            commit(None, false)
        );
        assert_eq!(of_package(""), None);
        let log = format!(
            "{SHA} {SHA} A B <a@b> 1 +0000\tclone: x\n{SHA} {SHA} A B <a@b> 5 +0100\tcommit: 7 \
             8 9\n"
        );
        assert_eq!(of_log(&log), commit(Some(5), false));
        assert_eq!(of_log(""), None);
    }

    #[test]
    fn a_clone_names_its_last_commit_and_an_archive_its_own() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        assert!(!find(&root).sha.is_empty() || !root.join(".git").exists());
        let text = std::fs::read_to_string(root.join("crates/build-info/commit.txt"))
            .expect("it is there");
        assert!(text.starts_with("$Format:%H %ct$") || of_archive(&text).is_some(), "{text}");
    }
}
