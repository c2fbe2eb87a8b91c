//! `rusd` without a subcommand: parses the flags, runs a member, and maps its errors to log lines
//! and exit codes.

use super::{
    EXIT_FAILURE, EXIT_USAGE, banner, help, log_without_flags, print, print_stderr, reject_config,
    version,
};
use crate::boot::{self, BootError};
use rusd_config::names::{HUMAN_LOG_TARGET, STRUCTURED_LOG_TARGET};
use rusd_config::{Config, Diagnostic, Flags, Login, Notice, ParseError, flags, suggestions};
use rusd_identity::bootstrap::BootstrapError;
use rusd_logging::{self as logging, Logging, LoggingError};
use std::process::ExitCode;

/// Parses the flags and serves until the member exits. `is_orchestrated` is set by `rusd join`.
pub fn run(
    arguments: &[String],
    environment: &[(String, String)],
    is_orchestrated: bool,
) -> ExitCode {
    let mut variables = super::bitnami_variables::Variables(environment.to_vec());
    let notice = variables.password_notice();
    let root_login = variables.take_for_member();
    match Flags::read(arguments, &variables.0) {
        Ok(mut flags) => match root_login {
            Ok(root_login) => {
                flags.notices.extend(notice);
                serve(&flags, is_orchestrated, root_login)
            }
            Err(error) => reject_config(&error.to_string(), None),
        },
        Err(ParseError::Help) => help::show_for(arguments),
        Err(ParseError::Version) => print(&version::text()),
        Err(ParseError::Usage(diagnostic)) => {
            print_stderr(&help::usage_error(&diagnostic));
            ExitCode::from(EXIT_USAGE)
        }
        Err(ParseError::Config(Diagnostic { message, advice })) => {
            reject_config(&message, advice.or_else(|| help::advice(&message)).as_deref())
        }
        Err(ParseError::Bare(Diagnostic { message, advice })) => {
            let advice = advice.map(|advice| format!("rusd: {advice}\n")).unwrap_or_default();
            print_stderr(&format!("{message}\n{advice}"));
            ExitCode::from(EXIT_FAILURE)
        }
        Err(ref error @ ParseError::Conflict { ref variable }) => {
            log_without_flags();
            tracing::error!(fatal = true, environment_variable = variable, "{error}");
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

fn serve(flags: &Flags, is_orchestrated: bool, root_login: Option<Login>) -> ExitCode {
    match Logging::new(flags) {
        Ok(logging) => {
            // As in etcd, errors in a configuration file go to stderr, wherever the file directs
            // the log.
            if let Some(error) = Config::new(flags)
                .err()
                .filter(|error| flags.from_file && !error.is_startup_error())
            {
                return reject_config(&error.to_string(), error.advice().as_deref());
            }
            logging.install();
        }
        // etcd detects this value too late to report it like the others, but exits with the same
        // code.
        Err(error @ LoggingError::Level(_)) => {
            print_stderr(&format!(
                "{error}; {}\n",
                suggestions::value("log-level", kind("log-level"), flags.text("log-level"))
            ));
            return ExitCode::from(EXIT_USAGE);
        }
        Err(error) => {
            let flag = if matches!(error, LoggingError::Logger(_)) { Some("logger") } else { None };
            return reject_config(
                &error.to_string(),
                flag.map(|flag| suggestions::value(flag, kind(flag), flags.text(flag))).as_deref(),
            );
        }
    }
    log_notices(flags);
    let config = match Config::new(flags) {
        Ok(config) => Config { is_orchestrated, root_login, ..config },
        Err(error) if error.is_startup_error() => {
            tracing::error!(fatal = true, %error, advice = error.advice(), "discovery failed");
            return ExitCode::from(EXIT_FAILURE);
        }
        Err(error) => return reject_config(&error.to_string(), error.advice().as_deref()),
    };
    warn_of_defaults(flags, &config);
    raise_file_limit();
    let is_quiet = logging::begin_quiet_start(flags);
    let on_ready = move |config: &Config| {
        if is_quiet {
            logging::end_quiet_start();
            print_stderr(&banner::text(config));
        }
    };
    match boot::run_with(config, on_ready) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            match error {
                // etcd logs this message for every startup failure.
                BootError::Port(ref port) => {
                    tracing::error!(target: STRUCTURED_LOG_TARGET, fatal = true, flag = port.flag, %error, advice = port.advice(), "discovery failed");
                    let advice =
                        port.advice().map(|advice| format!(": {advice}")).unwrap_or_default();
                    tracing::error!(target: HUMAN_LOG_TARGET, fatal = true, "{error}{advice}");
                }
                BootError::Bootstrap(BootstrapError::Unreadable { ref path, .. }) => {
                    tracing::error!(fatal = true, dir = %path.display(), %error, "failed to list data directory");
                }
                BootError::Bootstrap(BootstrapError::Registry {
                    ref token, ref endpoints, ..
                }) => {
                    tracing::warn!(
                        discovery_token = token,
                        discovery_endpoints = endpoints,
                        %error,
                        "failed to bootstrap; discovery token was already used"
                    );
                    tracing::warn!(
                        "do not reuse discovery token; generate a new one to bootstrap a cluster"
                    );
                }
                // Some start scripts delete the data dir after a line with the level `fatal`.
                BootError::TakeOver(_)
                | BootError::Preflight(_)
                | BootError::Bootstrap(BootstrapError::BesideKeptData(_)) => {
                    tracing::error!(%error, "the member exits, and leaves etcd's data as it is")
                }
                BootError::Secure(ref secure) => {
                    tracing::error!(fatal = true, %error, "{}", secure.headline())
                }
                BootError::Bootstrap(BootstrapError::InitialCluster(ref diagnostic)) => {
                    tracing::error!(fatal = true, %error, advice = diagnostic.advice.as_deref(), "discovery failed");
                }
                BootError::Bootstrap(_) | BootError::Tokens(_) | BootError::Spans(_) => {
                    tracing::error!(fatal = true, %error, "discovery failed")
                }
                _ => tracing::error!(fatal = true, %error, "the member exits after a fatal error"),
            }
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

pub(super) fn log_notices(flags: &Flags) {
    for Notice { warn, message, subject, advice } in &flags.notices {
        if *warn {
            tracing::warn!(subject, advice = advice.as_deref(), "{message}");
        } else {
            tracing::info!(subject, "{message}");
        }
    }
}

fn kind(flag: &str) -> flags::FlagKind {
    flags::kind(flag).unwrap_or(flags::FlagKind::Text)
}

fn warn_of_defaults(flags: &Flags, config: &Config) {
    if Some(flags.text("name")) == flags::find("name").map(|flag| flag.default) {
        tracing::warn!(
            target: STRUCTURED_LOG_TARGET,
            name = config.name,
            "it isn't recommended to use default name, please set a value for --name. \
             Note that etcd might run into issue when multiple members have the same default name"
        );
    }
    if flags.text("data-dir").is_empty() {
        tracing::warn!(target: STRUCTURED_LOG_TARGET, data_dir = %config.data_dir.display(), "'data-dir' was empty; using default");
    }
    // etcd treats any other value as `basic`, so it must not prevent startup.
    if !["", "basic", "extensive"].contains(&flags.text("metrics")) {
        tracing::warn!(
            metrics = flags.text("metrics"),
            "unknown --metrics level, using basic; valid levels are basic and extensive"
        );
    }
}

/// Raises the open file limit to the hard limit. Each client connection uses a descriptor, and many
/// shells default to 1024.
pub(super) fn raise_file_limit() {
    if let Err(error) = rusd_sys::raise_open_file_limit() {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
}
