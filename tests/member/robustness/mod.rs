//! Robustness tests: bad input on both ports of a running member. Whatever arrives, the member must
//! stay up, keep serving other clients, and keep its memory bounded.
//!
//! | file | input |
//! |---|---|
//! | `calls` | valid HTTP/2, but invalid gRPC; the responses must match etcd's |
//! | `busy_connection` | valid but heavy traffic on one connection |
//! | `connections` | deadlines that only the server keeps, and streams that share a connection |
//! | `floods` | floods of resets, pings, headers and streams |
//! | `garbage` | random bytes, invalid frames, half a preface |
//! | `memory` | requests for more data at once than the member has memory for |
//! | `wide` | transactions with as many operations as a request can hold |
//! | `slow` | thousands of clients that don't read, don't write, or send nothing |

mod busy_connection;
mod calls;
mod connections;
mod floods;
mod garbage;
mod memory;
mod slow;
mod victim;
mod wide;
pub mod wire;
