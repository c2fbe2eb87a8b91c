//! Differential tests of the JSON gateway, as curl and browsers use it. The real etcd gets the same
//! requests, and the responses must be identical: status, headers, field order, error messages.
//! Only ids and times may differ.
//!
//! | file | covers |
//! |---|---|
//! | `http_client` | a minimal HTTP/1.1 client, and the comparison |
//! | `calls` | every endpoint, with good and bad requests |
//! | `malformed` | invalid bodies, wrong methods, unknown paths, timeouts |
//! | `streams` | watches, keep-alives, snapshots; disconnects and stream limits |
//! | `sockets` | the same over WebSockets |
//! | `access` | CORS, `--host-whitelist`, `--enable-grpc-gateway`, HTTP-only ports |
//! | `users` | tokens, and certificates that name a user |
//! | `random_permissions` | random requests of a user whose permissions change |
//! | `web_ui` | access to the web UI at `/ui` |
//! | `ui_api` | the web UI's endpoints that etcd lacks |
//! | `ui_queries` | folders, versions, deletions and decoding, with their permissions |
//! | `large` | values of 1.5 MB, a LIST of 20,000 keys, oversized requests |

mod access;
mod calls;
pub mod http_client;
mod large;
mod malformed;
mod random_permissions;
mod sockets;
mod streams;
mod ui_api;
mod ui_queries;
pub mod users;
mod web_ui;
