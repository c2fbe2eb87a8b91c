//! URL parser and formatter that follows Go's `net/url`. It accepts what stricter parsers reject:
//! `etcd.1` and `etcd_1` are valid hosts. Member IDs are hashes of URL strings, so every character
//! matters.

use crate::quote;
use std::net::IpAddr;

/// The text that Go could not parse, and its reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("parse {}: {}", quote(.0), .1)]
pub struct UrlSyntaxError(pub String, pub String);

/// The unescaped components of a URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UrlParts {
    scheme: String,
    authority: String,
    path: String,
}

/// URL components, each with its own escaping rules.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Component {
    Host,
    Zone,
    User,
    Path,
    Fragment,
}

impl Component {
    /// Whether the byte may appear unescaped in this component.
    fn allows_unescaped(self, byte: u8) -> bool {
        let others: &[u8] = match self {
            Self::Host | Self::Zone => b"!$&'()*+,;=:[]<>\"",
            Self::User => b"$&+,;=",
            Self::Path => b"$&+,/:;=@",
            Self::Fragment => b"$&+,/:;=?@!()*",
        };
        byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) || others.contains(&byte)
    }

    /// Percent-encodes the bytes that this component doesn't allow.
    fn escape(self, bytes: &[u8]) -> String {
        let each = |byte: &u8| {
            if self.allows_unescaped(*byte) {
                char::from(*byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        };
        bytes.iter().map(each).collect()
    }

    /// Returns the original spelling if it is a valid encoding, otherwise encodes the bytes again.
    fn re_escape(self, written: &str, bytes: &[u8]) -> String {
        let possible = written
            .bytes()
            .all(|byte| self.allows_unescaped(byte) || b"!$&'()*+,;=:@[]%".contains(&byte));
        if possible { written.into() } else { self.escape(bytes) }
    }

    /// Decodes percent escapes.
    fn unescape(self, text: &str) -> Result<Vec<u8>, String> {
        let is_host = matches!(self, Self::Host | Self::Zone);
        let (bytes, mut found, mut at) = (text.as_bytes(), Vec::with_capacity(text.len()), 0);
        while let Some(&byte) = bytes.get(at) {
            if byte != b'%' {
                if is_host && byte.is_ascii() && !self.allows_unescaped(byte) {
                    return Err(format!(
                        "invalid character {} in host name",
                        quote(&char::from(byte).to_string())
                    ));
                }
                found.push(byte);
                at += 1;
                continue;
            }
            let escape = &bytes[at..bytes.len().min(at + 3)];
            let decoded = std::str::from_utf8(escape)
                .ok()
                .filter(|escape| escape.len() == 3 && !escape.contains('+'));
            let decoded = decoded
                .and_then(|escape| u8::from_str_radix(&escape[1..], 16).ok())
                .filter(|decoded| match self {
                    // A host may escape only non-ASCII bytes and the `%` before an IPv6 zone.
                    Self::Host => !decoded.is_ascii() || escape == b"%25",
                    Self::Zone => {
                        escape == b"%25"
                            || *decoded == b' '
                            || Self::Host.allows_unescaped(*decoded)
                    }
                    _ => true,
                });
            found.push(decoded.ok_or_else(|| {
                format!("invalid URL escape {}", quote(&*String::from_utf8_lossy(escape)))
            })?);
            at += 3;
        }
        Ok(found)
    }
}

impl UrlParts {
    /// Parses a URL. Also returns the string that Go would print.
    pub fn read(url: &str) -> Result<(Self, String), UrlSyntaxError> {
        let (address, fragment) = url.split_once('#').unwrap_or((url, ""));
        let (parts, mut text) = read(address).map_err(|why| UrlSyntaxError(address.into(), why))?;
        if !fragment.is_empty() {
            let bytes = Component::Fragment
                .unescape(fragment)
                .map_err(|why| UrlSyntaxError(url.into(), why))?;
            text = format!("{text}#{}", Component::Fragment.re_escape(fragment, &bytes));
        }
        Ok((parts, text))
    }

    /// The scheme in lowercase; empty if there is none.
    pub fn scheme(&self) -> &str {
        &self.scheme
    }

    /// Host and port as written, without userinfo.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// The path.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Host and path, escaped to contain no slash: the socket file that the URL names.
    pub fn file(&self) -> String {
        Component::User.escape(format!("{}{}", self.authority, self.path).as_bytes())
    }

    /// The host, without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        let host = self.host_and_port().0;
        host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
    }

    /// The port as it was written; empty if there is none.
    pub fn port(&self) -> &str {
        self.host_and_port().1
    }

    fn host_and_port(&self) -> (&str, &str) {
        self.authority
            .rsplit_once(':')
            .filter(|(_, port)| is_port(port))
            .unwrap_or((&self.authority, ""))
    }

    /// The port to connect to, defaulting to the scheme's; `None` if it is out of range.
    pub fn port_to_dial(&self) -> Option<u16> {
        match (self.port(), self.scheme()) {
            ("", "https") => Some(443),
            ("", _) => Some(80),
            (port, _) => port.parse().ok(),
        }
    }
}

fn is_port(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses the part before the fragment.
fn read(url: &str) -> Result<(UrlParts, String), String> {
    if url.bytes().any(|byte| byte.is_ascii_control()) {
        return Err("net/url: invalid control character in URL".into());
    }
    let (scheme, rest) = scheme(url)?;
    let scheme = scheme.to_ascii_lowercase();
    let (rest, query) = rest
        .split_once('?')
        .map_or((rest, String::new()), |(rest, query)| (rest, format!("?{query}")));
    let prefix = if scheme.is_empty() { String::new() } else { format!("{scheme}:") };
    if !rest.starts_with('/') {
        if !scheme.is_empty() {
            let text = format!("{prefix}{rest}{query}");
            return Ok((UrlParts { scheme, ..UrlParts::default() }, text));
        }
        if rest.split('/').next().is_some_and(|segment| segment.contains(':')) {
            return Err("first path segment in URL cannot contain colon".into());
        }
    }
    let authority =
        rest.strip_prefix("//").filter(|rest| !scheme.is_empty() || !rest.starts_with('/'));
    let (user, host, written_path) = match authority {
        Some(authority) => {
            let (authority, path) =
                authority.split_at(authority.find('/').unwrap_or(authority.len()));
            let (user, host) = authority
                .rsplit_once('@')
                .map_or((None, authority), |(user, host)| (Some(user), host));
            let host = read_host(&scheme, host)?;
            (user.map(read_user).transpose()?, host, path)
        }
        None => (None, Vec::new(), rest),
    };
    let path = Component::Path.unescape(written_path)?;
    let has_slashes =
        authority.is_some() && (user.is_some() || !host.is_empty() || !path.is_empty());
    let text = [
        prefix.as_str(),
        if has_slashes { "//" } else { "" },
        &user.unwrap_or_default(),
        &Component::Host.escape(&host),
        &Component::Path.re_escape(written_path, &path),
        &query,
    ]
    .concat();
    let lossy = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok((UrlParts { scheme, authority: lossy(&host), path: lossy(&path) }, text))
}

/// Splits off the scheme. It is empty if there is none.
fn scheme(url: &str) -> Result<(&str, &str), String> {
    for (at, byte) in url.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' => {}
            b'0'..=b'9' | b'+' | b'-' | b'.' if at > 0 => {}
            b':' if at == 0 => return Err("missing protocol scheme".into()),
            b':' => return Ok((&url[..at], &url[at + 1..])),
            _ => break,
        }
    }
    Ok(("", url))
}

/// Returns the userinfo as Go prints it, including the trailing `@`.
fn read_user(text: &str) -> Result<String, String> {
    if !text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._:~!$&'()*+,;=%@".contains(&byte))
    {
        return Err("net/url: invalid userinfo".into());
    }
    let each = text
        .splitn(2, ':')
        .map(|part| Ok(Component::User.escape(&Component::User.unescape(part)?)));
    Ok(format!("{}@", each.collect::<Result<Vec<_>, String>>()?.join(":")))
}

/// Returns host and port, unescaped.
fn read_host(scheme: &str, text: &str) -> Result<Vec<u8>, String> {
    let check_port = |port: &str| match port.strip_prefix(':') {
        Some(digits) if is_port(digits) => Ok(()),
        None if port.is_empty() => Ok(()),
        _ => Err(format!("invalid port {} after host", quote(port))),
    };
    match text.rfind('[') {
        None => {}
        Some(0) => {
            let (address, port) = text[1..].rsplit_once(']').ok_or("missing ']' in host")?;
            check_port(port)?;
            let (address, zone) = address.split_at(address.find("%25").unwrap_or(address.len()));
            let bytes =
                [Component::Host.unescape(address)?, Component::Zone.unescape(zone)?].concat();
            check_address(&String::from_utf8_lossy(&bytes))?;
            return Ok([b"[", &bytes[..], b"]", port.as_bytes()].concat());
        }
        Some(_) => return Err("invalid IP-literal".into()),
    }
    // For non-HTTP schemes Go accepts a list of hosts in one URL, as some servers use.
    let colon = if scheme.starts_with("http") { text.find(':') } else { text.rfind(':') };
    check_port(&text[colon.unwrap_or(text.len())..])?;
    Component::Host.unescape(text)
}

/// Only IPv6 addresses have brackets. They may include a zone.
fn check_address(text: &str) -> Result<(), String> {
    let (address, zone) =
        text.split_once('%').map_or((text, None), |(address, zone)| (address, Some(zone)));
    match address.parse() {
        Ok(IpAddr::V4(_)) => Err("invalid IP-literal".into()),
        Ok(IpAddr::V6(_)) if zone != Some("") => Ok(()),
        _ => Err(format!("invalid host: ParseAddr({}): unable to parse IP", quote(text))),
    }
}
