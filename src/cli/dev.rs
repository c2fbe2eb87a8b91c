//! `rusd dev`: a cluster on the loopback interface, in one process, until Ctrl-C.

use super::{EXIT_FAILURE, EXIT_USAGE, banner, escape_lines, member, print, print_stderr};
use crate::boot::{self, BootError};
use crate::{Cluster, ErrorKind};
use clap::{Arg, ArgMatches, Command, value_parser};
use rusd_config::{Config, ConfigError, Flags, ParseError, flags};
use rusd_logging::{Logging, LoggingError};
use std::path::PathBuf;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// More than any real cluster has. Each member has its own threads and files.
const MAX_MEMBERS: i64 = 9;

/// Prefixes of the flags that say who and where a member is, which this command decides.
const RESERVED_FLAGS: [&str; 10] = [
    "name",
    "data-dir",
    "wal-dir",
    "listen-",
    "advertise-",
    "initial-advertise-",
    "initial-cluster",
    "discovery",
    "force-new-cluster",
    "rusd-take-over",
];

pub fn command() -> Command {
    let flag =
        |name: &'static str, value: &'static str| Arg::new(name).long(name).value_name(value);
    Command::new("dev")
        .about("Run a local cluster for development until Ctrl-C")
        .after_help(
            "The members run in one process and listen on 127.0.0.1. They read no ETCD_* \
             variables, and log only warnings unless --log-level is given.\n\n\
             rusd dev --members=3\n\
             rusd dev --data-dir=dev.rusd -- --auto-compaction-retention=1h",
        )
        .arg(
            flag("members", "N")
                .value_parser(value_parser!(u8).range(1..=MAX_MEMBERS))
                .default_value("1")
                .help("Number of members"),
        )
        .arg(
            flag("port", "PORT")
                .value_parser(value_parser!(u16))
                .default_value("2379")
                .help("Client port of the first member, or 0 for any; the others take free ports"),
        )
        .arg(
            flag("data-dir", "DIR")
                .value_parser(value_parser!(PathBuf))
                .help("Keep the data here for the next run; otherwise it is deleted at exit"),
        )
        .arg(Arg::new("flags").value_name("FLAGS").num_args(0..).last(true).help(
            "Flags for all members, except those for names, directories, URLs and membership",
        ))
}

#[derive(Debug, thiserror::Error)]
enum DevError {
    #[error(transparent)]
    Flags(#[from] ParseError),
    #[error("--{0} cannot be passed to the members: rusd dev names, places and connects them")]
    Reserved(&'static str),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Logging(#[from] LoggingError),
    #[error("cannot start the async runtime: {0}")]
    Runtime(std::io::Error),
    #[error(transparent)]
    Signals(#[from] BootError),
    #[error(transparent)]
    Cluster(#[from] crate::Error),
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let Err(error) = start(matches) else { return ExitCode::SUCCESS };
    let (code, advice) = match &error {
        DevError::Flags(ParseError::Help) => return super::help::show(),
        DevError::Flags(ParseError::Version) => return print(&super::version::text()),
        DevError::Flags(ParseError::Usage(diagnostic)) => (EXIT_USAGE, diagnostic.advice.clone()),
        DevError::Config(error) => (EXIT_USAGE, error.advice()),
        DevError::Flags(_) | DevError::Reserved(_) | DevError::Logging(_) => (EXIT_USAGE, None),
        DevError::Cluster(error) if error.kind() == ErrorKind::Listen => (
            EXIT_FAILURE,
            Some("free that port; the first client port can be changed with --port".into()),
        ),
        DevError::Cluster(error) => (EXIT_FAILURE, error.advice()),
        DevError::Runtime(_) | DevError::Signals(_) => (EXIT_FAILURE, None),
    };
    let advice = advice.map(|advice| format!("; {advice}")).unwrap_or_default();
    print_stderr(&format!("Error: {error}{advice}\n"));
    ExitCode::from(code)
}

fn start(matches: &ArgMatches) -> Result<(), DevError> {
    let mut arguments = vec!["--log-level=warn".to_owned()];
    arguments.extend(matches.get_many::<String>("flags").into_iter().flatten().cloned());
    let flags = Flags::read(&arguments, &[])?;
    let shared = shared_flags(&flags)?;
    Logging::new(&flags)?.install();
    member::log_notices(&flags);
    member::raise_file_limit();

    let size: u8 = *matches.get_one("members").expect("it has a default");
    let port: u16 = *matches.get_one("port").expect("it has a default");
    let data_dir = matches.get_one::<PathBuf>("data-dir");
    let mut builder = Cluster::builder(size.into()).client_ports([port]);
    if let Some(data_dir) = data_dir {
        builder = builder.dir(data_dir);
    }
    for (name, value) in shared {
        builder = builder.flag(name, value);
    }
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.map_err(DevError::Runtime)?.block_on(async {
        let stop = boot::stop_signal()?;
        stop_at_hangup(stop.clone())?;
        let Some(started) = stop.run_until_cancelled(builder.start()).await else { return Ok(()) };
        let mut cluster = started?;
        // The members serve even if nobody can read this.
        let _ = print(&escape_lines(&summary(&cluster, &flags, data_dir.is_some())));
        let failure = stop.run_until_cancelled(supervise(&mut cluster)).await;
        let closed = cluster.shutdown().await;
        Ok(failure.map_or(closed, Err)?)
    })
}

/// A closed terminal must not leave the temporary data behind. `nohup` keeps its effect.
fn stop_at_hangup(stop: CancellationToken) -> Result<(), BootError> {
    if !rusd_sys::ignores_hangup() {
        let mut hangup = signal(SignalKind::hangup()).map_err(BootError::Signals)?;
        tokio::spawn(async move { hangup.recv().await.map(|()| stop.cancel()) });
    }
    Ok(())
}

/// Validates the flags after `--`, and returns those that each member gets.
fn shared_flags(flags: &Flags) -> Result<Vec<(&'static str, String)>, DevError> {
    if flags.from_file {
        return Err(DevError::Reserved("config-file"));
    }
    let mut shared = Vec::new();
    for name in flags::all().map(|flag| flag.name).filter(|name| flags.is_set(name)) {
        if RESERVED_FLAGS.iter().any(|prefix| name.starts_with(prefix)) {
            return Err(DevError::Reserved(name));
        }
        // The log belongs to the process.
        if !name.starts_with("log") && !matches!(name, "enable-log-rotation" | "feature-gates") {
            shared.push((name, flags.text(name).to_owned()));
        }
    }
    // Gates accumulate over several flags.
    let gates = Config::new(flags)?.gates.into_iter().map(|(name, on)| format!("{name}={on}"));
    shared.push(("feature-gates", Vec::from_iter(gates).join(",")));
    Ok(shared)
}

/// Returns when a member fails. If a client has removed it, the others continue.
async fn supervise(cluster: &mut Cluster) -> crate::Error {
    loop {
        let (index, error) = cluster.failed().await;
        if error.kind() != ErrorKind::Removed || cluster.members().count() == 1 {
            return error;
        }
        tracing::warn!(name = cluster.member(index).map(crate::Member::name), "{error}");
        // This can only repeat the error.
        let _ = cluster.stop_member(index).await;
    }
}

fn summary(cluster: &Cluster, flags: &Flags, keeps_data: bool) -> String {
    let urls = cluster.client_urls();
    let mut text = format!(
        "A {}-member cluster is ready. Ctrl-C stops it.\n\n  Clients  {}\n",
        cluster.size(),
        urls.join(",")
    );
    if flags.text("rusd-ui") != "off" {
        text += &format!("  Web UI   {}/ui\n", urls[0]);
    }
    let lifetime = if keeps_data { "" } else { " (deleted at exit)" };
    text += &format!("  Data     {}{lifetime}\n", cluster.dir().display());
    text + &format!("  Try      {}\n\n", banner::first_command(&urls[0]))
}
