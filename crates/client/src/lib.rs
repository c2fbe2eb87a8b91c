//! A client for etcd's API.
