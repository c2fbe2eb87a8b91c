//! `rusd restore`: disaster recovery with one command per host after a whole cluster is lost. It
//! accepts the member's own flags, so an operator doesn't have to translate them during an
//! incident.
//!
//! It is deliberately not a member flag: left in a unit file, that would some day restore again and
//! lose every write since. A restored member starts as after any restart.

use super::{EXIT_FAILURE, EXIT_USAGE, help, log_without_flags, print, print_stderr};
use crate::backup::high_water::HighWater;
use crate::backup::restore::Restore;
use crate::backup::takeover::TakeOver;
use crate::config::{Config, Discovery, Flags, ParseError};
use crate::identity::StoredIdentity;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// More revisions than a cluster will have used since any backup worth restoring.
const DEFAULT_REVISION_BUMP: &str = "1000000000";

/// `--bump-revision`, without its help.
pub(super) fn bump_arg() -> Arg {
    Arg::new("bump-revision")
        .long("bump-revision")
        .value_name("N")
        .value_parser(value_parser!(i64).range(0..))
        .default_value(DEFAULT_REVISION_BUMP)
}

pub fn command() -> Command {
    Command::new("restore")
        .about(
            "Restore a member from a backup, moving its old data aside; run it on each member \
             of a lost cluster",
        )
        .override_usage("rusd restore [OPTIONS] FILE [MEMBER FLAGS]")
        .after_help(
            "Stop all members first. Run this on each host with the same file, then start the \
             members as usual:\n  rusd --name a --data-dir /var/lib/rusd \
             ...                      starts a member\n  rusd restore backup.db --name a \
             --data-dir /var/lib/rusd ...    restores it\n\nFlags, ETCD_* variables and the \
             configuration file are read exactly as a member reads them. The Debian package sets \
             some variables in its systemd unit and reads others from two files, so with the \
             package the command is:\n  (set -a; ETCD_NAME=$(hostname)\n   \
             ETCD_DATA_DIR=/var/lib/etcd/default\n   [ ! -e /etc/default/etcd ] || . \
             /etc/default/etcd\n   . /etc/default/rusd\n   rusd restore backup.db \
             $DAEMON_ARGS)\n\nIf the cluster has been restored since the backup was taken, \
             --bump-revision must be larger than in that restore. A host that still has its data \
             checks this.\n\nIf only one member is lost, use rusd replace instead: the member \
             then receives all data from its peers.\n\nBackups use etcd's snapshot format, which \
             does not include limits. Set them again with rusd limit.",
        )
        .arg(bump_arg().help(
            "Amount to add to the revision, so that clients notice that their caches \
                     are stale; 0 if there are no such clients",
        ))
        .arg(Arg::new("skip-hash-check").long("skip-hash-check").action(ArgAction::SetTrue).help(
            "Accept a database without a SHA-256 checksum, such as one copied from a \
                     data directory",
        ))
        .arg(Arg::new("other-members").long("other-members").action(ArgAction::SetTrue).help(
            "Accept an --initial-cluster whose members differ from the backup's; it \
                     must be the same on all hosts",
        ))
        .arg(
            Arg::new("file")
                .value_name("FILE")
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .help("Snapshot file written by rusd or etcd"),
        )
        .arg(
            Arg::new("flags")
                .value_name("FLAGS")
                .num_args(0..)
                .trailing_var_arg(true)
                .allow_hyphen_values(true)
                .help("The member's usual flags"),
        )
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let given: Vec<String> =
        matches.get_many::<String>("flags").into_iter().flatten().cloned().collect();
    let environment: Vec<(String, String)> = std::env::vars_os()
        .map(|(name, value)| {
            (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
        })
        .collect();
    let config = match Flags::read(&given, &environment) {
        Ok(flags) => Config::new(&flags)
            .map_err(|error| with_advice(error.to_string(), error.advice()))
            .and_then(|config| check_data_dir(&flags, &config).map(|()| config)),
        Err(ParseError::Help) => {
            return print(&command().bin_name("rusd restore").render_help().to_string());
        }
        Err(ParseError::Version) => return print(&super::version::text()),
        Err(error) => {
            let message = error.to_string();
            let advice = match &error {
                ParseError::Usage(diagnostic)
                | ParseError::Config(diagnostic)
                | ParseError::Bare(diagnostic) => diagnostic.advice.clone(),
                _ => None,
            };
            Err(with_advice(message.clone(), advice.or_else(|| help::advice(&message))))
        }
    };
    match config.and_then(|config| {
        check_members_known(&config).and_then(|()| check_not_forced(&config)).map(|()| config)
    }) {
        Ok(config) => restore(matches, &config),
        Err(message) => {
            print_stderr(&format!("Error: {message}\n"));
            ExitCode::from(EXIT_USAGE)
        }
    }
}

fn with_advice(message: String, advice: Option<String>) -> String {
    advice.map_or_else(|| message.clone(), |advice| format!("{message}; {advice}"))
}

/// The default data directory is relative to the current directory, which is rarely the member's.
/// It is accepted only if it holds a member.
fn check_data_dir(flags: &Flags, config: &Config) -> Result<(), String> {
    if !flags.text("data-dir").is_empty() {
        return Ok(());
    }
    let default = absolute(&config.data_dir);
    if config.data_dir.join("member").exists() {
        print_stderr(&format!(
            "Warning: neither --data-dir nor ETCD_DATA_DIR is set; restoring the member in {}\n",
            default.display()
        ));
        return Ok(());
    }
    Err(format!(
        "neither --data-dir nor ETCD_DATA_DIR is set, and there is no member in the default, \
         {}. Specify the member's data directory; under systemd, `systemctl cat rusd` shows it",
        default.display()
    ))
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.into())
}

/// All members must be listed up front: one that came later would bootstrap its own cluster.
fn check_members_known(config: &Config) -> Result<(), String> {
    if let Some(diagnostic) = &config.initial_cluster_error {
        return Err(with_advice(diagnostic.message.clone(), diagnostic.advice.clone()));
    }
    match config.discovery {
        Discovery::Flags => Ok(()),
        _ => Err("discovery can't be used for a restore; list the members with \
             --initial-cluster=NAME=URL,... instead"
            .into()),
    }
}

/// `--force-new-cluster` may be left over from an earlier recovery. The first member to start with
/// it would remove the others, which still have a quorum: a split brain in which both clusters
/// accept writes.
fn check_not_forced(config: &Config) -> Result<(), String> {
    if config.force_new_cluster && config.initial_cluster.len() > 1 {
        return Err(
            "with --force-new-cluster this member would remove the others at its next start. \
             Remove the flag from its configuration and from this command"
                .into(),
        );
    }
    Ok(())
}

fn restore(matches: &ArgMatches, config: &Config) -> ExitCode {
    log_without_flags();
    let file = matches.get_one::<PathBuf>("file").cloned().expect("clap requires it");
    let restore = Restore {
        snapshot: file,
        name: config.name.clone(),
        data_dir: config.data_dir.clone(),
        peer_urls: config.advertise_peer_urls.clone(),
        cluster: config.initial_cluster.clone(),
        token: config.initial_cluster_token.clone(),
        skip_hash_check: matches.get_flag("skip-hash-check"),
        bump: matches.get_one::<i64>("bump-revision").copied().filter(|by| *by > 0),
        replaced: HighWater::of(&config.data_dir),
    };
    let place = TakeOver {
        data_dir: config.data_dir.clone(),
        wal_dir: config.wal_dir.clone(),
        ttl_min_secs: config.lease_ttl_min_secs(),
    };
    let (restored, aside) = match restore.in_place(&place, matches.get_flag("other-members")) {
        Ok(done) => done,
        Err(error) => {
            print_stderr(&format!("Error: {error}. Nothing was changed\n"));
            return ExitCode::from(EXIT_FAILURE);
        }
    };
    let names: Vec<&str> = restore.cluster.iter().map(|(name, _)| &name[..]).collect();
    let data_dir = absolute(&restore.data_dir);
    let (directory, name) = (data_dir.display(), &restore.name);
    let unchecked = match restore.bump.filter(|_| restore.replaced == HighWater::default()) {
        Some(_) => {
            "This host has no record of the revisions that the cluster has used. If clients \
             have already seen this revision, for example after an earlier restore, restore all \
             members again with a larger --bump-revision.\n"
        }
        None => "",
    };
    let aside = aside
        .map(|aside| format!("Moved the previous data to {}.\n", aside.display()))
        .unwrap_or_default();
    let next = match StoredIdentity::of_new_cluster(name, &restore.cluster, &restore.token) {
        // Equal history IDs prove equal files, and equal cluster IDs prove equal member lists.
        Some(stored) if names.len() > 1 => format!(
            "Restore every member from the same file, and start them as usual if all report the \
             same IDs: history {:x}, cluster {:x}.",
            restored.origin, stored.cluster_id
        ),
        _ => format!("Start {name} as usual."),
    };
    print(&super::escape_lines(&format!(
        "Restored {name} in {directory} at revision {}, in a cluster of \
         {}.\n{aside}{unchecked}{next}\nBackups don't include limits. If there were any, set \
         them again with `rusd limit`.\n",
        restored.revision,
        names.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Member flags are passed through unchanged; only arguments before the file belong to this
    /// command.
    #[test]
    fn flags_after_the_file_are_member_flags() {
        let read = |line: &str| {
            let matches = command()
                .no_binary_name(true)
                .try_get_matches_from(line.split(' '))
                .unwrap_or_else(|error| panic!("{line}: {error}"));
            let flags: Vec<String> =
                matches.get_many::<String>("flags").into_iter().flatten().cloned().collect();
            (
                matches.get_one::<PathBuf>("file").expect("it is required").display().to_string(),
                flags.join(" "),
            )
        };
        for flags in
            ["--name a --data-dir d --pre-vote", "-name a", "--name=a", "--data-dir d --name a -h"]
        {
            assert_eq!(read(&format!("backup.db {flags}")), ("backup.db".into(), flags.into()));
            assert_eq!(
                read(&format!("--bump-revision 5 backup.db {flags}")),
                ("backup.db".into(), flags.into())
            );
        }
        assert_eq!(read("backup.db").1, "");
    }
}
