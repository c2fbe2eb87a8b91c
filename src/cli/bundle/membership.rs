//! Registers a new or replaced host with the running cluster. Every step can be repeated, so an
//! interrupted command is simply run again.

use super::env_file::EnvFile;
use super::host::{PEER_URLS, is_plain_name};
use rusd_client::pb::Member;
use rusd_config::{Config, Flags};
use rusd_ops::admin::{Admin, AdminError};

/// Why the membership was not changed.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error(transparent)]
    Cluster(#[from] AdminError),
    #[error("member {0:x} has a peer URL with unsupported characters")]
    PeerUrl(u64),
    #[error("the cluster does not list it")]
    NotListed,
}

/// The cluster that a bundle directory describes.
pub struct RunningCluster(Admin);

impl RunningCluster {
    /// Reaches it with these variables of etcdctl.
    pub fn new(variables: &[(&str, String)]) -> Self {
        let admin = Admin::from_environment();
        Self(variables.iter().fold(admin, |admin, (name, value)| admin.with(name, value)))
    }

    /// Removes the member that had the settings `old`, which must be down, in favour of `new`.
    pub fn retire(&self, name: &str, old: &EnvFile, new: &EnvFile) -> Result<(), MembershipError> {
        let cluster = self.0.verified()?;
        let members = cluster.members()?;
        let is_abandoned =
            |member: &&Member| member.name.is_empty() && is_at(member, old) && !is_at(member, new);
        if members.iter().any(|member| member.name == name) {
            cluster.replace(name, peer_urls(new))?;
        } else if let Some(unstarted) = members.iter().find(is_abandoned) {
            cluster.member_remove(unstarted.id)?;
        }
        Ok(())
    }

    /// Adds a member unless it is one, and makes its settings join the cluster. Returns its ID.
    pub fn add(
        &self,
        name: &str,
        settings: &mut EnvFile,
        is_standby: bool,
    ) -> Result<u64, MembershipError> {
        let add = if is_standby { Admin::add_standby } else { Admin::add };
        let cluster = self.0.verified()?;
        add(&cluster, name, peer_urls(settings))?;
        let members = cluster.members()?;
        let own = members.iter().find(|member| is_at(member, settings));
        let id = own.ok_or(MembershipError::NotListed)?.id;
        let mut entries = Vec::new();
        for member in members {
            // Only its own name matters. Others may have none yet, or one unfit for a shell.
            let name = if member.id == id {
                name.to_owned()
            } else if is_plain_name(&member.name) {
                member.name
            } else {
                format!("{:x}", member.id)
            };
            for url in member.peer_ur_ls {
                if !url.chars().all(|char| char.is_ascii_alphanumeric() || "-._:/[]".contains(char))
                {
                    return Err(MembershipError::PeerUrl(member.id));
                }
                entries.push(format!("{name}={url}"));
            }
        }
        settings.set("ETCD_INITIAL_CLUSTER", &entries.join(","));
        settings.set("ETCD_INITIAL_CLUSTER_STATE", "existing");
        if settings.get("ETCD_FORCE_NEW_CLUSTER").is_some() {
            settings.set("ETCD_FORCE_NEW_CLUSTER", "false");
        }
        Ok(id)
    }

    /// The variables that running members evidently have, and `settings` lacks.
    pub fn missing_settings(&self, settings: &EnvFile) -> Vec<&'static str> {
        let members = self.0.observe_settings().unwrap_or_default();
        let default_quota = Config::new(&Flags::default()).ok().and_then(|it| it.quota_bytes);
        let mut quotas = members.iter().filter_map(|one| one.quota_bytes);
        [
            ("ETCD_RUSD_BACKUP_TO", members.iter().any(|one| one.has_continuous_backup)),
            ("ETCD_RUSD_BACKUP_DIR", members.iter().any(|one| one.has_scheduled_backups)),
            ("ETCD_QUOTA_BACKEND_BYTES", quotas.any(|quota| Some(quota) != default_quota)),
        ]
        .into_iter()
        .filter(|(variable, is_used)| *is_used && settings.get(variable).is_none())
        .map(|(variable, _)| variable)
        .collect()
    }
}

fn peer_urls(settings: &EnvFile) -> &str {
    settings.get(PEER_URLS).unwrap_or_default()
}

fn is_at(member: &Member, settings: &EnvFile) -> bool {
    peer_urls(settings).split(',').any(|url| member.peer_ur_ls.iter().any(|own| own == url.trim()))
}
