//! Registers a new or replaced host with the running cluster. Every step can be repeated, so an
//! interrupted command is simply run again.

use super::env_file::EnvFile;
use super::host::{PEER_URLS, is_plain_name};
use crate::cli::join::{self, ListedMember};
use crate::cli::subprocess;
use crate::config::{Config, Flags};
use serde_json::Value;

/// Why the membership was not changed.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("{}", .0.trim_start_matches("Error: "))]
    Command(String),
    #[error("member {0:x} has a peer URL with unsupported characters")]
    PeerUrl(u64),
    #[error("the cluster does not list it")]
    NotListed,
}

/// A cluster, reached with these variables of etcdctl.
pub struct RunningCluster<'a>(pub &'a [(&'a str, &'a str)]);

impl RunningCluster<'_> {
    /// Removes the member that had the settings `old`, which must be down, in favour of `new`.
    pub fn retire(&self, name: &str, old: &EnvFile, new: &EnvFile) -> Result<(), MembershipError> {
        let members = self.members()?;
        let is_abandoned = |member: &&ListedMember| {
            member.name.is_empty() && is_at(member, old) && !is_at(member, new)
        };
        if members.iter().any(|member| member.name == name) {
            self.run(&["replace", name, &peer_urls_flag(new), "--wait=false"])?;
        } else if let Some(unstarted) = members.iter().find(is_abandoned) {
            self.run(&["ctl", "member", "remove", &format!("{:x}", unstarted.id)])?;
        }
        Ok(())
    }

    /// Adds a member unless it is one, and makes its settings join the cluster. Returns its ID.
    pub fn add(&self, name: &str, settings: &mut EnvFile) -> Result<u64, MembershipError> {
        self.run(&["add", name, &peer_urls_flag(settings), "--wait=false"])?;
        let members = self.members()?;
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
            for url in member.peer_urls {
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
        // With findings the command fails, but prints the same report.
        let (Ok(report) | Err(report)) = subprocess::rusd(&["status", "-w", "json"], self.0);
        let report: Value = serde_json::from_str(&report).unwrap_or_default();
        let members = || report["members"].as_array().into_iter().flatten();
        let default_quota =
            Value::from(Config::new(&Flags::default()).ok().and_then(|it| it.quota_bytes));
        [
            ("ETCD_RUSD_BACKUP_TO", "continuous_backup"),
            ("ETCD_RUSD_BACKUP_DIR", "is_backup_failing"),
            ("ETCD_QUOTA_BACKEND_BYTES", "quota_bytes"),
        ]
        .into_iter()
        .filter(|(_, field)| {
            members().any(|one| !one[field].is_null() && one[field] != default_quota)
        })
        .filter_map(|(variable, _)| settings.get(variable).is_none().then_some(variable))
        .collect()
    }

    fn members(&self) -> Result<Vec<ListedMember>, MembershipError> {
        join::list_members(self.0).map_err(MembershipError::Command)
    }

    fn run(&self, arguments: &[&str]) -> Result<(), MembershipError> {
        subprocess::rusd(arguments, self.0).map(drop).map_err(MembershipError::Command)
    }
}

fn peer_urls_flag(settings: &EnvFile) -> String {
    format!("--peer-urls={}", settings.get(PEER_URLS).unwrap_or_default())
}

fn is_at(member: &ListedMember, settings: &EnvFile) -> bool {
    let mut urls = settings.get(PEER_URLS).unwrap_or_default().split(',');
    urls.any(|url| member.peer_urls.contains(url.trim()))
}
