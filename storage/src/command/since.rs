//! Version gating: the peer protocol version that introduced each command.
//!
//! A member stops at an unknown command, because skipping it would make its state diverge. So a
//! command is proposed only once all members support its version, and once it is in the log, older
//! members are rejected (`State::oldest_reader`).

use super::proposal::Command;

/// The protocol of the first release.
pub const FIRST_PROTOCOL: u32 = 1;
/// The version that introduced [`super::SetDowngrade`].
pub const DOWNGRADES_SINCE: u32 = 2;
/// The version that introduced [`super::LeaseExpire`].
pub const LEASE_GRANTS_SINCE: u32 = 3;
/// The version that introduced [`Command::RoleAddPermission`].
pub const GRANTS_SINCE: u32 = 3;
/// The version that introduced [`super::ChangeLimits`].
pub const LIMITS_SINCE: u32 = 4;

/// The oldest peer protocol whose members can read a command.
pub fn since(command: &Command) -> u32 {
    match command {
        Command::SetDowngrade(_) => DOWNGRADES_SINCE,
        Command::LeaseExpire(_) => LEASE_GRANTS_SINCE,
        Command::RoleAddPermission(_) => GRANTS_SINCE,
        Command::ChangeLimits(_) => LIMITS_SINCE,
        _ => FIRST_PROTOCOL,
    }
}
