//! TLS and authentication flags.

use super::Class::Built;
use super::FlagKind::{Bool, File, Origins, Text, Uint, Word};
use super::{Flag, flag};

const TLS_VERSIONS: &[&str] = &["TLS1.2", "TLS1.3"];

/// Flags for TLS and CORS.
pub const SECURITY: &[Flag] = &[
    flag("cert-file", File, "", Built, "TLS certificate to present to clients."),
    flag("key-file", File, "", Built, "Private key for --cert-file."),
    flag("client-cert-auth", Bool, "false", Built, "Require mutual TLS: clients must present a certificate signed by a CA in --trusted-ca-file."),
    flag(
        "client-cert-file",
        File,
        "",
        Built,
        "TLS certificate to present when this member acts as a client. Defaults to --cert-file.",
    ),
    flag("client-key-file", File, "", Built, "Private key for --client-cert-file."),
    flag("client-crl-file", File, "", Built, "Certificate revocation list (CRL); client certificates on it are rejected."),
    flag(
        "client-cert-allowed-hostname",
        Text,
        "",
        Built,
        "Comma-separated host names; a client certificate must be valid for one of them.",
    ),
    flag("trusted-ca-file", File, "", Built, "CA certificates used to verify clients."),
    flag("auto-tls", Bool, "false", Built, "Generate a self-signed certificate for client connections."),
    flag("peer-cert-file", File, "", Built, "TLS certificate to present to peers."),
    flag("peer-key-file", File, "", Built, "Private key for --peer-cert-file."),
    flag(
        "peer-client-cert-auth",
        Bool,
        "false",
        Built,
        "Require mutual TLS between members: peers must present a certificate signed by a CA in --peer-trusted-ca-file.",
    ),
    flag(
        "peer-client-cert-file",
        File,
        "",
        Built,
        "TLS certificate to present on outgoing peer connections. Defaults to --peer-cert-file.",
    ),
    flag("peer-client-key-file", File, "", Built, "Private key for --peer-client-cert-file."),
    flag("peer-trusted-ca-file", File, "", Built, "CA certificates used to verify peers."),
    flag(
        "peer-cert-allowed-cn",
        Text,
        "",
        Built,
        "Comma-separated common names (CNs); a peer certificate must have one of them.",
    ),
    flag(
        "peer-cert-allowed-hostname",
        Text,
        "",
        Built,
        "Comma-separated host names; a peer certificate must be valid for one of them.",
    ),
    flag("peer-auto-tls", Bool, "false", Built, "Generate a self-signed certificate for peer connections."),
    flag("self-signed-cert-validity", Uint, "1", Built, "Number of years until a generated self-signed certificate expires."),
    flag("peer-crl-file", File, "", Built, "Certificate revocation list (CRL); peer certificates on it are rejected."),
    flag(
        "cipher-suites",
        Text,
        "",
        Built,
        "Comma-separated TLS cipher suites to allow. Set it if a policy forbids some of the defaults.",
    ),
    flag("cors", Origins, "*", Built, "Comma-separated origins from which browsers may send cross-origin requests; * allows all."),
    flag(
        "host-whitelist",
        Text,
        "*",
        Built,
        "Comma-separated host names accepted in HTTP requests without TLS; * allows all.",
    ),
    flag("tls-min-version", Word(TLS_VERSIONS), "TLS1.2", Built, "Oldest TLS version to accept."),
    flag("tls-max-version", Word(TLS_VERSIONS), "", Built, "Newest TLS version to negotiate."),
];

/// Flags for authentication tokens and password hashing.
pub const AUTH: &[Flag] = &[
    flag(
        "auth-token",
        Word(&["simple", "jwt"]),
        "simple",
        Built,
        "Type of authentication token. Options follow after commas, as in jwt,pub-key=FILE.",
    ),
    flag(
        "bcrypt-cost",
        Uint,
        "10",
        Built,
        "Cost factor for hashing passwords with bcrypt, from 4 to 31. Each step doubles both the cost of guessing and the latency of authentication.",
    ),
    flag("auth-token-ttl", Uint, "300", Built, "Number of seconds after which an unused simple token expires."),
];
