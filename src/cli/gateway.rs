//! `rusd gateway start`: the command line of the TCP proxy. Flags, messages and exit codes match
//! `etcd gateway`.

use super::proxy::{endpoint_source, file, members, start};
use super::{log_at, print};
use crate::boot::notify;
use clap::{Arg, ArgMatches, Command};
use rusd_config::value;
use rusd_proxy::gateway::{GatewayError, TcpGateway};
use std::process::ExitCode;
use std::time::Duration;

pub fn command() -> Command {
    let start = Command::new("start")
        .args_override_self(true)
        .about("Forward TCP connections to any available member")
        .after_help(
            "TLS is end to end between client and member, so member certificates must also be \
             valid for the gateway's host. A client that requests the member list gets the \
             members' own URLs.",
        )
        .arg(
            Arg::new("listen-addr")
                .long("listen-addr")
                .value_name("HOST:PORT")
                .default_value("127.0.0.1:23790")
                .help("Address on which to accept client connections."),
        )
        .args(members())
        .arg(file(
            "trusted-ca-file",
            "CA file, which must exist with --discovery-srv. As in etcd, it is not used otherwise.",
        ))
        .arg(
            Arg::new("retry-delay")
                .long("retry-delay")
                .value_name("DURATION")
                .default_value("1m0s")
                .value_parser(value::duration)
                .help(
                    "Delay before retrying a member that refused a connection, while others work.",
                ),
        );
    Command::new("gateway")
        .about("Run a TCP proxy that gives clients one address for all members")
        .subcommand(start)
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let Some(("start", matches)) = matches.subcommand() else {
        return print(&command().bin_name("rusd gateway").render_help().to_string());
    };
    log_at("info");
    start(async |stop| {
        let gateway = TcpGateway {
            listen: matches.get_one::<String>("listen-addr").cloned().unwrap_or_default(),
            members: endpoint_source(matches, "trusted-ca-file"),
            retry_delay: matches.get_one::<Duration>("retry-delay").copied().unwrap_or_default(),
        };
        let bound = gateway.bind().await?;
        notify::ready();
        // TCP connections can't be drained gracefully, so they are dropped.
        stop.run_until_cancelled(bound.serve()).await;
        Ok::<_, GatewayError>(())
    })
}
