//! Cluster discovery: how the members of a new cluster find each other when `--initial-cluster`
//! doesn't list them.

use super::{ConfigError, Flags, Login, flags};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// Source of a new cluster's member list.
#[derive(Clone, Debug, Default)]
pub enum Discovery {
    /// Static: `--initial-cluster`.
    #[default]
    Flags,
    /// DNS SRV records.
    Domain(Domain),
    /// etcd's v3 discovery service: a registry in another cluster, where members register
    /// themselves.
    Registry(Box<Registry>),
}

/// Settings for DNS SRV discovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain {
    /// `--discovery-srv`.
    pub name: String,
    /// `--discovery-srv-name`, which lets several clusters share a domain; empty if unset.
    pub cluster: String,
}

impl Domain {
    /// Returns this cluster's SRV name for a service such as `etcd-server`.
    pub fn service(&self, service: &str) -> String {
        if self.cluster.is_empty() { service.into() } else { format!("{service}-{}", self.cluster) }
    }
}

/// Connection settings for the discovery service.
#[derive(Clone)]
pub struct Registry {
    /// `--discovery-token`, which identifies the new cluster.
    pub token: String,
    /// `--discovery-endpoints`.
    pub endpoints: Vec<String>,
    /// `--discovery-dial-timeout`.
    pub dial_timeout: Duration,
    /// `--discovery-request-timeout`.
    pub request_timeout: Duration,
    /// `--discovery-keepalive-time`; zero disables keepalive pings.
    pub keepalive_time: Duration,
    /// `--discovery-keepalive-timeout`.
    pub keepalive_timeout: Duration,
    /// `--discovery-insecure-transport`.
    pub insecure_transport: bool,
    /// `--discovery-insecure-skip-tls-verify`.
    pub skip_verify: bool,
    /// `--discovery-cert`.
    pub certificate: Option<PathBuf>,
    /// `--discovery-key`.
    pub key: Option<PathBuf>,
    /// `--discovery-cacert`.
    pub trusted_ca: Option<PathBuf>,
    /// Name to verify in the server's certificate instead of its host. Only settable in a file.
    pub server_name: Option<String>,
    /// `--discovery-user` and `--discovery-password`.
    pub login: Option<Login>,
    /// Authentication token. Only settable in a file.
    pub user_token: Option<String>,
}

impl fmt::Debug for Registry {
    /// Omits secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry")
            .field("token", &self.token)
            .field("endpoints", &self.endpoints)
            .finish_non_exhaustive()
    }
}

/// Returns `--initial-cluster`. Discovery overrides its default.
pub(super) fn initial_cluster_flag(flags: &Flags) -> &str {
    let text = flags.text("initial-cluster");
    let has = |name: &str| !flags.text(name).is_empty();
    let is_discovered = has("discovery-srv") || !endpoints(flags).is_empty();
    // For a file etcd compares the value with the default; for a command line it checks whether the
    // flag was given.
    let is_overridden = match flags.from_file {
        true => {
            is_discovered && flags::find("initial-cluster").is_some_and(|flag| flag.default == text)
        }
        false => (is_discovered || has("discovery-srv-name")) && !flags.is_set("initial-cluster"),
    };
    if is_overridden { "" } else { text }
}

/// Returns the endpoints, sorted. As in etcd, an empty flag yields one empty endpoint.
fn endpoints(flags: &Flags) -> Vec<String> {
    if !flags.is_set("discovery-endpoints") {
        return Vec::new();
    }
    let mut all: Vec<String> =
        flags.text("discovery-endpoints").split(',').map(str::to_owned).collect();
    if !flags.from_file {
        all.sort();
        all.dedup();
    }
    all
}

impl Discovery {
    /// Parses the flags and rejects conflicting ones, in etcd's order.
    pub(super) fn new(flags: &Flags) -> Result<Self, ConfigError> {
        let (domain, token, endpoints) =
            (flags.text("discovery-srv"), flags.text("discovery-token"), endpoints(flags));
        let methods =
            [!initial_cluster_flag(flags).is_empty(), !domain.is_empty(), !endpoints.is_empty()];
        if methods.into_iter().filter(|is_set| *is_set).count() > 1 {
            return Err(ConfigError::SeveralClusters);
        }
        if token.is_empty() != endpoints.is_empty() {
            return Err(ConfigError::HalfRegistry);
        }
        if endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
            return Err(ConfigError::EmptyEndpoint);
        }
        Ok(match (domain, token) {
            ("", "") => Self::Flags,
            ("", _) => Self::Registry(Box::new(registry(flags, endpoints))),
            _ => Self::Domain(Domain {
                name: domain.into(),
                cluster: flags.text("discovery-srv-name").into(),
            }),
        })
    }
}

fn registry(flags: &Flags, endpoints: Vec<String>) -> Registry {
    let text = |name: &str| Some(flags.text(name)).filter(|text| !text.is_empty());
    let only_in_file =
        |name: &str| flags.file_only.get(name).filter(|text| !text.is_empty()).cloned();
    let login = match (text("discovery-user"), text("discovery-password")) {
        (Some(name), Some(password)) => Some((name, password)),
        (Some(both), None) => {
            both.split_once(':').filter(|(name, password)| !name.is_empty() && !password.is_empty())
        }
        (None, _) => None,
    };
    if login.is_none() && text("discovery-user").is_some() {
        tracing::warn!(
            "--discovery-user has no password, so this member doesn't authenticate with the \
             discovery service"
        );
    }
    Registry {
        token: flags.text("discovery-token").into(),
        endpoints,
        dial_timeout: flags.duration("discovery-dial-timeout"),
        request_timeout: flags.duration("discovery-request-timeout"),
        keepalive_time: flags.duration("discovery-keepalive-time"),
        keepalive_timeout: flags.duration("discovery-keepalive-timeout"),
        insecure_transport: flags.boolean("discovery-insecure-transport"),
        skip_verify: flags.boolean("discovery-insecure-skip-tls-verify"),
        certificate: text("discovery-cert").map(PathBuf::from),
        key: text("discovery-key").map(PathBuf::from),
        trusted_ca: text("discovery-cacert").map(PathBuf::from),
        server_name: only_in_file("discovery-server-name"),
        login: login.map(|(name, password)| Login { name: name.into(), password: password.into() }),
        user_token: only_in_file("discovery-user-token"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{config, error_message};

    const REGISTRY: [&str; 2] = ["--discovery-token=t", "--discovery-endpoints=b:1,a:1,b:1"];

    #[test]
    fn a_registry_names_a_cluster_that_begins_with_this_member() {
        let flags = [
            "--name=x",
            "--initial-advertise-peer-urls=http://a:2,http://a:1",
            "--initial-cluster-token=unused",
        ];
        let config = config(&[&flags[..], &REGISTRY].concat()).expect("a config");
        assert_eq!(
            config.initial_cluster,
            [("x".to_owned(), vec!["http://a:1".to_owned(), "http://a:2".to_owned()])]
        );
        assert_eq!(config.initial_cluster_token, "t", "ids are made with it, as in etcd");
        let Discovery::Registry(registry) = config.discovery else {
            panic!("{:?}", config.discovery)
        };
        assert_eq!(
            (registry.endpoints, registry.request_timeout, registry.login.is_none()),
            (vec!["a:1".into(), "b:1".into()], Duration::from_secs(5), true)
        );
    }

    #[test]
    fn the_password_may_be_in_either_flag() {
        for (flags, expected) in [
            (&["--discovery-user=u:p:q"][..], Some(("u", "p:q"))),
            (&["--discovery-user=u:v", "--discovery-password=p"], Some(("u:v", "p"))),
            (&["--discovery-user=u"], None),
            (&["--discovery-password=p"], None),
        ] {
            let Discovery::Registry(registry) =
                config(&[flags, &REGISTRY].concat()).expect("a config").discovery
            else {
                panic!("a registry")
            };
            assert_eq!(
                registry.login.as_ref().map(|login| (&login.name[..], &login.password[..])),
                expected
            );
            assert!(!format!("{registry:?}").contains("p:q"));
        }
    }

    #[test]
    fn a_domain_has_no_members_before_the_lookup() {
        let config = config(&["--name=x", "--discovery-srv=rusd.test", "--discovery-srv-name=two"])
            .expect("a config");
        assert_eq!(
            (config.initial_cluster, config.initial_cluster_token.as_str()),
            (vec![], "etcd-cluster")
        );
        let Discovery::Domain(domain) = config.discovery else { panic!("{:?}", config.discovery) };
        assert_eq!(
            (domain.name.as_str(), domain.service("etcd-server").as_str()),
            ("rusd.test", "etcd-server-two")
        );
    }

    #[test]
    fn only_one_method_may_be_chosen() {
        let several = "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
             \"discovery-endpoints\" or \"discovery-srv\"";
        assert_eq!(error_message(&[&REGISTRY[..], &["--discovery-srv=x"]].concat()), several);
        assert_eq!(
            error_message(&[
                "--discovery-srv=x",
                "--initial-cluster=default=http://localhost:2380"
            ]),
            several
        );
        assert!(config(&["--discovery-srv=x", "--initial-cluster="]).is_ok());
        assert_eq!(
            error_message(&["--discovery-token=t"]),
            "both --discovery-token and --discovery-endpoints must be set"
        );
        assert_eq!(
            error_message(&["--discovery-endpoints="]),
            "both --discovery-token and --discovery-endpoints must be set"
        );
        assert_eq!(
            error_message(&["--discovery-token=t", "--discovery-endpoints=a,,b"]),
            "--discovery-endpoints must not contain empty endpoints"
        );
    }
}
