//! `rusd check-takeover`: the dry run of a migration from etcd. It accepts etcd's flags.

use super::backup::fail;
use super::{EXIT_FAILURE, EXIT_USAGE, print};
use crate::boot;
use clap::{Arg, ArgMatches, Command};
use rusd_config::{Config, Flags, ParseError};
use std::process::ExitCode;

pub fn command() -> Command {
    Command::new("check-takeover")
        .about("Check that rusd can take over the etcd on this host, and change nothing")
        .override_usage("rusd check-takeover [MEMBER FLAGS]")
        .after_help(
            "Run it on each host while etcd runs, with etcd's user, flags and variables. It checks \
             the directories, the database, the log, the disk space, all members' lists and hashes, \
             and HTTP/2 on the way to them.\n\nWith authentication, set \
             ETCD_RUSD_TAKE_OVER_USER=root:PASSWORD. With --rusd-take-over it requires the disk \
             space of a live migration.\n\nThe exit code is 1 if a check fails or cannot be completed.",
        )
        .arg(Arg::new("flags").value_name("FLAGS").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true).help("etcd's flags"))
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let given: Vec<String> =
        matches.get_many::<String>("flags").into_iter().flatten().cloned().collect();
    let flags = match Flags::read(&given, &super::environment()) {
        Ok(flags) => flags,
        Err(ParseError::Help) => {
            return print(&command().bin_name("rusd check-takeover").render_help().to_string());
        }
        Err(ParseError::Version) => return print(&super::version::text()),
        Err(error) => return fail(EXIT_USAGE, &error.to_string()),
    };
    super::log_at("warn");
    super::member::log_notices(&flags);
    let config = match Config::new(&flags) {
        Ok(config) => config,
        Err(error) => return fail(EXIT_USAGE, &error.to_string()),
    };
    match boot::check_takeover(&config, &|passed| _ = print(&format!("ok: {passed}\n"))) {
        Ok(()) => print("rusd can take over this member.\n"),
        Err(error) => fail(EXIT_FAILURE, &error.to_string()),
    }
}
