//! The keys and ranges in an audit record.

use super::MAX_TEXT_BYTES;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rusd_config::AuditConfig;
use rusd_storage::command::operation::Operation as Op;
use rusd_storage::command::{DeleteRange, Put, Response, Txn, proposal::Command};
use serde::Serialize;

/// Bounds a record. A txn has up to 128 operations by default.
const MAX_KEYS: usize = 1024;
/// Keys outside the chosen prefixes are kept only to explain a denial.
const MAX_UNSELECTED_KEYS: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Operation {
    Read,
    Put,
    Delete,
}

#[derive(Default, Serialize)]
pub struct KeyList {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys: Vec<Entry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    omitted_keys: Option<u64>,
}

#[derive(PartialEq, Serialize)]
struct Entry {
    op: Operation,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    end: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    end_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<i64>,
    #[serde(skip)]
    is_selected: bool,
}

impl KeyList {
    pub fn add(
        &mut self,
        config: &AuditConfig,
        op: Operation,
        key: &[u8],
        end: &[u8],
        deleted: Option<i64>,
    ) {
        let prefixes = if op == Operation::Read { &config.reads } else { &config.writes };
        let is_selected = prefixes.iter().any(|prefix| overlaps(prefix.as_bytes(), key, end));
        if !is_selected && self.keys.len() >= MAX_UNSELECTED_KEYS {
            return;
        }
        if self.keys.len() == MAX_KEYS {
            *self.omitted_keys.get_or_insert(0) += 1;
            return;
        }
        let (key, key_base64) = encode(key);
        let (end, end_base64) = encode(end);
        let entry = Entry { op, key, key_base64, end, end_base64, deleted, is_selected };
        if self.keys.last() != Some(&entry) {
            self.keys.push(entry);
        }
    }

    /// Adds what a command has done or, without a response, all that it may do.
    pub fn add_command(
        &mut self,
        config: &AuditConfig,
        command: &Command,
        response: Option<&Response>,
    ) {
        match command {
            Command::Put(put) => self.add_put(config, put),
            Command::DeleteRange(delete) => self.add_delete(config, delete, response),
            Command::Txn(txn) => self.add_txn(config, txn, response),
            _ => {}
        }
    }

    /// Drops the keys outside the chosen prefixes, and returns whether any are left.
    pub fn keep_selected(&mut self) -> bool {
        self.keys.retain(|entry| entry.is_selected);
        !self.keys.is_empty()
    }

    /// Keeps only the first keys, so that a denied client cannot fill the log with few requests.
    pub fn abridge(&mut self) {
        if let Some(omitted @ 1..) = self.keys.len().checked_sub(MAX_UNSELECTED_KEYS) {
            *self.omitted_keys.get_or_insert(0) += omitted as u64;
            self.keys.truncate(MAX_UNSELECTED_KEYS);
        }
    }

    fn add_put(&mut self, config: &AuditConfig, put: &Put) {
        if put.prev_kv {
            self.add(config, Operation::Read, &put.key, &[], None);
        }
        self.add(config, Operation::Put, &put.key, &[], None);
    }

    fn add_delete(
        &mut self,
        config: &AuditConfig,
        delete: &DeleteRange,
        response: Option<&Response>,
    ) {
        if delete.prev_kv {
            self.add(config, Operation::Read, &delete.key, &delete.range_end, None);
        }
        let deleted = match response {
            Some(Response::DeleteRange { deleted, .. }) => Some(*deleted),
            _ => None,
        };
        self.add(config, Operation::Delete, &delete.key, &delete.range_end, deleted);
    }

    fn add_txn(&mut self, config: &AuditConfig, txn: &Txn, response: Option<&Response>) {
        for compare in &txn.compare {
            self.add(config, Operation::Read, &compare.key, &compare.range_end, None);
        }
        let (taken, responses) = match response {
            Some(Response::Txn { succeeded, responses, .. }) => (Some(*succeeded), &responses[..]),
            _ => (None, &[][..]),
        };
        let success = txn.success.iter().filter(|_| taken != Some(false));
        let failure = txn.failure.iter().filter(|_| taken != Some(true));
        for (index, operation) in success.chain(failure).enumerate() {
            let response = responses.get(index);
            match &operation.operation {
                Some(Op::Range(range)) => {
                    self.add(config, Operation::Read, &range.key, &range.range_end, None)
                }
                Some(Op::Put(put)) => self.add_put(config, put),
                Some(Op::DeleteRange(delete)) => self.add_delete(config, delete, response),
                Some(Op::Txn(nested)) => self.add_txn(config, &nested.0, response),
                Some(Op::Overdraft(_)) | None => {}
            }
        }
    }
}

/// Whether a key, or the range from it to `end`, can hold a key with this prefix.
fn overlaps(prefix: &[u8], key: &[u8], end: &[u8]) -> bool {
    key.starts_with(prefix) || key < prefix && (end == [0] || end > prefix)
}

/// Returns a key as text, and in base64 too if that text is not exact.
fn encode(key: &[u8]) -> (String, Option<String>) {
    let key = &key[..key.len().min(MAX_TEXT_BYTES)];
    match std::str::from_utf8(key) {
        Ok(text) => (text.into(), None),
        Err(_) => (String::from_utf8_lossy(key).into(), Some(BASE64_STANDARD.encode(key))),
    }
}
