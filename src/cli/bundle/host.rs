//! A host as named on the command line, and the settings that follow from its address.

use super::env_file::EnvFile;
use std::net::IpAddr;

pub const PEER_URLS: &str = "ETCD_INITIAL_ADVERTISE_PEER_URLS";
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

#[derive(Clone, Debug)]
pub struct Host {
    pub name: String,
    /// Never empty. The first is used in URLs.
    pub addresses: Vec<String>,
}

/// Why an argument names no host.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("expected NAME=HOST, as in a=10.0.0.1")]
    Syntax,
    #[error("a name consists of letters and digits, with '-', '.' or '_' inside")]
    Name,
    #[error(
        "invalid host {0:?}; use the IP address or host name at which the other members reach it, \
         without scheme and port"
    )]
    Address(String),
}

impl Host {
    pub fn parse(text: &str) -> Result<Self, HostError> {
        let (name, addresses) = text.split_once('=').ok_or(HostError::Syntax)?;
        if !is_plain_name(name) {
            return Err(HostError::Name);
        }
        let address = |text: &str| match text.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) if !address.is_unspecified() => Ok(address.to_string()),
            Err(_) if is_plain_name(text) && text.contains(char::is_alphabetic) => {
                Ok(text.to_lowercase())
            }
            _ => Err(HostError::Address(text.into())),
        };
        let addresses = addresses.split(',').map(address).collect::<Result<_, _>>()?;
        Ok(Self { name: name.into(), addresses })
    }

    pub fn peer_url(&self) -> String {
        format!("https://{}:{PEER_PORT}", self.url_host())
    }

    /// Returns the settings of a member of a new cluster.
    pub fn settings(&self, cluster: &str, token: &str) -> EnvFile {
        let url = |host: String, port: u16| format!("https://{host}:{port}");
        let mut settings = EnvFile::default();
        settings.set("ETCD_NAME", &self.name);
        settings.set("ETCD_LISTEN_CLIENT_URLS", &url(self.listen_host(), CLIENT_PORT));
        settings.set("ETCD_ADVERTISE_CLIENT_URLS", &url(self.url_host(), CLIENT_PORT));
        settings.set("ETCD_LISTEN_PEER_URLS", &url(self.listen_host(), PEER_PORT));
        settings.set(PEER_URLS, &self.peer_url());
        settings.set("ETCD_INITIAL_CLUSTER", cluster);
        settings.set("ETCD_INITIAL_CLUSTER_STATE", "new");
        settings.set("ETCD_INITIAL_CLUSTER_TOKEN", token);
        settings.set("ETCD_RUSD_REPAIR", "rejoin");
        for prefix in ["ETCD", "ETCD_PEER"] {
            settings.set(&format!("{prefix}_CERT_FILE"), "/etc/rusd/member.crt");
            settings.set(&format!("{prefix}_KEY_FILE"), "/etc/rusd/member.key");
            settings.set(&format!("{prefix}_TRUSTED_CA_FILE"), "/etc/rusd/ca.crt");
            settings.set(&format!("{prefix}_CLIENT_CERT_AUTH"), "true");
        }
        settings
    }

    /// Returns a member's settings with this host's address in place of its own.
    pub fn readdress(&self, settings: &EnvFile) -> EnvFile {
        let mut moved = settings.clone();
        let Some(old) = url_host_of(settings) else { return moved };
        for (name, urls) in settings.variables().filter(|(name, _)| name.ends_with("_URLS")) {
            let new = if name.contains("LISTEN") { self.listen_host() } else { self.url_host() };
            moved.set(name, &urls.replace(&format!("//{old}:"), &format!("//{new}:")));
        }
        moved
    }

    /// Whether these settings have this host's address.
    pub fn is_address_of(&self, settings: &EnvFile) -> bool {
        url_host_of(settings) == Some(&self.url_host())
    }

    fn url_host(&self) -> String {
        match &self.addresses[0] {
            address if address.contains(':') => format!("[{address}]"),
            address => address.clone(),
        }
    }

    /// A member can't listen on a host name.
    fn listen_host(&self) -> String {
        if self.addresses[0].parse::<IpAddr>().is_ok() { self.url_host() } else { "0.0.0.0".into() }
    }
}

fn url_host_of(settings: &EnvFile) -> Option<&str> {
    let url = settings.get(PEER_URLS)?.split(',').next()?;
    Some(url.split_once("//")?.1.rsplit_once(':')?.0)
}

/// Whether a name is safe in file names, shell commands and `--initial-cluster`.
pub fn is_plain_name(name: &str) -> bool {
    name.starts_with(|char: char| char.is_ascii_alphanumeric())
        && name.chars().all(|char| char.is_ascii_alphanumeric() || "-._".contains(char))
}
