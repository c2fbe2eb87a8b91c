//! `rusd grpc-proxy start`, and the code that it shares with `gateway.rs`. The flags match `etcd
//! grpc-proxy`; unsupported ones are rejected with a suggested alternative.

use super::{EXIT_FAILURE, log_at, member, print, print_stderr};
use crate::boot;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use rusd_config::{self as config, Config, Flags, arguments, flags, value};
use rusd_proxy::balancer::KeepaliveConfig;
use rusd_proxy::endpoints::EndpointSource;
use rusd_proxy::forwarder::MessageLimits;
use rusd_proxy::grpc_proxy::{GrpcProxy, ProxyError, listen_address};
use rusd_proxy::namespace::Namespace;
use rusd_proxy::resolver::ResolverConfig;
use rusd_transport::tls::{Certificate, Settings};
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Client-facing flags: the name here, the equivalent member flag, and a help text if the member's
/// doesn't fit.
const MEMBER_FLAGS: &[(&str, &str, &str)] = &[
    ("cert-file", "cert-file", ""),
    ("key-file", "key-file", ""),
    ("trusted-ca-file", "trusted-ca-file", ""),
    ("client-crl-file", "client-crl-file", ""),
    ("auto-tls", "auto-tls", "Generate a self-signed certificate for client connections."),
    (
        "self-signed-cert-validity",
        "self-signed-cert-validity",
        "Number of years until a generated self-signed certificate expires.",
    ),
    (
        "data-dir",
        "data-dir",
        "Directory for generated self-signed certificates. [default: default.proxy]",
    ),
    ("listen-cipher-suites", "cipher-suites", ""),
    ("tls-min-version", "tls-min-version", ""),
    ("tls-max-version", "tls-max-version", ""),
    (
        "enable-pprof",
        "enable-pprof",
        "Serve CPU profiles to `go tool pprof http://HOST:PORT/debug/pprof/profile`.",
    ),
    (
        "metrics-addr",
        "listen-metrics-urls",
        "Extra URL on which to serve metrics and health checks.",
    ),
    ("max-concurrent-streams", "max-concurrent-streams", ""),
    (
        "grpc-keepalive-min-time",
        "grpc-keepalive-min-time",
        "Minimum interval between a client's keepalive pings; faster clients are disconnected. \
         [default: 5s]",
    ),
    ("grpc-keepalive-interval", "grpc-keepalive-interval", ""),
    ("grpc-keepalive-timeout", "grpc-keepalive-timeout", ""),
];

/// What a size limit of 0 stands for: the defaults of etcd's client.
const CLIENT_SEND_BYTES: usize = 2 << 20;
const CLIENT_RECEIVE_BYTES: usize = i32::MAX as usize;

/// Flags for unsupported features, each with an alternative.
const UNSUPPORTED_FLAGS: &[(&str, &str)] = &[
    ("experimental-leasing-prefix", "the proxy doesn't cache keys, so remove this flag"),
    (
        "experimental-serializable-ordering",
        "serializable reads may go back in time, so use linearizable reads where that matters",
    ),
    (
        "experimental-enable-grpc-logging",
        "members can log requests, with --enable-distributed-tracing or --log-level=debug",
    ),
];

fn text(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

/// A path, which may be empty for none.
pub fn file(name: &'static str, help: &'static str) -> Arg {
    text(name, "FILE", help).value_parser(value_parser!(OsString))
}

fn path(matches: &ArgMatches, name: &str) -> Option<PathBuf> {
    matches.get_one::<OsString>(name).filter(|path| !path.is_empty()).map(PathBuf::from)
}

fn duration(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    text(name, "DURATION", help).default_value(default).value_parser(value::duration)
}

/// A Go-style boolean flag, which takes a value only after an equals sign.
fn switch(name: &'static str, help: &'static str) -> Arg {
    let switch =
        text(name, "BOOL", help).num_args(0..=1).require_equals(true).default_missing_value("true");
    switch.value_parser(|text: &str| value::boolean(text).ok_or("parse error"))
}

fn is_on(matches: &ArgMatches, name: &str) -> bool {
    matches.get_one::<bool>(name).copied().unwrap_or_default()
}

/// The flags that locate the members.
pub fn members() -> [Arg; 4] {
    [
        text("endpoints", "HOST:PORT,...", "Client addresses of the members.")
            .value_delimiter(',')
            .action(ArgAction::Append)
            .default_value("127.0.0.1:2379"),
        text(
            "discovery-srv",
            "DOMAIN",
            "DNS domain whose SRV records _etcd-client-ssl._tcp and _etcd-client._tcp list the \
             members.",
        ),
        text(
            "discovery-srv-name",
            "NAME",
            "Suffix of the SRV service name, as in _etcd-client-NAME._tcp.",
        ),
        switch(
            "insecure-discovery",
            "Also accept discovered members that have no TLS record or are currently unreachable.",
        ),
    ]
}

/// Parses the flags that locate the members. `trusted_ca` names the CA file flag.
pub fn endpoint_source(matches: &ArgMatches, trusted_ca: &str) -> EndpointSource {
    let text = |name: &str| matches.get_one::<String>(name).cloned().unwrap_or_default();
    let endpoints: Vec<String> =
        matches.get_many("endpoints").into_iter().flatten().cloned().collect();
    EndpointSource {
        // An empty flag means no endpoints, as in etcd.
        endpoints: if endpoints == [""] { Vec::new() } else { endpoints },
        domain: text("discovery-srv"),
        cluster: text("discovery-srv-name"),
        allows_insecure: is_on(matches, "insecure-discovery"),
        trusted_ca: path(matches, trusted_ca),
    }
}

/// Runs `work` to completion, with a token that SIGTERM and SIGINT cancel.
pub fn start<E: ToString>(work: impl AsyncFnOnce(CancellationToken) -> Result<(), E>) -> ExitCode {
    member::raise_file_limit();
    let run = || {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()
            .map_err(|error| format!("can't start threads: {error}"))?;
        let result = runtime.block_on(async {
            work(boot::stop_signal().map_err(|error| error.to_string())?)
                .await
                .map_err(|error| error.to_string())
        });
        runtime.shutdown_background();
        result
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_stderr(&format!("{error}\n"));
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

pub fn command() -> Command {
    let unsupported = |(name, _): &(&'static str, &'static str)| {
        Arg::new(*name).long(*name).num_args(0..=1).default_missing_value("true").hide(true)
    };
    visible_command()
        .mut_subcommand("start", |start| start.args(UNSUPPORTED_FLAGS.iter().map(unsupported)))
}

/// The command without its unsupported flags, which completion must not offer.
pub fn visible_command() -> Command {
    let member_flag = |(name, member, help): &(&'static str, &'static str, &'static str)| {
        let flag = flags::find(member).unwrap_or_else(|| panic!("--{member} is not in the table"));
        let argument = arguments::argument(flag).id(*name).long(*name);
        if help.is_empty() { argument } else { argument.help(*help) }
    };
    let start = Command::new("start")
        .args_override_self(true)
        .about("Forward client requests to healthy members")
        .after_help(
            "Streams continue when a member fails, and equal watches are coalesced. To forward TCP \
             connections unchanged, use `rusd gateway start`.",
        )
        .arg(
            text("listen-addr", "HOST:PORT", "Address on which to accept client connections.")
                .default_value("127.0.0.1:23790"),
        )
        .args(members())
        .arg(
            text(
                "advertise-client-url",
                "URL",
                "Address to return to clients that request the member list. If empty, the real \
                 members are returned.",
            )
            .default_value("127.0.0.1:23790"),
        )
        .arg(text(
            "resolver-prefix",
            "PREFIX",
            "Register --advertise-client-url under this key prefix, and return all proxies that \
             are registered there as the member list.",
        ))
        .arg(
            text(
                "resolver-ttl",
                "SECONDS",
                "Time after which a dead proxy's registration expires.",
            )
            .value_parser(ttl_secs),
        )
        .arg(text(
            "namespace",
            "PREFIX",
            "Confine clients to the keys under this prefix, which is stripped from the keys \
             that they see.",
        ))
        .arg(
            text(
                "max-send-bytes",
                "BYTES",
                "Maximum size of a request; 0 means 2 MiB. The default applies only with \
                 --namespace.",
            )
            .default_value("1572864")
            .value_parser(value_parser!(u32)),
        )
        .arg(
            text("max-recv-bytes", "BYTES", "Maximum size of a response; 0 means the default.")
                .default_value("2147483647")
                .value_parser(value_parser!(u32)),
        )
        .arg(file(
            "cert",
            "TLS client certificate to present to members. It must have no common name, which \
             would become the user of every client.",
        ))
        .arg(file("key", "Private key for --cert."))
        .arg(file("cacert", "CA certificates used to verify members."))
        .arg(switch(
            "insecure-skip-tls-verify",
            "Skip verification of the members' certificates. For tests only.",
        ))
        .arg(duration(
            "dial-keepalive-time",
            "0s",
            "Idle time after which a member with open RPCs is sent a keepalive ping; at least 10s.",
        ))
        .arg(duration(
            "dial-keepalive-timeout",
            "20s",
            "Timeout after which the connection is closed if a member hasn't acknowledged a \
             keepalive ping.",
        ))
        .arg(duration(
            "endpoints-auto-sync-interval",
            "0s",
            "Interval at which to refresh the member list and balance over all members. With 0s \
             only --endpoints are used.",
        ))
        .arg(switch(
            "permit-without-stream",
            "Send keepalive pings to members even when no RPC is open.",
        ))
        .args(MEMBER_FLAGS.iter().map(member_flag))
        .arg(switch("debug", "Log at debug level."));
    Command::new("grpc-proxy")
        .about("Run a gRPC proxy that gives clients one address for all members")
        .subcommand(start)
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let Some(("start", matches)) = matches.subcommand() else {
        return print(&command().bin_name("rusd grpc-proxy").render_help().to_string());
    };
    log_at(if is_on(matches, "debug") { "debug" } else { "info" });
    start(async |stop| {
        let listen = matches.get_one::<String>("listen-addr").map_or("", String::as_str);
        let proxy = proxy(matches, listen_address(listen).await?)?;
        let bound = proxy.bind_with(limits(matches), resolver(matches)?).await?;
        bound.serve(stop).await.map_err(ProxyError::from)
    })
}

fn proxy(matches: &ArgMatches, listen: SocketAddr) -> Result<GrpcProxy, ProxyError> {
    for &(flag, instead) in UNSUPPORTED_FLAGS {
        // These values leave the feature disabled.
        if matches
            .get_one::<String>(flag)
            .is_some_and(|text| !matches!(text.as_str(), "" | "0" | "0s" | "false"))
        {
            return Err(ProxyError::NotBuilt { flag, instead });
        }
    }
    let text = |name: &str| matches.get_one::<String>(name).cloned().unwrap_or_default();
    let time = |name: &str| matches.get_one::<Duration>(name).copied().unwrap_or_default();
    let limits = limits(matches);
    Ok(GrpcProxy {
        clients: Config::new(&member_flags(matches, listen)?)?,
        members: endpoint_source(matches, "cacert"),
        upstream_tls: to_members(matches)?,
        keepalive: KeepaliveConfig {
            interval: time("dial-keepalive-time"),
            timeout: time("dial-keepalive-timeout"),
            when_idle: is_on(matches, "permit-without-stream"),
        },
        sync_interval: time("endpoints-auto-sync-interval"),
        advertised: text("advertise-client-url"),
        namespace: Some(text("namespace"))
            .filter(|prefix| !prefix.is_empty())
            .map(|prefix| Namespace::new(&prefix, limits.request_bytes, limits.response_bytes)),
    })
}

fn limits(matches: &ArgMatches) -> MessageLimits {
    // Only a namespace needs whole messages in memory.
    let decodes = matches.get_one::<String>("namespace").is_some_and(|prefix| !prefix.is_empty());
    let is_given = |name: &str| matches.value_source(name) == Some(ValueSource::CommandLine);
    let bytes = |name: &str, for_zero: usize| match matches.get_one::<u32>(name) {
        Some(0) => for_zero,
        Some(bytes) if decodes || is_given(name) => *bytes as usize,
        _ => usize::MAX,
    };
    MessageLimits {
        request_bytes: bytes("max-send-bytes", CLIENT_SEND_BYTES),
        response_bytes: bytes("max-recv-bytes", CLIENT_RECEIVE_BYTES),
    }
}

/// Parses `--resolver-ttl`, which a template may leave empty.
fn ttl_secs(text: &str) -> Result<i64, std::num::ParseIntError> {
    if matches!(text, "" | "0s") { Ok(0) } else { text.parse() }
}

fn resolver(matches: &ArgMatches) -> Result<Option<ResolverConfig>, ProxyError> {
    let text = |name: &str| matches.get_one::<String>(name).map_or("", String::as_str);
    let ttl_secs = matches.get_one::<i64>("resolver-ttl").copied().unwrap_or_default();
    match (text("resolver-prefix"), ttl_secs) {
        ("", ..=0) => Ok(None),
        ("", _) => Err(ProxyError::NoResolverPrefix),
        (_, ..=0) => Err(ProxyError::ResolverTtl(ttl_secs)),
        (prefix, _) => {
            Ok(Some(ResolverConfig { prefix: [text("namespace"), prefix].concat(), ttl_secs }))
        }
    }
}

/// Translates the proxy's client-facing flags into the equivalent member flags.
fn member_flags(matches: &ArgMatches, listen: SocketAddr) -> Result<Flags, ProxyError> {
    let given = |name: &str| {
        matches.get_many::<String>(name).and_then(Iterator::last).map_or("", String::as_str)
    };
    let has_tls =
        ["cert-file", "key-file", "trusted-ca-file"].iter().any(|name| !given(name).is_empty());
    let scheme =
        if has_tls || value::boolean(given("auto-tls")) == Some(true) { "https" } else { "http" };
    let fixed = [
        "--data-dir=default.proxy".into(),
        format!("--listen-client-urls={scheme}://{listen}"),
        "--advertise-client-urls=http://proxy:1".into(),
    ];
    let forwarded = MEMBER_FLAGS
        .iter()
        .filter(|(name, ..)| !given(name).is_empty())
        .map(|(name, member, _)| format!("--{member}={}", given(name)));
    Ok(Flags::read(&fixed.into_iter().chain(forwarded).collect::<Vec<_>>(), &[])?)
}

/// Returns the TLS settings for connections to members; `None` if no such flag is set.
fn to_members(matches: &ArgMatches) -> Result<Option<Settings>, ProxyError> {
    let path = |name: &str| path(matches, name);
    let pair = config::pair(path("cert"), path("key"))?;
    if let Some(files) = &pair {
        let name = Certificate::of_file(&files.certificate)?.common_name;
        if !name.is_empty() {
            return Err(ProxyError::NamedCertificate {
                name,
                file: files.certificate.display().to_string(),
            });
        }
    }
    let skip_verify = is_on(matches, "insecure-skip-tls-verify");
    if skip_verify {
        tracing::warn!(
            "--insecure-skip-tls-verify is set, so member certificates are not verified; use it \
             for tests only"
        );
    }
    let settings = Settings {
        pair,
        trusted_ca: path("cacert"),
        insecure_skip_verify: skip_verify,
        ..Settings::default()
    };
    Ok(Some(settings).filter(|settings| *settings != Settings::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(arguments: &[&str]) -> Result<GrpcProxy, ProxyError> {
        let matches = command()
            .try_get_matches_from([&["grpc-proxy", "start"], arguments].concat())
            .expect("clap takes it");
        proxy(matches.subcommand().expect("start").1, "127.0.0.1:5".parse().expect("an address"))
    }

    #[test]
    fn clients_are_served_as_by_a_member_with_such_flags() {
        let plain = read(&["--metrics-addr=http://127.0.0.1:6"]).expect("it is built").clients;
        assert_eq!(
            (plain.listen_client_urls[0].as_str(), plain.listen_metrics_urls.len()),
            ("http://127.0.0.1:5/", 1)
        );
        let secure =
            read(&["--auto-tls", "--grpc-keepalive-min-time=7s", "--tls-min-version=TLS1.3"])
                .expect("it is built")
                .clients;
        assert_eq!(
            (secure.listen_client_urls[0].scheme(), secure.keep_alive.min_ping_interval),
            ("https", Duration::from_secs(7))
        );
        assert!(
            secure
                .security
                .clients
                .generated
                .is_some_and(|pair| pair.directory.starts_with("default.proxy"))
        );
        assert!(!secure.security.clients.settings.versions.tls12);
    }

    #[test]
    fn unsupported_flags_are_rejected_unless_disabled() {
        for (flag, instead) in UNSUPPORTED_FLAGS {
            assert_eq!(
                read(&[&format!("--{flag}=5")]).expect_err(flag).to_string(),
                format!("only etcd's proxy has --{flag}: {instead}")
            );
            assert!(read(&[&format!("--{flag}=0")]).is_ok(), "{flag}");
        }
    }
}
