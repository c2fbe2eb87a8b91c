//! DNS discovery (`--discovery-srv`): the SRV records of a domain list the members of a new
//! cluster.
//!
//! ```text
//! _etcd-server-ssl._tcp.DOMAIN   0 0 2380 a.DOMAIN.   ->  NAME=https://a.DOMAIN:2380
//!                                0 0 2380 b.DOMAIN.   ->  0=https://b.DOMAIN:2380
//! _etcd-server._tcp.DOMAIN       the same for http
//! ```
//!
//! A record with our address gets our name. The others get numbers until they publish their names.
//!
//! Messages and order are etcd's: rusd and etcd must derive the same cluster.

use rusd_config::{Config, Domain, urls};
use rusd_transport::dns::{self, LookupError};
use std::net::SocketAddr;

const SERVICES: [(&str, &str); 2] = [("https", "etcd-server-ssl"), ("http", "etcd-server")];

/// The cluster that the records list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discovered {
    /// Each name with its sorted peer URLs.
    pub cluster: urls::Cluster,
    /// The server name to verify peer certificates against, instead of their hosts. Without a
    /// configured CA the system's trust store applies, and the host of a forged record could have a
    /// valid certificate too.
    pub server_name: Option<String>,
}

/// Why the records list no cluster with this member.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum SrvDiscoveryError {
    #[error("{}", lines(.0))]
    NoMembers(Vec<ServiceError>),
    #[error("cannot find local etcd member {0:?} in SRV records")]
    LocalMemberMissing(String),
}

/// Why the records of one service list no members.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum ServiceError {
    #[error(transparent)]
    OwnHost(#[from] LookupError),
    #[error("error querying DNS SRV records for _{service} {error}")]
    Records { service: String, error: RecordError },
}

/// Why a record can't be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum RecordError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(
        "bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {ours}"
    )]
    Scheme { url: String, service: String, ours: String },
}

fn lines(errors: &[ServiceError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// Looks up the members.
///
/// # Errors
/// There are none, or this one isn't among them.
pub async fn cluster(config: &Config, domain: &Domain) -> Result<Discovered, SrvDiscoveryError> {
    let (mut members, mut errors) = (Vec::new(), Vec::new());
    for (scheme, service) in SERVICES {
        let service_name = domain.service(service);
        let error = match list_members(config, &domain.name, scheme, &service_name).await {
            Ok(found) => {
                members.extend(found);
                None
            }
            Err(error) => Some(error),
        };
        tracing::info!(
            service_scheme = scheme,
            service_name,
            server_name = config.name,
            discovery_srv = domain.name,
            advertise_peer_urls = config.advertise_peer_urls.join(","),
            found_cluster = members.join(","),
            error = error.as_ref().map(ToString::to_string),
            "get cluster for {service} SRV"
        );
        errors.extend(error);
    }
    if !errors.is_empty() {
        tracing::warn!(error = lines(&errors), "failed to resolve during SRV discovery");
    }
    if members.is_empty() {
        return Err(SrvDiscoveryError::NoMembers(errors));
    }
    members.iter().for_each(|node| tracing::info!(node, "got bootstrap from DNS for etcd-server"));
    let cluster = urls::parse_cluster(&members.join(",")).unwrap_or_default();
    if !cluster.iter().any(|(name, _)| *name == config.name) {
        return Err(SrvDiscoveryError::LocalMemberMissing(config.name.clone()));
    }
    let is_secure = members.iter().any(|member| member.contains("https://"));
    let has_no_ca = config.security.peers.settings.trusted_ca.is_none();
    Ok(Discovered { cluster, server_name: (is_secure && has_no_ca).then(|| domain.name.clone()) })
}

/// Returns `NAME=URL` for each record of a service. Unusable records are skipped; it fails if all
/// are.
async fn list_members(
    config: &Config,
    domain: &str,
    scheme: &str,
    service: &str,
) -> Result<Vec<String>, ServiceError> {
    let local = LocalMember::resolve(&config.advertise_peer_urls).await?;
    let failed = |error| ServiceError::Records { service: service.into(), error };
    let records = dns::servers(service, domain).await.map_err(|error| failed(error.into()))?;
    let mut peers = Vec::new();
    for record in &records {
        peers.push(local.identify(record, scheme, service).await);
    }
    let members = name_peers(peers.iter().flatten(), &config.name);
    match peers.pop() {
        Some(Err(error)) if members.is_empty() => Err(failed(error)),
        _ => Ok(members),
    }
}

/// The peer URL that a record stands for.
enum Peer {
    Local(String),
    Remote(String),
}

/// Remote peers are numbered from 0 within each service.
fn name_peers<'a>(peers: impl Iterator<Item = &'a Peer>, local_name: &str) -> Vec<String> {
    let mut numbers = 0_usize..;
    let named = peers.filter_map(|peer| match peer {
        Peer::Local(url) => Some(format!("{local_name}={url}")),
        Peer::Remote(url) => numbers.next().map(|number| format!("{number}={url}")),
    });
    named.collect()
}

/// This member's peer URLs with their addresses. Unix sockets have none.
struct LocalMember<'a>(Vec<(&'a str, SocketAddr)>);

impl<'a> LocalMember<'a> {
    async fn resolve(advertised: &'a [String]) -> Result<Self, LookupError> {
        let mut resolved = Vec::new();
        for url in advertised {
            if let Some((host, port)) = urls::host_and_port(url) {
                resolved.push((url.as_str(), dns::address(&host, port).await?));
            }
        }
        Ok(Self(resolved))
    }

    /// Compares addresses, because a record may call this member's host by another name.
    async fn identify(
        &self,
        record: &dns::Server,
        scheme: &str,
        service: &str,
    ) -> Result<Peer, RecordError> {
        let target = dns::address(&record.host, record.port).await?;
        let prefix = format!("{scheme}://");
        let url = format!("{prefix}{}:{}", record.host.trim_end_matches('.'), record.port);
        match self.0.iter().rfind(|(_, address)| *address == target) {
            None => Ok(Peer::Remote(url)),
            Some((ours, _)) if ours.starts_with(&prefix) => Ok(Peer::Local(url)),
            Some(&(ours, _)) => {
                Err(RecordError::Scheme { url, service: service.into(), ours: ours.into() })
            }
        }
    }
}
