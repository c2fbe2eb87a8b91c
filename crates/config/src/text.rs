//! Operating system errors in Go's spelling, for messages that must equal etcd's.

pub use rusd_sys::os_error_text;
