//! The translator of etcd's log, for the canary and the takeover.
//!
//! An entry becomes the command that has the same effect as on an etcd follower. The result depends
//! only on the entry and the state before it, so it is the same on all members.

use super::members::MemberRules;
use super::prior::PriorState;
use super::requests::{self, Header, RequestError};
use bytes::Bytes;
use prost::Message;
use rusd_api::etcdserverpb as etcd;
use rusd_config::Config;
use rusd_etcdfiles::wal::{ConfChange, EntryKind};
use rusd_storage::auth::GrantPlan;
use rusd_storage::command::operation::Operation;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{self, Proposal};

/// Field numbers of the requests that need the state.
pub(super) const AUTHENTICATE: u32 = 1012;
pub(super) const USER_ADD: u32 = 1100;
const CHANGE_PASSWORD: u32 = 1103;
pub(super) const ROLE_ADD: u32 = 1200;

/// A login whose password the proposer has checked.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Login {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub token: String,
}

/// Translates entries, in the order of the log.
pub struct Interpreter {
    canary: Option<u64>,
    ttl_min_secs: i64,
    members: MemberRules,
}

impl Interpreter {
    /// For a canary. `known` are the members that etcd listed when it joined.
    pub fn new(config: &Config, member_id: u64, known: Vec<u64>) -> Self {
        let canary = Some(member_id);
        let members = MemberRules::new(canary, known, config.max_learners);
        Self { canary, ttl_min_secs: config.lease_ttl_min_secs(), members }
    }

    /// For a member that has the flags of the etcd that it replaces.
    pub(super) fn for_takeover(ttl_min_secs: i64) -> Self {
        Self { canary: None, ttl_min_secs, members: MemberRules::new(None, Vec::new(), 1) }
    }

    /// `None` for a no-op.
    pub(super) fn translate_entry(
        &mut self,
        state: &impl PriorState,
        kind: i32,
        data: Bytes,
    ) -> Result<Option<Proposal>, RequestError> {
        if kind == EntryKind::ConfChange as i32 {
            let command = self.members.change(state, &ConfChange::decode(data)?)?;
            return Ok(command.map(|command| Header::default().propose(command)));
        }
        if kind != EntryKind::Normal as i32 {
            return Err(RequestError::Unknown(kind.unsigned_abs()));
        }
        if data.is_empty() {
            // A leader's first entry.
            return Ok(None);
        }
        let (mut header, number, data) = requests::split(data)?;
        if number == AUTHENTICATE {
            let Login { name, token } = Login::decode(data)?;
            // etcd issues the token at any auth revision.
            header.auth_revision = state.auth().revision();
            let login = command::Authenticate { name, token };
            return Ok(Some(header.propose(Command::Authenticate(login))));
        }
        let command = match requests::request(number, data.clone(), self.ttl_min_secs) {
            Err(RequestError::V2Api(_)) => {
                tracing::warn!("ignoring a write through etcd's v2 API, which rusd does not serve");
                None
            }
            Err(RequestError::PlainPassword) => with_plain_password(&header, number, data)?,
            Err(RequestError::Undecodable) if is_rejected_auth(state, &header, number) => None,
            other => other?,
        };
        Ok(command.map(|command| header.propose(self.adapt(state, command))))
    }

    /// Covers the differences between etcd's apply and rusd's.
    fn adapt(&mut self, state: &impl PriorState, command: Command) -> Command {
        match command {
            Command::Txn(mut txn) if self.drops_reads(state) => {
                for branch in [&mut txn.success, &mut txn.failure] {
                    branch.retain(|one| !matches!(one.operation, Some(Operation::Range(_))));
                }
                Command::Txn(txn)
            }
            Command::RoleGrantPermission(grant)
                if state.auth().plan_grant(&grant) == GrantPlan::Add =>
            {
                Command::RoleAddPermission(grant)
            }
            Command::PublishMember(publish) => self.members.publish(publish),
            other => other,
        }
    }

    /// Before 3.7, all members but the proposer drop the outermost reads of a txn, which then
    /// cannot fail it. A single etcd is always the proposer.
    fn drops_reads(&self, state: &impl PriorState) -> bool {
        let mut etcd_members = 0;
        let is_single = state.all_members(|member| {
            etcd_members += usize::from(Some(member.id) != self.canary && member.role().has_vote());
            etcd_members < 2
        });
        !is_single && state.version() < Some((3, 7))
    }
}

/// Whether an undecodable request is an auth change that etcd rejects at apply. It logs invalid
/// password hashes, and before 3.7 names that are not UTF-8. Those can only be added, by root.
fn is_rejected_auth(state: &impl PriorState, header: &Header, number: u32) -> bool {
    match number {
        USER_ADD | ROLE_ADD => state.auth().must_be_root(&header.user).is_err(),
        _ => (USER_ADD..1300).contains(&number),
    }
}

/// Hashes a password that etcd 3.4 has logged, as each member does. The salt is the request's
/// unique ID, so that all store the same hash.
fn with_plain_password(
    header: &Header,
    number: u32,
    data: Bytes,
) -> Result<Option<Command>, RequestError> {
    /// etcd's default.
    const BCRYPT_COST: u32 = 10;
    let hash = |password: String| {
        let hashed =
            bcrypt::hash_with_salt(password, BCRYPT_COST, u128::from(header.id).to_be_bytes());
        hashed.map(|hash| Bytes::from(hash.to_string())).map_err(|_| RequestError::Undecodable)
    };
    Ok(Some(if number == CHANGE_PASSWORD {
        let etcd::AuthUserChangePasswordRequest { name, password, .. } = Message::decode(data)?;
        let password_hash = hash(password)?;
        Command::UserChangePassword(command::UserChangePassword { name, password_hash })
    } else {
        let etcd::AuthUserAddRequest { name, password, .. } = Message::decode(data)?;
        let password_hash = hash(password)?;
        Command::UserAdd(command::UserAdd { name, password_hash, no_password: false })
    }))
}
