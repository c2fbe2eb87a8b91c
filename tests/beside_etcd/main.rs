//! Tests that compare rusd with a real etcd, or use data written by one.

mod conformance;
mod copy;
mod etcd_files;
mod mixed;
