//! Version gate for log commands. During a rolling upgrade some members may not support every
//! command, and a member that meets an unknown command halts permanently.
//!
//! | member | how it is protected from an unknown command |
//! |---|---|
//! | has ever started | the command is not proposed until all members support its protocol |
//! | never started, or downgraded | its peers reject it once the command is applied |
//!
//! Peers decide which members to reject by `State::oldest_reader`.

use crate::server::Error;
use rusd_network::Liveness;
use rusd_storage::apply::State;
use rusd_storage::command::{self, MemberRecord, proposal::Command};
use std::sync::Arc;

/// Checks commands against the members' protocol versions.
pub struct VersionGate {
    /// The versions that members published at startup.
    pub state: Arc<State>,
    /// The live versions of reachable members.
    pub presence: Arc<Liveness>,
}

impl VersionGate {
    /// Returns a member whose release does not support the command, if any.
    pub fn unsupporting_member(&self, command: &Command) -> Option<MemberRecord> {
        let since = command::since(command);
        if since == command::FIRST_PROTOCOL {
            return None;
        }
        let protocol_of = |member: &MemberRecord| {
            self.presence.seen(member.id).map_or(member.protocol_version, |seen| seen.protocol)
        };
        self.state.members().into_iter().find(|member| (1..since).contains(&protocol_of(member)))
    }

    /// Checks that all members support a command.
    ///
    /// # Errors
    /// A member runs an older release.
    pub fn check(&self, command: &Command) -> Result<(), Error> {
        match self.unsupporting_member(command) {
            Some(old) => {
                let member = format!("{:x}", old.id);
                tracing::warn!(
                    member,
                    name = old.name,
                    "command not supported: this member runs an older release; upgrade it first"
                );
                Err(Error::NotCapable)
            }
            None => Ok(()),
        }
    }
}
