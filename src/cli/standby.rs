//! Prepares a data directory for a member that was added to a running cluster. With its identity
//! written here, the member starts with unchanged flags, although they name another site.

use rusd_identity::repair_record::RepairRecord;
use rusd_identity::{InitialMember, StoredIdentity};
use rusd_ops::admin::Admin;
use rusd_storage::engine::lock;
use rusd_storage::layout::{self, Aside};
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

/// Writes the identity of the listed member with these peer URLs beside the directory `member`. A
/// start that finds no such directory uses it.
pub fn prepare_successor(
    cluster: &Admin,
    data_dir: &Path,
    peer_urls: &[String],
) -> Result<(), Box<dyn Error>> {
    let listing = cluster.listing()?;
    let own =
        listing.members.iter().find(|it| it.peer_ur_ls.iter().any(|url| peer_urls.contains(url)));
    let id = own
        .filter(|it| it.client_ur_ls.is_empty())
        .ok_or("the cluster lists no new member with these peer URLs")?
        .id;
    let known = listing.members.into_iter().map(|it| InitialMember {
        id: it.id,
        name: it.name,
        peer_urls: it.peer_ur_ls,
    });
    let mut stored =
        StoredIdentity::of_running_cluster(id, listing.cluster_id.unwrap_or(0), known.collect());
    if let Ok(Some(old)) = rusd_identity::load(&data_dir.join(layout::MEMBER)) {
        stored.peers_server_name = old.peers_server_name;
    }
    let successor = data_dir.join(layout::SUCCESSOR);
    layout::remove_tree(&successor)?;
    rusd_identity::create(&successor, &stored)?;
    Ok(layout::give_to_owner(&successor)?)
}

/// What `rusd rejoin --standby` has done.
pub struct Rejoined {
    /// Where the old data is.
    pub aside: PathBuf,
    /// The cluster's voters, which it does not change.
    pub voters: Vec<String>,
}

/// `rusd rejoin --standby`. Returns `None` if an earlier run has moved the old data. That move is
/// the last step, so an interrupted run is simply repeated.
pub fn rejoin(cluster: &Admin, data_dir: &Path) -> Result<Option<Rejoined>, Box<dyn Error>> {
    let member = data_dir.join(layout::MEMBER);
    if !member.exists() && rusd_identity::exists(&data_dir.join(layout::SUCCESSOR)) {
        return Ok(None);
    }
    let old = rusd_identity::load(&member)?.filter(|stored| !stored.is_canary());
    let old = old.ok_or(format!("{} holds no member of a rusd cluster", member.display()))?;
    let _alone = lock(&member)?;
    let known = RepairRecord::load(&member).members.unwrap_or(old.founders);
    let own = known.iter().find(|it| it.id == old.member_id).ok_or("its peer URLs are unknown")?;
    let kind = Aside::Former(old.member_id);
    let aside = kind.next_path(data_dir);
    if kind.member_in(&aside).exists() {
        return Err(
            format!("{} has this member's data already; move it away", aside.display()).into()
        );
    }
    // The cluster must not change unless the steps here can follow.
    if !aside.exists() {
        let tried = fs::create_dir(&aside).and_then(|()| fs::remove_dir(&aside));
        tried.map_err(|error| format!("cannot create {}: {error}", aside.display()))?;
    }
    let name = if own.name.is_empty() { format!("{:x}", old.member_id) } else { own.name.clone() };
    let (cluster, voters) =
        cluster.rejoin((old.cluster_id, old.member_id), &name, &own.peer_urls)?;
    let replace_data = || {
        prepare_successor(&cluster, data_dir, &own.peer_urls)?;
        Ok::<_, Box<dyn Error>>(layout::move_aside(data_dir, kind)?)
    };
    replace_data()
        .map_err(|why| format!("it was added, but {why}. Repeat the command to continue"))?;
    Ok(Some(Rejoined { aside, voters }))
}
