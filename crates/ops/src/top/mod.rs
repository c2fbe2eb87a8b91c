//! `rusd top`: a live view of a cluster's storage use and load.
//!
//! ```text
//! observer.rs: samples the members -> rates.rs: deltas between two samples -> rows
//!     table.rs: rows as text, or JSON <-'      screen.rs: terminal output and key presses
//! ```
//!
//! Members, lag and latencies are available from etcd too. Prefixes, clients and slow requests need
//! rusd.

mod observer;
mod rates;
mod screen;
mod table;
mod view;

use observer::Observer;
use rates::{ClientOrder, PrefixOrder, Rates};
use rusd_ctl::Invocation;
use rusd_ctl::args::{Command, DEFAULT_COMMAND, Flag, FlagKind};
use rusd_ctl::exit::{Outcome, fail};
use rusd_ctl::native::{NativeCommand, USAGE_ERROR};
use rusd_ctl::print::{Format, OutputBuffer, json};
use rusd_gocompat::quote;
use screen::{Key, Screen};
use std::io::IsTerminal;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use view::{Action, View};

/// Faster polling would itself be a load on the members.
const MIN_INTERVAL: Duration = Duration::from_millis(200);

const PREFIX_ORDERS: [&str; 3] = names(&PrefixOrder::NAMES);
const CLIENT_ORDERS: [&str; 5] = names(&ClientOrder::NAMES);

static TOP: Command = Command {
    usage: "top [PREFIX]",
    about: "Monitor a cluster's space usage, write rates and latency",
    details: "Shows members with their lag and latency, the largest key prefixes, clients and \
        slow requests. For etcd it shows only members. A user who may not read all keys \
        must give a PREFIX, and clients are shown only to the root role.\n\n\
        Keys: q quits, up and down select a prefix, enter opens it, backspace goes back, s \
        and c change the sort order.",
    examples: "rusd top --sort=growth\n\
        rusd top /registry/ --once -w json | jq '.prefixes[:3]'",
    flags: &[
        Flag::bool(
            "once",
            "Print one sample after one interval and exit (the default without a terminal)",
        ),
        Flag::new("interval", FlagKind::Duration, "2s", "Refresh interval"),
        Flag::new("sort", FlagKind::Text, "size", "Sort prefixes by size, growth or writes")
            .choices(&PREFIX_ORDERS),
        Flag::new(
            "sort-clients",
            FlagKind::Text,
            "calls",
            "Sort clients by calls, bytes, bytes written, watches or refused calls",
        )
        .choices(&CLIENT_ORDERS),
    ],
    ..DEFAULT_COMMAND
};

/// `rusd top`.
pub fn top() -> NativeCommand {
    NativeCommand::new(&TOP, |call| Box::pin(run(call)))
}

async fn run(mut call: Invocation) -> Outcome {
    let prefix = match &call.args[..] {
        [] => Vec::new(),
        [prefix] => prefix.clone(),
        [_, second, ..] => {
            return fail(
                USAGE_ERROR,
                format!("unexpected argument {}: top takes one prefix", quote(second)),
            );
        }
    };
    let interval = call.flags.duration("interval");
    if interval < MIN_INTERVAL {
        return fail(USAGE_ERROR, format!("--interval must be at least {MIN_INTERVAL:?}"));
    }
    let order = (
        PrefixOrder::named(&call.flags.text("sort"))?,
        ClientOrder::named(&call.flags.text("sort-clients"))?,
    );
    let has_timeout_flag = call.flags.is_set("command-timeout");
    let settings = call.settings().await?;
    let format = settings.printer.format;
    if !matches!(format, Format::Simple | Format::Table | Format::Json) {
        return format.unsupported();
    }
    let is_once = call.flags.bool("once")
        || format == Format::Json
        || !std::io::stdout().is_terminal()
        || !std::io::stdin().is_terminal();
    let observer = Observer::new(settings, has_timeout_flag).await?;
    if is_once {
        once(observer, &prefix, interval, order, format).await
    } else {
        live(observer, View::new(prefix, order), interval).await
    }
}

/// Prints once. Takes two samples, since rates need a delta.
async fn once(
    mut observer: Observer,
    prefix: &[u8],
    interval: Duration,
    order: (PrefixOrder, ClientOrder),
    format: Format,
) -> Outcome {
    let before = observer.observe(prefix).await?;
    sleep(interval).await;
    let rates = Rates::between(Some(&before), &observer.observe(prefix).await?, order);
    let mut text = OutputBuffer::default();
    match format {
        Format::Json => text.line(json::text(&rates)),
        _ => table::all(&rates).iter().for_each(|line| text.line(line)),
    }
    text.print();
    Ok(())
}

/// Runs the interactive view until the user quits.
async fn live(mut observer: Observer, mut view: View, interval: Duration) -> Outcome {
    let (screen, mut keys) = Screen::open().or_else(|error| fail(rusd_ctl::exit::FAILED, error))?;
    let mut before = None;
    loop {
        let (next, prefix) = (Instant::now() + interval, view.prefix().to_vec());
        screen.show(&view.lines(screen.size()));
        let mut seen = None;
        {
            let sampling = observer.observe(&prefix);
            tokio::pin!(sampling);
            while seen.is_none() {
                tokio::select! {
                    observed = &mut sampling => seen = Some(observed?),
                    key = keys.recv() => match view.press(key.unwrap_or(Key::Quit)) {
                        Action::Quit => return Ok(()),
                        Action::Resample => break,
                        Action::Redraw => screen.show(&view.lines(screen.size())),
                    }
                }
            }
        }
        // The user selected another prefix.
        let Some(now) = seen else { continue };
        view.take(Rates::between(before.as_ref(), &now, view.order()));
        before = Some(now);
        loop {
            screen.show(&view.lines(screen.size()));
            tokio::select! {
                () = sleep_until(next) => break,
                key = keys.recv() => match view.press(key.unwrap_or(Key::Quit)) {
                    Action::Quit => return Ok(()),
                    Action::Resample => break,
                    Action::Redraw => {}
                }
            }
        }
    }
}

const fn names<T, const N: usize>(choices: &[(&'static str, T); N]) -> [&'static str; N] {
    let mut names = [""; N];
    let mut index = 0;
    while index < N {
        names[index] = choices[index].0;
        index += 1;
    }
    names
}

/// Parses the value of an enumerated flag.
fn parse_choice<T: Copy>(flag: &str, value: &str, known: &[(&str, T)]) -> Outcome<T> {
    match known.iter().find(|(name, _)| *name == value) {
        Some((_, found)) => Ok(*found),
        None => {
            let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
            fail(
                USAGE_ERROR,
                format!(
                    "--{flag} must be one of {}, not {}",
                    names.join(", "),
                    quote(value.as_bytes())
                ),
            )
        }
    }
}
