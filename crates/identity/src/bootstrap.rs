//! Member bootstrap: determines this member's identity from its data dir, or else from the flags
//! and its peers.
//!
//! | data dir | `--initial-cluster-state` | peers are asked | then |
//! |---|---|---|---|
//! | has an identity | ignored | no | restart |
//! | empty | new | has this id already started? | reject if so, else identity from the flags |
//! | empty | new | was a member with our URLs added? | identity from that cluster |
//! | empty | existing | for the member list | identity of the member with our URLs (`join.rs`) |
//! | holds an etcd database | | no | it was taken over before this (`migration::takeover`) |
//! | has only `member.etcd` | new | was a member with our URLs added? | reject unless so |
//! | holds only an etcd WAL | | no | reject, change nothing |
//!
//! With the state `new` all peers are queried. The flags may also name a discovery service that
//! lists the members (`discovery`). `--force-new-cluster` (`force_new_cluster.rs`) needs an
//! identity and data.

use super::directory::{
    check_data_dir, clear_forced, recall_kept_data, reject_etcd_data, reject_kept_etcd_data,
    update_note, warn_if_permissive,
};
pub use super::directory::{
    clear_rolled_back, has_joined, is_removed, is_rolled_back, mark_forced, mark_joined,
    mark_removed, mark_rolled_back, member_dir, record_wal_dir, recorded_wal_dir,
    reject_other_member, report_kept_data, was_forced,
};
pub use super::errors::{
    ALREADY_FORCED, BootstrapError, REJOIN_ADVICE, corrupt, diverged, other_incarnation,
    rolled_back, split_brain, wiped,
};
use super::initial_cluster::equal_urls;
pub use super::initial_cluster::{InitialClusterFlags, same_urls};
use crate::discovery::registry::{self, RegistryError};
use crate::discovery::srv;
use crate::join::{join, joining_identity};
use crate::remote::{self, RemoteCluster, RemoteMember};
use crate::{self as identity, StoredIdentity};
use rusd_config::{Config, Discovery, Registry, urls};
use rusd_transport::Dialer;
use std::time::Duration;

/// Timeout per peer for the member list at bootstrap (etcd's BootstrapTimeout at its default
/// election timeout).
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(1);

/// Determines this member's identity. It is on disk when this returns.
pub async fn identify(config: &Config, dialer: &Dialer) -> Result<StoredIdentity, BootstrapError> {
    let directory = member_dir(config);
    identity::canary::check_directory(config)?;
    check_data_dir(config)?;
    if let Some(stored) = identity::load(&directory)? {
        if directory.join(rusd_storage::markers::REMOVED).exists() {
            recall_kept_data(config);
            return Err(BootstrapError::Removed(config.data_dir.clone()));
        }
        if !config.force_new_cluster {
            clear_forced(&directory);
            if is_rolled_back(&directory) {
                recall_kept_data(config);
                return Err(BootstrapError::RolledBack(stored.member_id));
            }
        }
        let is_left_over = config.force_new_cluster && was_forced(&directory);
        if identity::fenced::is_marked(&directory, config.force_new_cluster && !is_left_over) {
            if is_left_over {
                tracing::warn!("{ALREADY_FORCED}");
            }
            recall_kept_data(config);
            return Err(BootstrapError::SplitBrain(stored.member_id));
        }
        reject_other_member(config, &directory, &stored)?;
        update_note(config);
        warn_if_permissive(&config.data_dir);
        if matches!(config.discovery, Discovery::Registry(_)) {
            tracing::warn!(dir = %directory.display(), "discovery token is ignored since cluster already initialized; valid logs are \
                 found");
        }
        return Ok(stored);
    }
    if let Some(refusal) = &config.initial_cluster_error {
        return Err(BootstrapError::InitialCluster(refusal.clone()));
    }
    reject_etcd_data(config)?;
    if config.force_new_cluster {
        return Err(BootstrapError::NothingToForce(directory));
    }
    let stored = match &config.discovery {
        Discovery::Domain(domain) => {
            let srv::Discovered { cluster, server_name } = srv::cluster(config, domain).await?;
            let dialer = dialer.clone().with_server_name(server_name.as_deref());
            let identified =
                identify_empty(&Config { initial_cluster: cluster, ..config.clone() }, &dialer)
                    .await?;
            StoredIdentity { peers_server_name: server_name, ..identified }
        }
        _ => identify_empty(config, dialer).await?,
    };
    identity::create(&directory, &stored)?;
    update_note(config);
    warn_if_permissive(&config.data_dir);
    Ok(stored)
}

/// Determines the identity of a member with an empty data dir. Writes nothing.
///
/// # Errors
/// The flags contradict each other, or the other members' responses.
pub async fn identify_empty(
    config: &Config,
    dialer: &Dialer,
) -> Result<StoredIdentity, BootstrapError> {
    if config.join_existing || config.canary {
        join(config, dialer).await
    } else {
        new_cluster(config, dialer).await
    }
}

/// Checks with the other initial members whether this member may bootstrap the cluster. Must be
/// called at every start until the member is initialized. Returns another identity if a running
/// cluster has reserved one for it: an operator has replaced the member, and its flags still say
/// `new`.
///
/// # Errors
/// A peer lists this member as started. Then it was wiped, and has lost its votes and entries.
pub async fn discover_running_cluster(
    dialer: &Dialer,
    stored: &StoredIdentity,
    token: &str,
) -> Result<Option<StoredIdentity>, BootstrapError> {
    let others = stored.founders.iter().filter(|initial| initial.id != stored.member_id);
    let urls: Vec<String> = others.flat_map(|initial| initial.peer_urls.clone()).collect();
    // Initial members that start together don't respond to each other yet, so the timeout must be
    // short. A peer that is too distant for it rejects this member at its first ping.
    let remotes = remote::all(dialer, &urls, BOOTSTRAP_TIMEOUT).await;
    let Some((cluster, id)) = reserved_member(stored, token, &remotes)? else { return Ok(None) };
    tracing::info!(
        local_member_id = %format_args!("{id:x}"),
        cluster_id = %format_args!("{:x}", cluster.cluster_id),
        "a running cluster has an unstarted member with these peer URLs: joining it, although \
         --initial-cluster-state is new"
    );
    Ok(Some(joining_identity(dialer, cluster, id).await?))
}

/// Returns the id that a running cluster has reserved for this member: one that was added with its
/// URLs, and has never started. An initial member doesn't qualify, since those have names before
/// they start. If the peers belong to different clusters, the choice is ambiguous and there is
/// none.
fn reserved_member<'r>(
    stored: &StoredIdentity,
    token: &str,
    remotes: &'r [RemoteCluster],
) -> Result<Option<(&'r RemoteCluster, u64)>, BootstrapError> {
    let has_started = |member: &RemoteMember| !member.client_urls.is_empty();
    let own = stored
        .founders
        .iter()
        .find(|initial| initial.id == stored.member_id)
        .map_or(&[][..], |own| &own.peer_urls);
    // URLs that literally belong to another initial member are not ours, whatever a stale DNS
    // record says.
    let has_our_urls = |member: &RemoteMember| {
        let mut others = stored.founders.iter().filter(|initial| initial.id != stored.member_id);
        !others.any(|other| equal_urls(&other.peer_urls, &member.peer_urls))
            && same_urls(&member.peer_urls, own)
    };
    let is_reserved = |member: &&RemoteMember| {
        member.id != stored.member_id
            && member.name.is_empty()
            && !has_started(member)
            && has_our_urls(member)
    };
    let running = || remotes.iter().filter(|remote| remote.members.iter().any(has_started));
    let reserved =
        running().find_map(|remote| Some((remote, remote.members.iter().find(is_reserved)?.id)));
    let reserved = reserved
        .filter(|(cluster, _)| running().all(|remote| remote.cluster_id == cluster.cluster_id));
    // A lagging peer may still list the member that was replaced.
    let id = reserved.map_or(stored.member_id, |(_, id)| id);
    // The id derives from a member's URLs at bootstrap. After these were changed to TLS, only the
    // URLs show that it is the same member. They mean nothing if that cluster has another token:
    // then an operator is bootstrapping a new cluster over the old one, member by member.
    let has_our_token = token == DEFAULT_TOKEN
        || running().any(|remote| remote.cluster_id == stored.cluster_id)
        || running()
            .flat_map(|remote| &remote.members)
            .any(|member| was_bootstrapped_with(member.id, &member.peer_urls, token));
    let is_this = |member: &&RemoteMember| {
        member.id == id || (reserved.is_none() && has_our_token && has_our_urls(member))
    };
    match running()
        .flat_map(|remote| &remote.members)
        .filter(|member| has_started(member))
        .find(is_this)
    {
        Some(member) => Err(BootstrapError::AlreadyBootstrapped(member.id)),
        None => Ok(reserved),
    }
}

/// The default of `--initial-cluster-token`. It gives no evidence of a different cluster.
pub const DEFAULT_TOKEN: &str = "etcd-cluster";

/// Whether a member's id derives from this token and its URLs, either current or from before the
/// cluster moved to TLS. False for members that were added later.
pub fn was_bootstrapped_with(id: u64, peer_urls: &[String], token: &str) -> bool {
    let plain: Vec<String> =
        peer_urls.iter().map(|url| url.replacen("https://", "http://", 1)).collect();
    [peer_urls, &plain].into_iter().any(|urls| super::member_id(urls, token, None) == id)
}

async fn new_cluster(config: &Config, dialer: &Dialer) -> Result<StoredIdentity, BootstrapError> {
    InitialClusterFlags::of(config).verify()?;
    let mut stored = member_of(config, &config.initial_cluster)?;
    if let Discovery::Registry(registry) = &config.discovery {
        stored = discover(config, registry, stored.member_id).await?;
    }
    if let Some(joining) =
        discover_running_cluster(dialer, &stored, &config.initial_cluster_token).await?
    {
        return Ok(joining);
    }
    reject_kept_etcd_data(config)?;
    stored.peers_were_asked = true;
    Ok(stored)
}

fn member_of(
    config: &Config,
    cluster: &[(String, Vec<String>)],
) -> Result<StoredIdentity, BootstrapError> {
    let stored =
        StoredIdentity::of_new_cluster(&config.name, cluster, &config.initial_cluster_token);
    stored.ok_or_else(|| BootstrapError::NoLocalName(config.name.clone()))
}

/// Registers with the discovery service, and waits for the other initial members.
async fn discover(
    config: &Config,
    registry: &Registry,
    id: u64,
) -> Result<StoredIdentity, BootstrapError> {
    tracing::info!("Bootstrapping cluster using v3 discovery.");
    let failed = |error: RegistryError| {
        let (token, endpoints) = (registry.token.clone(), registry.endpoints.join(","));
        BootstrapError::Registry { token, endpoints, error: error.into() }
    };
    let cluster = registry::join(registry, id, &urls::cluster_text(&config.initial_cluster))
        .await
        .map_err(failed)?;
    if urls::has_duplicate_url(&cluster) {
        return Err(BootstrapError::DuplicateEntry(urls::cluster_text(&cluster)));
    }
    // Entries that share a name are parsed as one member with all their URLs. etcd panics later.
    match member_of(config, &cluster)? {
        stored if stored.member_id == id => Ok(stored),
        _ => Err(BootstrapError::SharedName {
            name: config.name.clone(),
            cluster: urls::cluster_text(&cluster),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::super::errors::bootstrapped;
    use super::*;
    use crate::initial_cluster::our_id;
    use rusd_config::Flags;
    use std::path::Path;

    fn config(directory: &Path, arguments: &[&str]) -> Config {
        let data_dir = format!("--data-dir={}", directory.join("data").display());
        let arguments: Vec<String> =
            arguments.iter().map(|text| (*text).to_owned()).chain([data_dir]).collect();
        Config::new(&Flags::read(&arguments, &[]).expect("they parse")).expect("a config")
    }

    async fn refusal(arguments: &[&str]) -> String {
        let directory = tempfile::tempdir().expect("a directory");
        let error = identify(&config(directory.path(), arguments), &Dialer::default())
            .await
            .expect_err("refused")
            .to_string();
        assert_eq!(
            std::fs::read_dir(directory.path()).expect("it lists").count(),
            0,
            "nothing may be left behind"
        );
        error
    }

    #[tokio::test]
    async fn contradictory_flags_are_rejected_with_etcds_messages_and_leave_nothing() {
        assert_eq!(
            refusal(&["--name=x", "--initial-cluster=y=http://localhost:2380"]).await,
            "couldn't find local name \"x\" in the initial cluster configuration"
        );
        assert_eq!(
            refusal(&["--initial-cluster=default=http://localhost:1"]).await,
            "--initial-cluster has default=http://localhost:1 but missing from \
             --initial-advertise-peer-urls=http://localhost:2380 (resolved urls: \
             \"http://localhost:2380\" != \"http://localhost:1\")"
        );
        assert_eq!(
            refusal(&["--initial-advertise-peer-urls=http://localhost:2380,http://localhost:2381"])
                .await,
            "--initial-advertise-peer-urls has http://localhost:2381 but missing from \
             --initial-cluster=default=http://localhost:2380,default=http://localhost:2381"
        );
        assert_eq!(
            refusal(&["--initial-cluster=default=http://localhost:2380,b=http://localhost:2380"])
                .await,
            "initial cluster b=http://localhost:2380,default=http://localhost:2380 has \
             duplicate url"
        );
        assert!(
            refusal(&[
                "--initial-cluster=default=http://localhost:2380,b=http://127.0.0.1:1",
                "--initial-cluster-state=existing"
            ])
            .await
            .starts_with("cannot fetch cluster info from peer urls")
        );
    }

    #[tokio::test]
    async fn a_restart_ignores_the_initial_flags_but_not_another_members_directory() {
        let directory = tempfile::tempdir().expect("a directory");
        let cluster = "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2";
        let a = ["--name=a", "--initial-advertise-peer-urls=http://127.0.0.1:1", cluster];
        let first = identify(&config(directory.path(), &a), &Dialer::default())
            .await
            .expect("a new member");
        assert!(first.peers_were_asked);
        let first = StoredIdentity { peers_were_asked: false, ..first };
        let again = identify(
            &config(directory.path(), &["--name=a", "--initial-cluster-state=existing"]),
            &Dialer::default(),
        )
        .await
        .expect("a restart");
        assert_eq!(first, again);
        let b = ["--name=b", "--initial-advertise-peer-urls=http://127.0.0.1:2", cluster];
        let error = identify(&config(directory.path(), &b), &Dialer::default())
            .await
            .expect_err("a's directory")
            .to_string();
        assert!(error.contains("belongs to member"), "{error}");
    }

    /// Its vote could lose data, unless it is the only member.
    #[tokio::test]
    async fn a_rolled_back_member_starts_only_with_force_new_cluster() {
        let directory = tempfile::tempdir().expect("a directory");
        let (usual, forced) =
            (config(directory.path(), &[]), config(directory.path(), &["--force-new-cluster"]));
        let stored = identify(&usual, &Dialer::default()).await.expect("a new member");
        mark_rolled_back(&member_dir(&usual), stored.member_id);
        let error = identify(&usual, &Dialer::default()).await.expect_err("marked").to_string();
        assert!(error.contains("has lost entries that it had acknowledged"), "{error}");
        assert!(identify(&forced, &Dialer::default()).await.is_ok());
        clear_rolled_back(&member_dir(&usual));
        assert!(identify(&usual, &Dialer::default()).await.is_ok());
    }

    #[tokio::test]
    async fn an_etcds_directory_is_left_alone() {
        for file in ["member/snap/db", "member/wal/0000000000000000-0000000000000000.wal"] {
            let directory = tempfile::tempdir().expect("a directory");
            let path = directory.path().join("data").join(file);
            std::fs::create_dir_all(path.parent().expect("it has one")).expect("it makes");
            std::fs::write(&path, b"x").expect("it writes");
            let error = identify(&config(directory.path(), &[]), &Dialer::default())
                .await
                .expect_err("refused")
                .to_string();
            assert!(error.contains("nothing was touched"), "{error}");
            assert!(!directory.path().join("data/member/identity.json").exists());
        }
    }

    #[test]
    fn a_joining_member_takes_the_id_its_url_was_added_under() {
        let directory = tempfile::tempdir().expect("a directory");
        let flags = [
            "--name=b",
            "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2",
            "--initial-cluster-state=existing",
        ];
        let config = config(directory.path(), &flags);
        let member = |id, url: &str| RemoteMember {
            id,
            peer_urls: vec![url.into()],
            ..RemoteMember::default()
        };
        let members = vec![member(5, "http://127.0.0.1:1"), member(7, "http://127.0.0.1:2")];
        let mut remote = RemoteCluster { cluster_id: 9, members, protocol: Some((1, 1)) };
        assert_eq!(our_id(&config, &remote).expect("it is there"), 7);
        remote.members[1].peer_urls = vec!["http://127.0.0.1:3".into()];
        assert!(
            our_id(&config, &remote)
                .expect_err("it isn't")
                .to_string()
                .contains("PeerURLs: no match found for existing member (7, [http://127.0.0.1:3])")
        );
        remote.members.pop();
        assert!(
            our_id(&config, &remote)
                .expect_err("too few")
                .to_string()
                .ends_with("member count is unequal")
        );
    }

    #[test]
    fn an_initial_member_joins_only_a_cluster_that_reserves_an_id_for_it() {
        let urls = ["http://127.0.0.1:1", "http://127.0.0.1:2", "http://127.0.0.1:3"];
        let cluster: Vec<_> = ["a", "b", "c"]
            .into_iter()
            .zip(urls)
            .map(|(name, url)| (name.to_owned(), vec![url.to_owned()]))
            .collect();
        let stored = StoredIdentity::of_new_cluster("c", &cluster, "t").expect("c is in it");
        let old = stored.member_id;
        // Members as (id, peer URL, started), of two clusters.
        let remote = |cluster_id, members: &[(u64, usize, bool)]| {
            let member = |(id, url, started): &(u64, usize, bool)| RemoteMember {
                id: *id,
                peer_urls: vec![urls[*url].into()],
                client_urls: if *started { vec!["http://127.0.0.1:9".into()] } else { Vec::new() },
                ..RemoteMember::default()
            };
            RemoteCluster {
                cluster_id,
                members: members.iter().map(member).collect(),
                protocol: Some((1, 1)),
            }
        };
        let reserved = |remotes: &[RemoteCluster]| {
            reserved_member(&stored, "t", remotes)
                .map(|reserved| reserved.map(|(_, id)| id))
                .map_err(|error| error.to_string())
        };
        let kept = || remote(9, &[(1, 0, true), (2, 1, true), (7, 2, false)]);
        assert_eq!(reserved(&[kept(), kept()]), Ok(Some(7)));
        assert_eq!(
            reserved(&[remote(9, &[(1, 0, true), (2, 1, true)]), kept()]),
            Ok(Some(7)),
            "a lagging peer doesn't list it yet"
        );
        assert_eq!(
            reserved(&[remote(9, &[(1, 0, true), (2, 1, true), (old, 2, true)]), kept()]),
            Ok(Some(7)),
            "nor that it was removed"
        );
        assert_eq!(
            reserved(&[kept(), remote(8, &[(3, 1, true)])]),
            Ok(None),
            "b belongs to another cluster"
        );
        assert_eq!(
            reserved(&[remote(9, &[(1, 0, true), (2, 1, true)])]),
            Ok(None),
            "it was only removed"
        );
        assert_eq!(
            reserved(&[remote(9, &[(1, 0, true), (2, 1, true), (7, 2, true)])]),
            Ok(None),
            "another token: a new cluster"
        );
        let replaced = remote(stored.cluster_id, &[(1, 0, true), (2, 1, true), (7, 2, true)]);
        assert_eq!(
            reserved(&[replaced]),
            Err(bootstrapped(7)),
            "all were replaced since, but the cluster is the same"
        );
        let initial = crate::member_id(&[urls[0].to_owned()], "t", None);
        assert_eq!(
            reserved(&[remote(9, &[(initial, 0, true), (7, 2, true)])]),
            Err(bootstrapped(7)),
            "its URLs were others once"
        );
        assert_eq!(reserved(&[]), Ok(None));
        // A cluster that is being bootstrapped with the same flags, or with another token.
        assert_eq!(
            reserved(&[remote(9, &[(1, 0, true), (2, 1, false), (old, 2, false)])]),
            Ok(None)
        );
        let mut bootstrapping = kept();
        bootstrapping.members[2].name = "c".into();
        assert_eq!(reserved(&[bootstrapping]), Ok(None));
        assert_eq!(
            reserved(&[remote(9, &[(1, 0, false), (2, 1, false), (7, 2, false)])]),
            Ok(None),
            "no member serves yet"
        );
        for (id, lists) in [
            (old, vec![remote(9, &[(1, 0, true), (old, 2, true)])]),
            (7, vec![kept(), remote(9, &[(1, 0, true), (7, 2, true)])]),
        ] {
            let refusal = reserved(&lists).expect_err("wiped");
            assert!(
                refusal.starts_with(&format!("member {id:x} has already been bootstrapped")),
                "{refusal}"
            );
        }
    }
}
