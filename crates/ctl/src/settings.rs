//! Client configuration from the global flags and `ETCDCTL_*` environment variables: endpoints,
//! TLS, timeouts and credentials.

use crate::args::text;
use crate::exit::{self, BAD_ARGS, BAD_VALUE, Exit, FAILED, Outcome, fail};
use crate::print::{Format, Printer, stderr_line};
use crate::{Invocation, log};
use rusd_client::User;
use rusd_transport::{ForwardProxy, dns};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};
use std::io::{IsTerminal, Read, Write};
use std::time::Duration;

/// Name of the root command above rusd's own commands, as opposed to etcdctl's.
pub const RUSD: &str = "rusd";

const PREFIX: &str = "ETCDCTL_";
/// Variables of `watch` that have no corresponding flag.
const WATCH_VARIABLES: [&str; 2] = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

/// Connection and output settings.
#[derive(Clone, Debug)]
pub struct Settings {
    pub endpoints: Vec<String>,
    pub dial_timeout: Duration,
    pub command_timeout: Duration,
    /// Keepalive interval and timeout.
    pub keep_alive: (Duration, Duration),
    /// Maximum request and response size in bytes.
    pub max_message_bytes: (usize, usize),
    pub secure: TlsSettings,
    pub proxy: Option<ForwardProxy>,
    pub user: User,
    pub printer: Printer,
}

/// The TLS flags.
#[derive(Clone, Debug, Default)]
pub struct TlsSettings {
    pub certificate: String,
    pub key: String,
    pub ca_file: String,
    /// Name to verify server certificates against, overriding the endpoint's host.
    pub server_name: String,
    pub is_plaintext: bool,
    pub skips_verification: bool,
}

impl Invocation {
    /// Merges the environment into the global flags and parses them. For etcdctl, setting both a
    /// flag and its variable is an error. For rusd's own commands the flag wins, so that
    /// `--endpoints` can choose one site in a shell whose variable lists both.
    pub async fn settings(&mut self) -> Outcome<Settings> {
        self.read_environment()?;
        if self.flags.bool("debug") {
            let mut names: Vec<&str> =
                self.flags.inherited().into_iter().map(|(name, _)| name).collect();
            names.sort_unstable();
            for name in names {
                stderr_line(format_args!("{}", redacted(&variable(name), &self.flags.shown(name))));
            }
        }
        let flags = &self.flags;
        let size = |name| usize::try_from(flags.int(name)).ok().filter(|size| *size > 0);
        let sizes = (size("max-request-bytes"), size("max-recv-bytes"));
        if let (Some(request), Some(response)) = sizes
            && request > response
        {
            let message = format!(
                "gRPC message recv limit ({response} bytes) must be greater than send limit \
                 ({request} bytes)"
            );
            return fail(exit::NO_CONNECTION, message);
        }
        let endpoints = self.endpoints().await?;
        let secure = self.secure()?;
        let user = self.user()?;
        let Some(format) = Format::named(&self.flags.text("write-out")) else {
            // etcdctl's message has no hint, and scripts may match on it.
            let is_own = self.is_own();
            return fail(
                BAD_VALUE,
                format!(
                    "unsupported output format{}",
                    if is_own { ": use -w simple or -w json" } else { "" }
                ),
            );
        };
        let flags = &self.flags;
        Ok(Settings {
            endpoints,
            dial_timeout: flags.duration("dial-timeout"),
            command_timeout: flags.duration("command-timeout"),
            keep_alive: (flags.duration("keepalive-time"), flags.duration("keepalive-timeout")),
            max_message_bytes: (sizes.0.unwrap_or(2 << 20), sizes.1.unwrap_or(i32::MAX as usize)),
            secure,
            proxy: ForwardProxy::from_environment(|name| text(&self.variable(name))),
            user,
            printer: Printer { format, hex: flags.bool("hex"), value_only: false },
        })
    }

    /// Whether this is one of rusd's own commands, as opposed to etcdctl's.
    fn is_own(&self) -> bool {
        self.path.0[0].name() == RUSD
    }

    fn read_environment(&mut self) -> Outcome {
        let names: Vec<(String, &str, bool)> = self
            .flags
            .inherited()
            .into_iter()
            .map(|(name, is_set)| (variable(name), name, is_set))
            .collect();
        for (name, value) in &self.environment {
            let name = text(name);
            if !name.starts_with(PREFIX)
                || (self.path.command().name() == "watch"
                    && WATCH_VARIABLES.contains(&&name[..])
                    && !value.is_empty())
            {
                continue;
            }
            match names.iter().find(|(variable, ..)| *variable == name) {
                Some((_, _, true)) if self.is_own() => {}
                Some((_, _, true)) => {
                    let message = "conflicting environment variable is shadowed by corresponding \
                         command-line flag (either unset environment variable or disable flag))";
                    log::fatal(None, message, &[("environment-variable", name.into())]);
                    return Err(Exit::Reported(FAILED));
                }
                Some((_, flag, false)) if !value.is_empty() => self.flags.set_from_env(flag, value),
                _ => {
                    let whole = redacted(&name, &text(value));
                    log::warn(
                        None,
                        "unrecognized environment variable",
                        &[("environment-variable", whole.into())],
                    );
                }
            }
        }
        Ok(())
    }

    /// The value of an environment variable; empty if unset.
    pub fn variable(&self, name: &str) -> Vec<u8> {
        self.environment
            .iter()
            .find(|(known, _)| known == name.as_bytes())
            .map(|(_, value)| value.clone())
            .unwrap_or_default()
    }

    /// The endpoints from DNS SRV discovery, or else from `--endpoints`.
    async fn endpoints(&self) -> Outcome<Vec<String>> {
        let domain = self.flags.text("discovery-srv");
        let named: Vec<String> = self
            .flags
            .list("endpoints")
            .iter()
            // A template may have put one pair of quotes around the whole list.
            .flat_map(|item| item.split(|char| char == ',' && !item.starts_with("unix")))
            .map(|endpoint| endpoint.trim().to_owned())
            .filter(|endpoint| !(endpoint.is_empty() && self.is_own()))
            .collect();
        if domain.is_empty() {
            return Ok(named);
        }
        let suffix = Some(self.flags.text("discovery-srv-name"))
            .filter(|name| !name.is_empty())
            .map(|name| format!("-{name}"))
            .unwrap_or_default();
        let (secure, plain) = (
            dns::servers(&format!("etcd-client-ssl{suffix}"), &domain).await,
            dns::servers(&format!("etcd-client{suffix}"), &domain).await,
        );
        if let (Err(secure), Err(plain)) = (&secure, &plain) {
            return fail(FAILED, format!("dns lookup errors: {secure} and {plain}"));
        }
        let mut found: Vec<String> = Vec::new();
        for (scheme, servers) in [("https", secure), ("http", plain)] {
            found.extend(
                servers
                    .unwrap_or_default()
                    .iter()
                    .map(|server| format!("{scheme}://{}:{}", server.host, server.port)),
            );
        }
        if !self.flags.bool("insecure-discovery") {
            found.retain(|endpoint| {
                let is_kept = !endpoint.starts_with("http://");
                if !is_kept {
                    stderr_line(format_args!(
                        "ignoring discovered insecure endpoint {}",
                        rusd_gocompat::quote(endpoint.as_bytes())
                    ));
                }
                is_kept
            });
        }
        Ok(if found.is_empty() { named } else { found })
    }

    fn secure(&self) -> Outcome<TlsSettings> {
        let file = |name: &str| match self.flags.text(name) {
            empty if empty.is_empty() && self.flags.is_set(name) => {
                fail(BAD_ARGS, format!("empty string is passed to --{name} option"))
            }
            path => Ok(path),
        };
        Ok(TlsSettings {
            certificate: file("cert")?,
            key: file("key")?,
            ca_file: file("cacert")?,
            server_name: if self.flags.bool("insecure-discovery") {
                String::new()
            } else {
                self.flags.text("discovery-srv")
            },
            is_plaintext: self.flags.bool("insecure-transport"),
            skips_verification: self.flags.bool("insecure-skip-tls-verify"),
        })
    }

    fn user(&self) -> Outcome<User> {
        match self.flags.text("auth-jwt-token") {
            token if !token.is_empty() => Ok(User::Token(token)),
            _ => read_user(&self.flags.text("user"), self.flags.text("password"), "Password: "),
        }
    }
}

/// Formats a variable, which may be misspelled, without its password or token.
fn redacted(name: &str, value: &str) -> String {
    let is_secret = ["PASS", "PWD", "TOKEN", "SECRET"].iter().any(|word| name.contains(word));
    match value.split_once(':') {
        _ if is_secret && !value.is_empty() => format!("{name}=***"),
        Some((user, _)) if name.contains("USER") => format!("{name}={user}:***"),
        _ => format!("{name}={value}"),
    }
}

/// Parses `user` or `user:password`. Prompts if no password is given.
pub fn read_user(user: &str, password: String, prompt: &str) -> Outcome<User> {
    Ok(match (user, user.split_once(':')) {
        ("", _) => User::Anonymous,
        _ if !password.is_empty() => User::Password(user.to_owned(), password),
        (_, Some((user, password))) => User::Password(user.to_owned(), password.to_owned()),
        _ => User::Password(
            user.to_owned(),
            prompt_password(prompt).or_else(|error| fail(FAILED, error))?,
        ),
    })
}

/// The environment variable of a flag.
pub fn variable(flag: &str) -> String {
    format!("{PREFIX}{}", flag.to_uppercase().replace('-', "_"))
}

/// What a terminal sends for Ctrl-C.
const INTERRUPT: u8 = 3;

/// Prompts for a password, with terminal echo disabled.
pub fn prompt_password(prompt: &str) -> std::io::Result<String> {
    let (stdin, mut stdout) = (std::io::stdin(), std::io::stdout());
    write!(stdout, "{prompt}")?;
    stdout.flush()?;
    let shown = if stdin.is_terminal() { Some(tcgetattr(&stdin)?) } else { None };
    if let Some(mut hidden) = shown.clone() {
        hidden.local_modes.remove(LocalModes::ECHO);
        // Make Ctrl-C end the line: killing the process here would leave echo disabled.
        hidden.special_codes[SpecialCodeIndex::VINTR] = 0;
        hidden.special_codes[SpecialCodeIndex::VEOL] = INTERRUPT;
        tcsetattr(&stdin, OptionalActions::Now, &hidden)?;
    }
    let mut line = Vec::new();
    let mut read = Ok(());
    for byte in stdin.lock().bytes() {
        match byte {
            Ok(b'\n') => break,
            Ok(byte) => line.push(byte),
            Err(error) => read = Err(error),
        }
        if read.is_err() || (shown.is_some() && line.ends_with(&[INTERRUPT])) {
            break;
        }
    }
    if let Some(shown) = shown {
        tcsetattr(&stdin, OptionalActions::Now, &shown)?;
        if line.ends_with(&[INTERRUPT]) {
            std::process::exit(128 + 2);
        }
    }
    writeln!(stdout)?;
    read.map(|()| text(line.trim_ascii()))
}
