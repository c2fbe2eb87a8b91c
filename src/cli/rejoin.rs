//! `rusd rejoin`: has a stopped member replace itself at its next start, when it has the flags and
//! certificates for that. `standby.rs` does the work of `--standby`.

use super::backup::fail;
use super::standby::{Rejoined, rejoin};
use super::{EXIT_FAILURE, print};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use rusd_gocompat::escape_unprintable;
use rusd_identity::repair_record::RepairRecord;
use rusd_storage::layout;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// `rusd status` repeats its own connection flags in the `rusd rejoin` that it suggests.
fn connection_flags() -> impl Iterator<Item = &'static str> {
    let timeouts = ["dial-timeout", "command-timeout"];
    std::iter::once("endpoints").chain(rusd_ops::status::CONNECTION_FLAGS).chain(timeouts)
}

pub fn command() -> Command {
    Command::new("rejoin")
        .about("Let a member with a damaged log, or of a lost site, rejoin under a new ID")
        .after_help(
            "Run it on the host of the stopped member, and start that as usual. Once the other \
             members are a healthy majority, it moves its data to member.damaged and gets a copy \
             from them.",
        )
        .arg(
            Arg::new("data-dir")
                .long("data-dir")
                .value_name("DIR")
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .help("The member's data directory."),
        )
        .arg(
            Arg::new("cancel")
                .long("cancel")
                .action(ArgAction::SetTrue)
                .help("Withdraw the request, unless the replacement has begun."),
        )
        .arg(
            Arg::new("standby")
                .long("standby")
                .action(ArgAction::SetTrue)
                .conflicts_with("cancel")
                .help("After `rusd promote`: move the data aside, and add it as a standby."),
        )
        .args(connection_flags().map(|name| {
            Arg::new(name).long(name).value_name("TEXT").requires("standby").help("As in etcdctl.")
        }))
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let data_dir: &PathBuf = matches.get_one("data-dir").expect("it is required");
    if matches.get_flag("standby") {
        return as_standby(matches, data_dir);
    }
    let must_rejoin = !matches.get_flag("cancel");
    match mark(&data_dir.join(layout::MEMBER), must_rejoin) {
        Ok(()) if !must_rejoin => print("The member keeps its ID.\n"),
        Ok(()) => print("The member rejoins under a new ID at its next start.\n"),
        Err(error) => fail(EXIT_FAILURE, &error.to_string()),
    }
}

fn as_standby(matches: &ArgMatches, data_dir: &Path) -> ExitCode {
    let mut cluster = rusd_ops::admin::Admin::from_environment();
    for name in connection_flags() {
        if let Some(value) = matches.get_one::<String>(name) {
            cluster = cluster.with(&rusd_ctl::settings::variable(name), value);
        }
    }
    match cluster.with_password().map_err(Into::into).and_then(|it| rejoin(&it, data_dir)) {
        Ok(rejoined) => {
            let done = rejoined.map(|Rejoined { aside, voters }| {
                let voters = escape_unprintable(&voters.join(", "));
                format!("The voters remain {voters}.\nThe old data is in {}.\n", aside.display())
            });
            print(&(done.unwrap_or_default() + "Start the member as usual. It is a standby now.\n"))
        }
        Err(error) => fail(EXIT_FAILURE, &error.to_string()),
    }
}

fn mark(member: &Path, must_rejoin: bool) -> Result<(), Box<dyn Error>> {
    let stored = rusd_identity::load(member)?.filter(|stored| !stored.is_canary());
    let stored = stored.ok_or(format!("{} holds no member of a rusd cluster", member.display()))?;
    let _alone = rusd_storage::engine::lock(member)?;
    let record = RepairRecord::load(member);
    if record.members.as_ref().unwrap_or(&stored.founders).len() < 2 {
        return Err("this is the only member, so it has no cluster to rejoin".into());
    }
    if !must_rejoin && record.replacement.is_some() {
        return Err("the replacement has begun; start the member to complete it".into());
    }
    Ok(RepairRecord { must_rejoin, ..record }.save(member)?)
}
