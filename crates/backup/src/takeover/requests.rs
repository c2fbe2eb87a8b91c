//! Converts the requests in etcd's WAL to rusd commands. etcd validates a request before logging it
//! and checks it again at apply time, as rusd does.
//!
//! An entry is a wrapper message with one request, whose field number gives its kind. Before 3.6,
//! members logged their names and the cluster version as v2 API requests, some without the wrapper.

use crate::contents::MemberJson;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use prost::encoding::decode_varint;
use prost::{DecodeError, Message};
use rusd_api::{self as pb, ValidationError, etcdserverpb as etcd};
use rusd_storage::command::lease_checkpoint::Item;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{
    self, EncodedProposal, EntryPayloadKind, InvalidProposal, LeaseGrant, LeaseRevoke, Proposal,
    PublishMember, SetClusterVersion, SetDowngrade,
};

/// Why an entry can't be imported. Skipping it would make this member's state diverge.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("it can't be decoded")]
    Undecodable,
    #[error("its kind {0} is unknown")]
    Unknown(u32),
    #[error("etcd can't have accepted it ({0:?})")]
    Refused(ValidationError),
    #[error(transparent)]
    Unfit(#[from] InvalidProposal),
    #[error(
        "rusd would apply it differently than this etcd; start the etcd once more, and stop it \
         with SIGTERM, so that nothing is left to apply"
    )]
    ApplyDiffers,
    #[error(
        "it holds a plaintext password, as logged by etcd 3.4; start this etcd once more, and \
         stop it with SIGTERM, so that nothing is left to apply"
    )]
    PlainPassword,
    #[error("it writes {0:?} with the unsupported etcd v2 API")]
    V2Api(String),
}

impl From<DecodeError> for RequestError {
    fn from(_: DecodeError) -> Self {
        Self::Undecodable
    }
}

impl From<ValidationError> for RequestError {
    fn from(refusal: ValidationError) -> Self {
        Self::Refused(refusal)
    }
}

/// The user who sent the request.
#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(string, tag = "2")]
    user: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// A request of the v2 API.
#[derive(Clone, PartialEq, Message)]
struct V2Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
    #[prost(string, tag = "4")]
    value: String,
}

#[derive(Clone, PartialEq, Message)]
struct ClusterVersion {
    #[prost(string, tag = "1")]
    version: String,
}

#[derive(Clone, PartialEq, Message)]
struct Downgrade {
    #[prost(bool, tag = "1")]
    enabled: bool,
    #[prost(string, tag = "2")]
    target: String,
}

#[derive(Clone, PartialEq, Message)]
struct MemberAttributes {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(message, optional, tag = "2")]
    attributes: Option<Attributes>,
}

#[derive(Clone, PartialEq, Message)]
struct Attributes {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, repeated, tag = "2")]
    client_urls: Vec<String>,
}

/// These fields aren't requests.
const ID: u32 = 1;
const HEADER: u32 = 100;
const LENGTH_DELIMITED: u64 = 2;

/// How the source etcd applies its entries.
#[derive(Clone, Copy, Debug)]
pub struct ApplyRules {
    /// Minimum lease TTL in seconds.
    pub ttl_min_secs: i64,
    /// Whether that release has the same apply-time checks as rusd. Earlier ones accept some txns
    /// that rusd rejects.
    pub same_apply_rules: bool,
}

/// Converts an entry's data to the equivalent command; `None` for a no-op.
pub fn command(data: Bytes, rules: ApplyRules) -> Result<Option<EncodedProposal>, RequestError> {
    if data.is_empty() {
        // A leader's first entry is empty.
        return Ok(None);
    }
    let (mut header, mut found) = (Header::default(), None);
    match fields(data.clone()) {
        Some(fields) => {
            for (number, value) in fields {
                match number {
                    HEADER => header = Header::decode(value)?,
                    _ if found.is_some() => return Err(RequestError::Undecodable),
                    _ => found = Some(request(number, value, rules.ttl_min_secs)?),
                }
            }
        }
        // Only an unwrapped request has numeric fields other than its id.
        None => found = Some(v2_request(V2Request::decode(data)?)?),
    }
    let Some(command) = found.ok_or(RequestError::Undecodable)? else { return Ok(None) };
    let Header { user, auth_revision } = header;
    let differs = match &command {
        Command::Txn(txn) => !rules.same_apply_rules && applies_differently(txn, !user.is_empty()),
        // If a role has several ranges with the same start key, etcd adds a permission where rusd
        // replaces one.
        Command::RoleGrantPermission(_) => true,
        _ => false,
    };
    if differs {
        return Err(RequestError::ApplyDiffers);
    }
    let proposal = Proposal { user, auth_revision, command: Some(command), ..Proposal::default() };
    Ok(Some(EncodedProposal::of(&proposal, EntryPayloadKind::Command)?))
}

/// Returns the fields of a message that holds only sub-messages and an id; `None` for others.
fn fields(mut data: Bytes) -> Option<Vec<(u32, Bytes)>> {
    let mut fields = Vec::new();
    while data.has_remaining() {
        let key = decode_varint(&mut data).ok()?;
        let (number, value) = (u32::try_from(key >> 3).ok()?, decode_varint(&mut data).ok()?);
        if key & 7 == LENGTH_DELIMITED {
            let length = usize::try_from(value).ok().filter(|length| *length <= data.len())?;
            fields.push((number, data.split_to(length)));
        } else if key != u64::from(ID) << 3 {
            return None;
        }
    }
    Some(fields)
}

/// Decodes a request by its field number; `None` for a no-op. Some releases also log reads.
fn request(number: u32, data: Bytes, ttl_min_secs: i64) -> Result<Option<Command>, RequestError> {
    Ok(Some(match number {
        2 => return v2_request(V2Request::decode(data)?),
        4 => Command::Put(etcd::PutRequest::decode(data)?.try_into()?),
        5 => Command::DeleteRange(etcd::DeleteRangeRequest::decode(data)?.try_into()?),
        6 => Command::Txn(pb::txn(etcd::TxnRequest::decode(data)?, usize::MAX)?),
        7 => Command::Compact(command::Compact {
            revision: etcd::CompactionRequest::decode(data)?.revision,
        }),
        8 => {
            let etcd::LeaseGrantRequest { id, ttl } = etcd::LeaseGrantRequest::decode(data)?;
            Command::LeaseGrant(LeaseGrant { id, ttl_secs: ttl.max(ttl_min_secs) })
        }
        9 => Command::LeaseRevoke(LeaseRevoke { id: etcd::LeaseRevokeRequest::decode(data)?.id }),
        10 => return alarm(etcd::AlarmRequest::decode(data)?),
        11 => {
            let checkpoints = etcd::LeaseCheckpointRequest::decode(data)?.checkpoints;
            let items = checkpoints.into_iter().map(|one| Item {
                id: one.id,
                remaining_ttl_secs: one.remaining_ttl,
                granted: 0,
            });
            Command::LeaseCheckpoint(command::LeaseCheckpoint { items: items.collect() })
        }
        // Mostly reads. Tokens don't outlive the members that hold them, and the last one is for
        // etcd's own tests.
        3 | 1012 | 1013 | 1102 | 1106 | 1107 | 1202 | 9900 => return Ok(None),
        1300 => Command::SetClusterVersion(SetClusterVersion {
            version: ClusterVersion::decode(data)?.version,
        }),
        1301 => {
            let MemberAttributes { member, attributes } = MemberAttributes::decode(data)?;
            let Attributes { name, client_urls } = attributes.unwrap_or_default();
            publish(member, name, client_urls)
        }
        1302 => {
            let Downgrade { enabled, target } = Downgrade::decode(data)?;
            Command::SetDowngrade(SetDowngrade {
                target: if enabled { target } else { String::new() },
            })
        }
        1000..1300 => auth(number, data)?,
        _ => return Err(RequestError::Unknown(number)),
    }))
}

/// Whether earlier releases may apply this txn differently. Those before 3.7, except the latest 3.5
/// and 3.6, don't check permissions for nested txns, previous values and leases, and don't reject
/// puts in nested txns when out of space.
fn applies_differently(txn: &command::Txn, by_user: bool) -> bool {
    use command::operation::Operation;
    txn.success.iter().chain(&txn.failure).any(|operation| match &operation.operation {
        Some(Operation::Txn(_)) => true,
        Some(Operation::Put(put)) => by_user && (put.prev_kv || put.lease != 0),
        Some(Operation::DeleteRange(delete)) => by_user && delete.prev_kv,
        _ => false,
    })
}

fn alarm(request: etcd::AlarmRequest) -> Result<Option<Command>, RequestError> {
    use etcd::alarm_request::AlarmAction;
    let action = match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => return Ok(None),
        Ok(AlarmAction::Activate) => command::alarm::Action::Activate,
        Ok(AlarmAction::Deactivate) => command::alarm::Action::Deactivate,
        Err(_) => return Err(RequestError::Undecodable),
    };
    Ok(Some(Command::Alarm(command::Alarm {
        action: action as i32,
        member_id: request.member_id,
        r#type: request.alarm,
    })))
}

fn publish(id: u64, name: String, client_urls: Vec<String>) -> Command {
    // No data dir is bound to the member yet, and it speaks no rusd peer protocol.
    Command::PublishMember(PublishMember { id, name, client_urls, ..PublishMember::default() })
}

/// Decodes changes of users, roles and permissions.
fn auth(number: u32, data: Bytes) -> Result<Command, RequestError> {
    Ok(match number {
        1000 => Command::AuthEnable(command::AuthEnable {}),
        1011 => Command::AuthDisable(command::AuthDisable {}),
        1100 => {
            let etcd::AuthUserAddRequest { name, password, options, hashed_password } =
                etcd::AuthUserAddRequest::decode(data)?;
            let no_password = options.is_some_and(|options| options.no_password);
            let password_hash =
                if no_password { Bytes::new() } else { hash(&password, &hashed_password)? };
            Command::UserAdd(command::UserAdd { name, password_hash, no_password })
        }
        1101 => Command::UserDelete(command::UserDelete {
            name: etcd::AuthUserDeleteRequest::decode(data)?.name,
        }),
        1103 => {
            let etcd::AuthUserChangePasswordRequest { name, password, hashed_password } =
                etcd::AuthUserChangePasswordRequest::decode(data)?;
            let password_hash = hash(&password, &hashed_password)?;
            Command::UserChangePassword(command::UserChangePassword { name, password_hash })
        }
        1104 => {
            let etcd::AuthUserGrantRoleRequest { user, role } =
                etcd::AuthUserGrantRoleRequest::decode(data)?;
            Command::UserGrantRole(command::UserGrantRole { user, role })
        }
        1105 => {
            let etcd::AuthUserRevokeRoleRequest { name, role } =
                etcd::AuthUserRevokeRoleRequest::decode(data)?;
            Command::UserRevokeRole(command::UserRevokeRole { user: name, role })
        }
        1200 => Command::RoleAdd(command::RoleAdd {
            name: etcd::AuthRoleAddRequest::decode(data)?.name,
        }),
        1201 => Command::RoleDelete(command::RoleDelete {
            name: etcd::AuthRoleDeleteRequest::decode(data)?.role,
        }),
        1203 => {
            let etcd::AuthRoleGrantPermissionRequest { name, perm } =
                etcd::AuthRoleGrantPermissionRequest::decode(data)?;
            let permission = perm.map(|perm| command::Permission {
                kind: perm.perm_type,
                key: perm.key,
                range_end: perm.range_end,
            });
            Command::RoleGrantPermission(command::RoleGrantPermission { name, permission })
        }
        1204 => {
            let etcd::AuthRoleRevokePermissionRequest { role, key, range_end } =
                etcd::AuthRoleRevokePermissionRequest::decode(data)?;
            Command::RoleRevokePermission(command::RoleRevokePermission { role, key, range_end })
        }
        _ => return Err(RequestError::Unknown(number)),
    })
}

/// Returns the password hash. Since 3.5 the log holds the bcrypt hash in Base64, and no password.
fn hash(password: &str, hashed: &str) -> Result<Bytes, RequestError> {
    if !password.is_empty() {
        return Err(RequestError::PlainPassword);
    }
    STANDARD.decode(hashed).map(Bytes::from).map_err(|_| RequestError::Undecodable)
}

/// Converts a v2 API request. Members wrote `/0/members/ID/attributes` and `/0/version`; any other
/// path is user data.
fn v2_request(request: V2Request) -> Result<Option<Command>, RequestError> {
    let V2Request { method, path, value } = request;
    if !["PUT", "POST", "DELETE"].contains(&&method[..]) {
        return Ok(None);
    }
    let member = path.strip_prefix("/0/members/").and_then(|rest| rest.strip_suffix("/attributes"));
    match member.map(|id| u64::from_str_radix(id, 16)) {
        Some(Ok(id)) if method == "PUT" => {
            let MemberJson { name, client_urls, .. } =
                serde_json::from_str(&value).map_err(|_| RequestError::Undecodable)?;
            Ok(Some(publish(id, name, client_urls)))
        }
        None if method == "PUT" && path == "/0/version" => {
            Ok(Some(Command::SetClusterVersion(SetClusterVersion { version: value })))
        }
        _ => Err(RequestError::V2Api(path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL_MIN: i64 = 2;
    const RULES: ApplyRules = ApplyRules { ttl_min_secs: TTL_MIN, same_apply_rules: true };

    /// An entry as etcd writes it: an id, a header, and one request.
    fn entry(number: u32, request: &impl Message) -> Bytes {
        let mut data = vec![0x08, 0x85, 0x01];
        let header = Header { user: "ann".into(), auth_revision: 7 };
        prost::encoding::message::encode(HEADER, &header, &mut data);
        prost::encoding::message::encode(number, request, &mut data);
        data.into()
    }

    fn decoded(data: Bytes) -> Result<Option<Proposal>, String> {
        let encoded = command(data, RULES).map_err(|error| error.to_string())?;
        Ok(encoded.map(|encoded| Proposal::decode(encoded.into_bytes()).expect("just encoded")))
    }

    #[test]
    fn requests_keep_their_meaning_and_their_user() {
        let put =
            etcd::PutRequest { key: "k".into(), value: "v".into(), lease: 3, ..Default::default() };
        let found = decoded(entry(4, &put)).expect("fine").expect("a change");
        assert_eq!((&found.user[..], found.auth_revision, found.origin), ("ann", 7, 0));
        assert_eq!(found.command, Some(Command::Put(put.try_into().expect("fine"))));

        let command_of =
            |data| decoded(data).map(|found| found.and_then(|proposal| proposal.command));
        let grant = etcd::LeaseGrantRequest { id: 5, ttl: 1 };
        assert_eq!(
            command_of(entry(8, &grant)),
            Ok(Some(Command::LeaseGrant(LeaseGrant { id: 5, ttl_secs: TTL_MIN })))
        );
        let add = etcd::AuthUserAddRequest {
            name: "u".into(),
            hashed_password: STANDARD.encode("$2a$x"),
            ..Default::default()
        };
        let expected = command::UserAdd {
            name: "u".into(),
            password_hash: "$2a$x".into(),
            no_password: false,
        };
        assert_eq!(command_of(entry(1100, &add)), Ok(Some(Command::UserAdd(expected))));
        let plain = etcd::AuthUserAddRequest { password: "secret".into(), ..add };
        assert!(command_of(entry(1100, &plain)).expect_err("3.4").contains("a plaintext password"));
        let named = MemberAttributes {
            member: 9,
            attributes: Some(Attributes { name: "n".into(), client_urls: vec!["http://c".into()] }),
        };
        assert_eq!(
            command_of(entry(1301, &named)),
            Ok(Some(publish(9, "n".into(), vec!["http://c".into()])))
        );
        for (enabled, target) in [(true, "3.6.0"), (false, "")] {
            let request_entry = entry(1302, &Downgrade { enabled, target: "3.6.0".into() });
            assert_eq!(
                command_of(request_entry),
                Ok(Some(Command::SetDowngrade(SetDowngrade { target: target.into() })))
            );
        }
    }

    #[test]
    fn reads_are_no_ops_and_unknown_requests_are_rejected() {
        assert_eq!(decoded(Bytes::new()), Ok(None));
        assert_eq!(decoded(entry(3, &etcd::RangeRequest::default())), Ok(None));
        assert_eq!(decoded(entry(10, &etcd::AlarmRequest::default())), Ok(None));
        for number in [12, 1001, 1299, 1303] {
            assert_eq!(
                decoded(entry(number, &V2Request::default())),
                Err(format!("its kind {number} is unknown"))
            );
        }
        assert!(
            decoded(entry(4, &etcd::PutRequest::default()))
                .expect_err("no key")
                .starts_with("etcd can't have accepted it (")
        );
        let whole = entry(
            4,
            &etcd::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() },
        );
        for end in 1..whole.len() {
            assert!(decoded(whole.slice(..end)).is_err(), "cut at {end}");
        }
    }

    #[test]
    fn entries_that_older_etcd_applies_differently_are_rejected() {
        let older = ApplyRules { same_apply_rules: false, ..RULES };
        let put = |prev_kv| etcd::PutRequest { key: "k".into(), prev_kv, ..Default::default() };
        let op = |request| etcd::RequestOp { request: Some(request) };
        let plain = etcd::TxnRequest {
            success: vec![op(etcd::request_op::Request::RequestPut(put(false)))],
            ..Default::default()
        };
        let with_prev_kv = etcd::TxnRequest {
            success: vec![op(etcd::request_op::Request::RequestPut(put(true)))],
            ..Default::default()
        };
        let nested = pb::NestedTxn::from(rusd_storage::command::Nested(plain.clone()));
        let nested = etcd::TxnRequest {
            success: vec![op(etcd::request_op::Request::RequestTxn(nested))],
            ..Default::default()
        };
        for (txn, fits) in [(plain, true), (with_prev_kv, false), (nested, false)] {
            assert!(command(entry(6, &txn), RULES).is_ok());
            assert_eq!(command(entry(6, &txn), older).is_ok(), fits);
        }
        assert!(
            command(entry(1203, &etcd::AuthRoleGrantPermissionRequest::default()), RULES).is_err()
        );
    }

    #[test]
    fn members_of_3_5_use_the_v2_api() {
        let request = |method: &str, path: &str, value: &str| V2Request {
            method: method.into(),
            path: path.into(),
            value: value.into(),
        };
        let named = request(
            "PUT",
            "/0/members/8e9e05c52164694d/attributes",
            r#"{"name":"a","clientURLs":["http://c"]}"#,
        );
        let expected = Some(publish(0x8e9e_05c5_2164_694d, "a".into(), vec!["http://c".into()]));
        let command_of =
            |data| decoded(data).map(|found| found.and_then(|proposal| proposal.command));
        assert_eq!(command_of(entry(2, &named)), Ok(expected.clone()));
        // Unwrapped, it has its id and arbitrary numeric fields after the value.
        let bare: Bytes =
            [&[0x08, 0x05][..], &named.encode_to_vec(), &[0x28, 0, 0x32, 0, 0x38, 0, 0x48, 0]]
                .concat()
                .into();
        assert_eq!(command_of(bare), Ok(expected));
        let version = request("PUT", "/0/version", "3.5.0");
        assert_eq!(
            command_of(entry(2, &version)),
            Ok(Some(Command::SetClusterVersion(SetClusterVersion { version: "3.5.0".into() })))
        );
        assert_eq!(command_of(entry(2, &request("SYNC", "", ""))), Ok(None));
        assert!(
            command_of(entry(2, &request("PUT", "/1/k", "v")))
                .expect_err("user data")
                .contains("etcd v2 API")
        );
    }
}
