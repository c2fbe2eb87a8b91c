//! Turns a builder's settings into bound ports and a [`Config`]. A member's ID derives from its
//! advertised URLs, so the configuration is complete only once the system has chosen the ports.

use super::error::{Error, ErrorKind};
use crate::boot::{self, BootError, Ports, TlsSetup};
use rusd_config::{Config, Flags, memory_limit, urls};
use rusd_identity::{self as identity, bootstrap};
use std::path::PathBuf;
use std::time::Duration;
use url::Url;

/// Flags that ask for TLS towards clients or, after `peer-`, towards members.
const TLS_FLAGS: [&str; 5] =
    ["cert-file", "key-file", "trusted-ca-file", "client-cert-auth", "auto-tls"];
/// Until it executes its program, a child process keeps the ports of a stopped member open.
const BIND_TIMEOUT: Duration = Duration::from_millis(500);
/// Flags that configure the process, or replace all other settings.
const PROCESS_FLAGS: [&str; 10] = [
    "config-file",
    "enable-log-rotation",
    "enable-pprof",
    "log-format",
    "log-level",
    "log-outputs",
    "log-rotation-config-json",
    "logger",
    "memory-mlock",
    "rusd-take-over",
];
const ADVERTISE_CLIENT: &str = "advertise-client-urls";
const ADVERTISE_PEER: &str = "initial-advertise-peer-urls";

#[derive(Clone, Default)]
pub struct Settings {
    pub data_dir: PathBuf,
    /// Names and values, in the order given.
    pub flags: Vec<(String, String)>,
    pub memory_limit_bytes: Option<u64>,
    pub client_threads: Option<usize>,
}

/// A member that has its ports.
pub struct Bound {
    pub config: Config,
    pub ports: Ports,
    pub secured: TlsSetup,
    /// See [`boot::Owner`].
    pub has_new_address: bool,
}

impl Settings {
    fn get(&self, name: &str) -> Option<&str> {
        self.flags.iter().rfind(|(given, _)| given == name).map(|(_, value)| value.as_str())
    }

    /// The default client URL with this port.
    pub fn client_url(&self, port: u16) -> String {
        self.url("", port)
    }

    /// The default peer URL with this port.
    pub fn peer_url(&self, port: u16) -> String {
        self.url("peer-", port)
    }

    fn url(&self, side: &str, port: u16) -> String {
        let is_on =
            |value: &str| !value.is_empty() && rusd_gocompat::parse_bool(value).unwrap_or(true);
        let has_tls =
            TLS_FLAGS.iter().any(|name| self.get(&format!("{side}{name}")).is_some_and(is_on));
        format!("{}://127.0.0.1:{port}", if has_tls { "https" } else { "http" })
    }

    /// Checks the settings. URLs may still have port 0.
    pub fn config(&self) -> Result<Config, Error> {
        let invalid = |message: String| Error::new(ErrorKind::Config, message);
        for (name, _) in &self.flags {
            if PROCESS_FLAGS.contains(&name.trim_start_matches("experimental-")) {
                return Err(invalid(format!(
                    "--{name} configures a whole process, so an embedded member does not take it"
                )));
            }
            if name.is_empty() || name.contains('=') {
                return Err(invalid(format!("{name:?} is not the name of a flag")));
            }
        }
        // The program may change its working directory later.
        let data_dir = std::path::absolute(&self.data_dir)
            .map_err(|error| invalid(format!("invalid data directory: {error}")))?;
        let data_dir = data_dir
            .to_str()
            .ok_or_else(|| invalid(format!("the data directory {data_dir:?} is not UTF-8")))?;
        let client_url = self.client_url(0);
        let peer_url = self.peer_url(0);
        let defaults = [
            ("data-dir", data_dir),
            ("listen-client-urls", client_url.as_str()),
            ("listen-peer-urls", peer_url.as_str()),
            (ADVERTISE_CLIENT, client_url.as_str()),
            (ADVERTISE_PEER, peer_url.as_str()),
        ];
        let given = self.flags.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let arguments: Vec<String> = defaults
            .into_iter()
            .chain(given)
            .map(|(name, value)| format!("--{name}={value}"))
            .collect();
        let flags = Flags::read(&arguments, &[]).map_err(Error::from_flags)?;
        if let Some((name, _)) = defaults.iter().find(|(name, _)| flags.text(name).is_empty()) {
            return Err(invalid(format!("--{name} must not be empty")));
        }
        for notice in flags.notices.iter().filter(|notice| notice.warn) {
            let advice = notice.advice.as_deref();
            tracing::warn!(subject = notice.subject, advice, "{}", notice.message);
        }
        let memory_bytes = self.memory_limit_bytes.unwrap_or_else(memory_limit::memory_bytes);
        let config = Config::with_memory_limit(&flags, memory_bytes).map_err(Error::from_config)?;
        Ok(Config { is_embedded: true, ..config })
    }

    /// Binds the ports of [`Self::config`], and completes its URLs.
    pub fn bind(&self, mut config: Config) -> Result<Bound, BootError> {
        let secured = boot::prepare(&config)?;
        let bind = |config: &Config| Ports::bind_within(config, &secured, BIND_TIMEOUT);
        let reused = with_first_peer_port(&config).and_then(|config| {
            let warn = |error: &boot::PortError| tracing::warn!(%error, "failed to reuse the peer port; peers do not know the new one");
            bind(&config).inspect_err(warn).ok() });
        let has_new_address =
            reused.is_none() && config.listen_peer_urls.iter().all(|url| url.port() == Some(0));
        let ports = reused.map_or_else(|| bind(&config), Ok)?;
        ports.resolve(&mut config);
        self.advertise(
            ADVERTISE_CLIENT,
            &mut config.advertise_client_urls,
            &config.listen_client_urls,
        );
        self.advertise(ADVERTISE_PEER, &mut config.advertise_peer_urls, &config.listen_peer_urls);
        for (name, urls) in &mut config.initial_cluster {
            if self.get("initial-cluster").is_none() {
                urls.clone_from(&config.advertise_peer_urls);
            } else if *name == config.name {
                fill_in_port(urls, &config.listen_peer_urls);
            }
        }
        Ok(Bound { config, ports, secured, has_new_address })
    }

    fn advertise(&self, flag: &str, advertised: &mut Vec<String>, bound: &[Url]) {
        if self.get(flag).is_none() {
            *advertised = local_urls(bound);
        }
        fill_in_port(advertised, bound);
    }
}

/// Replaces peer port 0 with the port of the first start, by which the cluster knows the member.
fn with_first_peer_port(config: &Config) -> Option<Config> {
    let mut config = config.clone();
    // Startup reports an unreadable file.
    let stored = identity::load(&bootstrap::member_dir(&config)).ok()??;
    let own = stored.founders.iter().find(|member| member.id == stored.member_id)?;
    let (_, port) = urls::host_and_port(own.peer_urls.first()?)?;
    let url = config.listen_peer_urls.first_mut().filter(|url| url.port() == Some(0))?;
    url.set_port(Some(port)).ok()?;
    Some(config)
}

/// Replaces port 0 with the first bound port, and sorts the URLs as the flag parser does.
fn fill_in_port(texts: &mut [String], bound: &[Url]) {
    let mut tcp = bound.iter().filter(|url| !urls::is_unix(url.scheme()));
    let port = tcp.find_map(Url::port_or_known_default);
    for text in texts.iter_mut().filter(|text| text.starts_with("http")) {
        if let (Some(host), Some(port)) = (text.strip_suffix(":0"), port) {
            *text = format!("{host}:{port}");
        }
    }
    texts.sort();
}

/// The URLs by which this host reaches these listen URLs.
pub fn local_urls(bound: &[Url]) -> Vec<String> {
    let local = |url: &Url| {
        if urls::is_unix(url.scheme()) {
            return url.to_string();
        }
        let host = url.host_str().filter(|host| !matches!(*host, "0.0.0.0" | "[::]"));
        let port = url.port_or_known_default().unwrap_or(0);
        format!("{}://{}:{port}", url.scheme(), host.unwrap_or("127.0.0.1"))
    };
    bound.iter().map(local).collect()
}
