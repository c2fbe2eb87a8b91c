//! Read-ahead for request streams.
//!
//! Clients send bursts: a keep-alive for each of 10,000 leases, or thousands of watch requests.
//! Unread requests stay in the HTTP/2 connection, which counts small frames and closes, with all
//! its streams, if there are too many. So once more than one request is pending, a task buffers
//! them, even while the responses wait for a quorum, a lease expiry or a slow client.

use super::budgets::Budgets;
use futures::FutureExt;
use prost::Message;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::{Status, Streaming};

/// Read-ahead budget of each stream, so that a slow stream cannot starve the others.
const PER_STREAM_BYTES: u32 = 64 << 10;

/// Yields the requests of a stream in order.
pub struct RequestReader<T>(Source<T>);

enum Source<T> {
    /// Read on demand. This is enough for most streams, and needs no task or queue.
    Stream(Streaming<T>, Arc<Budgets>),
    /// Read ahead by a task.
    Ahead(mpsc::UnboundedReceiver<BufferedRequest<T>>),
}

struct BufferedRequest<T> {
    request: Result<T, Status>,
    /// The budget that the request holds until it is consumed.
    _reserved: Option<OwnedSemaphorePermit>,
}

impl<T: Message + Default + 'static> RequestReader<T> {
    /// Wraps a new stream.
    pub fn new(stream: Streaming<T>, budgets: Arc<Budgets>) -> Self {
        Self(Source::Stream(stream, budgets))
    }

    /// Returns the next request, or `None` once the client has closed its half. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<T>, Status> {
        let stream = match &mut self.0 {
            Source::Ahead(queue) => return queue.recv().await.map(|read| read.request).transpose(),
            Source::Stream(stream, _) => stream,
        };
        let request = stream.message().await?;
        match stream.message().now_or_never() {
            None | Some(Ok(None)) => {}
            Some(second) => self.read_ahead_from(second.transpose()),
        }
        Ok(request)
    }

    /// Returns the next request if one is already buffered.
    pub fn next_now(&mut self) -> Option<Result<T, Status>> {
        match &mut self.0 {
            Source::Stream(..) => None,
            Source::Ahead(queue) => queue.try_recv().ok().map(|read| read.request),
        }
    }

    /// Starts the read-ahead task. Must be called before any potentially long wait.
    pub fn read_ahead(&mut self) {
        self.read_ahead_from(None);
    }

    fn read_ahead_from(&mut self, first: Option<Result<T, Status>>) {
        if let Source::Stream(..) = self.0 {
            let (queue, receiver) = mpsc::unbounded_channel();
            if let Source::Stream(stream, budgets) =
                std::mem::replace(&mut self.0, Source::Ahead(receiver))
            {
                first.into_iter().for_each(|request| {
                    drop(queue.send(BufferedRequest { request, _reserved: None }))
                });
                tokio::spawn(read(stream, queue, budgets));
            }
        }
    }
}

/// Reads until the stream ends or the receiver is dropped. Each request first acquires budget,
/// which bounds the queue and applies backpressure to the client.
async fn read<T: Message + Default + 'static>(
    mut stream: Streaming<T>,
    queue: mpsc::UnboundedSender<BufferedRequest<T>>,
    budgets: Arc<Budgets>,
) {
    let own = Arc::new(Semaphore::new(PER_STREAM_BYTES as usize));
    let all = async {
        while let Some(request) = stream.message().await.transpose() {
            let failed = request.is_err();
            let bytes =
                size_of::<BufferedRequest<T>>() + request.as_ref().map_or(0, Message::encoded_len);
            let max_bytes = budgets.read_ahead_bytes_max;
            let bytes = u32::try_from(bytes).unwrap_or(max_bytes).min(max_bytes);
            let reserved = tokio::select! {
                biased;
                reserved = own.clone().acquire_many_owned(bytes), if bytes <= PER_STREAM_BYTES => reserved,
                reserved = budgets.read_ahead.clone().acquire_many_owned(bytes) => reserved,
            };
            if queue.send(BufferedRequest { request, _reserved: reserved.ok() }).is_err() || failed
            {
                return;
            }
        }
    };
    tokio::select! {
        () = all => {}
        () = queue.closed() => {}
    }
}
