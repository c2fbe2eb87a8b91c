//! Server identity (RFC 9525, section 6). The host that a client asked for determines the few
//! identifiers that stand for it, and a certificate must present one of them.

use super::Certificate;
use std::net::IpAddr;

impl Certificate {
    /// Whether it is valid for this host name or IP address. The common name is ignored.
    pub(crate) fn matches_host(&self, host: &str) -> bool {
        match ip_address(host) {
            Some(wanted) => self.addresses.iter().any(|own| own.to_canonical() == wanted),
            None => presents(&self.hosts, host),
        }
    }

    /// etcd's message for a certificate that isn't valid for this host.
    pub(in crate::tls) fn host_mismatch_error(&self, host: &str) -> String {
        let valid_for = |names: &[String]| {
            format!("x509: certificate is valid for {}, not {host}", names.join(", "))
        };
        match (host.parse::<IpAddr>(), &self.addresses[..], &self.hosts[..]) {
            _ if self.names.is_none()
                && presents(std::slice::from_ref(&self.common_name), host) =>
            {
                "x509: certificate relies on legacy Common Name field, use SANs instead".into()
            }
            (Ok(_), [], _) => format!(
                "x509: cannot validate certificate for {host} because it doesn't contain any IP \
                 SANs"
            ),
            (Ok(_), all, _) => valid_for(&all.iter().map(IpAddr::to_string).collect::<Vec<_>>()),
            (Err(_), _, all) if all.iter().all(String::is_empty) => {
                format!("x509: certificate is not valid for any names, but wanted to match {host}")
            }
            (Err(_), _, all) => valid_for(all),
        }
    }
}

fn ip_address(host: &str) -> Option<IpAddr> {
    let literal = host.strip_prefix('[').map_or(Some(host), |rest| rest.strip_suffix(']'))?;
    literal.parse().ok().as_ref().map(IpAddr::to_canonical)
}

fn presents(presented: &[String], host: &str) -> bool {
    identifiers(host).iter().any(|id| presented.iter().any(|name| name.eq_ignore_ascii_case(id)))
}

/// The DNS identifiers that stand for a host: its own spelling and, for a well-formed name, the
/// name without a final dot and the wildcard for its first label.
fn identifiers(host: &str) -> Vec<String> {
    let name = host.strip_suffix('.').unwrap_or(host);
    let mut all = Vec::from_iter((!name.is_empty()).then(|| host.to_owned()));
    if name.split('.').all(is_label) {
        all.push(name.to_owned());
        all.extend(name.split_once('.').map(|(_, parent)| format!("*.{parent}")));
    }
    all
}

/// Unlike RFC 1123, this allows underscores and a final hyphen, as etcd does.
fn is_label(label: &str) -> bool {
    let is_word = |char: char| char.is_ascii_alphanumeric() || char == '_';
    label.starts_with(is_word) && label.chars().all(|char| is_word(char) || char == '-')
}
