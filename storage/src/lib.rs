//! rusd-storage: the replicated state, on which every member must agree.
//!
//! The same log always makes the same state, so this crate uses no clock, no randomness, no
//! network, and no configuration.
//!
//! Read it in the order in which a write passes it: [`command`] says what an entry can ask for,
//! [`raft`] hands entries to [`apply`], which changes the parts of the state ([`mvcc`], [`lessor`],
//! [`auth`] and others). [`statelog`] packs what has changed into frames, and [`engine`] makes
//! frames durable. [`transfer`] brings all of it to another member.

pub mod alarm;
pub mod apply;
pub mod auth;
pub mod cluster;
pub mod command;
pub mod engine;
pub mod error;
pub mod headway;
pub mod lessor;
pub mod limits;
pub mod measure;
pub mod mvcc;
pub mod raft;
pub mod statelog;
pub mod transfer;
pub mod types;

pub use error::{AuthRejection, LimitRejection, Rejection, StorageError};
pub use types::{KeyValue, LogPosition, REVISION_MAX, RangeResult, Record, Revision, SUB_MAX};
