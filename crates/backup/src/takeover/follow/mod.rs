//! Follows the log of a running etcd cluster, for a canary.
//!
//! The canary's log holds etcd's bytes. A committed entry is translated into the command that has
//! the same effect on the current state as on an etcd follower's. So there is no command for
//! canaries only, and an entry that is never committed is never decoded.

#[cfg(test)]
mod fuzz;
mod members;
mod snapshot;

pub use super::requests::RequestError;
pub use crate::import::position;
pub use snapshot::{SnapshotError, empty_state, import_snapshot};

use super::requests::{self, Header};
use super::rules;
use bytes::Bytes;
use members::MemberRules;
use prost::Message;
use rusd_api::etcdserverpb as etcd;
use rusd_config::Config;
use rusd_config::names::major_minor;
use rusd_etcdfiles::wal::{ConfChange, Entry, EntryKind};
use rusd_storage::apply::{AuthPrecheck, State};
use rusd_storage::auth::GrantPlan;
use rusd_storage::command::operation::Operation;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{self, AlarmType, Proposal};
use rusd_storage::raft::types;

/// Field numbers of the requests that a takeover treats differently.
const AUTHENTICATE: u32 = 1012;
const USER_ADD: u32 = 1100;
const CHANGE_PASSWORD: u32 = 1103;
const ROLE_ADD: u32 = 1200;

/// An entry in a canary's log. No proposal has these fields, so other members refuse it.
#[derive(Clone, PartialEq, Message)]
struct Logged {
    #[prost(int32, tag = "1000")]
    kind: i32,
    #[prost(bytes = "bytes", tag = "1001")]
    data: Bytes,
}

/// A login whose password the proposer has checked.
#[derive(Clone, PartialEq, Message)]
struct Login {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    token: String,
}

/// Wraps an entry for the canary's log; `None` if it is blank.
pub fn logged(entry: &Entry) -> Option<types::Command> {
    let bytes = Logged { kind: entry.kind, data: entry.data.clone() }.encode_to_vec();
    (!bytes.is_empty()).then(|| types::Command::logged(bytes.into()))
}

/// Translates committed entries.
pub struct Interpreter {
    member_id: u64,
    ttl_min_secs: i64,
    members: MemberRules,
}

impl Interpreter {
    /// `known` are the members that etcd listed when the canary joined.
    pub fn new(config: &Config, member_id: u64, known: Vec<u64>) -> Self {
        Self {
            member_id,
            ttl_min_secs: config.lease_ttl_min_secs(),
            members: MemberRules::new(member_id, known, config.max_learners),
        }
    }

    /// Translates what [`logged`] made, given the state before it; `None` for a no-op.
    ///
    /// # Errors
    /// The effect of the entry is unknown, or rusd cannot represent it.
    pub fn translate(
        &mut self,
        state: &State,
        logged: Bytes,
    ) -> Result<Option<Proposal>, RequestError> {
        let Logged { kind, data } = Logged::decode(logged)?;
        if kind == EntryKind::ConfChange as i32 {
            let command = self.members.change(state, &ConfChange::decode(data)?)?;
            return Ok(command.map(|command| Header::default().propose(command)));
        }
        if kind != EntryKind::Normal as i32 {
            return Err(RequestError::Unknown(kind.unsigned_abs()));
        }
        let (mut header, number, data) = requests::split(data)?;
        if number == AUTHENTICATE {
            let Login { name, token } = Login::decode(data)?;
            // etcd issues the token at any auth revision.
            header.auth_revision = state.auth_revision();
            let login = command::Authenticate { name, token };
            return Ok(Some(header.propose(Command::Authenticate(login))));
        }
        let command = match requests::request(number, data.clone(), self.ttl_min_secs) {
            Err(RequestError::V2Api(_)) => {
                tracing::warn!("ignoring a write through etcd's v2 API, which rusd does not serve");
                None
            }
            Err(RequestError::PlainPassword) => with_plain_password(number, data)?,
            Err(RequestError::Undecodable) if is_rejected_auth(state, &header, number) => None,
            other => other?,
        };
        Ok(command.map(|command| header.propose(self.adapt(state, command))))
    }

    /// Covers the differences between etcd's apply and rusd's.
    fn adapt(&mut self, state: &State, command: Command) -> Command {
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
    fn drops_reads(&self, state: &State) -> bool {
        let mut etcd_members = 0;
        let is_single = state.all_members(|member| {
            etcd_members += usize::from(member.id != self.member_id && !member.is_learner);
            etcd_members < 2
        });
        !is_single && major_minor(&state.cluster_version()) < Some((3, 7))
    }
}

/// Describes a txn that etcd may apply differently, for a reason that its log does not show.
pub fn dispute(state: &State, proposal: &Proposal) -> Option<&'static str> {
    let Some(command @ Command::Txn(txn)) = &proposal.command else { return None };
    let is_denied = state.precheck_auth(&proposal.user, proposal.auth_revision, command)
        == AuthPrecheck::LikelyDenied;
    if (is_denied && rules::has_newer_checks(txn, true))
        || (rules::has_only_nested_puts(txn) && state.has_alarm(AlarmType::Nospace))
    {
        return Some("a rejected txn that etcd may accept before 3.5.33, 3.6.14 and 3.7.1");
    }
    let may_be_denied = !is_denied
        && rules::has_inverted_range(txn)
        && state.auth().must_be_root(&proposal.user).is_err();
    may_be_denied.then_some("a txn with an inverted range, for which etcd may deny permission")
}

/// Whether an undecodable request is an auth change that etcd rejects at apply. It logs invalid
/// password hashes, and before 3.7 names that are not UTF-8. Those can only be added, by root.
fn is_rejected_auth(state: &State, header: &Header, number: u32) -> bool {
    match number {
        USER_ADD | ROLE_ADD => state.auth().must_be_root(&header.user).is_err(),
        _ => (USER_ADD..1300).contains(&number),
    }
}

/// Hashes a password that etcd 3.4 has logged, as each member does.
fn with_plain_password(number: u32, data: Bytes) -> Result<Option<Command>, RequestError> {
    /// etcd's default.
    const BCRYPT_COST: u32 = 10;
    let hash = |password: String| {
        let hashed = bcrypt::hash(password, BCRYPT_COST);
        hashed.map(Bytes::from).map_err(|_| RequestError::Undecodable)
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
