//! Full index scan for keys with a lease, to rebuild the lessor's attachments.

use super::Store;
use super::txn::successor;

/// Keys scanned per lock acquisition.
const CHUNK_KEYS: usize = 1000;

impl Store {
    /// Passes every live key that has a lease to `visit`, in key order.
    pub fn for_each_leased(&self, visit: &mut dyn FnMut(&[u8], i64)) {
        let mut next = Some(Vec::new());
        while let Some(from) = next.take() {
            let index = self.index.read();
            for (passed, entry) in index.tree.iter_from(&from).enumerate() {
                if entry.live() && entry.item.lease() != 0 {
                    visit(entry.key(), entry.item.lease());
                }
                if passed + 1 == CHUNK_KEYS {
                    next = Some(successor(entry.key()));
                    break;
                }
            }
        }
    }
}
