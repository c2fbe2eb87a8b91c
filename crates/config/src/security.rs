//! TLS configuration for clients and peers, validated by etcd's cross-flag rules.

use super::addresses::Addresses;
use super::urls::{Address, is_unix};
use super::{ConfigError, Flags, file};
use rusd_storage::layout::FIXTURES;
use rusd_transport::tls::{Allowed, PairFiles, Settings, Suites, Versions};
use std::path::{Path, PathBuf};

/// TLS for clients and for peers.
#[derive(Clone, Debug, Default)]
pub struct Security {
    /// TLS for clients and metrics scrapers.
    pub clients: SideTls,
    /// TLS between members.
    pub peers: SideTls,
}

/// TLS configuration of the client side or the peer side.
#[derive(Clone, Debug, Default)]
pub struct SideTls {
    /// Settings from the flags.
    pub settings: Settings,
    /// The self-signed certificate generated at the first start (`--auto-tls`, `--peer-auto-tls`).
    pub generated: Option<AutoTls>,
}

/// A self-signed certificate and key to generate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AutoTls {
    /// The directory in which it is kept.
    pub directory: PathBuf,
    /// The hosts that it is valid for.
    pub hosts: Vec<String>,
    /// How many years it is valid (`--self-signed-cert-validity`).
    pub valid_years: u64,
}

impl SideTls {
    /// Whether a certificate and key are configured or will be generated.
    pub fn has_pair(&self) -> bool {
        self.settings.pair.is_some() || self.generated.is_some()
    }
}

impl Security {
    pub(super) fn new(
        flags: &Flags,
        addresses: &Addresses,
        data_dir: &Path,
    ) -> Result<Self, ConfigError> {
        let common = common(flags)?;
        let client_urls = || addresses.listen_client.iter().chain(&addresses.listen_http);
        let for_clients = client_urls().chain(&addresses.listen_metrics).any(needs_tls);
        let for_peers = addresses.listen_peer.iter().any(needs_tls);
        let mut clients =
            SideTls { settings: settings(flags, &common, CLIENT, for_clients)?, generated: None };
        let mut peers =
            SideTls { settings: settings(flags, &common, PEER, for_peers)?, generated: None };
        let years = flags.uint("self-signed-cert-validity");
        clients.generate(flags.boolean("auto-tls"), "client", || {
            (data_dir.join(FIXTURES).join("client"), hosts(client_urls()), years)
        });
        peers.generate(flags.boolean("peer-auto-tls"), "peer", || {
            (data_dir.join(FIXTURES).join("peer"), hosts(addresses.listen_peer.iter()), years)
        });
        check_urls(&clients, &peers, addresses)?;
        Ok(Self { clients, peers })
    }
}

impl SideTls {
    /// Enables auto TLS if it is requested and no certificate is given. As in etcd, it then
    /// overrides all other settings.
    fn generate(
        &mut self,
        wanted: bool,
        side: &'static str,
        pair: impl FnOnce() -> (PathBuf, Vec<String>, u64),
    ) {
        if !wanted {
            return;
        }
        if self.settings.pair.is_some() {
            tracing::warn!("ignoring {side} auto TLS since certs given");
            return;
        }
        if self.settings.requires_client_cert() {
            tracing::warn!(
                side,
                "auto TLS disables client certificate authentication: the CA file and \
                 client-cert-auth have no effect"
            );
        }
        let (directory, hosts, valid_years) = pair();
        self.generated = Some(AutoTls { directory, hosts, valid_years });
        let Settings { versions, suites, .. } = std::mem::take(&mut self.settings);
        self.settings =
            Settings { insecure_skip_verify: true, versions, suites, ..Settings::default() };
    }
}

fn hosts<'a>(urls: impl Iterator<Item = &'a Address>) -> Vec<String> {
    let mut hosts: Vec<String> =
        urls.map(|address| address.url.host().to_owned()).filter(|host| !host.is_empty()).collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

/// The names of one side's flags.
struct FlagNames {
    prefix: &'static str,
    checks_addresses: bool,
    allowed_hosts: &'static str,
    revoked: &'static str,
}

const CLIENT: FlagNames = FlagNames {
    prefix: "",
    checks_addresses: false,
    allowed_hosts: "client-cert-allowed-hostname",
    revoked: "client-crl-file",
};
const PEER: FlagNames = FlagNames {
    prefix: "peer-",
    checks_addresses: true,
    allowed_hosts: "peer-cert-allowed-hostname",
    revoked: "peer-crl-file",
};

/// Reads the settings of one side. `needed` is whether any URL uses TLS; if none does, etcd skips
/// cross-validation.
fn settings(
    flags: &Flags,
    common: &Settings,
    names: FlagNames,
    needed: bool,
) -> Result<Settings, ConfigError> {
    let named = |rest: &str| format!("{}{rest}", names.prefix);
    let path =
        |name: &str| Some(flags.text(name)).filter(|text| !text.is_empty()).map(PathBuf::from);
    let list = |text: &str| -> Vec<String> {
        text.split(',').filter(|text| !text.is_empty()).map(str::to_owned).collect()
    };
    let allowed_names = match names.prefix {
        "" => flags
            .file_only
            .get(file::CLIENT_NAMES)
            .map(|text| text.split('\n').map(str::to_owned).collect())
            .unwrap_or_default(),
        _ => list(flags.text("peer-cert-allowed-cn")),
    };
    let pair = |certificate: &str, key: &str| match pair(path(certificate), path(key)) {
        Err(_) if !needed => Ok(None),
        pair => pair,
    };
    let allowed = match (allowed_names, list(flags.text(names.allowed_hosts))) {
        (names, hosts) if names.is_empty() && hosts.is_empty() => Allowed::All,
        (names, hosts) if hosts.is_empty() => Allowed::CommonNames(names),
        (names, hosts) if names.is_empty() => Allowed::Hosts(hosts),
        _ if !needed => Allowed::All,
        (names, hosts) => return Err(ConfigError::AllowedTwice(names, hosts)),
    };
    Ok(Settings {
        pair: pair(&named("cert-file"), &named("key-file"))?,
        client_pair: pair(&named("client-cert-file"), &named("client-key-file"))?,
        trusted_ca: path(&named("trusted-ca-file")),
        revoked: path(names.revoked),
        client_cert_auth: flags.boolean(&named("client-cert-auth")),
        allowed,
        check_addresses: names.checks_addresses
            && !flags.boolean("peer-skip-client-san-verification"),
        ..common.clone()
    })
}

/// Returns the certificate and key files, if they are set.
///
/// # Errors
/// Only one of the two is set.
pub fn pair(
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
) -> Result<Option<PairFiles>, ConfigError> {
    let shown =
        |path: Option<PathBuf>| path.map(|path| path.display().to_string()).unwrap_or_default();
    match (certificate, key) {
        (Some(certificate), Some(key)) => Ok(Some(PairFiles { certificate, key })),
        (None, None) => Ok(None),
        (certificate, key) => {
            Err(ConfigError::HalfPair { key: shown(key), certificate: shown(certificate) })
        }
    }
}

/// Reads the settings that both sides share: TLS versions and cipher suites.
fn common(flags: &Flags) -> Result<Settings, ConfigError> {
    let (min, max) = (flags.text("tls-min-version"), flags.text("tls-max-version"));
    for version in [min, max] {
        if !matches!(version, "" | "TLS1.2" | "TLS1.3") {
            return Err(ConfigError::TlsVersion(version.into()));
        }
    }
    let versions = Versions { tls12: min != "TLS1.3", tls13: max != "TLS1.2" };
    let names = || flags.text("cipher-suites").split(',').filter(|name| !name.is_empty());
    match versions {
        Versions { tls12: false, tls13: false } => {
            return Err(ConfigError::TlsVersions(min.into(), max.into()));
        }
        Versions { tls12: false, .. } if names().next().is_some() => {
            return Err(ConfigError::SuitesWithoutTls12);
        }
        _ => {}
    }
    let suites = Suites::named(names())?;
    if !suites.missing.is_empty() {
        tracing::warn!(
            suites = suites.missing.join(","),
            "these cipher suites are considered broken; they are not offered"
        );
    }
    Ok(Settings { versions, suites, ..Settings::default() })
}

pub(super) fn needs_tls(address: &Address) -> bool {
    matches!(address.url.scheme(), "https" | "unixs")
}

/// Fails if a URL requires TLS and there is no certificate. Warns about plaintext URLs when TLS is
/// configured.
fn check_urls(
    clients: &SideTls,
    peers: &SideTls,
    addresses: &Addresses,
) -> Result<(), ConfigError> {
    for address in addresses.listen_client.iter().chain(&addresses.listen_http) {
        if needs_tls(address) && !clients.has_pair() {
            return Err(ConfigError::NoPairForClients(address.text.clone()));
        }
        warn_if_plaintext(address, &clients.settings, "--client-cert-auth");
    }
    for address in &addresses.listen_metrics {
        if needs_tls(address) && !clients.has_pair() {
            return Err(ConfigError::NoPairForMetrics);
        }
    }
    for address in &addresses.listen_peer {
        if needs_tls(address) && !is_unix(address.url.scheme()) && !peers.has_pair() {
            return Err(ConfigError::NoPairForPeers(address.url.authority().to_owned()));
        }
        warn_if_plaintext(address, &peers.settings, "--peer-client-cert-auth");
    }
    Ok(())
}

fn warn_if_plaintext(address: &Address, settings: &Settings, flag: &str) {
    if needs_tls(address) {
        return;
    }
    if settings.pair.is_some() {
        tracing::warn!(
            url = address.text,
            "scheme is http or unix while key and cert files are present; ignoring key and cert \
             files"
        );
    }
    if settings.client_cert_auth {
        tracing::warn!(
            url = address.text,
            "scheme is http or unix while {flag} is enabled; ignoring client cert auth for this \
             URL"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{config, error_message};

    const HTTPS: &[&str] = &[
        "--listen-client-urls=https://127.0.0.1:1",
        "--advertise-client-urls=https://127.0.0.1:1",
    ];

    #[test]
    fn both_sides_have_flags_of_their_own() {
        let arguments = [
            "--cert-file=c",
            "--key-file=k",
            "--client-cert-auth",
            "--trusted-ca-file=ca",
            "--peer-cert-file=pc",
            "--peer-key-file=pk",
            "--peer-client-cert-file=pcc",
            "--peer-client-key-file=pck",
            "--peer-cert-allowed-cn=a,b",
            "--peer-crl-file=crl",
        ];
        let Security { clients, peers } =
            config(&[HTTPS, &arguments].concat()).expect("a config").security;
        let pair = |certificate: &str, key: &str| {
            Some(PairFiles { certificate: certificate.into(), key: key.into() })
        };
        assert_eq!(
            (&clients.settings.pair, clients.settings.requires_client_cert()),
            (&pair("c", "k"), true)
        );
        assert_eq!(
            (peers.settings.pair, peers.settings.client_pair),
            (pair("pc", "pk"), pair("pcc", "pck"))
        );
        assert_eq!(peers.settings.allowed, Allowed::CommonNames(vec!["a".into(), "b".into()]));
        assert_eq!(
            (
                peers.settings.revoked,
                peers.settings.check_addresses,
                clients.settings.check_addresses
            ),
            (Some("crl".into()), true, false)
        );
    }

    #[test]
    fn errors_have_etcds_messages() {
        let url = "TLS key/cert (--cert-file, --key-file) must be provided for client url \
             https://127.0.0.1:1 with HTTPS scheme";
        assert_eq!(error_message(HTTPS), url);
        assert!(config(HTTPS).expect_err("refused").is_startup_error());
        assert_eq!(
            error_message(&[HTTPS, &["--cert-file=c"]].concat()),
            "KeyFile and CertFile must both be present[key: , cert: c]"
        );
        assert_eq!(
            error_message(&["--listen-peer-urls=https://127.0.0.1:1"]),
            "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented"
        );
        assert_eq!(
            error_message(&["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"]),
            "min version (TLS1.3) is greater than max version (TLS1.2)"
        );
        let suite = "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        assert_eq!(
            error_message(&["--tls-min-version=TLS1.3", suite]),
            "cipher suites cannot be configured when only TLS1.3 is enabled"
        );
        assert_eq!(error_message(&["--cipher-suites=x"]), "unexpected TLS cipher suite \"x\"");
        assert!(
            config(&[
                "--cert-file=c",
                "--peer-cert-allowed-cn=a",
                "--peer-cert-allowed-hostname=b"
            ])
            .is_ok(),
            "no URL uses TLS"
        );
        assert_eq!(
            error_message(&[
                "--listen-peer-urls=https://127.0.0.1:1",
                "--peer-cert-allowed-cn=a",
                "--peer-cert-allowed-hostname=b,c"
            ]),
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\"], \
             hostnames=[\"b\" \"c\"])"
        );
    }

    #[test]
    fn a_generated_pair_replaces_all_else() {
        let config =
            config(&[HTTPS, &["--auto-tls", "--trusted-ca-file=ca", "--data-dir=d"]].concat())
                .expect("a config");
        let SideTls { settings, generated } = config.security.clients;
        assert!(!settings.requires_client_cert());
        let expected = AutoTls {
            directory: "d/fixtures/client".into(),
            hosts: vec!["127.0.0.1".into()],
            valid_years: 1,
        };
        assert_eq!(generated, Some(expected));
    }
}
