//! How a member's record encodes its role. No other code reads those flags.

use super::MemberRecord;
pub use rusd_role::MemberRole;

impl MemberRecord {
    /// The member's role. No record says that it is a canary: it shows a learner.
    pub fn role(&self) -> MemberRole {
        MemberRole::from_flags(self.is_learner, self.pending_voter, self.is_standby)
    }

    /// Changes the member's role.
    pub fn set_role(&mut self, role: MemberRole) {
        (self.is_learner, self.pending_voter, self.is_standby) = match role {
            MemberRole::Voter => (false, false, false),
            MemberRole::PendingVoter => (true, true, false),
            MemberRole::Learner | MemberRole::Canary => (true, false, false),
            MemberRole::Standby => (true, false, true),
        };
    }

    /// This record with another role.
    #[must_use]
    pub fn with_role(mut self, role: MemberRole) -> Self {
        self.set_role(role);
        self
    }
}
