//! Reverse tunnel: a byte stream inside the `Tunnel` RPC. It carries an HTTP/2 connection whose
//! server is the RPC's caller, so a peer can call a member over a connection that the member has
//! dialed. An unused tunnel carries nothing.

use crate::pb::TunnelData;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, future};
use rusd_transport::RemotePeer;
use rusd_transport::limits::MAX_PEER_FRAME_BYTES;
use std::io;
use tokio::io::{DuplexStream, Join};
use tokio_util::io::{ReaderStream, StreamReader};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// The RPC's path. Its requests need an [`InboundConnection`] among their extensions.
pub const PATH: &str = "/rusd.peer.RaftInternal/Tunnel";
/// The metadata key for the number of the traffic class.
pub const CLASS_KEY: &str = "rusd-traffic-class";
/// How much is buffered before a writer waits: a message that fits into one frame.
const BUFFER_BYTES: usize = MAX_PEER_FRAME_BYTES as usize / 2;

/// The connection on which a tunnel is offered.
#[derive(Clone, Debug)]
pub struct InboundConnection {
    /// The remote end.
    pub remote: RemotePeer,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
}

/// One end of a tunnel. Dropping it ends the RPC.
pub(crate) struct Tunnel {
    pub io: Join<StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>, DuplexStream>,
    /// Cancelled when `io` is dropped, or the RPC has ended.
    pub closed: CancellationToken,
}

/// The sending half of a tunnel. A caller needs it before it gets the other.
pub(crate) struct SendHalf {
    writer: DuplexStream,
    closed: CancellationToken,
}

impl SendHalf {
    /// Also returns the messages that the RPC must send.
    pub fn new() -> (Self, impl Stream<Item = TunnelData> + Send) {
        let (writer, reader) = tokio::io::duplex(BUFFER_BYTES);
        let closed = CancellationToken::new();
        let outgoing = ReaderStream::with_capacity(reader, BUFFER_BYTES)
            .scan(closed.clone().drop_guard(), |_, data| future::ready(data.ok()))
            .map(|data| TunnelData { data });
        (Self { writer, closed }, outgoing)
    }

    /// Adds the messages that the RPC receives.
    pub fn join(
        self,
        incoming: impl Stream<Item = Result<TunnelData, Status>> + Send + 'static,
    ) -> Tunnel {
        // An error only ends the stream. Its status must not pass for that of a call inside.
        let incoming = incoming
            .scan(self.closed.clone().drop_guard(), |_, message| future::ready(message.ok()))
            .map(|message| Ok(message.data))
            .fuse();
        let io = tokio::io::join(StreamReader::new(incoming.boxed()), self.writer);
        Tunnel { io, closed: self.closed }
    }
}
