//! The command line clients built into rusd: `etcdctl` and `etcdutl`.
//! They work with rusd and with etcd.
//!
//! Arguments, flags, `ETCDCTL_*` variables, output formats, error messages and exit codes match
//! etcdctl 3.7, because scripts depend on all of them. Only the help texts differ. `tests/alike/`
//! runs several hundred command lines through both binaries and compares the results.
//!
//! | commands | where |
//! |---|---|
//! | `get`, `put`, `del`, `compaction` | `commands/keys.rs` |
//! | `txn` | `commands/txn.rs` |
//! | `watch` | `commands/watch.rs` |
//! | `lease` | `commands/lease.rs` |
//! | `endpoint`, `defrag` | `commands/endpoint.rs` |
//! | `move-leader`, `alarm`, `downgrade` | `commands/cluster.rs` |
//! | `member` | `commands/member.rs` |
//! | `snapshot` | `commands/snapshot.rs`, `utl/` |
//! | `auth`, `user`, `role` | `commands/auth.rs`, `commands/role.rs` |
//! | `lock`, `elect` | `commands/lock.rs`, `commands/elect.rs` |
//! | `make-mirror` | `commands/mirror.rs` |
//! | `check` | `commands/check.rs` |
//! | `help`, `options`, `version`, `completion` | `commands/about.rs` |
//! | `etcdutl` | `utl/` |
//!
//! ```text
//! args: arguments -> a command of tree.rs, its flags -> commands: the implementations
//!                    settings.rs: flags, environment -> client: sets up `rusd-client`
//!                                                       print: responses in five formats
//! ```

pub mod native;
mod tree;
pub mod utl;

// Shared with `rusd-ops`.
#[doc(hidden)]
pub mod args;
#[doc(hidden)]
pub mod client;
#[doc(hidden)]
pub mod commands;
#[doc(hidden)]
pub mod exit;
#[doc(hidden)]
pub mod log;
#[doc(hidden)]
pub mod print;
#[doc(hidden)]
pub mod settings;

use args::{Arg, Command, CommandPath, Flags};
pub use client::HttpResponse;
use exit::{Exit, Outcome};
use futures::future::LocalBoxFuture;
use print::stderr_line;
use rusd_client::pb;
use rusd_gocompat::escape_unprintable;
pub use rusd_health::EtcdQuota;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

/// A command's handler.
type Run = fn(Invocation) -> LocalBoxFuture<'static, Outcome>;

/// One invocation of a command: its flags, arguments and environment.
#[derive(Clone, Debug)]
pub struct Invocation {
    /// The command and those above it.
    pub path: CommandPath,
    /// Its own and its inherited flags.
    pub flags: Flags,
    /// The positional arguments.
    pub args: Vec<Arg>,
    /// All arguments after the binary name, unparsed.
    pub raw_args: Vec<Arg>,
    /// The environment variables, as names and values.
    pub environment: Vec<(Arg, Arg)>,
}

/// Returns etcdctl's arguments if the binary was invoked as `etcdctl` (through a link) or as `rusd
/// ctl`.
pub fn args(
    mut arguments: impl Iterator<Item = OsString>,
) -> Option<impl Iterator<Item = OsString>> {
    let name = arguments.next().unwrap_or_default();
    let is_named =
        std::path::Path::new(&name).file_name().is_some_and(|name| name == tree::PROGRAM.name());
    let mut arguments = arguments.peekable();
    let is_ctl = is_named || arguments.next_if(|first| first == "ctl").is_some();
    is_ctl.then_some(arguments)
}

/// Entry point of etcdctl. `arguments` exclude the binary name.
///
/// `snapshot status` and `snapshot restore` run as in etcdctl 3.5. Later versions print their help
/// and exit with 0, which scripts take for success.
pub fn main<F: utl::DataFiles>(
    arguments: impl Iterator<Item = OsString>,
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> ExitCode {
    let arguments: Vec<OsString> = arguments.collect();
    let words: Vec<Arg> = arguments.iter().cloned().map(OsStringExt::into_vec).collect();
    let found = |program| args::find(program, &words).ok().map(|(path, _)| path.command());
    let old = utl::in_old_etcdctl::<F>();
    let is_old = found(&tree::PROGRAM).is_some_and(|command| command.name() == "snapshot")
        && found(old).is_some_and(|command| command.run.is_some());
    start(if is_old { old } else { &tree::PROGRAM }, arguments.into_iter(), environment)
}

/// Resolves the command, parses its flags and runs it.
fn start(
    program: &'static Command,
    arguments: impl Iterator<Item = OsString>,
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> ExitCode {
    let raw_args: Vec<Arg> = arguments.map(OsStringExt::into_vec).collect();
    let environment =
        environment.map(|(name, value)| (name.into_vec(), value.into_vec())).collect();
    if let Some((b"__complete", args)) =
        raw_args.split_first().map(|(first, args)| (&first[..], args))
    {
        print::stdout(args::complete(program, args).as_bytes());
        return ExitCode::SUCCESS;
    }
    let (path, args) = match args::find(program, &raw_args) {
        Ok(found) => found,
        Err(message) => {
            stderr_line(format_args!(
                "Error: {message}\nRun '{} --help' for usage.",
                program.name()
            ));
            repeat_error(program, &message);
            return ExitCode::from(exit::FAILED);
        }
    };
    let mut flags = path.flags();
    let args = match flags.parse(&args) {
        Ok(args) => args,
        Err(message) => return usage_error(&path, &message),
    };
    let Some(run) = path.command().run.filter(|_| !flags.bool("help")) else {
        print::stdout(args::help(&path).as_bytes());
        return ExitCode::SUCCESS;
    };
    execute(Invocation { path, flags, args, raw_args, environment }, run)
}

/// Runs a command on a new runtime, reports its error if any, and returns the exit code.
fn execute(
    call: Invocation,
    run: impl FnOnce(Invocation) -> LocalBoxFuture<'static, Outcome>,
) -> ExitCode {
    let path = call.path.clone();
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            stderr_line(format_args!("Error: cannot start the async runtime: {error}"));
            return ExitCode::from(exit::FAILED);
        }
    };
    let outcome = runtime.block_on(run(call));
    // A blocking read of stdin may still be pending, and cannot be cancelled.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(Exit::Usage(message)) => usage_error(&path, &message),
        Err(Exit::Reported(code)) => ExitCode::from(code),
        Err(Exit::Error(code, message)) => {
            // Messages may hold names from the cluster. Those of etcdctl must match the original.
            let message = match path.0[0].name() {
                settings::RUSD => {
                    message.lines().map(escape_unprintable).collect::<Vec<_>>().join("\n")
                }
                _ => message,
            };
            stderr_line(format_args!("Error: {message}"));
            ExitCode::from(code)
        }
    }
}

fn usage_error(path: &CommandPath, message: &str) -> ExitCode {
    stderr_line(format_args!("Error: {message}\n{}", args::usage(path)));
    repeat_error(path.0[0], message);
    ExitCode::from(exit::FAILED)
}

/// etcdutl repeats the error below its usage; etcdctl does not.
fn repeat_error(program: &Command, message: &str) {
    if program.name() == utl::NAME {
        stderr_line(format_args!("Error: {message}"));
    }
}

#[test]
fn ctl_is_selected_by_binary_name_or_subcommand() {
    let called = |raw_args: &[&str]| {
        args(raw_args.iter().map(OsString::from)).map(|words| words.collect::<Vec<_>>())
    };
    assert_eq!(called(&["/usr/bin/etcdctl", "ctl"]), Some(vec!["ctl".into()]));
    assert_eq!(called(&["rusd", "ctl", "get"]), Some(vec!["get".into()]));
    assert_eq!((called(&["rusd", "get"]), called(&[])), (None, None));
}
