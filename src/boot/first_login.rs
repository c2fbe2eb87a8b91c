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
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Whether authentication is off, and no key was written since the bootstrap or the restore.
pub fn is_due(server: &Server) -> bool {
    let store = server.state.store();
    let is_restored =
        server.state.origin().is_restored() && store.revision() == store.compact_revision();
    server.config.root_login.is_some()
        && !server.state.auth().is_enabled()
        && (store.revision() <= 1 || is_restored)
}

/// Returns once clients may be served. The member must have caught up.
pub async fn set_up(api: &Api) {
    let server = &api.server;
    let Some(login) = &server.config.root_login else { return };
    while is_due(server) {
        if let Err(error) = take_step(api, &login.password).await {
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
