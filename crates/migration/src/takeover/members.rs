//! Translates membership changes. etcd also logs those that it rejects at apply. The state machine
//! has the same checks, except for the limit on learners, which is a flag of each etcd member.

use super::prior::PriorState;
use crate::takeover::requests::RequestError;
use rusd_etcdfiles::wal::{ConfChange, ConfChangeKind};
use rusd_snapshot::contents::MemberJson;
use rusd_storage::command::change_member::Change;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{ChangeMember, MemberRecord, PublishMember};

pub struct MemberRules {
    canary: Option<u64>,
    /// Members that etcd is known to have accepted.
    known: Vec<u64>,
    max_learners: usize,
    /// The last learner that was over the limit.
    refused: Option<MemberRecord>,
}

impl MemberRules {
    pub fn new(canary: Option<u64>, known: Vec<u64>, max_learners: usize) -> Self {
        Self { canary, known, max_learners, refused: None }
    }

    /// `None` if there is no room for a learner.
    pub fn change(
        &mut self,
        state: &impl PriorState,
        change: &ConfChange,
    ) -> Result<Option<Command>, RequestError> {
        let kind = ConfChangeKind::try_from(change.kind).map_err(|_| RequestError::Undecodable)?;
        if kind == ConfChangeKind::RemoveNode {
            return Ok(Some(command(Change::Remove(change.member))));
        }
        let mut json: serde_json::Map<_, _> =
            serde_json::from_slice(&change.context).map_err(|_| RequestError::Undecodable)?;
        if json.get("isPromote") == Some(&true.into()) {
            return Ok(Some(command(Change::Promote(change.member))));
        }
        // Go writes an empty list as null.
        json.retain(|_, value| !value.is_null());
        let member: MemberJson =
            serde_json::from_value(json.into()).map_err(|_| RequestError::Undecodable)?;
        let record = MemberRecord { id: change.member, ..member.into() };
        if kind == ConfChangeKind::UpdateNode {
            return Ok(Some(command(Change::Update(record))));
        }
        if !record.role().has_vote() && !self.has_room_for(state, record.id) {
            let learner = format!("{:x}", record.id);
            tracing::info!(learner, "too many learners; --max-learners must be the same as etcd's");
            self.refused = Some(record);
            return Ok(None);
        }
        Ok(Some(command(Change::Add(record))))
    }

    fn has_room_for(&self, state: &impl PriorState, learner: u64) -> bool {
        let mut has_joined = self.canary.is_none();
        let mut learners = 0;
        state.all_members(|member| {
            has_joined |= Some(member.id) == self.canary;
            learners += usize::from(!member.role().has_vote());
            true
        });
        // The limit may have been raised for the canary, and 3.5 has no flag.
        let limit =
            if has_joined && state.version() >= Some((3, 6)) { self.max_learners } else { 1 };
        Some(learner) == self.canary || self.known.contains(&learner) || learners < limit
    }

    /// A refused learner that publishes its name proves that etcd has a higher limit.
    pub fn publish(&mut self, publish: PublishMember) -> Command {
        let Some(record) = self.refused.take_if(|record| record.id == publish.id) else {
            return Command::PublishMember(publish);
        };
        let PublishMember { name, client_urls, .. } = publish;
        command(Change::Add(MemberRecord { name, client_urls, ..record }))
    }
}

fn command(change: Change) -> Command {
    Command::ChangeMember(ChangeMember { change: Some(change) })
}
