//! `rusd restore`: disaster recovery with one command per host after a whole cluster is lost. It
//! accepts the member's own flags, so an operator doesn't have to translate them during an
//! incident.
//!
//! It is deliberately not a member flag: left in a unit file, that would some day restore again and
//! lose every write since. A restored member starts as after any restart.

use super::archive::with_progress;
use super::backup::fail;
use super::restore_point::{self, Chosen};
use super::{EXIT_FAILURE, EXIT_USAGE, help, log_without_flags, print, print_stderr};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use rusd_backup::high_water::HighWater;
use rusd_backup::members::{MemberChoice, MembersError};
use rusd_backup::restore::Extras;
use rusd_backup::restore::Restore;
use rusd_config::{Config, Discovery, Flags, ParseError, StoreUrl, urls};
use rusd_migration::takeover::TakeOver;
use rusd_storage::engine::{Compression, StorageFormat};
use rusd_storage::layout;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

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
    let command = Command::new("restore")
        .about(
            "Restore a member from a backup, moving its old data aside; run it on each member \
             of a lost cluster",
        )
        .override_usage("rusd restore [OPTIONS] FILE|URL [MEMBER FLAGS]")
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
             $DAEMON_ARGS)\n\nThe members are those in the backup, so --initial-cluster may be \
             outdated.\n\nWithout --bump-revision, the cluster also adds the clock to its revision when \
             it starts, so that two restores of one backup never issue the same revision.\n\nIf only one member is lost, use rusd replace instead: the member \
             then receives all data from its peers.\n\nA snapshot file does not include limits. \
             Set them again with rusd limit.\n\nWith the URL of a continuous backup, any time \
             can be restored. The first host prints the --to-point for the others:\n  rusd \
             restore s3://bucket/path --to-time=\"10m ago\" --name a ...",
        )
        .arg(bump_arg().help(
            "Amount to add to the revision, so that clients notice that their caches \
                     are stale; 0 if there are no such clients. Without this flag, the clock is added too",
        ))
        .arg(Arg::new("skip-hash-check").long("skip-hash-check").action(ArgAction::SetTrue).help(
            "Accept a database without a SHA-256 checksum, such as one copied from a \
                     data directory",
        ))
        .arg(
            Arg::new("members")
                .long("members")
                .value_name("NAME=URL,...")
                .value_parser(urls::parse_cluster)
                .help("Members to use instead of the backup's; must be the same on all hosts"),
        )
        .arg(
            Arg::new("other-members")
                .long("other-members")
                .action(ArgAction::SetTrue)
                .conflicts_with("members")
                .help("Like --members, with the list in --initial-cluster"),
        )
        .arg(
            Arg::new("file")
                .value_name("FILE")
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .help("Snapshot file written by rusd or etcd, or the URL of a continuous backup"),
        )
        .arg(
            Arg::new("flags")
                .value_name("FLAGS")
                .num_args(0..)
                .trailing_var_arg(true)
                .allow_hyphen_values(true)
                .help("The member's usual flags"),
        );
    restore_point::with_arguments(command)
}

/// Moves this command's flags before the file, after which clap takes all for the member's.
pub(super) fn own_flags_first(arguments: &[String]) -> Vec<String> {
    let command = command();
    let (mut own, mut others, mut rest) = (Vec::new(), Vec::new(), arguments.iter().cloned());
    own.extend(rest.next());
    while let Some(word) = rest.next() {
        let name = word.strip_prefix("--").and_then(|flag| flag.split('=').next());
        match command.get_arguments().find(|flag| name.is_some() && flag.get_long() == name) {
            Some(flag) if flag.get_action().takes_values() && !word.contains('=') => {
                own.extend([word].into_iter().chain(rest.next()));
            }
            Some(_) => own.push(word),
            None => others.push(word),
        }
    }
    [own, others].concat()
}

/// The backup's URL, unless it is a file.
fn url(matches: &ArgMatches) -> Option<&str> {
    matches.get_one::<PathBuf>("file")?.to_str().filter(|text| StoreUrl::is_url(text))
}

/// Runs `--dry-run` or `--output`, which need no member.
fn without_member(url: &str, matches: &ArgMatches, flags: &Flags) -> ExitCode {
    super::log_at("warn");
    let done = Chosen::new(url, matches, Some(flags)).and_then(|chosen| {
        let point = || Ok(format!("To restore exactly this: --to-point={}\n", chosen.word));
        matches.get_one::<PathBuf>("output").map_or_else(point, |path| chosen.write_snapshot(path))
    });
    match done {
        Ok(text) => print(&super::escape_lines(&text)),
        Err(error) => fail(EXIT_FAILURE, &error.to_string()),
    }
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let given: Vec<String> =
        matches.get_many::<String>("flags").into_iter().flatten().cloned().collect();
    let is_given =
        |flag: &Arg| matches.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine);
    if let (None, Some(flag)) =
        (url(matches), restore_point::arguments().into_iter().find(is_given))
    {
        let message = format!(
            "--{} needs the URL of a continuous backup, not a file. Write a directory as file:///PATH",
            flag.get_id()
        );
        return fail(EXIT_USAGE, &message);
    }
    let needs_member = !matches.contains_id("output") && !matches.get_flag("dry-run");
    let config = match Flags::read(&given, &super::environment()) {
        Ok(flags) if let Some(url) = url(matches).filter(|_| !needs_member) => {
            return without_member(url, matches, &flags);
        }
        Ok(flags) => Config::new(&flags)
            .map_err(|error| with_advice(error.to_string(), error.advice()))
            .and_then(|config| check_data_dir(&flags, &config).map(|()| (config, flags))),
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
    let checked = config.and_then(|(mut config, flags)| {
        if let Some(members) = matches.get_one::<urls::Cluster>("members") {
            config.initial_cluster.clone_from(members);
        } else if matches.get_flag("other-members") {
            check_members_known(&config)?;
        }
        if config.force_new_cluster && config.initial_cluster.len() > 1 {
            return Err(MembersError::Forced.to_string());
        }
        Ok((config, flags))
    });
    match checked.map(|(config, flags)| restore(matches, &config, &flags)) {
        Ok(Ok(text)) => print(&super::escape_lines(&text)),
        Ok(Err(error)) => {
            let error = error.to_string();
            let separator = if error.contains('\n') { "\n" } else { ". " };
            fail(EXIT_FAILURE, &format!("{error}{separator}Nothing was changed"))
        }
        Err(message) => fail(EXIT_USAGE, &message),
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
    if config.data_dir.join(layout::MEMBER).exists() {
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
             --members=NAME=URL,... instead"
            .into()),
    }
}

/// A member with an older storage format accepts no raise of the revision, so that it can be rolled
/// back. A restore that counted on the clock would then reuse revisions.
fn can_add_clock(config: &Config) -> bool {
    config.storage_format.is_none_or(|format| format == StorageFormat::Segmented)
        && config.compression != Some(Compression::None)
}

fn restore(matches: &ArgMatches, config: &Config, flags: &Flags) -> Result<String, Box<dyn Error>> {
    log_without_flags();
    let chosen = url(matches).map(|url| Chosen::new(url, matches, Some(flags))).transpose()?;
    let word = chosen.as_ref().map(|chosen| chosen.word);
    let bump = word.map(|word| word.start - word.point.revision);
    let bump = bump.or(matches.get_one::<i64>("bump-revision").copied());
    let file = matches.get_one::<PathBuf>("file").cloned().expect("clap requires it");
    let (replaced, local) = HighWater::of(&config.data_dir);
    let restore = Restore {
        snapshot: file,
        name: config.name.clone(),
        data_dir: config.data_dir.clone(),
        peer_urls: config.advertise_peer_urls.clone(),
        cluster: config.initial_cluster.clone(),
        token: config.initial_cluster_token.clone(),
        skip_hash_check: matches.get_flag("skip-hash-check"),
        bump: bump.filter(|by| *by > 0),
        replaced,
    };
    let place = TakeOver::new(config);
    let note = rusd_identity::drop_in::note_of(config);
    let choice = MemberChoice {
        is_given: matches.get_flag("other-members") || matches.contains_id("members"),
        is_forced: config.force_new_cluster,
        lacks_token: config.join_existing && !flags.is_set("initial-cluster-token"),
        local,
    };
    let adds_clock = restore.bump.is_some()
        && can_add_clock(config)
        && chosen.as_ref().map_or(restore_point::given_bump(matches).is_none(), Chosen::adds_clock);
    let extras = Extras { note: note.as_deref(), adds_clock };
    let (restored, aside) = match &chosen {
        None => restore.in_place_with(&place, &choice, None, extras)?,
        Some(chosen) => {
            let data_dir = absolute(&config.data_dir);
            let scratch = data_dir.ancestors().find(|above| above.is_dir());
            let (state, done) = (chosen.recover(scratch.unwrap_or(&data_dir))?, AtomicU64::new(0));
            let imported = |bytes: u64| _ = done.fetch_add(bytes, Relaxed);
            let import =
                || restore.in_place_with(&place, &choice, Some((&state, &imported)), extras);
            with_progress("Restoring", state.bytes(), &|| done.load(Relaxed), import)?
        }
    };
    let cluster = restored.identity.initial_cluster();
    let list = urls::cluster_text(&cluster);
    let outdated = if list == urls::cluster_text(&restore.cluster) {
        String::new()
    } else {
        format!(
            "--initial-cluster was ignored; the backup's members are {list}. A member that \
             starts without data needs that list. To choose others, restore all hosts \
             with --members.\n"
        )
    };
    let names: Vec<&str> = cluster.iter().map(|(name, _)| &name[..]).collect();
    let data_dir = absolute(&restore.data_dir);
    let (directory, name) = (data_dir.display(), &restore.name);
    let unchecked = match restore.bump {
        Some(_) if adds_clock => "When the cluster starts, it adds the clock to that revision.\n",
        Some(_) if restore.replaced == HighWater::default() => {
            "This host has no record of the revisions that the cluster has used. If clients \
             have already seen this revision, for example after an earlier restore, restore all \
             members again with a larger --bump-revision.\n"
        }
        _ => "",
    };
    let kept = match config.drop_in {
        true => " The next start moves it into member/kept, so never delete `member` to go back.",
        false => "",
    };
    let aside = aside
        .map(|aside| format!("Moved the previous data to {}.{kept}\n", aside.display()))
        .unwrap_or_default();
    let source = word.map_or("from the same file".into(), |word| format!("with --to-point={word}"));
    let next = if names.len() > 1 {
        // Equal history IDs prove equal files, and equal cluster IDs prove equal member lists.
        format!(
            "Restore every member {source}, and start them as usual if all report the same IDs: \
             history {:x}, cluster {:x}.",
            restored.origin, restored.identity.cluster_id
        )
    } else {
        format!("Start {name} as usual.")
    };
    let (unchecked, limits) = match word {
        // The backup knows the revisions of the clusters that upload to it, and has the limits.
        Some(_) if !adds_clock && url(matches) == Some(flags.text("rusd-backup-to")) => ("", ""),
        Some(_) => (unchecked, ""),
        None => (
            unchecked,
            "Backups don't include limits. If there were any, set them again with `rusd limit`.\n",
        ),
    };
    Ok(format!(
        "Restored {name} in {directory} at revision {}, in a cluster of \
         {}.\n{outdated}{aside}{unchecked}{next}\n{limits}",
        restored.revision,
        names.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_flags_may_follow_the_url() {
        let line = "restore s3://b --name a --to-time now --dry-run --timeline=1 --data-dir d";
        let sorted = own_flags_first(&line.split(' ').map(String::from).collect::<Vec<_>>());
        assert_eq!(
            sorted.join(" "),
            "restore --to-time now --dry-run --timeline=1 s3://b --name a --data-dir d"
        );
    }

    /// Member flags are passed through unchanged.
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
