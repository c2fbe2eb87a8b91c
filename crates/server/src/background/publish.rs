//! Publishes the member's attributes (name, client URLs, data directory id) through the Raft log;
//! it serves clients only afterwards. The leader also publishes the names of initial members that
//! have not started yet.

use crate::requests::principal::Principal;
use crate::requests::version_gate::published_protocol;
use crate::{Error, Server};
use rusd_identity::InitialMember;
use rusd_storage::Rejection;
use rusd_storage::command::{self, proposal};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Delay between attempts. Each attempt itself waits for a leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time that initial members get to publish their own names.
const NAME_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// A permanent failure to publish.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// The cluster knows this member with a different data directory.
    #[error("the cluster knows this member with another data dir")]
    Wiped,
    /// The member is unknown to the cluster, or was removed.
    #[error("the cluster rejects this member: {0}")]
    Refused(Rejection),
    /// This member is stopping.
    #[error("server stopped")]
    Stopped,
}

/// Proposes this member's record until it is applied locally.
pub async fn publish(server: &Server, cancel: &CancellationToken) -> Result<(), PublishError> {
    let record = command::PublishMember {
        id: server.identity.member_id,
        name: server.config.name.clone(),
        client_urls: server.config.advertise_client_urls.clone(),
        data_dir_id: server.identity.data_dir_id,
        protocol_version: published_protocol(&server.engine),
    };
    loop {
        let principal = Principal::member();
        let proposal = server
            .propose
            .submit_idempotent(proposal::Command::PublishMember(record.clone()), &principal);
        match cancel.run_until_cancelled(proposal).await {
            Some(Ok(_)) => return Ok(()),
            Some(Err(Error::Rejected(Rejection::OtherDataDir))) => return Err(PublishError::Wiped),
            Some(Err(Error::Rejected(rejection))) => return Err(PublishError::Refused(rejection)),
            None | Some(Err(Error::Stopped)) => return Err(PublishError::Stopped),
            Some(Err(error)) => {
                tracing::warn!(%error, "failed to publish local member to cluster through raft")
            }
        }
        if cancel.run_until_cancelled(tokio::time::sleep(RETRY_DELAY)).await.is_none() {
            return Err(PublishError::Stopped);
        }
    }
}

/// Publishes the names of initial members that have not done so within the grace period. etcd lists
/// every name in `--initial-cluster`, even of members that never started. The first log entry,
/// identical on all initial members, cannot carry names: it holds only the inputs of the cluster
/// id.
pub async fn publish_initial_names(server: &Server, initial_members: &[InitialMember]) {
    tokio::time::sleep(NAME_GRACE_PERIOD).await;
    loop {
        server.consensus.wait_until_leader().await;
        let members = server.state.members();
        if members.is_empty() {
            // The first entry isn't applied yet.
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        let nameless = |initial: &&InitialMember| {
            members.iter().any(|member| member.id == initial.id && member.name.is_empty())
        };
        let Some(initial) = initial_members.iter().find(nameless) else { return };
        // This record has no data directory id, so it is rejected if the member publishes first.
        let record = command::PublishMember {
            id: initial.id,
            name: initial.name.clone(),
            ..command::PublishMember::default()
        };
        if let Err(error) = server
            .propose
            .submit(proposal::Command::PublishMember(record), &Principal::member())
            .await
        {
            tracing::debug!(%error, "failed to publish an initial member's name");
            tokio::time::sleep(NAME_GRACE_PERIOD).await;
        }
    }
}
