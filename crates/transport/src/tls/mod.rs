//! etcd-compatible TLS and mTLS over rustls: the same flags, files and rejections.
//!
//! | | etcd (Go's TLS) | here |
//! |---|---|---|
//! | certificate and key | read for each handshake | reloaded when they change |
//! | CA bundle, revocation list | read once, read each time | reloaded when they change |
//! | a half-replaced pair | the handshake fails | the last good pair stays in use |
//! | session resumption | never | never: a revoked client could reconnect |
//!
//! | file | what |
//! |---|---|
//! | `settings.rs` | the TLS flags of one side, clients or peers |
//! | `acceptor.rs`, `connector.rs` | server and client handshakes |
//! | `x509/` | certificate parsing and path validation, by Go's rules |
//! | `trust.rs`, `verify.rs` | trusted CAs; revocation and allow lists |
//! | `rejection.rs` | explanations of rejected handshakes, for operators |
//! | `in_use.rs`, `client_certificates.rs` | the certificates to monitor for expiry |
//! | `renewal.rs` | checks of files that were replaced while in use |
//! | `addresses.rs` | a peer's SANs against its source address |
//! | `files.rs`, `pem.rs`, `pair.rs` | reloading and parsing the files |
//! | `file_content.rs` | diagnostics for files with the wrong content |
//! | `generate.rs` | `--auto-tls` |
//! | `issue.rs` | a private CA that issues certificates |
//! | `short_rsa.rs` | RSA keys that aws-lc rejects |
//! | `suites.rs` | Go's cipher suite names (its error messages: `../go_errors.rs`) |

mod acceptor;
mod addresses;
mod client_certificates;
mod connector;
mod file_content;
mod files;
mod generate;
mod in_use;
mod issue;
mod pair;
pub mod pem;
mod rejection;
mod renewal;
mod settings;
mod short_rsa;
mod suites;
mod trust;
mod verify;
mod x509;

pub use acceptor::{Acceptor, Alpn};
pub use client_certificates::ClientCertificate;
pub use connector::Connector;
pub use generate::{GenerateError, generate};
pub use in_use::CertificateInUse;
pub use issue::{CertificateAuthority, IssueError, PrivateKey, Subject};
pub use settings::{Allowed, PairFiles, Settings, TlsError, Versions};
pub use short_rsa::ShortRsaKey;
pub use suites::{Suites, UnknownSuite};
pub use x509::{Certificate, Curve, Hash, Key, Scheme};
