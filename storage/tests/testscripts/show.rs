//! Formats responses as script output.

use rusd_storage::auth::AuthView;
use rusd_storage::command::limit::Kind;
use rusd_storage::command::{ApplyResult, MemberRecord, Permission, Response, state};
use rusd_storage::limits::LimitsView;
use rusd_storage::{KeyValue, RangeResult, Record};

/// Bytes: short ones as they are, and long ones that repeat a single byte as `x*400`.
pub fn bytes(bytes: &[u8]) -> String {
    if let Some((seed, _)) = String::from_utf8_lossy(bytes).split_once('~') {
        let word = format!("{seed}~{}", bytes.len());
        if crate::parse::bytes(&word)[..] == *bytes {
            return word;
        }
    }
    match bytes.first() {
        None => "\"\"".into(),
        Some(first) if bytes.len() > 20 && bytes.iter().all(|byte| byte == first) => {
            format!("{}*{}", char::from(*first), bytes.len())
        }
        Some(_) => String::from_utf8_lossy(bytes).replace('\0', "\\0"),
    }
}

/// A key with its value and metadata.
pub fn kv(kv: &KeyValue) -> String {
    let lease = if kv.lease == 0 { String::new() } else { format!(", lease {}", kv.lease) };
    let (key, value) = (bytes(&kv.key), bytes(&kv.value));
    format!(
        "{key} = {value} (created {}, changed {}, version {}{lease})",
        kv.create_revision, kv.mod_revision, kv.version
    )
}

/// A range response.
pub fn range(result: &RangeResult) -> String {
    let more = if result.more { ", and more" } else { "" };
    let mut text = format!("revision {}, count {}{more}\n", result.revision, result.count);
    result.kvs.iter().for_each(|found| text += &format!("  {}\n", kv(found)));
    text
}

/// A record of history.
pub fn record(record: &Record) -> String {
    let (revision, key) = (record.revision, bytes(&record.kv.key));
    let what =
        if record.tombstone { format!("delete {key}") } else { format!("put {}", kv(&record.kv)) };
    format!("{}.{} {what}\n", revision.main, revision.sub)
}

/// A member.
pub fn member(member: &MemberRecord) -> String {
    let role = match (member.is_learner, member.pending_voter) {
        (true, true) => "learner, to be a voter",
        (true, false) => "learner",
        (false, _) => "voter",
    };
    let name = if member.name.is_empty() { "(no name)" } else { &member.name };
    let clients = if member.client_urls.is_empty() {
        String::new()
    } else {
        format!(", clients at {}", member.client_urls.join(" "))
    };
    format!("{} {name}: {role}, peers at {}{clients}\n", member.id, member.peer_urls.join(" "))
}

/// Alarms.
pub fn alarms(alarms: &[state::AlarmMember]) -> String {
    if alarms.is_empty() {
        return "no alarm\n".into();
    }
    alarms
        .iter()
        .map(|alarm| format!("{} at member {}\n", alarm.r#type().as_str_name(), alarm.member_id))
        .collect()
}

/// Users, roles, and whether auth is enabled.
pub fn auth(auth: &AuthView) -> String {
    let switch = if auth.is_enabled() { "on" } else { "off" };
    let mut text = format!("auth is {switch}, at revision {}\n", auth.revision());
    for (name, user) in auth.users() {
        let roles = if user.roles().is_empty() { "no role".into() } else { user.roles().join(" ") };
        let password = match user.password_hash() {
            _ if user.has_no_password() => "without a password".into(),
            hash => format!("password {}", bytes(hash)),
        };
        text += &format!("  user {name}: {roles}, {password}\n");
    }
    for (name, _) in auth.roles() {
        let permissions =
            auth.role(name).expect("listed").iter().map(permission).collect::<Vec<_>>().join(", ");
        text += &format!(
            "  role {name}: {}\n",
            if permissions.is_empty() { "no permission" } else { &permissions }
        );
    }
    text
}

fn permission(permission: &Permission) -> String {
    let end = if permission.range_end.is_empty() {
        String::new()
    } else {
        format!(" {}", bytes(&permission.range_end))
    };
    format!("{} {}{end}", permission.kind().as_str_name(), bytes(&permission.key))
}

/// Limits, with the usage of the size limits.
pub fn limits(limits: &LimitsView, size: impl Fn(&[u8]) -> u64) -> String {
    let mut text = String::new();
    for kind in [Kind::Size, Kind::Writes, Kind::User, Kind::Client] {
        for (name, most) in limits.of(kind) {
            let used =
                if kind == Kind::Size { format!("{} of ", size(name)) } else { String::new() };
            text += &format!("{} {}: {used}{most}\n", kind.as_str_name(), bytes(name));
        }
    }
    if text.is_empty() { "no limit\n".into() } else { text }
}

/// The result of an applied entry.
pub fn result(result: &ApplyResult) -> String {
    match result {
        Ok(response) => self::response(response),
        Err(rejection) => format!("refused: {rejection}\n"),
    }
}

fn response(response: &Response) -> String {
    match response {
        Response::Empty { revision } => format!("revision {revision}\n"),
        Response::Put { revision, prev_kv } => {
            let before = prev_kv
                .as_ref()
                .map_or(String::new(), |before| format!(", before: {}", kv(before)));
            format!("revision {revision}{before}\n")
        }
        Response::DeleteRange { revision, deleted, prev_kvs } => {
            let mut text = format!("revision {revision}, deleted {deleted}\n");
            prev_kvs.iter().for_each(|before| text += &format!("  {}\n", kv(before)));
            text
        }
        Response::Range(found) => range(found),
        Response::Later(_) => unreachable!("the member in `common` has read it"),
        Response::Txn { revision, succeeded, responses } => {
            let mut text = format!(
                "revision {revision}, {}\n",
                if *succeeded { "succeeded" } else { "failed" }
            );
            for inner in responses {
                self::response(inner).lines().for_each(|line| text += &format!("  {line}\n"));
            }
            text
        }
        Response::LeaseGrant { revision, id, ttl_secs, .. } => {
            format!("revision {revision}, lease {id} of {ttl_secs} s\n")
        }
        Response::Alarms { revision, alarms } => {
            format!("revision {revision}\n{}", self::alarms(alarms))
        }
        Response::Authenticated { revision, auth_revision, .. } => {
            format!("revision {revision}, a token of auth revision {auth_revision}\n")
        }
        Response::Members { revision, members } => {
            format!("revision {revision}\n{}", members.iter().map(member).collect::<String>())
        }
    }
}
