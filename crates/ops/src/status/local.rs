//! Connects through the member that runs on this host, unless the operator names endpoints.

use rusd_ctl::Invocation;
use rusd_ctl::settings::variable;

/// How to reach the member on this host.
#[derive(Clone, Debug, Default)]
pub struct LocalConnection {
    /// Its client URLs.
    pub endpoints: Vec<String>,
    /// The CA of its certificate.
    pub ca_file: Option<String>,
    /// Whether its certificate is from `--auto-tls`, which no client can verify.
    pub is_auto_tls: bool,
    /// A certificate file and its key file, if it requires one of clients.
    pub pair: Option<(String, String)>,
    /// Its continuous backup, if that is in a directory.
    pub backup: Option<LocalBackup>,
}

/// A continuous backup on this host.
#[derive(Clone, Debug)]
pub struct LocalBackup {
    /// The `--backup` flags that read it.
    pub arguments: Vec<String>,
    /// How long it keeps a change.
    pub retention: std::time::Duration,
}

/// Finds the member on this host.
pub type FindLocal = fn() -> Option<LocalConnection>;

/// Whether any of these flags is set, on the command line or in the environment.
pub fn is_given(call: &Invocation, flags: &[&str]) -> bool {
    let is_exported =
        |flag: &str| call.environment.iter().any(|(name, _)| name == variable(flag).as_bytes());
    flags.iter().any(|flag| call.flags.is_set(flag) || is_exported(flag))
}

/// Connects through the member that `find` returns, unless endpoints are given.
pub fn apply_by_default(call: &mut Invocation, find: FindLocal) -> Option<LocalConnection> {
    if is_given(call, &["endpoints", "discovery-srv"]) {
        return None;
    }
    find().inspect(|connection| connection.apply(call))
}

impl LocalConnection {
    /// Sets the connection flags that the operator has left out.
    pub(crate) fn apply(&self, call: &mut Invocation) {
        call.flags.set_from_env("endpoints", self.endpoints.join(",").as_bytes());
        // Members reach each other without a proxy.
        call.environment.retain(|(name, _)| !name.to_ascii_uppercase().ends_with(b"_PROXY"));
        if !self.endpoints.iter().any(|url| url.starts_with("https:") || url.starts_with("unixs:"))
        {
            return;
        }
        if let Some((certificate, key)) = &self.pair
            && !is_given(call, &["cert", "key"])
        {
            call.flags.set_from_env("cert", certificate.as_bytes());
            call.flags.set_from_env("key", key.as_bytes());
        }
        // Credentials go to an unverified server only if the operator says so.
        if self.is_auto_tls
            && !is_given(call, &["cacert", "insecure-skip-tls-verify", "user", "auth-jwt-token"])
        {
            call.flags.set_from_env("insecure-skip-tls-verify", b"true");
        }
        if let Some(file) = &self.ca_file
            && !is_given(call, &["cacert"])
        {
            call.flags.set_from_env("cacert", file.as_bytes());
        }
    }
}
