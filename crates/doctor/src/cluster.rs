//! Membership checks: whether the flags and the data directory match the cluster. For a new member
//! this is a dry run of the real bootstrap code, which queries the peers but writes nothing.

use super::peers::{PeerProbe, responses};
use super::probe::ProbeResponse;
use super::target::Target;
use super::{Finding, shell_quote};
use rusd_config::{Config, Discovery, urls};
use rusd_identity::StoredIdentity;
use rusd_identity::bootstrap::{self, BootstrapError};
use rusd_identity::discovery::srv;
use rusd_identity::remote::RemoteMember;
use std::time::Duration;

/// Timeout for the dry run. A real join waits longer.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(4);

/// Compares this member's identity with what its peers report.
pub async fn check(target: &Target, probes: &[PeerProbe]) -> Vec<Finding> {
    if let Err(refusal) = rusd_identity::canary::check_directory(&target.config) {
        return vec![Finding::error(refusal.to_string(), "see docs/canary.md")];
    }
    match &target.identity {
        Err(_) => Vec::new(),
        Ok(Some(stored)) => check_restart(target, stored, probes),
        Ok(None) if target.member_dir.join("snap/db").exists() => Vec::new(),
        Ok(None) => vec![check_first_start(target, probes).await],
    }
}

/// Checks a member that has run before. Its stored identity wins; flags matter only where they
/// contradict it.
fn check_restart(target: &Target, stored: &StoredIdentity, probes: &[PeerProbe]) -> Vec<Finding> {
    let (config, flags, own) = (&target.config, &target.flags, stored.member_id);
    if let Err(error) = bootstrap::reject_other_member(config, &target.member_dir, stored) {
        let own = stored.founders.iter().find(|founder| founder.id == own);
        let next = own.map_or_else(String::new, |own| {
            format!(
                "; to start that member, --name={} --initial-advertise-peer-urls={}",
                shell_quote(&own.name),
                shell_quote(own.peer_urls.join(","))
            )
        });
        return vec![Finding::error(
            error.to_string(),
            format!("use the --data-dir of {:?}{next}", config.name),
        )];
    }
    let mut findings = Vec::new();
    for (one, reply) in responses(probes).filter(|(_, reply)| reply.cluster_id != stored.cluster_id)
    {
        let text = format!(
            "cluster ID mismatch: {} belongs to cluster {:x}, the data directory to cluster {:x}",
            one.url, reply.cluster_id, stored.cluster_id
        );
        let next = format!(
            "use the --data-dir that belongs to that cluster; `etcdctl member list -w json` \
                 on {:?} shows its ID",
            one.name
        );
        findings.push(Finding::error(text, next));
    }
    let lists = responses(probes)
        .filter(|(_, reply)| reply.cluster_id == stored.cluster_id)
        .map(|(_, reply)| &reply.members);
    // A bootstrapping peer that is waiting for a quorum has an empty member list, which says
    // nothing about this member.
    let lists: Vec<&Vec<RemoteMember>> = lists.filter(|members| !members.is_empty()).collect();
    match lists.iter().copied().flatten().find(|member| member.id == own) {
        None if !lists.is_empty() => {
            let text = format!("member {own:x} was removed from the cluster: no peer lists it");
            findings.push(Finding::error(text, target.remedy_for_removal()));
        }
        Some(known) => {
            let differ = known.peer_urls != config.advertise_peer_urls
                && flags.is_set("initial-advertise-peer-urls");
            if differ {
                let (theirs, ours) = (
                    shell_quote(known.peer_urls.join(",")),
                    shell_quote(config.advertise_peer_urls.join(",")),
                );
                let text = format!(
                    "peer URL mismatch: the cluster has {theirs} for this member; \
                         --initial-advertise-peer-urls={ours} applies only to a first start"
                );
                findings.push(Finding::warning(
                    text,
                    format!(
                        "`etcdctl member update {own:x} --peer-urls={ours}` if it has moved, \
                         otherwise --initial-advertise-peer-urls={theirs}"
                    ),
                ));
            }
            if !known.name.is_empty() && known.name != config.name && flags.is_set("name") {
                let text = format!(
                    "name mismatch: the cluster knows this member as {:?}, and starting it \
                     would rename it to {:?}",
                    known.name, config.name
                );
                findings
                    .push(Finding::warning(text, format!("--name={}", shell_quote(&known.name))));
            }
        }
        None => {}
    }
    if findings.is_empty() {
        findings.push(Finding::ok(format!("member {own:x} of cluster {:x}", stored.cluster_id)));
    }
    findings
}

/// Checks a member that has never been started.
async fn check_first_start(target: &Target, probes: &[PeerProbe]) -> Finding {
    let config = &target.config;
    if let Discovery::Registry(registry) = &config.discovery {
        let text = "peers not checked: they are unknown until this member starts and registers with \
             the discovery service";
        return Finding::warning(
            text,
            format!(
                "`etcdctl --endpoints={} get --prefix --keys-only /_etcd/registry/{}`",
                registry.endpoints.join(","),
                registry.token
            ),
        );
    }
    let found = match tokio::time::timeout(BOOTSTRAP_TIMEOUT, dry_run_bootstrap(target)).await {
        Ok(Ok(found)) => found,
        Ok(Err(error)) => return Finding::error(error.to_string(), remedy(&error, config, probes)),
        Err(_) => {
            let error = BootstrapError::NoPeerResponds;
            return Finding::warning(
                format!("{error} (within {} s)", BOOTSTRAP_TIMEOUT.as_secs()),
                remedy(&error, config, probes),
            );
        }
    };
    if found.joins {
        return Finding::ok(format!(
            "will join the running cluster {:x} as member {:x}",
            found.cluster_id, found.member_id
        ));
    }
    let other = responses(probes).find(|(_, reply)| reply.cluster_id != found.cluster_id);
    match other {
        Some((one, reply)) => bootstrap_mismatch(config, one, reply),
        None => Finding::ok(format!(
            "will bootstrap cluster {:x} with {} member{}",
            found.cluster_id,
            found.founders.len(),
            if found.founders.len() == 1 { "" } else { "s" }
        )),
    }
}

/// Runs the bootstrap of a first start without persisting the result.
async fn dry_run_bootstrap(target: &Target) -> Result<StoredIdentity, BootstrapError> {
    let config = &target.config;
    if let Some(refusal) = &config.initial_cluster_error {
        return Err(BootstrapError::InitialCluster(refusal.clone()));
    }
    if config.force_new_cluster {
        return Err(BootstrapError::NothingToForce(target.member_dir.clone()));
    }
    let dialer = target.dialer().unwrap_or_default();
    match &config.discovery {
        Discovery::Domain(domain) => {
            let srv::Discovered { cluster, server_name } = srv::cluster(config, domain).await?;
            bootstrap::identify_empty(
                &Config { initial_cluster: cluster, ..config.clone() },
                &dialer.with_server_name(server_name.as_deref()),
            )
            .await
        }
        _ => bootstrap::identify_empty(config, &dialer).await,
    }
}

/// Reports a peer that is bootstrapping with different flags, so that the two would never form a
/// cluster.
fn bootstrap_mismatch(config: &Config, one: &PeerProbe, reply: &ProbeResponse) -> Finding {
    let (theirs, ours) = (
        as_initial_cluster(config, &reply.members),
        shell_quote(urls::cluster_text(&config.initial_cluster)),
    );
    if theirs.is_empty() {
        let text = format!(
            "{:?} at {} is bootstrapping a different cluster: its --initial-cluster or \
             --initial-cluster-token differs from this member's",
            one.name, one.url
        );
        let token = &config.initial_cluster_token;
        return Finding::error(
            text,
            format!(
                "--initial-cluster={ours} --initial-cluster-token={token} on all members, exactly \
             as shown"
            ),
        );
    }
    let urls = |cluster: &[(String, Vec<String>)]| {
        let mut urls: Vec<String> = cluster.iter().flat_map(|(_, urls)| urls.clone()).collect();
        urls.sort();
        urls
    };
    if urls(&theirs) == urls(&config.initial_cluster) {
        let text = format!(
            "{:?} at {} has the same members but a different --initial-cluster-token, so the \
             two can't form a cluster",
            one.name, one.url
        );
        return Finding::error(
            text,
            format!(
                "--initial-cluster-token={} on all new members, with empty data directories",
                config.initial_cluster_token
            ),
        );
    }
    let theirs = shell_quote(urls::cluster_text(&theirs));
    let text = format!(
        "{:?} at {} has --initial-cluster={theirs}, but this member has {ours}",
        one.name, one.url
    );
    let next = match reply.members.iter().any(|member| !member.client_urls.is_empty()) {
        true => format!(
            "`rusd add {} --peer-urls={}` there, then --initial-cluster-state=existing",
            shell_quote(&config.name),
            shell_quote(config.advertise_peer_urls.join(","))
        ),
        false => format!("--initial-cluster={theirs} here, or this member's list there"),
    };
    Finding::error(text, next)
}

/// Converts a member list to the form of `--initial-cluster`. Unstarted members have no name, but
/// the flags may supply one.
fn as_initial_cluster(config: &Config, members: &[RemoteMember]) -> urls::Cluster {
    let name = |member: &RemoteMember| {
        let by_flags = config
            .initial_cluster
            .iter()
            .find(|(_, urls)| *urls == member.peer_urls)
            .map(|(name, _)| name.clone());
        Some(member.name.clone())
            .filter(|name| !name.is_empty())
            .or(by_flags)
            .unwrap_or_else(|| format!("{:x}", member.id))
    };
    members.iter().map(|member| (name(member), member.peer_urls.clone())).collect()
}

/// Returns the remedy for a bootstrap error.
fn remedy(error: &BootstrapError, config: &Config, probes: &[PeerProbe]) -> String {
    let (name, advertised) = (&config.name, config.advertise_peer_urls.join(","));
    let add = format!(
        "`rusd add {} --peer-urls={}` on a running member",
        shell_quote(name),
        shell_quote(&advertised)
    );
    match error {
        BootstrapError::NoLocalName(_) => {
            let mine = config
                .initial_cluster
                .iter()
                .find(|(_, urls)| urls.iter().any(|url| config.advertise_peer_urls.contains(url)));
            match mine {
                Some((right, _)) => {
                    format!(
                        "--name={}, which has this member's URL in --initial-cluster",
                        shell_quote(right)
                    )
                }
                None => {
                    let own = config
                        .advertise_peer_urls
                        .iter()
                        .map(|url| format!("{name}={url}"))
                        .collect::<Vec<_>>()
                        .join(",");
                    format!(
                        "--initial-cluster={},{own} on all members",
                        urls::cluster_text(&config.initial_cluster)
                    )
                }
            }
        }
        BootstrapError::NotAdvertised { .. } | BootstrapError::NotInCluster { .. } => {
            let listed: Vec<String> = config
                .initial_cluster
                .iter()
                .filter(|(known, _)| known == name)
                .flat_map(|(_, urls)| urls.clone())
                .collect();
            format!(
                "--initial-advertise-peer-urls={}, or {name}={advertised} in --initial-cluster \
                 on all members",
                listed.join(",")
            )
        }
        BootstrapError::DuplicateUrl(_) => {
            "give each member a unique URL in --initial-cluster".into()
        }
        BootstrapError::InitialCluster(_) => {
            format!("--initial-cluster={name}={advertised},OTHER=http://HOST:2380")
        }
        BootstrapError::AlreadyBootstrapped(id) => {
            format!(
                "`findmnt` shows whether its disk is mounted. If its data is lost: `rusd \
                 replace {id:x}` on a running member, then start this one"
            )
        }
        BootstrapError::NoPeerResponds => {
            "start one of the peers first; use --initial-cluster-state=new only if the cluster \
             is new"
                .into()
        }
        BootstrapError::CountUnequal(_) | BootstrapError::Unmatched { .. } => {
            let list = responses(probes)
                .map(|(_, reply)| as_initial_cluster(config, &reply.members))
                .max_by_key(Vec::len)
                .unwrap_or_default();
            let is_in = list
                .iter()
                .any(|(_, urls)| urls.iter().any(|url| config.advertise_peer_urls.contains(url)));
            if is_in {
                format!("--initial-cluster={}", shell_quote(urls::cluster_text(&list)))
            } else {
                format!("{add}, then use the --initial-cluster that it prints")
            }
        }
        BootstrapError::Incompatible => {
            "`etcdctl endpoint status -w table` shows the version of the peers; install the \
             same one here"
                .into()
        }
        BootstrapError::Canary(_) => "see docs/canary.md".into(),
        BootstrapError::NotRusd => "migrate the etcd members first; see docs/migration.md".into(),
        BootstrapError::NothingToForce(_) => "remove --force-new-cluster".into(),
        BootstrapError::Domain(_) => {
            "`dig +short SRV _etcd-server._tcp.DOMAIN` (or _etcd-server-ssl) must list this member"
                .into()
        }
        BootstrapError::DiscoveryWhenJoining => {
            "remove --discovery-token and --discovery-endpoints".into()
        }
        _ => "see docs/membership.md for adding and replacing members".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;
    use rusd_config::Flags;

    async fn found(arguments: &[&str], probes: &[PeerProbe]) -> (Level, String) {
        let directory = tempfile::tempdir().expect("a directory");
        let data_dir = format!("--data-dir={}", directory.path().join("data").display());
        let arguments: Vec<String> =
            arguments.iter().map(|text| (*text).to_owned()).chain([data_dir]).collect();
        let flags = Flags::read(&arguments, &[]).expect("they parse");
        let config = Config::new(&flags).expect("a config");
        let mut findings = check(&Target::new(flags, config), probes).await;
        let finding = findings.remove(0);
        (finding.level, finding.next.unwrap_or(finding.text))
    }

    const CLUSTER: &str = "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2";

    #[tokio::test]
    async fn flags_that_contradict_each_other_get_the_right_value() {
        let of_a = "--initial-advertise-peer-urls=http://127.0.0.1:1";
        assert_eq!(found(&["--name=a", of_a, CLUSTER], &[]).await.0, Level::Ok);
        for (arguments, next) in [
            (["--name=c", of_a], "--name=a, which has this member's URL in --initial-cluster"),
            (
                ["--name=c", "--initial-advertise-peer-urls=http://127.0.0.1:3"],
                "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2,c=http://127.0.0.1:3 \
                 on all members",
            ),
            (
                ["--name=b", of_a],
                "--initial-advertise-peer-urls=http://127.0.0.1:2, or b=http://127.0.0.1:1 in \
                 --initial-cluster on all members",
            ),
        ] {
            assert_eq!(
                found(&[arguments[0], arguments[1], CLUSTER], &[]).await,
                (Level::Error, String::from(next))
            );
        }
    }

    #[tokio::test]
    async fn a_peer_with_another_initial_cluster_is_detected() {
        let member = |id, name: &str, url: &str| RemoteMember {
            id,
            name: name.into(),
            peer_urls: vec![url.into()],
            ..RemoteMember::default()
        };
        let probes = |members| {
            let result = Ok(ProbeResponse {
                cluster_id: 7,
                members,
                is_rusd: true,
                ..ProbeResponse::default()
            });
            [PeerProbe { name: "b".into(), url: "http://127.0.0.1:2".into(), result }]
        };
        let flags = ["--name=a", "--initial-advertise-peer-urls=http://127.0.0.1:1", CLUSTER];
        let same = [member(1, "", "http://127.0.0.1:1"), member(2, "b", "http://127.0.0.1:2")];
        let token =
            "--initial-cluster-token=etcd-cluster on all new members, with empty data directories";
        assert_eq!(
            found(&flags, &probes(same.to_vec())).await,
            (Level::Error, String::from(token))
        );
        let waiting = "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2 \
             --initial-cluster-token=etcd-cluster on all members, exactly as shown";
        assert_eq!(found(&flags, &probes(Vec::new())).await, (Level::Error, String::from(waiting)));
        let other = [member(2, "b", "http://127.0.0.1:2"), member(3, "c", "http://127.0.0.1:3")];
        let list = "--initial-cluster=b=http://127.0.0.1:2,c=http://127.0.0.1:3 here, or this member's \
             list there";
        assert_eq!(
            found(&flags, &probes(other.to_vec())).await,
            (Level::Error, String::from(list))
        );
    }

    /// Until a quorum is up, no member has a member list.
    #[tokio::test]
    async fn a_bootstrapping_peer_does_not_imply_removal() {
        let directory = tempfile::tempdir().expect("a directory");
        let data_dir = format!("--data-dir={}", directory.path().display());
        let arguments =
            ["--name=a", "--initial-advertise-peer-urls=http://127.0.0.1:1", CLUSTER, &data_dir]
                .map(String::from);
        let flags = Flags::read(&arguments, &[]).expect("they parse");
        let config = Config::new(&flags).expect("a config");
        let stored = StoredIdentity::of_new_cluster(
            "a",
            &config.initial_cluster,
            &config.initial_cluster_token,
        )
        .expect("a is in it");
        rusd_identity::create(&directory.path().join("member"), &stored).expect("it saves");
        let result = Ok(ProbeResponse {
            cluster_id: stored.cluster_id,
            is_rusd: true,
            ..ProbeResponse::default()
        });
        let probes = [PeerProbe { name: "b".into(), url: "http://127.0.0.1:2".into(), result }];
        let found = check(&Target::new(flags, config), &probes).await;
        assert_eq!(
            found.iter().map(|finding| finding.level).collect::<Vec<_>>(),
            [Level::Ok],
            "{found:?}"
        );
    }
}
