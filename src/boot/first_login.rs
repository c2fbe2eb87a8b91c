//! Enables authentication if the member was given root's password, before it opens its client
//! ports.
//!
//! Every member does this at its start, and each step may be repeated. So it does not matter which
//! of them is first, or fails in between. A cluster that is in use is closed too, as by Bitnami's
//! image: an operator who asks for a password must not be left with an open cluster.

use rusd_frontend::grpc::Api;
use rusd_server::requests::principal::Principal;
use rusd_server::{Error, Server};
use rusd_storage::auth::ROOT;
use rusd_storage::command::{self, proposal::Command};
use rusd_storage::engine::sync_directory;
use rusd_storage::markers::AGREED_SNAPSHOT;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Whether authentication is asked for, and off.
pub fn is_due(server: &Server) -> bool {
    server.config.root_login.is_some() && !server.state.auth().is_enabled()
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
    if is_due(server) {
        tracing::info!("enabling authentication, because root's password is set");
    }
    while is_due(server) {
        if let Err(error) = take_step(api, password).await {
            // A rejection means that another member was faster.
            if !matches!(error, Error::Rejected(_)) {
                tracing::warn!(%error, "failed to enable authentication; no client is served yet");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

async fn take_step(api: &Api, password: &str) -> Result<(), Error> {
    let (auth, passwords) = (api.server.state.auth(), &api.access.passwords);
    let command = match auth.user(ROOT) {
        None => Command::UserAdd(command::UserAdd {
            name: ROOT.into(),
            password_hash: passwords.hash(password.into()).await?.into(),
            no_password: false,
        }),
        Some(user) if !user.roles().iter().any(|role| role == ROOT) => {
            Command::UserGrantRole(command::UserGrantRole { user: ROOT.into(), role: ROOT.into() })
        }
        // It may have been added without a password, and then cannot be given one.
        Some(user) if user.password_hash().is_empty() => {
            Command::UserDelete(command::UserDelete { name: ROOT.into() })
        }
        // With an earlier password, the chart's hooks would be locked out.
        Some(user) if !passwords.verify(ROOT, user.password_hash(), password.into()).await? => {
            Command::UserChangePassword(command::UserChangePassword {
                name: ROOT.into(),
                password_hash: passwords.hash(password.into()).await?.into(),
            })
        }
        Some(_) => Command::AuthEnable(command::AuthEnable {}),
    };
    // This member may lag. An anonymous command is rejected if authentication is on by now, so it
    // cannot replace the password that someone else has chosen.
    api.server.propose.submit(command, &Principal::anonymous()).await.map(drop)
}
