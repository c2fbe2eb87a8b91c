//! `watch`: prints events, and optionally runs a command for each.

use super::split;
use crate::Invocation;
use crate::args::{Arg, Flags, text};
use crate::client::{WatchStream, WatchUpdate, Watcher, client, prefix_end};
use crate::exit::{BAD_ARGS, Exit, FAILED, INTERRUPTED, INVALID_INPUT, Outcome, fail};
use crate::pb::WatchCreateRequest;
use crate::print::{Printer, event_type, print_update, stderr_line, stdout};
use rusd_gocompat::quote;
use std::ffi::{OsStr, OsString};
use std::io::BufRead;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Environment variables that replace the key and range end arguments.
const KEY: &str = "ETCDCTL_WATCH_KEY";
const RANGE_END: &str = "ETCDCTL_WATCH_RANGE_END";

pub async fn watch(mut call: Invocation) -> Outcome {
    let (key, end) = (call.variable(KEY), call.variable(RANGE_END));
    if key.is_empty() && !end.is_empty() {
        return fail(BAD_ARGS, format!("{KEY} is empty but got {RANGE_END}={}", quote(&end)));
    }
    let from_env: Vec<Arg> = [key, end].into_iter().filter(|arg| !arg.is_empty()).collect();
    if call.flags.bool("interactive") {
        return interactive(call, &from_env).await;
    }
    let raw_args = match call.raw_args.iter().position(|arg| arg == b"watch") {
        Some(index) => &call.raw_args[index + 1..],
        None => &call.raw_args[..],
    };
    let (keys, command) = split_command(&call.args, raw_args, &from_env)?;
    let settings = call.settings().await?;
    let client = client(&settings).await?;
    let request = request(&call.flags, &keys).map_err(|message| Exit::Error(BAD_ARGS, message))?;
    let watching = Watcher::new(&client, true).watch(request).await;
    follow(watching, command, settings.printer).await?;
    fail(INTERRUPTED, "watch is canceled by the server")
}

/// Splits the arguments into keys and the command after `--`. `raw_args` still include flags and
/// the separator; `from_env` are the keys from the environment.
fn split_command(
    args: &[Arg],
    raw_args: &[Arg],
    from_env: &[Arg],
) -> Outcome<(Vec<Arg>, Vec<Arg>)> {
    let separator = raw_args.iter().position(|arg| arg == b"--");
    let command = separator.map(|index| raw_args[index + 1..].to_vec()).unwrap_or_default();
    if separator.is_some() && command.is_empty() {
        return fail(BAD_ARGS, "bad number of arguments (found separator --, but no commands)");
    }
    let keys = &args[..args.len().saturating_sub(command.len())];
    match (keys, from_env) {
        ([], []) => fail(BAD_ARGS, "bad number of arguments"),
        ([], from_env) => Ok((from_env.to_vec(), command)),
        (keys, []) => Ok((keys.to_vec(), command)),
        _ => fail(BAD_ARGS, "bad number of arguments (found conflicting environment key)"),
    }
}

fn request(flags: &Flags, keys: &[Arg]) -> Result<WatchCreateRequest, String> {
    let (key, is_prefix) = (keys[0].clone(), flags.bool("prefix"));
    let (key, range_end) = match keys {
        [_, _] if is_prefix => {
            return Err("`range_end` and `--prefix` are mutually exclusive".into());
        }
        [_, end] => (key, end.clone()),
        _ if is_prefix && key.is_empty() => (vec![0], vec![0]),
        _ if is_prefix => (key.clone(), prefix_end(&key)),
        _ => (key, Arg::new()),
    };
    Ok(WatchCreateRequest {
        key,
        range_end,
        start_revision: flags.int("rev"),
        progress_notify: flags.bool("progress-notify"),
        prev_kv: flags.bool("prev-kv"),
        ..WatchCreateRequest::default()
    })
}

/// Reads lines from stdin, each of which starts a watch or requests progress.
async fn interactive(mut call: Invocation, from_env: &[Arg]) -> Outcome {
    let settings = call.settings().await?;
    let client = client(&settings).await?;
    let watcher = Watcher::new(&client, true);
    let (mut lines, mut watches) = (lines(), JoinSet::new());
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            // A watch terminates the process only if its command fails.
            Some(ended) = watches.join_next() => {
                ended.unwrap_or(Ok(()))?;
                continue;
            }
        };
        let Some(line) = line else {
            return fail(INVALID_INPUT, "error reading watch request line: EOF");
        };
        let (args, shown) = (split(&line)?, text(&line));
        match args.first().map(|arg| &arg[..]) {
            None => {
                stderr_line(format_args!("Invalid command: {shown} (watch and progress supported)"))
            }
            Some(b"progress") => watcher.progress().await,
            Some(b"watch") if args.len() < 2 && from_env.is_empty() => {
                stderr_line(format_args!(
                    "Invalid command {shown} (command type or key is not provided)"
                ));
            }
            Some(b"watch") => {
                let mut flags = Flags::new(call.path.command().flags.iter(), std::iter::empty());
                let rest =
                    flags.parse(&args[1..]).map_err(|message| Exit::Error(BAD_ARGS, message))?;
                let (keys, command) = split_command(&rest, &args[1..], from_env)?;
                match request(&flags, &keys) {
                    Ok(request) => {
                        let watching = watcher.watch(request).await;
                        watches.spawn(follow(watching, command, settings.printer));
                    }
                    Err(why) => stderr_line(format_args!("Invalid command {shown} ({why})")),
                }
            }
            Some(_) => stderr_line(format_args!("Invalid command {shown} (only support watch)")),
        }
    }
}

/// Reads stdin on a separate thread, so that lines and events can be awaited together.
fn lines() -> mpsc::Receiver<Arg> {
    let (lines, received) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut line = Arg::new();
        while std::io::stdin().lock().read_until(b'\n', &mut line).is_ok()
            && line.pop() == Some(b'\n')
        {
            if lines.blocking_send(std::mem::take(&mut line)).is_err() {
                return;
            }
        }
    });
    received
}

async fn follow(mut watching: WatchStream, command: Vec<Arg>, printer: Printer) -> Outcome {
    while let Some(update) = watching.next().await {
        if update.canceled {
            stderr_line(format_args!("watch was canceled ({})", update.reason()));
        }
        if update.is_progress() {
            stdout(format!("progress notify: {}\n", update.header.revision).as_bytes());
        }
        print_update(&update, printer)?;
        if !command.is_empty() {
            run(&update, &command).await?;
        }
    }
    Ok(())
}

/// Runs the command once per event, passing the event in environment variables.
async fn run(update: &WatchUpdate, command: &[Arg]) -> Outcome {
    let args: Vec<OsString> = command.iter().cloned().map(OsString::from_vec).collect();
    for event in update.events() {
        let kv = event.kv.clone().unwrap_or_default();
        let mut child = tokio::process::Command::new(&args[0]);
        child
            .args(&args[1..])
            .stdin(Stdio::null())
            .env("ETCD_WATCH_REVISION", update.header.revision.to_string());
        child.env("ETCD_WATCH_EVENT_TYPE", quote(event_type(event).as_bytes()));
        child.env("ETCD_WATCH_KEY", quote(&kv.key)).env("ETCD_WATCH_VALUE", quote(&kv.value));
        if let Some((_, why)) = exec_error(&args[0], child.status().await) {
            let quoted: Vec<String> = command.iter().map(quote).collect();
            stderr_line(format_args!("command [{}] error ({why})", quoted.join(" ")));
            return Err(Exit::Reported(FAILED));
        }
    }
    Ok(())
}

/// Returns the exit code and Go's error message if a child process failed.
pub fn exec_error(name: &OsStr, outcome: std::io::Result<ExitStatus>) -> Option<(u8, String)> {
    match outcome {
        Ok(status) if status.success() => None,
        Ok(status) => Some(match (status.code(), status.signal()) {
            (Some(code), _) => {
                (u8::try_from(code).unwrap_or(FAILED), format!("exit status {code}"))
            }
            // Go reports -1 for a process killed by a signal, which becomes 255.
            (None, signal) => {
                (u8::MAX, format!("signal: {}", signal.map_or("unknown", signal_name)))
            }
        }),
        Err(error) => {
            let name = quote(name.to_string_lossy().as_bytes());
            let is_missing = error.kind() == std::io::ErrorKind::NotFound && !name.contains('/');
            let why = rusd_sys::os_error_text(&error);
            Some((
                FAILED,
                if is_missing {
                    format!("exec: {name}: executable file not found in $PATH")
                } else {
                    format!("fork/exec {}: {why}", name.trim_matches('"'))
                },
            ))
        }
    }
}

fn signal_name(signal: i32) -> &'static str {
    match signal {
        2 => "interrupt",
        6 => "aborted",
        9 => "killed",
        11 => "segmentation fault",
        13 => "broken pipe",
        15 => "terminated",
        _ => "unknown",
    }
}
