//! The `fields` output format: one `"Name" : value` pair per line.

use super::OutputBuffer;
use crate::pb::{KeyValue, ResponseHeader};
use rusd_gocompat::quote;
use std::fmt::Display;

/// Formats a lease ID in hex. IDs are signed, and Go prints the sign.
pub fn lease(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}

/// Builds `fields` output.
pub struct Fields {
    pub text: OutputBuffer,
    hex: bool,
}

impl Fields {
    pub fn new(hex: bool) -> Self {
        Self { text: OutputBuffer::default(), hex }
    }

    pub fn field(&mut self, name: &str, value: impl Display) {
        self.text.line(format!("\"{name}\" : {value}"));
    }

    pub fn quoted(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.field(name, quote(value.as_ref()));
    }

    /// A cluster or member ID.
    pub fn id(&mut self, name: &str, id: u64) {
        if self.hex { self.field(name, format!("{id:x}")) } else { self.field(name, id) }
    }

    pub fn lease(&mut self, name: &str, id: i64) {
        if self.hex { self.field(name, lease(id)) } else { self.field(name, id) }
    }

    /// Omits the revision if it is unset, as in responses that do not concern keys.
    pub fn header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    pub fn kv(&mut self, prefix: &str, kv: &KeyValue) {
        self.quoted(&format!("{prefix}Key"), &kv.key);
        self.field(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.field(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.field(&format!("{prefix}Version"), kv.version);
        self.quoted(&format!("{prefix}Value"), &kv.value);
        self.lease(&format!("{prefix}Lease"), kv.lease);
    }

    /// Ends a group of lines.
    pub fn gap(&mut self) {
        self.text.line("");
    }
}
