//! Each member's name has another member's address before its own. All must still find each other,
//! also with TLS, where the wrong one shows as a failed handshake.

use super::{Actor, Phase};
use crate::names::{self, NameFault};

pub const ACTOR: Actor = Actor {
    name: "addresses",
    phase: Phase::Afterwards,
    share: 0.3,
    prepare: |world| world.has_names && world.members > 1,
    run: |cluster| Box::pin(names::episode_of(cluster, NameFault::ExtraAddress)),
};
