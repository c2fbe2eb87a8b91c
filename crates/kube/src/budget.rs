//! Limits on decoding one value, shared by the three encodings.

use crate::Error;

/// Decoding, printing and dropping a tree all recurse. Large CRDs nest about 40 levels.
const MAX_DEPTH: usize = 100;
/// Two bytes can stand for a message with many default fields, so size alone does not bound the
/// tree. This allows three bytes a node at etcd's default request limit.
const MAX_NODES: usize = 500_000;

#[derive(Default)]
pub struct Budget {
    nodes: usize,
    metadata_only: bool,
}

impl Budget {
    pub fn metadata_only() -> Self {
        Self { nodes: 0, metadata_only: true }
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
