//! Resource limits (quotas and rate limits) that an operator sets, so that no client starves the
//! others.
//!
//! | kind | scope | enforced by |
//! |---|---|---|
//! | size | a key prefix | all members, at apply time (`apply/size.rs`) |
//! | writes per second | a key prefix | each member for its own clients (`crates/server`) |
//! | requests in flight | a user, or a client address | the same |
//!
//! One log command changes all kinds. Without any limits, a check costs one relaxed load.

mod prefixes;

pub use prefixes::PrefixMap;

use crate::command::limit::Kind;
use crate::command::{ChangeLimits, Limit};
use crate::error::LimitRejection;
use bytes::Bytes;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of limits. Each costs memory on every member, and a metric series.
pub const LIMITS_MAX: usize = 1000;
/// Maximum length of a prefix, user name or address.
pub const NAME_BYTES_MAX: usize = 1024;

/// An immutable view of all limits.
#[derive(Clone, Debug, Default)]
pub struct LimitsView {
    all: BTreeMap<(i32, Bytes), u64>,
    sizes: PrefixMap<u64>,
}

impl LimitsView {
    /// All limits of one kind, by name.
    pub fn of(&self, kind: Kind) -> impl Iterator<Item = (&Bytes, u64)> {
        self.all
            .iter()
            .filter(move |((limit_kind, _), _)| *limit_kind == kind as i32)
            .map(|((_, name), most)| (name, *most))
    }

    /// The size limits in bytes, by prefix.
    pub(crate) fn sizes(&self) -> &PrefixMap<u64> {
        &self.sizes
    }

    /// All limits, for an image.
    pub(crate) fn all(&self) -> Vec<Limit> {
        self.all
            .iter()
            .map(|((kind, name), most)| Limit { kind: *kind, name: name.clone(), most: *most })
            .collect()
    }

    /// Validates a change.
    fn check(&self, change: &ChangeLimits) -> Result<(), LimitRejection> {
        let exists = |limit: &Limit| self.all.contains_key(&(limit.kind, limit.name.clone()));
        if !change.removed.is_empty() && !change.removed.iter().any(exists) {
            return Err(LimitRejection::NotFound);
        }
        if change.set.iter().any(|limit| limit.name.len() > NAME_BYTES_MAX) {
            return Err(LimitRejection::NameTooLong);
        }
        let mut after = self.clone();
        after.apply(change);
        if after.all.len() > LIMITS_MAX.max(self.all.len()) {
            Err(LimitRejection::TooMany)
        } else {
            Ok(())
        }
    }

    /// Applies a validated change. Names are copied: a decoded `Bytes` keeps its whole entry or
    /// frame alive.
    pub(crate) fn apply(&mut self, change: &ChangeLimits) {
        for limit in &change.removed {
            self.all.remove(&(limit.kind, limit.name.clone()));
        }
        self.all.extend(
            change
                .set
                .iter()
                .map(|limit| ((limit.kind, Bytes::copy_from_slice(&limit.name)), limit.most)),
        );
        self.sizes = self.of(Kind::Size).map(|(prefix, most)| (prefix.clone(), most)).collect();
    }
}

/// The current limits. This survives a snapshot install, which replaces its content.
#[derive(Debug)]
pub struct Limits {
    view: RwLock<Arc<LimitsView>>,
    /// Number of changes; monotonic.
    changes: AtomicU64,
    generation: AtomicU64,
}

impl Limits {
    pub(crate) fn new(view: LimitsView) -> Self {
        let limits = Self {
            view: RwLock::default(),
            changes: AtomicU64::new(0),
            generation: AtomicU64::new(0),
        };
        limits.replace(&Arc::new(view));
        limits
    }

    /// Returns a view of the current limits.
    pub fn view(&self) -> Arc<LimitsView> {
        Arc::clone(&self.view.read())
    }

    /// 0 while there are no limits; otherwise a number that differs after each change.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Validates and applies a change. Apply thread only.
    pub(crate) fn change(&self, change: &ChangeLimits) -> Result<(), LimitRejection> {
        let mut view = LimitsView::clone(&self.view());
        view.check(change)?;
        view.apply(change);
        self.replace(&Arc::new(view));
        Ok(())
    }

    /// Replaces all limits.
    pub(crate) fn replace(&self, view: &Arc<LimitsView>) {
        let mut current = self.view.write();
        *current = Arc::clone(view);
        let changes = self.changes.fetch_add(1, Ordering::Relaxed) + 1;
        self.generation.store(if view.all.is_empty() { 0 } else { changes }, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(kind: Kind, name: &str, most: u64) -> Limit {
        Limit { kind: kind as i32, name: Bytes::copy_from_slice(name.as_bytes()), most }
    }

    fn set(limits: Vec<Limit>) -> ChangeLimits {
        ChangeLimits { set: limits, removed: Vec::new() }
    }

    #[test]
    fn there_are_never_too_many() {
        let limits = Limits::new(LimitsView::default());
        assert_eq!(limits.generation(), 0);
        let many =
            (0..LIMITS_MAX).map(|number| limit(Kind::Size, &format!("/{number}/"), 1)).collect();
        assert_eq!(limits.change(&set(many)), Ok(()));
        let generation = limits.generation();
        assert_eq!(
            limits.change(&set(vec![limit(Kind::Writes, "/1/", 1)])),
            Err(LimitRejection::TooMany)
        );
        assert_eq!(
            limits.change(&set(vec![limit(Kind::Size, "/1/", 2)])),
            Ok(()),
            "it replaces an existing limit"
        );
        assert_ne!(limits.generation(), generation);
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        assert_eq!(
            limits.change(&set(vec![limit(Kind::User, &long, 2)])),
            Err(LimitRejection::NameTooLong)
        );
        let remove = |name| ChangeLimits {
            set: Vec::new(),
            removed: vec![limit(Kind::Size, name, 0), limit(Kind::Writes, name, 0)],
        };
        assert_eq!(limits.change(&remove("/1/")), Ok(()), "one of the two is there");
        assert_eq!(limits.change(&remove("/1/")), Err(LimitRejection::NotFound));
        let rest = limits.view().all();
        assert_eq!(
            (rest.len(), limits.change(&ChangeLimits { set: Vec::new(), removed: rest })),
            (LIMITS_MAX - 1, Ok(()))
        );
        assert_eq!(limits.generation(), 0);
    }
}
