//! Flow control for a follower's append stream. openraft reads 64 requests ahead of the disk,
//! whatever their size, and a follower that catches up gets a MiB in each. So the stream is read
//! only while the unanswered requests fit in a window.
//!
//! That limit of 64 is also too low. A leader with a fast quorum sends each entry and each commit
//! in a request of its own. A follower whose sync takes 250 ms would take at most 128 such entries
//! a second, and fall behind for good. So requests that have piled up are merged.

use crate::pb::AppendRequest;
use futures::{Stream, StreamExt, stream};
use prost::Message;
use std::sync::Arc;
use std::task::{Poll, ready};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The window is this fraction of the memory budget for values, within the bounds below. It is also
/// the most that one sync can write.
const BUDGET_DIVISOR: u64 = 8;
const MIN_WINDOW_BYTES: u64 = 4 << 20;
const MAX_WINDOW_BYTES: u64 = 32 << 20;
/// A request of this size takes no further one.
const MAX_MERGED_BYTES: usize = 256 << 10;

/// Joins each request with those that have already arrived and continue it. It waits for none.
pub(crate) fn merge(
    requests: impl Stream<Item = AppendRequest>,
) -> impl Stream<Item = AppendRequest> {
    let mut requests = Box::pin(requests.peekable());
    stream::poll_fn(move |cx| {
        let Some(mut first) = ready!(requests.poll_next_unpin(cx)) else {
            return Poll::Ready(None);
        };
        let mut bytes = first.encoded_len();
        while bytes < MAX_MERGED_BYTES
            && let Poll::Ready(Some(next)) = requests.as_mut().poll_peek(cx)
            && continues(&first, next)
            && let Poll::Ready(Some(next)) = requests.poll_next_unpin(cx)
        {
            bytes += next.encoded_len();
            first.entries.extend(next.entries);
            first.committed = next.committed;
        }
        Poll::Ready(Some(first))
    })
}

fn continues(first: &AppendRequest, next: &AppendRequest) -> bool {
    let last = first.entries.last().map_or(first.previous, |it| it.position.or(it.delta_position));
    next.vote == first.vote && next.previous == last && next.acknowledged.is_none()
}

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
    use crate::pb::Entry;
    use futures::FutureExt;
    use rusd_storage::command::state::LogPosition;

    #[test]
    fn waiting_requests_are_merged_unless_they_leave_a_gap_or_are_large() {
        let at = |index| Some(LogPosition { term: 1, index });
        let request = |(previous, last, bytes): (u64, u64, usize)| {
            let command = Some(vec![0; bytes].into());
            let entry =
                |index| Entry { position: at(index), command: command.clone(), ..Entry::default() };
            let entries = (previous + 1..=last).map(entry).collect();
            AppendRequest {
                previous: at(previous),
                entries,
                committed: at(previous),
                ..Default::default()
            }
        };
        let sent = [(0, 2, 1), (2, 2, 1), (2, 3, 1), (7, 8, MAX_MERGED_BYTES), (8, 9, 1)];
        let mut merged = merge(stream::iter(sent.map(request)).chain(stream::pending()));
        let mut next = || {
            let it = merged.next().now_or_never()??;
            Some((it.previous?.index, it.entries.len(), it.committed?.index))
        };
        assert_eq!([next(), next(), next()], [Some((0, 3, 2)), Some((7, 1, 7)), Some((8, 1, 8))]);
        assert_eq!(next(), None);
    }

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
