//! Warnings about bootstrap flags that contradict the stored membership. They are ignored after the
//! first start, so hosts that first ran alone would otherwise stay separate clusters unnoticed.

use super::bootstrap::member_dir;
use rusd_config::{Config, DEFAULT_PEER_URL};
use rusd_storage::apply::State;

/// Logs the contradictions between the flags and the current members. URLs are not resolved.
pub fn warn(config: &Config, member_id: u64, state: &State) {
    let members = state.members();
    let Ok(Some(stored)) = super::load(&member_dir(config)) else { return };
    // Members that have left since the first start are expected in the flag.
    let known = members
        .iter()
        .map(|member| (&member.name, &member.peer_urls))
        .chain(stored.founders.iter().map(|member| (&member.name, &member.peer_urls)));
    let unknown: Vec<&str> = config
        .initial_cluster
        .iter()
        .filter(|(name, urls)| {
            *name != config.name && !known.clone().any(|known| known.0 == name || known.1 == urls)
        })
        .map(|(name, _)| name.as_str())
        .collect();
    // A restore forgets the members that had left before it.
    let is_restored_cluster = state.origin().is_restored() && members.len() > 1;
    // The chart lists new members before their pods have added them.
    if !unknown.is_empty() && !config.is_orchestrated && !is_restored_cluster {
        tracing::warn!(
            not_members = unknown.join(","),
            data_dir = %config.data_dir.display(),
            advice = "to form a cluster with them, stop this member and move its data directory \
                 away; to keep its data, add them with `rusd add`",
            "--initial-cluster is ignored: the data directory belongs to a cluster without these \
             members"
        );
    }
    let advertised = &config.advertise_peer_urls;
    if let Some(own) = members.iter().find(|member| member.id == member_id)
        && *advertised != [DEFAULT_PEER_URL]
        && !advertised.iter().any(|url| own.peer_urls.contains(url))
    {
        tracing::warn!(
            flag = advertised.join(","),
            stored = own.peer_urls.join(","),
            advice = "`etcdctl member update` changes them",
            "--initial-advertise-peer-urls is ignored: the cluster knows this member by other URLs"
        );
    }
}
