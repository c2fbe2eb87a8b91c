//! Encodes the effect of an accepted command as a request in etcd's log.
//!
//! Other members may have applied the entry as rusd, so etcd must reach the same result. That
//! result depends only on the log before the entry, and is therefore known here. So nothing is left
//! for etcd to decide, and the checks in which its releases differ never matter:
//!
//! | command | request |
//! |---|---|
//! | rejected, for example by a limit or a permission | none |
//! | a txn | the writes of the branches that ran, without compares and reads |
//! | a lease's expiry | its revocation |
//! | of any user | of root |

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost::encoding::{bytes, message, string, uint64};
use rusd_api::authpb::UserAddOptions;
use rusd_api::etcdserverpb as etcd;
use rusd_api::etcdserverpb::alarm_request::AlarmAction;
use rusd_api::etcdserverpb::request_op::Request;
use rusd_snapshot::buckets::stored_permission;
use rusd_storage::auth::{AuthView, ROOT};
use rusd_storage::command::operation::Operation;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{
    DeleteRange, LeaseExpire, LeaseRevoke, Nested, Put, Response, RoleGrantPermission, Txn, alarm,
};

/// What no entry of etcd can express.
#[derive(Debug, PartialEq, Eq)]
pub struct Inexpressible(pub &'static str);

/// rusd uses one when it is appended, and etcd when it is applied. The mixture is unsafe.
pub const MEMBERSHIP_CHANGE: Inexpressible = Inexpressible("membership change");

/// Returns an entry's data; empty for a no-op. `auth` is the state before the command.
pub fn encode(
    command: Command,
    response: &Response,
    auth: &AuthView,
) -> Result<Vec<u8>, Inexpressible> {
    let mut data = match command {
        Command::Put(command) => field(4, &put(command)),
        Command::DeleteRange(command) => field(5, &delete(command)),
        Command::Txn(command) => field(6, &writes(command, response)),
        Command::DeltaTxn(_) => unreachable!("a delta is expanded before it is applied"),
        Command::Compact(it) => {
            field(7, &etcd::CompactionRequest { revision: it.revision, physical: false })
        }
        Command::LeaseGrant(it) => {
            field(8, &etcd::LeaseGrantRequest { id: it.id, ttl: it.ttl_secs })
        }
        Command::LeaseRevoke(LeaseRevoke { id }) | Command::LeaseExpire(LeaseExpire { id, .. }) => {
            field(9, &etcd::LeaseRevokeRequest { id })
        }
        Command::Alarm(_) if matches!(response, Response::Alarms { alarms, .. } if alarms.is_empty()) =>
        {
            return Ok(Vec::new());
        }
        Command::Alarm(it) => {
            let raises = it.action == alarm::Action::Activate as i32;
            let action =
                if raises { AlarmAction::Activate } else { AlarmAction::Deactivate } as i32;
            field(10, &etcd::AlarmRequest { action, member_id: it.member_id, alarm: it.r#type })
        }
        Command::AuthEnable(_) => field(1000, &()),
        Command::AuthDisable(_) => field(1011, &()),
        Command::UserAdd(it) => {
            let request = etcd::AuthUserAddRequest {
                name: it.name,
                password: String::new(),
                hashed_password: STANDARD.encode(it.password_hash),
                options: Some(UserAddOptions { no_password: it.no_password }),
            };
            field(1100, &request)
        }
        Command::UserDelete(it) => field(1101, &etcd::AuthUserDeleteRequest { name: it.name }),
        Command::UserChangePassword(it) => {
            let request = etcd::AuthUserChangePasswordRequest {
                name: it.name,
                password: String::new(),
                hashed_password: STANDARD.encode(it.password_hash),
            };
            field(1103, &request)
        }
        Command::UserGrantRole(it) => {
            field(1104, &etcd::AuthUserGrantRoleRequest { user: it.user, role: it.role })
        }
        Command::UserRevokeRole(it) => {
            field(1105, &etcd::AuthUserRevokeRoleRequest { name: it.user, role: it.role })
        }
        Command::RoleAdd(it) => field(1200, &etcd::AuthRoleAddRequest { name: it.name }),
        Command::RoleDelete(it) => field(1201, &etcd::AuthRoleDeleteRequest { role: it.name }),
        Command::RoleGrantPermission(it) | Command::RoleAddPermission(it) => {
            if depends_on_order(&it, auth) {
                return Err(Inexpressible("grant of a permission"));
            }
            let perm = it.permission.as_ref().map(stored_permission);
            field(1203, &etcd::AuthRoleGrantPermissionRequest { name: it.name, perm })
        }
        Command::RoleRevokePermission(it) => {
            let request = etcd::AuthRoleRevokePermissionRequest {
                role: it.role,
                key: it.key,
                range_end: it.range_end,
            };
            field(1204, &request)
        }
        Command::CompactRange(_) => return Err(Inexpressible("compaction of a range")),
        Command::RaiseRevision(_) => return Err(Inexpressible("raise of the revision")),
        Command::ChangeMember(_) => return Err(MEMBERSHIP_CHANGE),
        // The conversion sets the version, and etcd publishes its member at each start. Tokens,
        // remaining TTLs and limits are not converted.
        Command::SetClusterVersion(_)
        | Command::SetDowngrade(_)
        | Command::PublishMember(_)
        | Command::Authenticate(_)
        | Command::LeaseCheckpoint(_)
        | Command::ChangeLimits(_) => return Ok(Vec::new()),
    };
    // etcd panics without a header.
    let mut header = Vec::new();
    if auth.is_enabled() {
        string::encode(2, &ROOT.to_owned(), &mut header);
        uint64::encode(3, &auth.revision(), &mut header);
    }
    bytes::encode(100, &header, &mut data);
    Ok(data)
}

fn field(number: u32, request: &impl Message) -> Vec<u8> {
    let mut data = Vec::new();
    message::encode(number, request, &mut data);
    data
}

fn put(command: Put) -> etcd::PutRequest {
    let Put { key, value, lease, ignore_value, ignore_lease, prev_kv: _ } = command;
    etcd::PutRequest { key, value, lease, ignore_value, ignore_lease, prev_kv: false }
}

fn delete(command: DeleteRange) -> etcd::DeleteRangeRequest {
    etcd::DeleteRangeRequest { key: command.key, range_end: command.range_end, prev_kv: false }
}

fn writes(txn: Txn, response: &Response) -> etcd::TxnRequest {
    let Response::Txn { succeeded, responses, .. } = response else {
        unreachable!("the response to a txn is never deferred");
    };
    let branch = if *succeeded { txn.success } else { txn.failure };
    let success = branch.into_iter().zip(responses).filter_map(|(operation, response)| {
        let request = match operation.operation? {
            Operation::Range(_) | Operation::Overdraft(_) => return None,
            Operation::Put(command) => Request::RequestPut(put(command)),
            Operation::DeleteRange(command) => Request::RequestDeleteRange(delete(command)),
            Operation::Txn(nested) => Request::RequestTxn(Nested(writes(nested.0, response))),
        };
        Some(etcd::RequestOp { request: Some(request) })
    });
    etcd::TxnRequest { success: success.collect(), ..Default::default() }
}

/// Whether the order of the role's permissions decides if etcd replaces one or adds one.
fn depends_on_order(grant: &RoleGrantPermission, auth: &AuthView) -> bool {
    let Some(new) = &grant.permission else { return false };
    let granted = auth.role(&grant.name).unwrap_or_default();
    let mut same_key = granted.iter().filter(|old| old.key == new.key);
    same_key.clone().count() > 1 && same_key.any(|old| old.range_end == new.range_end)
}
