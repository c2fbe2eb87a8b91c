//! Limits on decoding one value, shared by the three encodings.

use crate::Error;
use serde_json::Value;

/// Decoding, printing and dropping a tree all recurse. Large CRDs nest about 40 levels.
const MAX_DEPTH: usize = 100;
/// Two bytes can stand for a message with many default fields, so size alone does not bound the
/// tree. This allows three bytes a node at etcd's default request limit.
const MAX_NODES: usize = 500_000;

/// The memory for one tree in a command, which must be able to restore any real object.
pub const LARGE_BYTES: usize = 256 << 20;
/// The same in a member, where a query holds two trees and their YAML within 64 MiB.
pub const SMALL_BYTES: usize = 14 << 20;
/// A value and its name in a half-filled map or list.
const NODE_BYTES: usize = 128;
/// What a map takes beyond that: it allocates room for eleven entries at once.
const MAP_BYTES: usize = 544;

pub struct Budget {
    nodes: usize,
    left_bytes: usize,
    metadata_only: bool,
}

impl Budget {
    pub fn new(max_bytes: usize) -> Self {
        Self { nodes: 0, left_bytes: max_bytes, metadata_only: false }
    }

    pub fn metadata_only() -> Self {
        Self { metadata_only: true, ..Self::new(SMALL_BYTES) }
    }

    /// Counts memory. Nothing is ever refunded, so this bounds the work too.
    pub fn allocate(&mut self, bytes: usize) -> Result<(), Error> {
        self.left_bytes = self.left_bytes.saturating_sub(bytes);
        if self.left_bytes == 0 { Err(Error::TooComplex) } else { Ok(()) }
    }

    /// Counts the memory of a value, without that of its children.
    pub fn keep(&mut self, value: Value) -> Result<Value, Error> {
        let bytes = match &value {
            Value::String(text) => text.capacity(),
            Value::Array(items) if !items.is_empty() => NODE_BYTES,
            Value::Object(fields) if !fields.is_empty() => {
                MAP_BYTES + fields.keys().map(String::capacity).sum::<usize>()
            }
            _ => 0,
        };
        self.allocate(NODE_BYTES + bytes).map(|()| value)
    }

    /// Counts a node. The root has depth 0.
    pub fn spend(&mut self, depth: usize) -> Result<(), Error> {
        self.nodes += 1;
        if depth > MAX_DEPTH || self.nodes > MAX_NODES { Err(Error::TooComplex) } else { Ok(()) }
    }

    /// Counts the comparison of a text, in proportion to its length.
    pub fn spend_text(&mut self, text: &str) -> Result<(), Error> {
        self.nodes += text.len() / 256;
        self.spend(0)
    }

    /// Whether to decode this field of an object at `depth`.
    pub fn wants(&self, depth: usize, name: &str) -> bool {
        match depth {
            0 if self.metadata_only => matches!(name, "apiVersion" | "kind" | "metadata"),
            1 if self.metadata_only => name != "managedFields",
            _ => true,
        }
    }
}
