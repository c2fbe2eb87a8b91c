//! Authentication, authorization and TLS, tested on real processes and compared with etcd where
//! possible.
//!
//! | file | what |
//! |---|---|
//! | `calls` | every RPC of the client port, for each caller from anonymous to `root` |
//! | `issued` | certificates from `rusd certs`, with rusd, etcd and etcdctl |
//! | `bundles` | the installers and client settings from `rusd bundle` |
//! | `tls` | certificates on both ports, while a cluster moves to TLS and changes |
//! | `auth_commands` | users, roles and tokens as an operator manages them with `etcdctl` |

mod auth_commands;
mod bundles;
mod calls;
pub mod certificates;
mod issued;
mod tls;
