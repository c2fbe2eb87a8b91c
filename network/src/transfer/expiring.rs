//! A slot whose value expires after a TTL, for the state of interrupted snapshot transfers.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::AbortHandle;

struct TimedValue<T> {
    value: T,
    timer: AbortHandle,
}

/// Holds at most one value. An expired or replaced value is dropped on a blocking thread.
pub struct ExpiringSlot<T> {
    kept: Arc<Mutex<Option<TimedValue<T>>>>,
}

impl<T> Default for ExpiringSlot<T> {
    fn default() -> Self {
        Self { kept: Arc::default() }
    }
}

impl<T: Send + 'static> ExpiringSlot<T> {
    /// Stores `value` for `ttl`.
    pub fn put(&self, value: T, ttl: Duration) {
        let slot = Arc::downgrade(&self.kept);
        let mut kept = self.kept.lock();
        // The timer needs the same lock, so it can't fire before the value is stored.
        let timer = tokio::spawn(async move {
            tokio::time::sleep(ttl).await;
            // A value that was stored since then has its own timer.
            let expired = slot
                .upgrade()
                .and_then(|slot| slot.lock().take_if(|kept| kept.timer.id() == tokio::task::id()));
            discard(expired);
        });
        let before = kept.replace(TimedValue { value, timer: timer.abort_handle() });
        drop(kept);
        cancel_and_discard(before);
    }

    /// Takes the value, unless it has expired.
    pub fn take(&self) -> Option<T> {
        let kept = self.kept.lock().take()?;
        kept.timer.abort();
        Some(kept.value)
    }

    /// Inspects the value, unless it has expired.
    pub fn peek<R>(&self, inspect: impl FnOnce(&T) -> R) -> Option<R> {
        self.kept.lock().as_ref().map(|kept| inspect(&kept.value))
    }
}

impl<T> Drop for ExpiringSlot<T> {
    fn drop(&mut self) {
        if let Some(kept) = self.kept.lock().take() {
            kept.timer.abort();
        }
    }
}

fn cancel_and_discard<T: Send + 'static>(kept: Option<TimedValue<T>>) {
    if let Some(kept) = kept {
        kept.timer.abort();
        discard(kept.value);
    }
}

/// Drops a value whose destructor may block.
pub fn discard<T: Send + 'static>(value: T) {
    drop(tokio::task::spawn_blocking(move || drop(value)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_value_is_dropped_when_its_ttl_expires() {
        let slot = ExpiringSlot::default();
        let kept = Arc::new(());
        slot.put(kept.clone(), Duration::from_secs(60));
        tokio::time::sleep(Duration::from_secs(59)).await;
        assert_eq!(slot.peek(|_| ()), Some(()));
        slot.put(kept.clone(), Duration::from_secs(60));
        tokio::time::sleep(Duration::from_secs(59)).await;
        assert!(slot.take().is_some(), "the second `put` resets the TTL");
        slot.put(kept.clone(), Duration::from_secs(60));
        tokio::time::sleep(Duration::from_secs(61)).await;
        assert!(slot.take().is_none());
        while Arc::strong_count(&kept) > 1 {
            tokio::task::yield_now().await;
        }
    }
}
