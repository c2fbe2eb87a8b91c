//! Converts the requests in etcd's WAL to rusd commands. etcd validates a request before logging it
//! and checks it again at apply time, as rusd does.
//!
//! An entry is a wrapper message with one request, whose field number gives its kind. Before 3.6,
//! members logged their names and the cluster version as v2 API requests, some without the wrapper.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use prost::encoding::decode_varint;
use prost::{DecodeError, Message};
use rusd_api::{self as pb, ValidationError, etcdserverpb as etcd};
use rusd_snapshot::contents::MemberJson;
use rusd_storage::command::lease_checkpoint::Item;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{
    self, InvalidProposal, LeaseGrant, LeaseRevoke, Proposal, PublishMember, SetClusterVersion,
    SetDowngrade,
};

/// Why an entry can't be imported. Skipping it would make this member's state diverge.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum RequestError {
    #[error("it can't be decoded")]
    Undecodable,
    #[error("its kind {0} is unknown")]
    Unknown(u32),
    #[error("etcd can't have accepted it ({0:?})")]
    Refused(ValidationError),
    #[error(transparent)]
    Unfit(#[from] InvalidProposal),
    #[error("it holds a plaintext password, as logged by etcd 3.4")]
    PlainPassword,
    #[error("it writes {0:?} with the unsupported etcd v2 API")]
    V2Api(String),
    /// Only for programs that name it: `LogError::Undecided` is returned instead.
    #[error("rusd would apply it differently than this etcd")]
    ApplyDiffers,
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
pub(crate) struct Header {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub user: String,
    #[prost(uint64, tag = "3")]
    pub auth_revision: u64,
}

/// A request of the v2 API.
#[derive(Clone, PartialEq, Message)]
struct V2Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(bytes = "vec", tag = "3")]
    path: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClusterVersion {
    #[prost(string, tag = "1")]
    pub version: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Downgrade {
    #[prost(bool, tag = "1")]
    pub enabled: bool,
    #[prost(string, tag = "2")]
    pub target: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemberAttributes {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(message, optional, tag = "2")]
    pub attributes: Option<Attributes>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Attributes {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, repeated, tag = "2")]
    pub client_urls: Vec<String>,
}

/// These fields aren't requests.
const ID: u32 = 1;
pub(crate) const HEADER: u32 = 100;
/// The field of a request of the v2 API.
const V2: u32 = 2;
const LENGTH_DELIMITED: u64 = 2;

impl Header {
    /// Attributes a command to this user.
    pub(super) fn propose(self, command: Command) -> Proposal {
        let Self { user, auth_revision, .. } = self;
        Proposal { user, auth_revision, command: Some(command), ..Proposal::default() }
    }
}

/// Splits an entry's data into its header, and the field number and encoding of its request.
pub(super) fn split(data: Bytes) -> Result<(Header, u32, Bytes), RequestError> {
    let mut header = Header::default();
    // Only an unwrapped request has numeric fields other than its id.
    let Some(fields) = fields(data.clone()) else { return Ok((header, V2, data)) };
    let mut found = None;
    for (number, value) in fields {
        match number {
            HEADER => header = Header::decode(value)?,
            _ if found.is_some() => return Err(RequestError::Undecodable),
            _ => found = Some((number, value)),
        }
    }
    let (number, data) = found.ok_or(RequestError::Undecodable)?;
    Ok((header, number, data))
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
pub(super) fn request(
    number: u32,
    data: Bytes,
    ttl_min_secs: i64,
) -> Result<Option<Command>, RequestError> {
    Ok(Some(match number {
        V2 => return v2_request(V2Request::decode(data)?),
        4 => Command::Put(etcd::PutRequest::decode(data)?.try_into()?),
        5 => Command::DeleteRange(etcd::DeleteRangeRequest::decode(data)?.try_into()?),
        6 => {
            let mut txn = etcd::TxnRequest::decode(data)?;
            discard_results(&mut txn);
            Command::Txn(pb::txn(txn, usize::MAX)?)
        }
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

/// Makes the reads of a txn cheap: nobody awaits their results, so only their checks matter. etcd
/// 3.5 also logs sort options that later releases refuse.
fn discard_results(txn: &mut etcd::TxnRequest) {
    use etcd::request_op::Request;
    for operation in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut operation.request {
            Some(Request::RequestRange(range)) => {
                range.sort_order = 0;
                range.sort_target = 0;
                range.count_only = true;
            }
            Some(Request::RequestTxn(nested)) => discard_results(&mut nested.0),
            _ => {}
        }
    }
}

fn alarm(request: etcd::AlarmRequest) -> Result<Option<Command>, RequestError> {
    use etcd::alarm_request::AlarmAction;
    let action = match AlarmAction::try_from(request.action) {
        // etcd logs an unknown action, and ignores it.
        Ok(AlarmAction::Get) | Err(_) => return Ok(None),
        Ok(AlarmAction::Activate) => command::alarm::Action::Activate,
        Ok(AlarmAction::Deactivate) => command::alarm::Action::Deactivate,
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
    if !password.is_empty() && hashed.is_empty() {
        return Err(RequestError::PlainPassword);
    }
    // As in Go, line breaks are ignored.
    STANDARD
        .decode(hashed.replace(['\r', '\n'], ""))
        .map(Bytes::from)
        .map_err(|_| RequestError::Undecodable)
}

/// Converts a v2 API request. Members wrote `/0/members/ID/attributes` and `/0/version`; any other
/// path is user data.
fn v2_request(request: V2Request) -> Result<Option<Command>, RequestError> {
    let V2Request { method, path, value } = request;
    match &method[..] {
        "PUT" | "POST" | "DELETE" => {}
        "QGET" | "SYNC" => return Ok(None),
        _ => return Err(RequestError::Undecodable),
    }
    let [path, value] = [path, value].map(|text| String::from_utf8_lossy(&text).into_owned());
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

    /// An entry as etcd writes it: an id, a header, and one request.
    fn entry(number: u32, request: &impl Message) -> Bytes {
        let mut data = vec![0x08, 0x85, 0x01];
        let header = Header { id: 1, user: "ann".into(), auth_revision: 7 };
        prost::encoding::message::encode(HEADER, &header, &mut data);
        prost::encoding::message::encode(number, request, &mut data);
        data.into()
    }

    fn decoded(data: Bytes) -> Result<Option<Proposal>, String> {
        let decode = |(header, number, data): (Header, _, _)| {
            Ok(request(number, data, TTL_MIN)?.map(|command| header.propose(command)))
        };
        split(data).and_then(decode).map_err(|error| error.to_string())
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
        let plain = etcd::AuthUserAddRequest {
            password: "secret".into(),
            hashed_password: String::new(),
            ..add
        };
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
        assert_eq!(decoded(entry(3, &etcd::RangeRequest::default())), Ok(None));
        assert_eq!(decoded(entry(10, &etcd::AlarmRequest::default())), Ok(None));
        assert!(decoded(Bytes::from_static(&[0x08, 1, 0x60, 1])).is_err(), "a numeric request");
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
