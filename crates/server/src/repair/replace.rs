//! Replaces a member whose log or vote is damaged by an empty one with a new id. To the cluster
//! this is an ordinary removal and addition.
//!
//! | step | after a crash |
//! |---|---|
//! | the leader agrees, and changes nothing | it is asked again |
//! | the member records the new id | it continues, even if the store opens |
//! | the leader removes the old id, and adds the new one | the request is repeated |
//! | the member prepares `member.rejoin` | the same |
//! | `member` becomes `member.damaged`, and `member.rejoin` `member` | [`finish_replacement`] |

use super::obstacle::Obstacle;
use super::startup::has_not_joined;
use super::survey::Survey;
use super::{Attempts, StartupRepair, initial_member, is_damaged};
use crate::Server;
use crate::requests::principal::Principal;
use rand::Rng;
use rusd_config::Config;
use rusd_identity::StoredIdentity;
use rusd_identity::bootstrap::member_dir;
use rusd_identity::repair_record::Replacement;
use rusd_network::membership::{Voters, is_voter};
use rusd_network::{CallError, Client, TrafficClass, pb};
use rusd_storage::StorageError;
use rusd_storage::command::change_member::Change;
use rusd_storage::command::{MemberRecord, MemberRole};
use rusd_storage::engine::{lock, write_durably};
use rusd_storage::layout::{self, Aside};
use rusd_storage::markers;
use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use tonic::{Code, Status};

fn failed(path: &Path, detail: impl Display) -> StorageError {
    StorageError::Io { action: "replace", path: path.into(), detail: detail.to_string() }
}

/// Completes a replacement that stopped between its two renames. Must be called before the data dir
/// is taken for an empty one.
///
/// # Errors
/// An I/O error.
pub fn finish_replacement(config: &Config) -> Result<(), StorageError> {
    let member = member_dir(config);
    let successor = config.data_dir.join(layout::SUCCESSOR);
    if !rusd_identity::exists(&successor) || member.exists() {
        return Ok(());
    }
    Ok(layout::rename_durably(&successor, &member)?)
}

impl StartupRepair<'_> {
    /// Waits until the cluster has replaced this member, and returns its new identity.
    pub(super) async fn replace(&mut self) -> Result<StoredIdentity, StorageError> {
        let _alone = lock(&self.directory)?;
        let device = self.config.data_dir.metadata().map(|parent| parent.dev()).ok();
        let own = self.directory.symlink_metadata();
        if !own.is_ok_and(|own| own.is_dir() && Some(own.dev()) == device) {
            return Err(failed(&self.directory, "a mount point or link cannot be moved aside"));
        }
        let replacement = match self.record.replacement.clone() {
            Some(agreed) => agreed,
            None => self.agree().await?,
        };
        let id = replacement.member.id;
        let request = pb::ReplaceRequest {
            new_id: id,
            peer_urls: replacement.member.peer_urls,
            is_learner: replacement.is_learner,
            is_standby: replacement.is_learner && self.directory.join(markers::STANDBY).exists(),
            incarnation: replacement.incarnation,
        };
        let members = self.ask_leader(request).await?.members.into_iter().map(initial_member);
        let stored =
            StoredIdentity::of_running_cluster(id, self.stored.cluster_id, members.collect());
        let successor = self.config.data_dir.join(layout::SUCCESSOR);
        layout::remove_tree(&successor)?;
        rusd_identity::create(&successor, &stored).map_err(|error| failed(&successor, error))?;
        let note = rusd_identity::drop_in::note_of(self.config);
        rusd_identity::drop_in::set_note(&successor, note.as_deref())
            .map_err(|error| failed(&successor, error))?;
        self.record.of_successor().save(&successor)?;
        layout::give_to_owner(&successor)?;
        let aside = layout::move_aside(&self.config.data_dir, Aside::Damaged)?;
        finish_replacement(self.config)?;
        tracing::warn!(
            local_member_id = format!("{id:x}"),
            old_data = %aside.display(),
            "rejoining the cluster under a new ID"
        );
        Ok(stored)
    }

    async fn agree(&mut self) -> Result<Replacement, StorageError> {
        let response = self.ask_leader(pb::ReplaceRequest::default()).await?;
        let old = response.members.into_iter().find(|member| member.id == self.stored.member_id);
        let old = old.ok_or_else(|| failed(&self.directory, "the leader does not list it"))?;
        // Older releases read the record, which has no field for this role. So the file that
        // otherwise holds a standby's lag also says that the replaced member was a standby.
        if old.role() == MemberRole::Standby {
            write_durably(&self.directory.join(markers::STANDBY), "")?;
        }
        let replacement = Replacement {
            is_learner: !is_voter(&old),
            member: initial_member(MemberRecord { id: rand::rng().next_u64().max(1), ..old }),
            incarnation: response.incarnation,
        };
        self.record.replacement = Some(replacement.clone());
        self.record.save(&self.directory).map(|()| replacement)
    }

    /// Repeats a request until a leader grants it.
    async fn ask_leader(
        &self,
        request: pb::ReplaceRequest,
    ) -> Result<pb::ReplaceResponse, StorageError> {
        let mut attempts = Attempts::default();
        let timeout = Some(self.config.request_timeout() * 3);
        let send = |mut client: Client, request| async move { client.replace(request).await };
        loop {
            let peers = self.find_peers().await;
            let mut reason = "no leader responds. Start the other members".to_owned();
            let mut refusals = 0;
            for peer in &peers {
                let class = TrafficClass::Forward;
                match self.links.call(*peer, class, timeout, request.clone(), send).await {
                    Ok(response) => {
                        (self.waiting)(None);
                        return Ok(response);
                    }
                    Err(CallError::Failed(status)) if has_not_joined(&status) => refusals += 1,
                    Err(CallError::Failed(status)) if status.code() == Code::Unimplemented => {
                        reason = "the leader may run an older release".into();
                    }
                    Err(CallError::Failed(status)) if status.code() != Code::Unavailable => {
                        reason = status.message().into();
                    }
                    Err(_) => {}
                }
            }
            if self.is_removed(&peers) {
                return Err(failed(&self.directory, "an operator has removed this member"));
            }
            if refusals * 2 > peers.len() && attempts.has_waited() {
                return Err(failed(&self.directory, Obstacle::NotJoined));
            }
            if self.record.must_rejoin && self.record.replacement.is_none() {
                reason += ". If the log is intact, `rusd rejoin --cancel` keeps the ID";
            }
            (self.waiting)(Some(format!("waiting to rejoin under a new ID: {reason}")));
            tokio::time::sleep(attempts.next_delay(Obstacle::Failure)).await;
        }
    }
}

/// The leader's side. `old` is a member that has proven its data dir, or one that was removed.
pub(crate) async fn serve_replace(
    server: &Server,
    old: u64,
    request: pb::ReplaceRequest,
) -> Result<pb::ReplaceResponse, Status> {
    let _one_at_a_time = server.members.replacing.lock().await;
    if !server.consensus.is_leader() {
        return Err(Status::unavailable("not the leader"));
    }
    server.read.linearizable().await?;
    let incarnation = server.state.incarnation();
    let is_trial = request.new_id == 0;
    if !is_trial && request.incarnation != incarnation {
        return Err(Status::failed_precondition("the cluster has begun another history"));
    }
    let refused = |error| Status::failed_precondition(Status::from(error).message());
    if !server.state.is_removed(old) {
        let members = server.state.members();
        let asked = members.iter().filter(|it| it.role().is_listed_as_voter() || it.id == old);
        let asked = asked.map(|it| it.id).filter(|id| *id != server.identity.member_id);
        let survey = Survey::take(server.consensus.links(), &Vec::from_iter(asked), 0).await;
        if survey.response(old).is_some() {
            return Err(Status::failed_precondition("that member is still running"));
        }
        let is_healthy = |id| {
            survey.response(id).is_some_and(|it| !it.is_damaged)
                || (id == server.identity.member_id && !is_damaged(server))
        };
        if !(Voters { members: &members, connected: &is_healthy, linked: &is_healthy })
            .may_replace(old)
        {
            return Err(Status::failed_precondition(
                "it takes a healthy majority without this member, and no other that is joining",
            ));
        }
        if !is_trial {
            server.members.remove(old).await.map_err(refused)?;
        }
    }
    if !is_trial && server.state.all_members(|member| member.id != request.new_id) {
        let pb::ReplaceRequest { new_id, peer_urls, is_learner, is_standby, .. } = request;
        let peer_urls = crate::members::parse(&peer_urls)?;
        let actor = Principal::member();
        let role = MemberRole::from_flags(true, !is_learner, is_standby);
        let record =
            MemberRecord { id: new_id, peer_urls, ..MemberRecord::default() }.with_role(role);
        server.members.change(Change::Add(record), &actor).await.map_err(refused)?;
    }
    Ok(pb::ReplaceResponse { members: server.state.members(), incarnation })
}
