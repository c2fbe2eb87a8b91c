//! Tests of etcd's file formats: golden bytes, round trips, corrupt input, and the real tools.

mod bomb;
mod common;
mod example;
mod hostile;
mod round;
