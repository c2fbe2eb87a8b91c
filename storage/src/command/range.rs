//! Sorting, filtering and limit semantics of a range request.

use super::{Range, SortOrder, SortTarget};

impl Range {
    /// Whether the response is not in ascending key order. As in etcd, a target other than the key
    /// sorts even without a sort order.
    pub fn is_sorted(&self) -> bool {
        self.sort_target() != SortTarget::Key || self.sort_order() == SortOrder::Descend
    }

    /// Whether keys are filtered by revision.
    pub fn is_filtered(&self) -> bool {
        (
            self.min_mod_revision,
            self.max_mod_revision,
            self.min_create_revision,
            self.max_create_revision,
        ) != (0, 0, 0, 0)
    }

    /// Whether the scan may stop at the limit. As in etcd, it may when there is no sort order, even
    /// if the target is not the key: only the scanned keys are then sorted.
    pub fn stops_at_limit(&self) -> bool {
        !self.is_filtered() && (self.sort_order() == SortOrder::None || !self.is_sorted())
    }
}
