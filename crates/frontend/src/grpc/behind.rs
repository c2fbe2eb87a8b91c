//! A standby that is behind ends its streams, so that their clients resume on a voter. The error is
//! never `no leader`, on which the Go client would cancel its watches and give up its leases.

use futures::{Stream, StreamExt, ready};
use rusd_server::{Error, Server};
use std::task::Poll;
use tonic::Status;

/// Forwards a stream until this member is a standby that is behind. It may still be a voter now.
pub(super) fn until_behind<S, T>(
    server: &Server,
    stream: S,
) -> impl Stream<Item = Result<T, Status>> + use<S, T>
where
    S: Stream<Item = Result<T, Status>>,
{
    let mut stream = Some(Box::pin(stream));
    let mut behind = Box::pin(server.consensus.until_behind());
    futures::stream::poll_fn(move |context| {
        let Some(open) = &mut stream else { return Poll::Ready(None) };
        let mut next = Some(Err(Error::Behind.into()));
        if behind.as_mut().poll(context).is_pending() {
            next = ready!(open.poll_next_unpin(context));
        }
        if !matches!(next, Some(Ok(_))) {
            stream = None;
        }
        Poll::Ready(next)
    })
}
