//! TLS and authentication flags.

use super::FlagKind::{Bool, File, Origins, Text, Uint, Word};
use super::Support::Implemented;
use super::{Flag, flag};

const TLS_VERSIONS: &[&str] = &["TLS1.2", "TLS1.3"];

/// Flags for TLS and CORS.
pub const SECURITY: &[Flag] = &[
    flag("cert-file", File, "", Implemented, "TLS certificate to present to clients."),
    flag("key-file", File, "", Implemented, "Private key for --cert-file."),
    flag(
        "client-cert-auth",
        Bool,
        "false",
        Implemented,
        "Require mutual TLS: clients must present a certificate signed by a CA in \
         --trusted-ca-file.",
    ),
    flag(
        "client-cert-file",
        File,
        "",
        Implemented,
        "TLS certificate to present when this member acts as a client. Defaults to --cert-file.",
    ),
    flag("client-key-file", File, "", Implemented, "Private key for --client-cert-file."),
    flag(
        "client-crl-file",
        File,
        "",
        Implemented,
        "Certificate revocation list (CRL); client certificates on it are rejected.",
    ),
    flag(
        "client-cert-allowed-hostname",
        Text,
        "",
        Implemented,
        "Comma-separated host names; a client certificate must be valid for one of them.",
    ),
    flag("trusted-ca-file", File, "", Implemented, "CA certificates used to verify clients."),
    flag(
        "auto-tls",
        Bool,
        "false",
        Implemented,
        "Generate a self-signed certificate for client connections.",
    ),
    flag("peer-cert-file", File, "", Implemented, "TLS certificate to present to peers."),
    flag("peer-key-file", File, "", Implemented, "Private key for --peer-cert-file."),
    flag(
        "peer-client-cert-auth",
        Bool,
        "false",
        Implemented,
        "Require mutual TLS between members: peers must present a certificate signed by a CA in \
         --peer-trusted-ca-file.",
    ),
    flag(
        "peer-client-cert-file",
        File,
        "",
        Implemented,
        "TLS certificate to present on outgoing peer connections. Defaults to --peer-cert-file.",
    ),
    flag("peer-client-key-file", File, "", Implemented, "Private key for --peer-client-cert-file."),
    flag("peer-trusted-ca-file", File, "", Implemented, "CA certificates used to verify peers."),
    flag(
        "peer-cert-allowed-cn",
        Text,
        "",
        Implemented,
        "Comma-separated common names (CNs); a peer certificate must have one of them.",
    ),
    flag(
        "peer-cert-allowed-hostname",
        Text,
        "",
        Implemented,
        "Comma-separated host names; a peer certificate must be valid for one of them.",
    ),
    flag(
        "peer-auto-tls",
        Bool,
        "false",
        Implemented,
        "Generate a self-signed certificate for peer connections.",
    ),
    flag(
        "self-signed-cert-validity",
        Uint,
        "1",
        Implemented,
        "Number of years until a generated self-signed certificate expires.",
    ),
    flag(
        "peer-crl-file",
        File,
        "",
        Implemented,
        "Certificate revocation list (CRL); peer certificates on it are rejected.",
    ),
    flag(
        "cipher-suites",
        Text,
        "",
        Implemented,
        "Comma-separated TLS cipher suites to allow. Set it if a policy forbids some of the \
         defaults.",
    ),
    flag(
        "cors",
        Origins,
        "*",
        Implemented,
        "Comma-separated origins from which browsers may send cross-origin requests; * allows all. \
         The default does not apply to a browser with a client certificate.",
    ),
    flag(
        "host-whitelist",
        Text,
        "*",
        Implemented,
        "Comma-separated host names accepted in HTTP requests without TLS; * allows all.",
    ),
    flag(
        "tls-min-version",
        Word(TLS_VERSIONS),
        "TLS1.2",
        Implemented,
        "Oldest TLS version to accept.",
    ),
    flag(
        "tls-max-version",
        Word(TLS_VERSIONS),
        "",
        Implemented,
        "Newest TLS version to negotiate.",
    ),
];

/// Flags for authentication tokens and password hashing.
pub const AUTH: &[Flag] = &[
    flag(
        "auth-token",
        Word(&["simple", "jwt"]),
        "simple",
        Implemented,
        "Type of authentication token. Options follow after commas, as in jwt,pub-key=FILE.",
    ),
    flag(
        "bcrypt-cost",
        Uint,
        "10",
        Implemented,
        "Cost factor for hashing passwords with bcrypt, from 4 to 31. Each step doubles both \
         the cost of guessing and the latency of authentication.",
    ),
    flag(
        "auth-token-ttl",
        Uint,
        "300",
        Implemented,
        "Number of seconds after which an unused simple token expires.",
    ),
];
