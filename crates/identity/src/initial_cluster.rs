//! Validation of the `--initial-cluster` flags, with etcd's order of checks and messages.

use super::errors::BootstrapError;
use super::remote::RemoteCluster;
use rusd_config::{Config, urls};
use std::collections::BTreeSet;

/// The flags that describe a new cluster and this member in it.
pub struct InitialClusterFlags<'a> {
    /// `--name`.
    pub name: &'a str,
    /// `--initial-advertise-peer-urls`.
    pub advertised: &'a [String],
    /// `--initial-cluster`.
    pub cluster: &'a [(String, Vec<String>)],
}

impl<'a> InitialClusterFlags<'a> {
    pub(super) fn of(config: &'a Config) -> Self {
        Self {
            name: &config.name,
            advertised: &config.advertise_peer_urls,
            cluster: &config.initial_cluster,
        }
    }

    /// Rejects contradictory flags, with etcd's order of checks and messages.
    pub fn verify(&self) -> Result<(), BootstrapError> {
        self.check_local()?;
        self.check_advertised()?;
        self.check_duplicates()?;
        if self.cluster.is_empty() { Err(BootstrapError::NoCluster) } else { Ok(()) }
    }

    pub(super) fn check_local(&self) -> Result<(), BootstrapError> {
        match self.cluster.iter().any(|(name, _)| name == self.name) {
            true => Ok(()),
            false => Err(BootstrapError::NoLocalName(self.name.into())),
        }
    }

    pub(super) fn check_duplicates(&self) -> Result<(), BootstrapError> {
        match urls::has_duplicate_url(self.cluster) {
            true => Err(BootstrapError::DuplicateUrl(urls::cluster_text(self.cluster))),
            false => Ok(()),
        }
    }

    /// The advertised URLs must match ours in `--initial-cluster`, literally or after DNS
    /// resolution.
    fn check_advertised(&self) -> Result<(), BootstrapError> {
        let advertised = self.advertised;
        let cluster: Vec<String> = self
            .cluster
            .iter()
            .filter(|(name, _)| name == self.name)
            .flat_map(|(_, urls)| urls.clone())
            .collect();
        if same_urls(advertised, &cluster) {
            return Ok(());
        }
        let without = |these: &[String], those: &[String]| {
            these.iter().filter(|url| !those.contains(url)).cloned().collect::<Vec<_>>()
        };
        let missing = without(&cluster, advertised);
        if !missing.is_empty() {
            let missing = missing
                .iter()
                .map(|url| format!("{}={url}", self.name))
                .collect::<Vec<_>>()
                .join(",");
            return Err(BootstrapError::NotAdvertised {
                missing,
                advertised: advertised.join(","),
                detail: difference(advertised, &cluster),
            });
        }
        let ours = urls::cluster_text(&[(self.name.to_owned(), advertised.to_vec())]);
        Err(BootstrapError::NotInCluster {
            missing: without(advertised, &cluster).join(","),
            cluster: ours,
        })
    }
}

/// Describes the first difference as etcd does. Go prints a string slice quoted and separated by
/// spaces.
fn difference(advertised: &[String], cluster: &[String]) -> String {
    if advertised.len() != cluster.len() {
        let list = |urls: &[String]| {
            urls.iter().map(|url| format!("{url:?}")).collect::<Vec<_>>().join(" ")
        };
        return format!("len([{}]) != len([{}])", list(advertised), list(cluster));
    }
    let different = advertised.iter().zip(cluster).find(|(ours, theirs)| ours != theirs);
    different
        .map_or_else(String::new, |(ours, theirs)| format!("resolved urls: {ours:?} != {theirs:?}"))
}

/// Returns the id under which the cluster knows our URLs. The other entries of `--initial-cluster`
/// only name peers to ask, so they may be outdated or incomplete. The errors are etcd's.
pub(crate) fn our_id(config: &Config, remote: &RemoteCluster) -> Result<u64, BootstrapError> {
    let listed = &config.initial_cluster;
    let (_, own) = listed
        .iter()
        .find(|(name, _)| *name == config.name)
        .ok_or_else(|| BootstrapError::NoLocalName(config.name.clone()))?;
    // A stale record can make two names resolve alike. So DNS decides only among the members that
    // no entry has literally. Entries that share a name are merged, so each URL counts by itself.
    let is_listed = |url: &String| listed.iter().any(|(_, urls)| urls.contains(url));
    let mut unlisted =
        Vec::from_iter(remote.members.iter().filter(|it| !it.peer_urls.iter().any(is_listed)));
    let literal = remote.members.iter().find(|it| equal_urls(&it.peer_urls, own));
    // A member that has not started is the likelier one.
    unlisted.sort_by_key(|it| !it.client_urls.is_empty());
    let resolved = || unlisted.iter().copied().find(|it| same_urls(&it.peer_urls, own));
    if let Some(member) = literal.or_else(resolved) {
        return Ok(member.id);
    }
    let peers = Vec::from_iter(remote.members.iter().flat_map(|it| it.peer_urls.clone())).join(",");
    let mut unmatched = remote
        .members
        .iter()
        .filter(|it| !listed.iter().any(|(_, urls)| same_urls(&it.peer_urls, urls)));
    Err(match unmatched.next().filter(|_| remote.members.len() == listed.len()) {
        Some(member) => {
            BootstrapError::Unmatched { peers, id: member.id, urls: member.peer_urls.join(" ") }
        }
        None => BootstrapError::CountUnequal(peers),
    })
}

/// Whether two lists have literally the same URLs, in any order.
pub(crate) fn equal_urls(these: &[String], those: &[String]) -> bool {
    these.iter().collect::<BTreeSet<_>>() == those.iter().collect::<BTreeSet<_>>()
}

/// Whether two lists have the same URLs, literally or after DNS resolution.
pub fn same_urls(these: &[String], those: &[String]) -> bool {
    if equal_urls(these, those) {
        return true;
    }
    these.len() == those.len()
        && resolved(these).is_some_and(|these| Some(these) == resolved(those))
}

/// Returns all addresses with their schemes; `None` if one can't be resolved.
fn resolved(list: &[String]) -> Option<BTreeSet<String>> {
    let mut all = BTreeSet::new();
    for text in list {
        let scheme = urls::parse(text).ok()?.url.scheme().to_owned();
        let (host, port) = urls::host_and_port(text)?;
        let addresses = rusd_transport::dns::resolve_blocking(&host, port).ok()?;
        all.extend(addresses.iter().map(|address| format!("{scheme}://{address}")));
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::RemoteMember;

    /// `localhost` resolves to the new member's address, as a stale record would.
    #[test]
    fn a_literal_url_counts_before_one_that_resolves_alike() {
        let arguments = [
            "--name=new",
            "--initial-advertise-peer-urls=http://127.0.0.1:1",
            "--initial-cluster=a=http://localhost:1,new=http://127.0.0.1:1",
        ];
        let flags = rusd_config::Flags::read(&arguments.map(String::from), &[]).expect("flags");
        let config = Config::new(&flags).expect("a config");
        let member =
            |id, url: &str| RemoteMember { id, peer_urls: vec![url.into()], ..Default::default() };
        let mut members = vec![member(1, "http://localhost:1"), member(2, "http://127.0.0.1:1")];
        for _ in 0..2 {
            let remote = RemoteCluster { cluster_id: 1, members: members.clone(), protocol: None };
            assert_eq!(our_id(&config, &remote).ok(), Some(2));
            members.reverse();
        }
    }
}
