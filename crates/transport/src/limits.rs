//! HTTP/2 flow control windows, and all HTTP limits that can close a connection or fail a request.
//! They apply to the client and peer ports and to both sides of the gRPC proxy.
//!
//! h2, hyper and tonic close a connection, with all its watches, at limits that were designed for
//! browsers. Here one connection carries all requests of a kube-apiserver, or of all clients behind
//! a proxy, and Go's servers, for which these clients were written, have no such limits. So every
//! limit that a legitimate client can reach is set here. Floods stay bounded by the unread data
//! that a connection may have, and by their own clients' windows.
//!
//! | limit of h2 | its error | how legitimate clients stay below it |
//! |---|---|---|
//! | small unread DATA frames | `too_many_data_frames` | half of [`CONNECTION_WINDOW_BYTES`] |
//! | empty DATA frames | `too_many_data_frames` | the frontend's `http/h2_compat.rs` removes them |
//! | frames for closed streams | `too_many_internal_resets` | no limit: [`MAX_ERROR_RESETS`] |
//! | streams reset before accept | `too_many_resets` | [`MAX_PENDING_RESET_STREAMS`] |
//! | CONTINUATION frames | `too_many_continuations` | follows from [`MAX_HEADER_BYTES`] |
//! | metadata of four times the limit | `header_list_way_too_large` | [`MAX_HEADER_BYTES`] |
//! | concurrent streams | stream refused | `--max-concurrent-streams`, [`MAX_CONCURRENT_STREAMS`] |
//! | pings | `too_many_pings` | they are counted as in etcd, in the frontend's `http/pings.rs` |
//!
//! Streams read ahead, so that few DATA frames stay unread. Metadata that are slightly too large
//! fail only their request.

/// Maximum size of an inbound peer message. It doesn't depend on `--max-request-bytes`, because a
/// smaller value on one member must not stop its replication.
pub const RECEIVE_LIMIT_BYTES: usize = 64 << 20;

/// Upper bound for the size of a client request: with all overhead it still fits into a message to
/// any member.
pub const MAX_REQUEST_BYTES: usize = RECEIVE_LIMIT_BYTES / 2;

/// Flow control window of a client's stream: the largest request at once.
pub const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// Flow control window of a connection. Messages are read at once, so this much is unread only if a
/// stream is stalled. h2 uses half of it as the budget for frames under 256 bytes, each of which
/// costs its difference to 256. A lease keep-alive has eight bytes: the 131,072 that fit into a
/// stream window stay within that budget.
pub const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;

/// Flow control window of a peer stream: log entries and snapshots come in messages of several MiB.
/// A distant member receives at least half of it in each round trip: 50 MB/s across 80 ms.
pub const PEER_STREAM_WINDOW_BYTES: u32 = 8 << 20;

/// Flow control window of a response stream from a member to the proxy.
pub const PROXY_STREAM_WINDOW_BYTES: u32 = 256 << 10;

/// All requests of a proxy share its connections to the members, so clients that don't read must
/// not exhaust the connection window.
pub const PROXY_CONNECTION_WINDOW_BYTES: u32 = i32::MAX as u32;

/// The largest HTTP/2 frame that a peer may send. Log entries and snapshots are bulk data, and at
/// HTTP/2's default of 16 KiB each frame would cost a system call and a scheduler turn.
pub const MAX_PEER_FRAME_BYTES: u32 = 64 << 10;

/// Maximum size of a request's metadata or headers, as in Go's HTTP server. hyper's default of 16
/// KiB is too small for some tokens.
pub const MAX_HEADER_BYTES: u32 = 1 << 20;

/// Maximum number of header fields in an HTTP/1 request. Go counts only bytes; hyper needs a
/// number, and allocates that many for each request.
pub const MAX_HEADER_FIELDS: usize = 2000;

/// Maximum size of a response's metadata, as in grpc-go. A response may echo what a client has
/// sent.
pub const MAX_RESPONSE_HEADER_BYTES: u32 = 16 << 20;

/// Maximum number of streams that the client has reset before they were accepted. A client may
/// cancel all its requests at once, and a proxy sends those of many clients over one connection.
/// Each uses about 1 KiB until it is accepted.
pub const MAX_PENDING_RESET_STREAMS: usize = 20_000;

/// Maximum number of error resets in a connection's lifetime: unlimited. Each request that is
/// rejected before it has fully arrived, and each response to a cancelled request, counts as one,
/// so any limit would be reached after some weeks.
pub const MAX_ERROR_RESETS: Option<usize> = None;

/// Maximum number of concurrent requests on a connection to a peer port or a metrics port. Others
/// wait.
pub const MAX_CONCURRENT_STREAMS: u32 = 250;
