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

/// Makes this member serve as a standby until it has applied that membership, or until a promotion
/// begins another incarnation. It never returns.
pub(super) async fn watch(server: &Server) {
    let liveness = server.members.presence();
    let (mut listed, mut members) =
        (liveness.listed_as_standby_at(), server.state.members_changed());
    let mut incarnation = server.state.incarnation();
    loop {
        if std::mem::replace(&mut incarnation, server.state.incarnation()) != incarnation {
            liveness.forget_listing();
        }
        let standby_at = *listed.borrow_and_update();
        server.consensus.role.update(|sources| sources.standby_at = standby_at);
        // `server` keeps the senders alive.
        let _ = tokio::select! {
            changed = listed.changed() => changed,
            changed = members.changed() => changed,
        };
    }
}
