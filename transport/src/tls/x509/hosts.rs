//! Hostname verification (RFC 6125, as Go implements it).

use super::Certificate;
use std::net::IpAddr;

impl Certificate {
    /// Whether it is valid for this host name or IP address. The common name is ignored.
    pub(crate) fn matches_host(&self, host: &str) -> bool {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if let Ok(address) = bare.parse::<IpAddr>() {
            return self.addresses.iter().any(|own| own.to_canonical() == address.to_canonical());
        }
        let complete = host.strip_suffix('.').unwrap_or(host);
        self.hosts.iter().any(|pattern| match is_host(complete, false) && is_host(pattern, true) {
            true => matches(pattern, complete),
            // An invalid host name can still match exactly.
            false => !pattern.is_empty() && pattern != "." && pattern.eq_ignore_ascii_case(host),
        })
    }

    /// Go's error message for a certificate that isn't valid for this host.
    pub(in crate::tls) fn host_mismatch_error(&self, host: &str) -> String {
        let is_address = host.parse::<IpAddr>().is_ok();
        let addresses = self.addresses.iter().map(ToString::to_string).collect::<Vec<_>>();
        let names = if is_address { addresses.join(", ") } else { self.hosts.join(", ") };
        if self.names.is_none()
            && is_host(&self.common_name, true)
            && matches(&self.common_name, host)
        {
            "x509: certificate relies on legacy Common Name field, use SANs instead".into()
        } else if !names.is_empty() {
            format!("x509: certificate is valid for {names}, not {host}")
        } else if is_address {
            format!(
                "x509: cannot validate certificate for {host} because it doesn't contain any IP \
                 SANs"
            )
        } else {
            format!("x509: certificate is not valid for any names, but wanted to match {host}")
        }
    }
}

/// A `*` matches exactly one label, the whole first one.
fn matches(pattern: &str, host: &str) -> bool {
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        (Some(_), None) => false,
        (None, _) => pattern.eq_ignore_ascii_case(host),
    }
}

fn is_host(name: &str, is_pattern: bool) -> bool {
    let labels = if is_pattern { name.strip_prefix("*.").unwrap_or(name) } else { name };
    labels.split('.').all(|label| {
        !label.is_empty()
            && !label.starts_with('-')
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
    })
}
