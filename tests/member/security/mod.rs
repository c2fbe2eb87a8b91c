//! Authentication, authorization and TLS, tested on real processes and compared with etcd where
//! possible.
//!
//! | file | what |
//! |---|---|
//! | `calls` | every RPC of the client port, for each caller from anonymous to `root` |
//! | `audit` | the audit log, and the log of administrative changes |
//! | `renewals` | certificates that are replaced by unfit ones |
//! | `secrets` | file modes, credentials files, and Secrets in output |
//! | `issued` | certificates from `rusd certs`, with rusd, etcd and etcdctl |
//! | `bundles` | the installers and client settings from `rusd bundle` |
//! | `tls` | certificates on both ports, while a cluster moves to TLS and changes |
//! | `auth_commands` | users, roles and tokens as an operator manages them with `etcdctl` |

pub mod audit;
mod auth_commands;
mod bundles;
pub mod calls;
pub mod certificates;
mod issued;
mod renewals;
mod secrets;
mod tls;
