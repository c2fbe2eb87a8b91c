//! Differential tests: the same requests go to the real etcd and to rusd. The responses must match
//! in every detail: codes, messages, headers, order and empty fields.
//!
//! ```text
//! pair      both servers, with comparable responses: only ids and terms may differ
//! call      one request of any kind, sent to both
//! build     short functions that build requests
//! random    from a seed; SEED and CONFORM_STEPS change it
//! range, write, txn, ...    written by hand
//! ```
//!
//! On a mismatch the test panics with the request, both responses and, in a random run, the seed
//! and the previous requests.

mod at_size;
pub mod build;
pub mod call;
mod compact;
mod downgrade;
pub mod generate;
mod http;
mod large;
mod lease;
mod limits;
mod maintenance;
mod metrics;
mod no_leader;
mod pair;
mod random;
mod range;
pub mod recreated;
mod txn;
mod unknown;
mod watch;
mod watching;
mod write;
