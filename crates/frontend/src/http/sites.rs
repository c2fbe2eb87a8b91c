//! Serves `/rusd/sites`: the response of `Sites.Describe`, without a login.
//!
//! A voter without a quorum can log nobody in, and one that has restarted serves no gRPC at all.
//! Yet that is when `rusd status` must compare its log with the others'. Names and URLs are shown
//! only then, because otherwise the member list needs a login.

use super::only_get;
use axum::Router;
use axum::extract::State;
use axum::routing::get;
use prost::Message;
use rusd_api::sites::{DescribeResponse, LogEnd, SiteMember};
use rusd_config::Config;
use rusd_health::SITES_PATH;
use rusd_server::Server;
use rusd_server::standby::promotion::describe;
use std::sync::Arc;

/// Serves the page of a member that serves clients.
pub fn router(server: Arc<Server>) -> Router {
    let serve = async |State(server): State<Arc<Server>>| {
        let mut described = describe(&server);
        if described.leader_id != 0 {
            described.members.clear();
        }
        described.encode_to_vec()
    };
    Router::new()
        .route(SITES_PATH, get(serve))
        .with_state(server)
        .layer(axum::middleware::from_fn(only_get))
}

/// The page of a starting member. The cluster may not have its name yet, so that is from the flags.
/// Until its store is open, it knows only whether it `was_empty` at its start.
pub(super) fn while_starting(config: &Config, server: Option<&Server>, was_empty: bool) -> Vec<u8> {
    let unopened = || DescribeResponse {
        log_end: was_empty.then(LogEnd::default),
        ..DescribeResponse::default()
    };
    let mut described = server.map_or_else(unopened, describe);
    let (id, name) = (described.member_id, config.name.clone());
    match described.members.iter_mut().find(|member| member.id == id) {
        Some(own) => own.name = name,
        None => {
            let peer_urls = config.advertise_peer_urls.clone();
            described.members = vec![SiteMember { id, name, peer_urls, ..SiteMember::default() }];
        }
    }
    described.encode_to_vec()
}
