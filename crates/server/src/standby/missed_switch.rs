//! A voter that was down or cut off during a switch still finds its vote in its own records. A
//! leader would correct that, but the new voters may be lost by the time that it returns. It must
//! then be promoted with the other standbys, so it believes a peer whose membership is newer.

use crate::Server;

/// Whether this member is a standby only by a peer's word.
pub(super) fn is_known(server: &Server) -> bool {
    server.consensus.is_standby() && !server.state.is_standby(server.identity.member_id)
}

/// Whether a peer lists this member as a standby in a membership after the one at `index`.
pub(super) fn is_after(server: &Server, index: u64) -> bool {
    *server.members.presence().listed_as_standby_at().borrow() > index
}

/// Makes this member serve as a standby until it has applied that membership. It never returns.
pub(super) async fn watch(server: &Server) {
    let mut listed = server.members.presence().listed_as_standby_at();
    listed.mark_changed();
    // `server` keeps the sender alive.
    while listed.changed().await.is_ok() {
        server.consensus.role.update(|sources| sources.standby_at = *listed.borrow());
    }
}
