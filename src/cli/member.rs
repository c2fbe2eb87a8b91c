//! `rusd` without a subcommand: parses the flags, runs a member, and maps its errors to log lines
//! and exit codes.

use super::{FAILED, MISUSED, help, log_without_flags, print, refuse, tell, version};
use crate::boot::{self, BootError};
use crate::config::{Config, Flags, ParseError, Refusal, flags, meant};
use crate::identity::bootstrap::BootstrapError;
use crate::logging::{Logging, LoggingError};
use crate::names::{FOR_PEOPLE, FOR_PROGRAMS};
use std::process::ExitCode;

/// Parses the flags and serves until the member exits. `is_orchestrated` is set by `rusd join`.
pub fn run(arguments: &[String], environment: &[(String, String)], is_orchestrated: bool) -> ExitCode {
    match Flags::read(arguments, environment) {
        Ok(flags) => serve(&flags, is_orchestrated),
        Err(ParseError::Help) => help::show(),
        Err(ParseError::Version) => print(&version::text()),
        Err(ParseError::Usage(refusal)) => {
            tell(&help::misuse(&refusal));
            ExitCode::from(MISUSED)
        }
        Err(ParseError::Config(Refusal { sentence, advice })) => refuse(&sentence, advice.or_else(|| help::advice(&sentence)).as_deref()),
        Err(ParseError::Bare(Refusal { sentence, advice })) => {
            let advice = advice.map(|advice| format!("rusd: {advice}\n")).unwrap_or_default();
            tell(&format!("{sentence}\n{advice}"));
            ExitCode::from(FAILED)
        }
        Err(ref error @ ParseError::Conflict { ref variable }) => {
            log_without_flags();
            tracing::error!(fatal = true, environment_variable = variable, "{error}");
            ExitCode::from(FAILED)
        }
    }
}

fn serve(flags: &Flags, is_orchestrated: bool) -> ExitCode {
    match Logging::new(flags) {
        Ok(logging) => {
            // As in etcd, errors in a configuration file go to stderr, wherever the file directs
            // the log.
            if let Some(error) = Config::new(flags).err().filter(|error| flags.from_file && !error.ends_start()) {
                return refuse(&error.to_string(), error.advice().as_deref());
            }
            logging.install();
        }
        // etcd detects this value too late to report it like the others, but exits with the same
        // code.
        Err(error @ LoggingError::Level(_)) => {
            tell(&format!("{error}; {}\n", meant::value("log-level", kind("log-level"), flags.text("log-level"))));
            return ExitCode::from(MISUSED);
        }
        Err(error) => {
            let flag = if matches!(error, LoggingError::Logger(_)) { Some("logger") } else { None };
            return refuse(&error.to_string(), flag.map(|flag| meant::value(flag, kind(flag), flags.text(flag))).as_deref());
        }
    }
    for notice in &flags.notices {
        match notice.warn {
            true => tracing::warn!(subject = notice.subject, advice = notice.advice.as_deref(), "{}", notice.message),
            false => tracing::info!(subject = notice.subject, "{}", notice.message),
        }
    }
    let config = match Config::new(flags) {
        Ok(config) => Config { is_orchestrated, ..config },
        Err(error) if error.ends_start() => {
            tracing::error!(fatal = true, %error, advice = error.advice(), "discovery failed");
            return ExitCode::from(FAILED);
        }
        Err(error) => return refuse(&error.to_string(), error.advice().as_deref()),
    };
    warn_of_defaults(flags, &config);
    raise_file_limit();
    match boot::run(config) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            match error {
                // etcd logs this message for every startup failure.
                BootError::Port(ref port) => {
                    tracing::error!(target: FOR_PROGRAMS, fatal = true, flag = port.flag, %error, advice = port.advice(), "discovery failed");
                    let advice = port.advice().map(|advice| format!(": {advice}")).unwrap_or_default();
                    tracing::error!(target: FOR_PEOPLE, fatal = true, "{error}{advice}");
                }
                BootError::Bootstrap(BootstrapError::Unreadable { ref path, .. }) => {
                    tracing::error!(fatal = true, dir = %path.display(), %error, "failed to list data directory");
                }
                BootError::Bootstrap(BootstrapError::Registry { ref token, ref endpoints, .. }) => {
                    tracing::warn!(
                        discovery_token = token,
                        discovery_endpoints = endpoints,
                        %error,
                        "failed to bootstrap; discovery token was already used"
                    );
                    tracing::warn!("do not reuse discovery token; generate a new one to bootstrap a cluster");
                }
                BootError::Secure(ref secure) => tracing::error!(fatal = true, %error, "{}", secure.headline()),
                BootError::Bootstrap(BootstrapError::InitialCluster(ref refusal)) => {
                    tracing::error!(fatal = true, %error, advice = refusal.advice.as_deref(), "discovery failed");
                }
                BootError::Bootstrap(_) | BootError::Tokens(_) | BootError::Spans(_) => {
                    tracing::error!(fatal = true, %error, "discovery failed")
                }
                _ => tracing::error!(fatal = true, %error, "the member exits after a fatal error"),
            }
            ExitCode::from(FAILED)
        }
    }
}

fn kind(flag: &str) -> flags::FlagKind {
    flags::kind(flag).unwrap_or(flags::FlagKind::Text)
}

fn warn_of_defaults(flags: &Flags, config: &Config) {
    if Some(flags.text("name")) == flags::find("name").map(|flag| flag.default) {
        tracing::warn!(
            target: FOR_PROGRAMS,
            name = config.name,
            "it isn't recommended to use default name, please set a value for --name. \
             Note that etcd might run into issue when multiple members have the same default name"
        );
    }
    if flags.text("data-dir").is_empty() {
        tracing::warn!(target: FOR_PROGRAMS, data_dir = %config.data_dir.display(), "'data-dir' was empty; using default");
    }
    // etcd treats any other value as `basic`, so it must not prevent startup.
    if !["", "basic", "extensive"].contains(&flags.text("metrics")) {
        tracing::warn!(metrics = flags.text("metrics"), "unknown --metrics level, using basic; valid levels are basic and extensive");
    }
}

/// Raises the open file limit to the hard limit. Each client connection uses a descriptor, and many
/// shells default to 1024.
pub(super) fn raise_file_limit() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls get a valid pointer to an rlimit of ours and keep nothing.
    #[allow(unsafe_code)]
    let raised = unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) == 0 && {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) == 0
        }
    };
    if !raised {
        tracing::warn!(error = %std::io::Error::last_os_error(), "failed to raise the open file limit");
    }
}
