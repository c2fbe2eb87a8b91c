//! Version gate for log commands. During a rolling upgrade some members may not support every
//! command, and a member that meets an unknown command halts permanently.
//!
//! | member | how it is protected from an unknown command |
//! |---|---|
//! | has ever started | the command is not proposed until all members support its protocol |
//! | never started, or downgraded | its peers reject it once the command is applied |
//!
//! Peers decide which members to reject by `State::oldest_reader`.
//!
//! Value deltas are optional, and must not end the way back to an older release. A member publishes
//! their version only with storage format 3, which such a release cannot open anyway. They stop as
//! soon as any member lacks that version: see `background/delta_purging.rs`.

use crate::Error;
use rusd_network::Liveness;
use rusd_storage::apply::State;
use rusd_storage::command::{self, DELTAS_SINCE, MemberRecord, MemberRole, proposal::Command};
use rusd_storage::engine::Engine;
use std::sync::Arc;

/// The storage format with which a member accepts value deltas.
const DELTAS_SINCE_FORMAT: u32 = 3;

/// The protocol version that this member publishes in its record.
pub fn published_protocol(engine: &Engine) -> u32 {
    let (_, newest) = rusd_network::protocol();
    if engine.target_format() >= DELTAS_SINCE_FORMAT {
        newest
    } else {
        newest.min(DELTAS_SINCE - 1)
    }
}

/// Checks commands against the members' protocol versions.
pub struct VersionGate {
    /// The versions that members published at startup.
    pub state: Arc<State>,
    /// The live versions of reachable members.
    pub presence: Arc<Liveness>,
}

impl VersionGate {
    /// Whether every member accepts value deltas. For one that is down its last publish counts.
    pub fn allows_deltas(&self) -> bool {
        self.state.all_members(|member| self.accepts_deltas(member) == Some(true))
    }

    /// Whether a member is known not to accept value deltas.
    pub fn forbids_deltas(&self) -> bool {
        !self.state.all_members(|member| self.accepts_deltas(member) != Some(false))
    }

    /// `None` for a new member of which that is not known yet.
    fn accepts_deltas(&self, member: &MemberRecord) -> Option<bool> {
        if self.presence.seen(member.id).is_some_and(|seen| seen.protocol < DELTAS_SINCE) {
            return Some(false);
        }
        // No older release can join as a standby.
        if member.role() == MemberRole::Standby && member.protocol_version == 0 {
            return Some(true);
        }
        (member.protocol_version != 0).then_some(member.protocol_version >= DELTAS_SINCE)
    }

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
