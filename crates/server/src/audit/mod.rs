//! The audit trail: who has done what.
//!
//! ```text
//! a request arrives -> AuditLog::begin -> AuditedCall, in its Credentials
//!   Access adds the user, the keys and the command -> finish: one record, if it is of interest
//! ```
//!
//! A stream gets a further record for each later check, such as that of a new watch. Apart from
//! that, every member logs the administrative entries that it applies (`changes.rs`).

mod changes;
mod keys;

pub use changes::log_change;

use crate::Error;
use keys::{KeyList, Operation};
use parking_lot::Mutex;
use rusd_config::{AuditConfig, Config};
use rusd_logging::AuditFile;
use rusd_storage::apply::State;
use rusd_storage::command::{Response, proposal::Command};
use rusd_transport::RemotePeer;
use serde::Serialize;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Code, Status};

/// Methods that are recorded only for a denial, a selected key or an administrative command. All
/// others always are, and so is a new one. The most frequent come first.
const ROUTINE_METHODS: &[&str] = &[
    "KV/Txn",
    "KV/Range",
    "KV/Put",
    "KV/DeleteRange",
    "Lease/",
    "Watch/",
    "Lock/",
    "Election/",
    "Health/",
    "Inspect/",
    "Cluster/MemberList",
    "Maintenance/Status",
    "Maintenance/Alarm",
    "Maintenance/Hash",
    "Auth/AuthStatus",
    "Auth/UserGet",
    "Auth/UserList",
    "Auth/RoleGet",
    "Auth/RoleList",
    "Limits/List",
    "UI/",
];
/// Failed requests of unknown users that are recorded in each window. Anyone can send them, and
/// they must not displace the other records.
const MAX_ANONYMOUS_FAILURES: u64 = 100;
const ANONYMOUS_WINDOW: Duration = Duration::from_secs(10);
/// Clients choose names of any length.
const MAX_TEXT_BYTES: usize = 1024;
/// Most records fit.
const RECORD_BYTES: usize = 384;

/// A member's audit log.
pub struct AuditLog {
    config: AuditConfig,
    member: String,
    file: AuditFile,
    anonymous: Mutex<AnonymousFailures>,
}

#[derive(Default)]
struct AnonymousFailures {
    window_end: Option<Instant>,
    recorded: u64,
    /// Left out since the last record.
    suppressed: u64,
}

impl AuditLog {
    pub(crate) fn open(config: &Config) -> Option<Arc<Self>> {
        let audit = config.audit.clone()?;
        Some(Arc::new(Self {
            file: AuditFile::open(&audit),
            config: audit,
            member: config.name.clone(),
            anonymous: Mutex::default(),
        }))
    }

    /// Begins the record of a request. `method` is `Service/Method`.
    pub fn begin(self: &Arc<Self>, method: &str, remote: &RemotePeer) -> Arc<AuditedCall> {
        let is_routine = ROUTINE_METHODS.iter().any(|routine| method.starts_with(routine));
        Arc::new(AuditedCall {
            log: self.clone(),
            method: shortened(method).into(),
            remote: remote.clone(),
            facts: Mutex::new(Facts { is_required: !is_routine, ..Facts::default() }),
        })
    }

    /// Its output.
    pub fn file(&self) -> &AuditFile {
        &self.file
    }

    /// Returns how many records were suppressed before this one, or `None` to suppress it.
    fn admit(&self, is_anonymous_failure: bool) -> Option<u64> {
        let mut failures = self.anonymous.lock();
        if is_anonymous_failure {
            let now = Instant::now();
            if failures.window_end.is_none_or(|end| now >= end) {
                failures.window_end = Some(now + ANONYMOUS_WINDOW);
                failures.recorded = 0;
            }
            if failures.recorded == MAX_ANONYMOUS_FAILURES {
                failures.suppressed += 1;
                return None;
            }
            failures.recorded += 1;
        }
        Some(std::mem::take(&mut failures.suppressed))
    }
}

/// One request. If it is dropped before [`Self::finish`], its result is recorded as unknown.
pub struct AuditedCall {
    log: Arc<AuditLog>,
    method: Box<str>,
    remote: RemotePeer,
    facts: Mutex<Facts>,
}

#[derive(Default)]
struct Facts {
    user: String,
    /// What an administrative request or a login is about.
    target: String,
    keys: KeyList,
    /// A command without a response. Only that tells which of its operations have run.
    pending: Option<Command>,
    revision: Option<i64>,
    is_required: bool,
    is_denied: bool,
    has_proposed: bool,
    /// Whether the response has begun, so that what follows belongs to a stream.
    is_answered: bool,
}

#[derive(Serialize)]
struct Record<'a> {
    time: &'a str,
    member: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    user: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<&'a str>,
    address: std::fmt::Arguments<'a>,
    method: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    target: &'a str,
    #[serde(flatten)]
    keys: &'a KeyList,
    result: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    suppressed: Option<u64>,
}

impl AuditedCall {
    /// Names the authenticated user.
    pub fn set_user(&self, user: &str) {
        shortened(user).clone_into(&mut self.facts.lock().user);
    }

    /// Says what the request is about.
    pub fn set_target(&self, target: &str) {
        shortened(target).clone_into(&mut self.facts.lock().target);
    }

    /// Adds a range that is read.
    pub fn read(&self, key: &[u8], range_end: &[u8]) {
        self.facts.lock().keys.add(&self.log.config, Operation::Read, key, range_end, None);
    }

    /// Notes the result of a permission check.
    pub(crate) fn checked(&self, error: Option<&Error>) {
        let mut facts = self.facts.lock();
        facts.is_denied = error.is_some();
        if facts.is_answered {
            drop(facts);
            let message = |error| crate::status::entry(error).map_or("", |(_, message)| message);
            self.finish(error.map(|error| Status::permission_denied(message(error))).as_ref());
        }
    }

    /// Adds a command that is about to be proposed.
    pub fn proposing(&self, command: &Command, state: &State) {
        let config = &self.log.config;
        let mut facts = self.facts.lock();
        facts.has_proposed = true;
        if let Some((_, target)) = changes::describe(command) {
            facts.is_required = true;
            facts.target = target;
        } else if let Command::LeaseRevoke(revoke) = command {
            facts.target = format!("lease {:x}", revoke.id);
            let lease = state.lease(revoke.id, !config.writes.is_empty());
            for key in lease.into_iter().flat_map(|(_, keys)| keys) {
                facts.keys.add(config, Operation::Delete, &key, &[], None);
            }
        } else {
            facts.pending = Some(command.clone());
        }
    }

    /// Adds the response to that command.
    pub fn applied(&self, response: &Response) {
        let mut facts = self.facts.lock();
        facts.revision = Some(response.revision());
        if let Some(command) = facts.pending.take() {
            facts.keys.add_command(&self.log.config, &command, Some(response));
        }
    }

    /// Writes the record, if it is of interest.
    pub fn finish(&self, error: Option<&Status>) {
        let next = Facts { is_answered: true, ..Facts::default() };
        let mut facts = std::mem::replace(&mut *self.facts.lock(), next);
        if let Some(command) = facts.pending.take() {
            facts.keys.add_command(&self.log.config, &command, None);
        }
        let is_denied = error.is_some_and(|it| facts.is_denied || crate::status::is_denial(it));
        if is_denied {
            facts.keys.abridge();
        } else if !facts.keys.keep_selected() && !facts.is_required {
            return;
        }
        let is_harmless = is_denied || error.is_some() && !facts.has_proposed;
        let Some(suppressed) = self.log.admit(is_harmless && facts.user.is_empty()) else { return };
        let result = match error.map(Status::code) {
            None => "ok",
            Some(_) if is_denied => "denied",
            Some(Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable | Code::Unknown) => {
                "unknown"
            }
            Some(_) => "failed",
        };
        let time = chrono::Utc::now().to_rfc3339_opts(chrono::SecondsFormat::Micros, true);
        let record = Record {
            time: &time,
            member: &self.log.member,
            user: &facts.user,
            certificate: self.remote.certificate.as_ref().map(|it| shortened(&it.common_name)),
            address: format_args!("{}", self.remote.address),
            method: &self.method,
            target: &facts.target,
            keys: &facts.keys,
            result,
            error: error.map(|error| shortened(error.message())),
            revision: facts.revision,
            suppressed: Some(suppressed).filter(|count| *count > 0),
        };
        let mut line = Vec::with_capacity(RECORD_BYTES);
        serde_json::to_writer(&mut line, &record).expect("it has only texts and numbers");
        if !line.is_ascii() {
            line = rusd_gocompat::escape_json(String::from_utf8_lossy(&line).into()).into();
        }
        line.push(b'\n');
        self.log.file.write(line);
    }
}

impl Drop for AuditedCall {
    fn drop(&mut self) {
        if !self.facts.get_mut().is_answered {
            self.finish(Some(&Status::cancelled("the request was cancelled")));
        }
    }
}

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}
