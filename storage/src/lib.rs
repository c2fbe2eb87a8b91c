//! rusd-storage: the replicated state machine and its durable storage.
//!
//! The same log must always produce the same state, so this crate uses no clock, randomness,
//! network or configuration.
//!
//! Read it along the write path: [`command`] defines what an entry can request, and [`raft`] passes
//! entries to [`apply`], which updates the parts of the state ([`mvcc`], [`lessor`], [`auth`] and
//! others). [`statelog`] packs the changes into frames, and [`engine`] makes frames durable.
//! [`transfer`] sends snapshots to other members.

pub mod alarm;
pub mod apply;
pub mod auth;
pub mod cluster;
pub mod command;
pub mod compression;
pub mod engine;
pub mod error;
pub mod feed;
pub mod layout;
pub mod lessor;
pub mod limits;
pub mod measure;
pub mod mvcc;
pub mod progress;
pub mod raft;
pub mod statelog;
pub mod transfer;
pub mod types;

pub use error::{AuthRejection, LimitRejection, Rejection, StorageError};
pub use layout::markers;
pub use types::{KeyValue, LogPosition, REVISION_MAX, RangeResult, Record, Revision, SUB_MAX};
