//! Flow control for a follower's append stream. openraft reads 64 requests ahead of the disk,
//! whatever their size, and a follower that catches up gets a MiB in each. So the stream is read
//! only while the unanswered requests fit in a window.

use futures::{Stream, StreamExt};
use prost::Message;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The window is this fraction of the memory budget for values, within the bounds below. It is also
/// the most that one sync can write.
const BUDGET_DIVISOR: u64 = 8;
const MIN_WINDOW_BYTES: u64 = 4 << 20;
const MAX_WINDOW_BYTES: u64 = 32 << 20;

/// The unanswered requests, oldest first. The window bounds the channel.
pub(crate) struct AppendWindow(mpsc::UnboundedReceiver<OwnedSemaphorePermit>);

impl AppendWindow {
    /// Delays each of `requests` until it fits. One that is larger than the window passes alone.
    pub(crate) fn limit<M: Message>(
        requests: impl Stream<Item = M>,
        memory_bytes: u64,
    ) -> (Self, impl Stream<Item = M>) {
        let size = (memory_bytes / BUDGET_DIVISOR).clamp(MIN_WINDOW_BYTES, MAX_WINDOW_BYTES);
        let free = Arc::new(Semaphore::new(size as usize));
        let (sender, receiver) = mpsc::unbounded_channel();
        let admitted = requests.then(move |request| {
            let bytes = request.encoded_len().clamp(1, size as usize) as u32;
            let permit = Arc::clone(&free).acquire_many_owned(bytes);
            let sender = sender.clone();
            async move {
                // This fails once the responses have ended, and openraft then stops reading.
                drop(sender.send(permit.await.expect("the semaphore is never closed")));
                request
            }
        });
        (Self(receiver), admitted)
    }

    /// Frees the bytes of the oldest request.
    pub(crate) fn answered(&mut self) {
        drop(self.0.try_recv());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt, stream};

    #[test]
    fn requests_wait_until_earlier_ones_are_answered() {
        let requests = [1, 2, 2, 9, 1].map(|mib| vec![0_u8; mib << 20]);
        let (mut window, admitted) = AppendWindow::limit(stream::iter(requests), 0);
        let mut admitted = Box::pin(admitted);
        let mut next = || admitted.next().now_or_never().flatten().map(|body| body.len() >> 20);
        assert_eq!([next(), next(), next()], [Some(1), Some(2), None]);
        window.answered();
        window.answered();
        assert_eq!([next(), next()], [Some(2), None]);
        window.answered();
        assert_eq!([next(), next()], [Some(9), None]);
        drop(window);
        assert_eq!(next(), Some(1));
    }
}
