//! Certificate checks: this member's certificates and trusted CAs must be readable, unexpired, and
//! valid for the right hosts and key usages.

use super::handshake::{HandshakeError, handshake};
use super::target::Target;
use super::{Finding, Level, shell_quote};
use rusd_config::{SideTls, urls};
use rusd_transport::tls::{Certificate, PairFiles, Settings, TlsError};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};
use url::Url;

const DAY_SECS: i64 = 24 * 60 * 60;
/// How long before a certificate expires a member starts to warn.
const EXPIRY_WARNING_DAYS: i64 = 30;

/// The client or peer side of a member's TLS configuration, with its flag prefix.
struct SideCheck<'a> {
    prefix: &'static str,
    side: &'a SideTls,
    /// Advertised URLs.
    advertised: Vec<String>,
    listen: Vec<&'a Url>,
}

/// Checks the client-side and peer-side certificates.
pub async fn check(target: &Target) -> Vec<Finding> {
    let (config, security) = (&target.config, &target.config.security);
    let listen = config
        .listen_client_urls
        .iter()
        .chain(&config.listen_client_http_urls)
        .chain(&config.listen_metrics_urls)
        .collect();
    let clients = SideCheck {
        prefix: "",
        side: &security.clients,
        advertised: config.advertise_client_urls.clone(),
        listen,
    };
    let listen = config.listen_peer_urls.iter().collect();
    let peers = SideCheck {
        prefix: "peer-",
        side: &security.peers,
        advertised: target.own_peer_urls(),
        listen,
    };
    let mut findings = clients.check().await;
    findings.extend(peers.check().await);
    findings
}

impl SideCheck<'_> {
    async fn check(&self) -> Vec<Finding> {
        let (settings, prefix) = (&self.side.settings, self.prefix);
        let uses_tls = self.listen.iter().any(|url| matches!(url.scheme(), "https" | "unixs"));
        let flag = if prefix.is_empty() { "listen-client-urls" } else { "listen-peer-urls" };
        if !uses_tls {
            let Some(pair) = &settings.pair else { return Vec::new() };
            let urls = self
                .listen
                .iter()
                .map(|url| url.as_str().trim_end_matches('/').replacen("http:", "https:", 1))
                .collect::<Vec<_>>();
            let text = format!(
                "traffic is not encrypted: --{flag} has no https URL, so {} is unused",
                pair.certificate.display()
            );
            return vec![Finding::warning(text, format!("--{flag}={}", urls.join(",")))];
        }
        let mut findings = self.check_schemes(flag);
        findings.extend(self.check_validity());
        let generated = self.side.generated.as_ref().map(|generated| PairFiles {
            certificate: generated.directory.join("cert.pem"),
            key: generated.directory.join("key.pem"),
        });
        if generated.as_ref().is_some_and(|pair| !pair.certificate.exists()) {
            findings.push(Finding::ok(format!(
                "--{prefix}auto-tls generates a self-signed certificate at startup; it does not \
                 authenticate the member"
            )));
            return findings;
        }
        let settings = &Settings { pair: settings.pair.clone().or(generated), ..settings.clone() };
        let Some(pair) = &settings.pair else { return findings };
        // An expired certificate fails the handshake for that reason, which would mask any other.
        if findings.iter().all(|finding| finding.level != Level::Error) {
            findings.extend(self.check_pair(settings, pair).await);
        }
        if findings.is_empty() {
            let side = if prefix.is_empty() { "clients" } else { "peers" };
            let expiry = Certificate::of_file(&pair.certificate).map_or_else(
                |_| String::new(),
                |one| format!(", valid until {}", date(one.valid_secs.1)),
            );
            findings
                .push(Finding::ok(format!("{} serves {side}{expiry}", pair.certificate.display())));
        }
        findings
    }

    /// A member that listens with TLS must advertise https URLs.
    fn check_schemes(&self, flag: &str) -> Vec<Finding> {
        let has_plain = self.listen.iter().any(|url| url.scheme() == "http");
        let plain = self.advertised.iter().filter(|url| !has_plain && url.starts_with("http://"));
        let advertise = if self.prefix.is_empty() {
            "advertise-client-urls"
        } else {
            "initial-advertise-peer-urls"
        };
        let finding = |url: &String| {
            let text = format!(
                "scheme mismatch: --{advertise}={url} is plain HTTP, but --{flag} has only https"
            );
            Finding::error(text, format!("--{advertise}={}", url.replacen("http:", "https:", 1)))
        };
        plain.map(finding).collect()
    }

    /// Checks the validity period of every certificate in every file.
    fn check_validity(&self) -> Vec<Finding> {
        let settings = &self.side.settings;
        let pairs = [("cert-file", &settings.pair), ("client-cert-file", &settings.client_pair)];
        let files = pairs
            .iter()
            .filter_map(|(flag, pair)| Some((*flag, pair.as_ref()?.certificate.as_path())));
        let files =
            files.chain(settings.trusted_ca.as_deref().map(|path| ("trusted-ca-file", path)));
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| since.as_secs().cast_signed());
        let each = files.flat_map(|(flag, path)| {
            let found = Certificate::all_of_file(path).unwrap_or_default();
            found.into_iter().filter_map(move |one| {
                check_dates(&format!("--{}{flag}", self.prefix), path, &one, now)
            })
        });
        // A CA bundle may contain expired certificates. The handshakes show whether a valid one is
        // missing.
        let downgrade = |finding: Finding| match finding
            .text
            .starts_with(&format!("--{}trusted-ca-file", self.prefix))
        {
            true => Finding { level: Level::Warning, ..finding },
            false => finding,
        };
        each.map(downgrade).collect()
    }

    async fn check_pair(&self, settings: &Settings, pair: &PairFiles) -> Option<Finding> {
        let prefix = self.prefix;
        // Trusting the certificate itself still verifies its dates, hosts and key usages.
        let self_trusting = Settings {
            trusted_ca: Some(pair.certificate.clone()),
            versions: settings.versions,
            suites: settings.suites.clone(),
            ..Settings::default()
        };
        let server_only = Settings {
            pair: Some(pair.clone()),
            versions: settings.versions,
            suites: settings.suites.clone(),
            ..Settings::default()
        };
        let secure = self.advertised.iter().filter(|url| url.starts_with("https:"));
        let hosts: Vec<String> =
            secure.filter_map(|url| urls::host_and_port(url)).map(|(host, _)| host).collect();
        for host in &hosts {
            if settings.insecure_skip_verify {
                break;
            }
            let Err(failure) = handshake(&server_only, &self_trusting, host).await else {
                continue;
            };
            return Some(self.handshake_finding(&failure, pair, host));
        }
        let host = hosts.first().map_or("localhost", String::as_str);
        let failure = match prefix {
            "" => load_server_settings(settings).err(),
            _ => handshake(settings, settings, host).await.err(),
        }?;
        Some(self.handshake_finding(&failure, pair, host))
    }

    fn handshake_finding(&self, failure: &HandshakeError, pair: &PairFiles, host: &str) -> Finding {
        let (prefix, certificate) = (self.prefix, shell_quote(pair.certificate.display()));
        let dates = format!(
            "`openssl x509 -noout -subject -issuer -dates -ext subjectAltName,extendedKeyUsage \
             -in {certificate}`"
        );
        match failure {
            HandshakeError::Settings(error) => {
                Finding::error(error.to_string(), remedy_for(error, &dates))
            }
            HandshakeError::System(error) => {
                Finding::warning(format!("failed to test {certificate}: {error}"), dates)
            }
            HandshakeError::ServerCertificate(why) | HandshakeError::ClientCertificate(why)
                if why.contains("unknown authority") =>
            {
                let trust_problem = match &self.side.settings.trusted_ca {
                    Some(_) => format!("--{prefix}trusted-ca-file has no CA"),
                    None => format!(
                        "--{prefix}trusted-ca-file is not set, and the system trust store has \
                         no CA"
                    ),
                };
                let text = format!(
                    "untrusted certificate: {trust_problem} for {certificate}, so peers with \
                     the same CAs reject this member ({why})"
                );
                Finding::error(
                    text,
                    format!(
                        "{dates} shows the issuer; add its certificate to --{prefix}trusted-ca-file"
                    ),
                )
            }
            HandshakeError::ServerCertificate(why) if why.contains("key usage") => {
                let text = format!("{certificate} is not valid for server authentication ({why})");
                Finding::error(
                    text,
                    format!(
                        "reissue it with extendedKeyUsage=serverAuth,clientAuth; {dates} shows its \
                     current usages"
                    ),
                )
            }
            HandshakeError::ClientCertificate(why) if why.contains("key usage") => {
                let text = format!(
                    "{certificate} is not valid for client authentication, which mutual TLS \
                     between members needs ({why})"
                );
                let next = format!(
                    "reissue it with extendedKeyUsage=serverAuth,clientAuth, or set a separate \
                     --{prefix}client-cert-file"
                );
                Finding::error(text, next)
            }
            HandshakeError::ServerCertificate(why) => {
                let text = format!(
                    "{certificate} fails verification for the advertised host {host}: {why}"
                );
                Finding::error(
                    text,
                    format!(
                        "reissue it with subjectAltName={}; {dates} shows its current names",
                        subject_alt_name(host)
                    ),
                )
            }
            HandshakeError::ClientCertificate(why) => {
                let text = format!(
                    "peers with the same flags reject {certificate} as a client certificate: {why}"
                );
                Finding::error(
                    text,
                    format!(
                        "{dates}, and compare with --{prefix}cert-allowed-cn, \
                         --{prefix}cert-allowed-hostname and --{prefix}crl-file"
                    ),
                )
            }
        }
    }
}

/// Only loads the server settings: without a client's certificate no handshake can be tested.
fn load_server_settings(settings: &Settings) -> Result<(), HandshakeError> {
    Ok(rusd_transport::tls::Acceptor::new(settings).map(drop)?)
}

fn subject_alt_name(host: &str) -> String {
    if host.parse::<std::net::IpAddr>().is_ok() {
        format!("IP:{host}")
    } else {
        format!("DNS:{host}")
    }
}

/// Returns the remedy for unusable TLS files.
fn remedy_for(error: &TlsError, dates: &str) -> String {
    match error {
        TlsError::Open { path, .. } => format!("`ls -l {}`", shell_quote(path.display())),
        TlsError::WrongKey { certificate, key } => format!(
            "`openssl x509 -noout -pubkey -in {}` and `openssl pkey -pubout -in {}` must print \
             the same",
            shell_quote(certificate.display()),
            shell_quote(key.display())
        ),
        TlsError::EncryptedKey { path } => {
            format!(
                "`openssl pkey -in {} -out NEW` prompts for the passphrase and writes the key \
                 unencrypted",
                shell_quote(path.display())
            )
        }
        TlsError::NoTrustedCa => "--trusted-ca-file=FILE with the CA of your clients".into(),
        _ => dates.to_owned(),
    }
}

fn check_dates(flag: &str, path: &Path, one: &Certificate, now_secs: i64) -> Option<Finding> {
    let (begin, end) = one.valid_secs;
    let what = format!("{flag}={}: the certificate {:?}", path.display(), one.common_name);
    let next = "renew it at the same path; no restart is needed";
    if now_secs > end {
        return Some(Finding::error(format!("{what} expired on {}", date(end)), next));
    }
    if now_secs < begin {
        return Some(Finding::error(
            format!("{what} is not valid before {}", date(begin)),
            "`date -u`: if this clock is correct, reissue the certificate",
        ));
    }
    let days = (end - now_secs) / DAY_SECS;
    (days < EXPIRY_WARNING_DAYS)
        .then(|| Finding::warning(format!("{what} expires in {days} days, on {}", date(end)), next))
}

/// Formats a Unix timestamp as a UTC date and time.
fn date(secs: i64) -> String {
    chrono::DateTime::from_timestamp(secs, 0).map_or_else(
        || "an out-of-range date".into(),
        |time| time.format("%Y-%m-%d %H:%M UTC").to_string(),
    )
}
