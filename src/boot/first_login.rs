//! Enables authentication in a new cluster, before any member opens its client ports.
//!
//! Every member does this at its start, and each step may be repeated. So it does not matter which
//! of them is first, or fails in between. A cluster that is in use is left alone, because its
//! clients may have no password.

use rusd_frontend::grpc::Api;
use rusd_server::requests::principal::Principal;
use rusd_server::{Error, Server};
use rusd_storage::auth::ROOT;
use rusd_storage::command::{self, proposal::Command};
use rusd_storage::engine::sync_directory;
use rusd_storage::markers::AGREED_SNAPSHOT;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Whether authentication is off in a cluster that has never had a key, or that its pods have just
/// restored.
pub fn is_due(server: &Server) -> bool {
    server.config.root_login.is_some()
        && !server.state.auth().is_enabled()
        && (server.state.store().revision() <= 1
            || server.config.data_dir.join(AGREED_SNAPSHOT).exists())
}

/// Returns once clients may be served. The member must have caught up.
pub async fn set_up(api: &Api) {
    let config = &api.server.config;
    if let Some(login) = &config.root_login {
        enable_if_due(api, &login.password).await;
    }
    let marker = config.data_dir.join(AGREED_SNAPSHOT);
    // Once clients write, this pod must not tell others to restore that snapshot.
    while marker.exists()
        && let Err(error) =
            std::fs::remove_file(&marker).and_then(|()| sync_directory(&config.data_dir))
    {
        tracing::warn!(%error, "failed to remove {AGREED_SNAPSHOT}");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn enable_if_due(api: &Api, password: &str) {
    let server = &api.server;
    while is_due(server) {
        if let Err(error) = take_step(api, password).await {
            // A rejection means that another member was faster.
            if !matches!(error, Error::Rejected(_)) {
                tracing::warn!(%error, "failed to enable authentication; no client is served yet");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    if !server.state.auth().is_enabled() {
        tracing::warn!(
            "ETCD_ROOT_PASSWORD is set, but this cluster is in use without authentication, and \
             stays open to anyone. To close it, run `etcdctl user add root` and `etcdctl auth enable`"
        );
    }
}

async fn take_step(api: &Api, password: &str) -> Result<(), Error> {
    let auth = api.server.state.auth();
    let command = match auth.user(ROOT).map(|user| user.roles().iter().any(|role| role == ROOT)) {
        None => Command::UserAdd(command::UserAdd {
            name: ROOT.into(),
            password_hash: api.access.passwords.hash(password.into()).await?.into(),
            no_password: false,
        }),
        Some(false) => {
            Command::UserGrantRole(command::UserGrantRole { user: ROOT.into(), role: ROOT.into() })
        }
        Some(true) => Command::AuthEnable(command::AuthEnable {}),
    };
    api.server.propose.submit(command, &Principal::member()).await.map(drop)
}
