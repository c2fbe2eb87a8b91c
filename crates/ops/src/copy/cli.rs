//! The flags of `rusd copy`.

use crate::kv::copy_record::BOOKKEEPING;
use crate::undo::cli::{
    ALLOW_LOWER_REVISIONS, CREDENTIALS_FILE, DRY_RUN, INSTANCE_ROLE, KEY_FILE, PLAINTEXT, TIMELINE,
    YES,
};
use crate::undo::{ArchiveOptions, ArchiveTarget, RecordsLocation};
use rusd_client::User;
use rusd_ctl::Invocation;
use rusd_ctl::args::{Arg, Command, DEFAULT_COMMAND, Flag, FlagKind, Flags, text};
use rusd_ctl::exit::{Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_ctl::print::Format;
use rusd_ctl::settings::{Settings, TlsSettings, prompt_password};
use rusd_gocompat::{parse_size, quote};
use std::ffi::OsString;
use std::io::IsTerminal;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

/// The default of `--command-timeout` here. A transaction of a megabyte may meet a slow disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The default limit of a request and of a response. It bounds the memory, and is well above the
/// largest `--max-request-bytes` that etcd recommends.
const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// etcdctl's flags for one cluster. Their variables are not read either, because a password or a
/// certificate that is meant for one cluster must not reach the other.
const SINGLE_CLUSTER_FLAGS: [&str; 8] =
    ["endpoints", "cacert", "cert", "key", "user", "password", "auth-jwt-token", "discovery-srv"];
/// The usual ends of a member's host name.
const DOMAINS: [&str; 12] = [
    "cloud",
    "com",
    "corp",
    "example",
    "internal",
    "io",
    "lan",
    "local",
    "localdomain",
    "net",
    "org",
    "svc",
];
const BACKUP_FLAGS: [&str; 6] = [
    "at-time",
    "timeline",
    KEY_FILE.name,
    CREDENTIALS_FILE.name,
    PLAINTEXT.name,
    INSTANCE_ROLE.name,
];

const fn text_flag(name: &'static str, help: &'static str) -> Flag {
    Flag::new(name, FlagKind::Text, "", help)
}

pub static COPY: Command = Command {
    usage: "copy",
    about: "Copy keys between clusters of rusd or etcd, keep a mirror, or back up one tenant",
    details: "The target ends equal to the source at one revision, with its leases. Every copied \
        key gets a higher revision than any that the source has issued, so that old watches and \
        stale updates fail. Users, roles, passwords and limits are not copied.\n\n\
        An interrupted command can be repeated, and continues where it stopped. A new command \
        takes over from one that still runs. The exit code is 3 if a person must decide, for \
        example because the source was restored from a backup.\n\n\
        A password comes from its file, from $RUSD_COPY_FROM_PASSWORD or $RUSD_COPY_TO_PASSWORD, \
        or from a prompt. etcdctl's endpoints, certificates and user do not apply here.",
    examples: "rusd copy --from=https://old:2379 --to=https://new:2379 --prefix=/blue/ --follow\n\
        rusd copy --from=https://old:2379 --to=https://new:2379 --prefix=/blue/ --cut-over \
        --freeze-role=blue\n\
        rusd copy --to=https://new:2379 --prefix=/blue/ --promote\n\
        rusd copy --from=https://old:2379 --prefix=/blue/ --to=blue.db\n\
        rusd copy --from=blue.db --to=https://old:2379 --prefix=/blue/ --replace",
    flags: &[
        text_flag(
            "from",
            "The source: a cluster's URLs, a snapshot, a stopped member's data directory, or a continuous \
             backup's URL",
        ),
        text_flag("to", "The target: a cluster's URLs, or a snapshot file to write"),
        text_flag("prefix", "Copy only the keys with this prefix (default: all keys)"),
        Flag::bool("follow", "Keep applying the source's changes, until stopped"),
        Flag::bool("cut-over", "Apply the last changes, so that clients can move to the target"),
        Flag::new(
            "freeze-role",
            FlagKind::List,
            "",
            "With --cut-over: make these roles read-only on the source. Without it, stop the \
             writers first",
        ),
        Flag::new(
            "max-pause",
            FlagKind::Duration,
            "5s",
            "With --freeze-role: give up, and allow writes again, within this time",
        ),
        Flag::bool("promote", "Make a mirror usable although its source is gone"),
        Flag::bool("abandon", "End an unfinished copy, and delete its keys from the target"),
        Flag::bool("replace", "Overwrite and delete the target's own keys in the range"),
        ALLOW_LOWER_REVISIONS,
        YES,
        DRY_RUN,
        text_flag("rate", "Read and write at most this much per second on each side, such as 10MB"),
        text_flag("listen-metrics", "With --follow: serve /metrics here, such as 127.0.0.1:2382"),
        text_flag("from-cacert", "CA file that verifies the source"),
        text_flag("from-cert", "Client certificate for the source"),
        text_flag("from-key", "Its private key"),
        text_flag("from-user", "User name on the source"),
        text_flag("from-password-file", "File with that user's password"),
        text_flag("to-cacert", "CA file that verifies the target"),
        text_flag("to-cert", "Client certificate for the target"),
        text_flag("to-key", "Its private key"),
        text_flag("to-user", "User name on the target"),
        text_flag("to-password-file", "File with that user's password"),
        Flag::new("at-revision", FlagKind::Int, "0", "Read a backup at this revision"),
        text_flag("at-time", "Read a continuous backup at this time, such as \"yesterday 14:05\""),
        TIMELINE,
        KEY_FILE,
        CREDENTIALS_FILE,
        PLAINTEXT,
        INSTANCE_ROLE,
    ],
    ..DEFAULT_COMMAND
};

/// What the command does after the keys are copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Once,
    Follow,
    CutOver,
    Promote,
    Abandon,
}

/// The value of `--from`.
pub enum Origin {
    Cluster(Box<Settings>),
    Backup(RecordsLocation, ArchiveTarget),
}

/// The value of `--to`.
pub enum Destination {
    Cluster(Box<Settings>),
    File(PathBuf),
}

/// The checked flags.
pub struct Request {
    pub mode: Mode,
    pub prefix: Arg,
    pub roles: Vec<String>,
    pub max_pause: Duration,
    pub replaces: bool,
    pub allows_lower_revisions: bool,
    pub is_confirmed: bool,
    pub is_dry_run: bool,
    /// Bytes per second.
    pub rate: Option<u64>,
    pub metrics_address: Option<SocketAddr>,
}

/// Checks the flags. There is no origin with `--promote` and `--abandon`.
pub async fn read(mut call: Invocation) -> Outcome<(Request, Option<Origin>, Destination)> {
    if let Some(arg) = call.args.first() {
        return usage(format!("unexpected argument {}: use --from, --to and --prefix", quote(arg)));
    }
    if let Some(name) = SINGLE_CLUSTER_FLAGS.iter().find(|name| call.flags.is_set(name)) {
        return usage(format!(
            "--{name} does not say which cluster it means: use the flags that begin with --from \
             and --to"
        ));
    }
    let ignored = SINGLE_CLUSTER_FLAGS.map(|name| rusd_ctl::settings::variable(name).into_bytes());
    call.environment.retain(|(name, _)| !ignored.contains(name));
    let mut settings = call.settings().await?;
    if settings.printer.format != Format::Simple {
        return settings.printer.format.unsupported();
    }
    let flags = &call.flags;
    if !flags.is_set("command-timeout") {
        settings.command_timeout = REQUEST_TIMEOUT;
    }
    if !flags.is_set("dial-timeout") {
        settings.dial_timeout = REQUEST_TIMEOUT;
    }
    // On a slow link a ping waits behind the data. Calls and watches notice silence by themselves.
    if !flags.is_set("keepalive-time") && !flags.is_set("keepalive-timeout") {
        settings.keep_alive.0 = Duration::ZERO;
    }
    let limit = |name, given| if flags.is_set(name) { given } else { MESSAGE_BYTES_MAX };
    let (sent, received) = settings.max_message_bytes;
    settings.max_message_bytes =
        (limit("max-request-bytes", sent), limit("max-recv-bytes", received));

    let request = request(flags)?;
    let origin = origin(&call, &settings)?;
    let destination = match location(flags, "to")? {
        Location::Missing => return usage("missing --to: give a cluster's URL, or a file"),
        Location::Cluster(urls) => Destination::Cluster(connection(&call, &settings, "to", urls)?),
        Location::Store(_) => return usage("--to takes a cluster's URL or a file, not a bucket"),
        Location::File(path) => {
            forbid(flags, &connection_flags("to"), "a cluster as --to")?;
            forbid(flags, &["replace", ALLOW_LOWER_REVISIONS.name], "a cluster as --to")?;
            if let Some(Origin::Backup(RecordsLocation::Snapshot(source), _)) = &origin
                && let (Ok(source), Ok(target)) = (source.canonicalize(), path.canonicalize())
                && target.starts_with(source)
            {
                return usage("--to would overwrite the backup that --from names");
            }
            Destination::File(path)
        }
    };
    let is_to_cluster = matches!(destination, Destination::Cluster(_));
    match (request.mode, &origin) {
        (Mode::Promote | Mode::Abandon, None) if is_to_cluster => {}
        (Mode::Promote | Mode::Abandon, _) => {
            return usage("--promote and --abandon take only the mirror cluster, as --to");
        }
        (_, None) => return usage("missing --from: give a cluster's URL, or a backup"),
        (Mode::Once, _) => {}
        (_, Some(Origin::Cluster(_))) if is_to_cluster => {}
        _ => return usage("--follow and --cut-over need a cluster on both sides"),
    }
    Ok((request, origin, destination))
}

fn request(flags: &Flags) -> Outcome<Request> {
    let mode = match ["follow", "cut-over", "promote", "abandon"].map(|name| flags.bool(name)) {
        [false, false, false, false] => Mode::Once,
        [true, false, false, false] => Mode::Follow,
        [false, true, false, false] => Mode::CutOver,
        [false, false, true, false] => Mode::Promote,
        [false, false, false, true] => Mode::Abandon,
        _ => return usage("--follow, --cut-over, --promote and --abandon are mutually exclusive"),
    };
    if mode != Mode::CutOver {
        forbid(flags, &["freeze-role"], "--cut-over")?;
    }
    if mode != Mode::Follow {
        forbid(flags, &["listen-metrics"], "--follow")?;
    }
    if matches!(mode, Mode::Promote | Mode::Abandon) {
        forbid(flags, &["replace"], "--from")?;
    }
    if mode == Mode::Abandon {
        forbid(flags, &[ALLOW_LOWER_REVISIONS.name], "--from or --promote")?;
    }
    if flags.duration("max-pause").is_zero() {
        return usage("no cut-over can succeed with this --max-pause; give a time such as 5s");
    }
    // A tenant's backup would otherwise replace all tenants if the prefix is forgotten.
    if flags.bool("replace") && !flags.is_set("prefix") {
        return usage("--replace needs --prefix. An empty --prefix= replaces all keys");
    }
    let roles = flags.list("freeze-role");
    if roles.is_empty() {
        forbid(flags, &["max-pause", "freeze-role"], "a role in --freeze-role")?;
    }
    if flags.bool("dry-run") && flags.bool("yes") {
        return usage("--dry-run and --yes are mutually exclusive");
    }
    let prefix = flags.bytes("prefix");
    if prefix.starts_with(BOOKKEEPING) {
        return usage(format!("the keys below {} are never copied", quote(BOOKKEEPING)));
    }
    let rate = flags.is_set("rate").then(|| rate(&flags.text("rate"))).transpose()?;
    let metrics_address = match flags.text("listen-metrics").parse() {
        _ if !flags.is_set("listen-metrics") => None,
        Ok(address) => Some(address),
        Err(_) => return usage("--listen-metrics takes an address such as 127.0.0.1:2382"),
    };
    Ok(Request {
        mode,
        prefix,
        roles,
        max_pause: flags.duration("max-pause"),
        replaces: flags.bool("replace"),
        allows_lower_revisions: flags.bool(ALLOW_LOWER_REVISIONS.name),
        is_confirmed: flags.bool("yes"),
        is_dry_run: flags.bool("dry-run"),
        rate,
        metrics_address,
    })
}

/// Reads bytes per second. `8Mb` usually means megabits, and a bare `10` megabytes.
fn rate(text: &str) -> Outcome<u64> {
    let size = text.trim().trim_end_matches("/s");
    let may_be_bits = size.ends_with('b') && size.contains(char::is_uppercase);
    match parse_size(size) {
        Some(rate) if !may_be_bits && (rate >= 1000 || (rate > 0 && size.ends_with('B'))) => {
            Ok(rate)
        }
        _ => usage("--rate takes a size per second in bytes, with its unit, such as 10MB"),
    }
}

/// Whether a value without a scheme is likelier to mean a cluster than a file.
fn looks_like_address(value: &str) -> bool {
    let first = value.split(',').next().unwrap_or_default().trim().trim_end_matches('/');
    let has_port = first.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let last_label = first.rsplit('.').next().unwrap_or_default().to_lowercase();
    !first.contains('/')
        && (has_port
            || value.contains(',')
            || first.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || last_label == "localhost"
            || (first.contains('.') && DOMAINS.contains(&&last_label[..])))
}

fn origin(call: &Invocation, settings: &Settings) -> Outcome<Option<Origin>> {
    let flags = &call.flags;
    let location = location(flags, "from")?;
    if !matches!(location, Location::Cluster(_)) {
        forbid(flags, &connection_flags("from"), "a cluster as --from")?;
    }
    if !matches!(location, Location::Store(_)) {
        forbid(flags, &BACKUP_FLAGS, "a continuous backup as --from")?;
    }
    if matches!(location, Location::Missing | Location::Cluster(_)) {
        forbid(flags, &["at-revision"], "a backup as --from")?;
    }
    if flags.is_set("at-revision") && flags.int("at-revision") < 1 {
        return usage("revisions begin at 1");
    }
    let at = crate::undo::archive::target(flags, &["at-revision", "at-time"])?;
    let at = at.unwrap_or(ArchiveTarget::Latest);
    Ok(Some(match location {
        Location::Missing => return Ok(None),
        Location::Cluster(urls) => Origin::Cluster(connection(call, settings, "from", urls)?),
        Location::File(path) => Origin::Backup(RecordsLocation::Snapshot(path), at),
        Location::Store(url) => {
            Origin::Backup(RecordsLocation::Backup(ArchiveOptions::read(url, flags)), at)
        }
    }))
}

/// What the value of `--from` or `--to` looks like.
#[derive(Debug, PartialEq, Eq)]
enum Location {
    Missing,
    Cluster(Vec<String>),
    Store(String),
    File(PathBuf),
}

fn location(flags: &Flags, side: &str) -> Outcome<Location> {
    let value = flags.text(side);
    Ok(match value.split_once("://") {
        _ if value.is_empty() => Location::Missing,
        Some(("http" | "https", rest)) if rest.contains('@') => {
            return usage(format!("--{side} must not hold a password: use --{side}-password-file"));
        }
        Some(("http" | "https" | "unix" | "unixs", _)) => {
            let urls = value.split(',').map(str::trim).filter(|url| !url.is_empty());
            Location::Cluster(urls.map(String::from).collect())
        }
        Some(_) => Location::Store(value),
        None if looks_like_address(&value) => {
            return usage(format!(
                "--{side}={value} is ambiguous: write http:// or https:// before a cluster, and ./ \
                 before a file"
            ));
        }
        None => Location::File(OsString::from_vec(flags.bytes(side)).into()),
    })
}

fn connection_flags(side: &str) -> [String; 5] {
    ["cacert", "cert", "key", "user", "password-file"].map(|name| format!("{side}-{name}"))
}

fn connection(
    call: &Invocation,
    common: &Settings,
    side: &str,
    endpoints: Vec<String>,
) -> Outcome<Box<Settings>> {
    let [ca_file, certificate, key, name, password_file] =
        connection_flags(side).map(|flag| call.flags.text(&flag));
    let has_tls_files = !(ca_file.is_empty() && certificate.is_empty() && key.is_empty());
    if has_tls_files && endpoints.iter().any(|url| url.starts_with("http://")) {
        return usage(format!("--{side} has TLS files, so its URLs must begin with https://"));
    }
    if name.contains(':') {
        return usage(format!(
            "--{side}-user takes only a name, because other users can see a command line. Put the \
             password into the file of --{side}-password-file"
        ));
    }
    let user = if name.is_empty() {
        forbid(&call.flags, &[format!("{side}-password-file")], &format!("--{side}-user"))?;
        User::Anonymous
    } else {
        User::Password(name, password(call, side, &password_file)?)
    };
    let secure = TlsSettings { certificate, key, ca_file, ..common.secure.clone() };
    Ok(Box::new(Settings { endpoints, secure, user, ..common.clone() }))
}

fn password(call: &Invocation, side: &str, file: &str) -> Outcome<String> {
    let variable = format!("RUSD_COPY_{}_PASSWORD", side.to_uppercase());
    let read = match text(&call.variable(&variable)) {
        // Editors add a line break, and some a byte order mark.
        _ if !file.is_empty() => std::fs::read_to_string(file).map(|content| {
            content.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned()
        }),
        given if given.is_empty() && std::io::stdin().is_terminal() => {
            prompt_password(&format!("Password of --{side}-user: "))
        }
        given => Ok(given),
    };
    match read {
        Ok(password) if password.is_empty() => usage(format!(
            "--{side}-user needs a password, in --{side}-password-file or in ${variable}"
        )),
        Ok(password) => {
            if !file.is_empty() && rusd_gocompat::has_invisible_end(&password) {
                rusd_ctl::print::stderr_line(format!(
                    "Warning: --{side}-password-file begins or ends with whitespace, which is part \
                     of the password."
                ));
            }
            Ok(password)
        }
        Err(error) => usage(format!("cannot read the password of --{side}-user: {error}")),
    }
}

/// Fails if one of the flags is set, because it would have no effect without `needed`.
fn forbid(flags: &Flags, names: &[impl AsRef<str>], needed: &str) -> Outcome {
    match names.iter().map(AsRef::as_ref).find(|name| flags.is_set(name)) {
        Some(name) => usage(format!("--{name} needs {needed}")),
        None => Ok(()),
    }
}

fn usage<T>(message: impl ToString) -> Outcome<T> {
    fail(USAGE_ERROR, message)
}
