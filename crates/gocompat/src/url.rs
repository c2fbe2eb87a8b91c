//! URI references (RFC 3986), in the dialect and the normal form that etcd uses.
//!
//! Member IDs are hashes of the normal form, so every character of it matters. The `url` crate
//! cannot produce it: it rejects the host `etcd.1`, lowercases hosts and drops default ports.
//!
//! A reference is first cut at its delimiters, which cannot fail. Each component is then checked
//! and normalized by its [`Alphabet`]. `tests/rules/urls.json` records the dialect.

use crate::percent::{Alphabet, BadCharacter, FRAGMENT, HOST, PATH, USER, ZONE};
use crate::quote;
use std::net::Ipv6Addr;

/// The unescaped components of a URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UrlParts {
    scheme: String,
    authority: String,
    path: String,
}

/// A text that is not a URL, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("parse {}: {}", quote(.0), .1)]
pub struct UrlSyntaxError(pub String, pub String);

#[derive(Debug, thiserror::Error)]
enum Fault {
    /// The usual cause is `IP:PORT` without a scheme. People search for etcd's message.
    #[error("first path segment in URL cannot contain colon")]
    Scheme,
    #[error("control characters are not allowed")]
    Control,
    #[error("the port is not a number")]
    Port,
    #[error("brackets must enclose an IPv6 address, and only a port may follow them")]
    Brackets,
    #[error(transparent)]
    Character(#[from] BadCharacter),
}

impl UrlParts {
    /// Parses a URL. Also returns its normal form.
    pub fn read(url: &str) -> Result<(Self, String), UrlSyntaxError> {
        Reference::cut(url)
            .normalize()
            .map_err(|fault| UrlSyntaxError(url.into(), fault.to_string()))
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
        USER.encode(self.authority.as_bytes()) + &USER.encode(self.path.as_bytes())
    }

    /// The host, without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        let (host, _) = cut_port(&self.authority);
        inside_brackets(host).unwrap_or(host)
    }

    /// The port as it was written; empty if there is none.
    pub fn port(&self) -> &str {
        cut_port(&self.authority).1.trim_start_matches(':')
    }

    /// The port to connect to, defaulting to the scheme's; `None` if it is out of range.
    pub fn port_to_dial(&self) -> Option<u16> {
        match (self.port(), self.scheme()) {
            ("", "https") => Some(443),
            ("", _) => Some(80),
            (digits, _) => digits.parse().ok(),
        }
    }
}

/// The five components of RFC 3986, appendix B, as they were written.
struct Reference<'a> {
    scheme: Option<&'a str>,
    authority: Option<&'a str>,
    path: &'a str,
    /// With its `?`.
    query: &'a str,
    fragment: &'a str,
}

impl<'a> Reference<'a> {
    fn cut(mut rest: &'a str) -> Self {
        let scheme = rest.split_once(':').filter(|(name, _)| !name.contains(['/', '?', '#']));
        let scheme = scheme.map(|(name, after)| {
            rest = after;
            name
        });
        // Unlike in the RFC, `///a` is all path.
        let has_authority =
            rest.starts_with("//") && (scheme.is_some() || !rest.starts_with("///"));
        let authority = has_authority.then(|| {
            rest = &rest[2..];
            take_until(&mut rest, &['/', '?', '#'])
        });
        let path = take_until(&mut rest, &['?', '#']);
        let query = take_until(&mut rest, &['#']);
        Self { scheme, authority, path, query, fragment: rest.get(1..).unwrap_or_default() }
    }

    /// Checks each component, and recomposes them (section 5.3).
    fn normalize(&self) -> Result<(UrlParts, String), Fault> {
        let mut parts = UrlParts::default();
        let mut normal = String::new();
        if let Some(scheme) = self.scheme {
            parts.scheme = normal_scheme(scheme).ok_or(Fault::Scheme)?;
            normal = format!("{}:", parts.scheme);
        }
        if let Some(authority) = self.authority.filter(|text| text.len() + self.path.len() > 0) {
            let (userinfo, server) =
                authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
            let server = decode_server(server, &parts.scheme)?;
            normal.extend(["//", &normal_userinfo(userinfo)?, &HOST.encode(&server)]);
            parts.authority = String::from_utf8_lossy(&server).into_owned();
        }
        if self.path.bytes().chain(self.query.bytes()).any(|byte| byte.is_ascii_control()) {
            return Err(Fault::Control);
        }
        if self.scheme.is_some() && !self.path.starts_with('/') {
            // A rootless path, as in `mailto:a@b`, is not interpreted.
            normal += self.path;
        } else {
            parts.path = String::from_utf8_lossy(&PATH.decode(self.path)?).into_owned();
            let path = repair(self.path, &PATH)?;
            // Section 4.2: a relative path must not look as if it had a scheme.
            if Reference::cut(&path).scheme.is_some() {
                normal += "./";
            }
            normal += &path;
        }
        normal += self.query;
        if !self.fragment.is_empty() {
            normal.extend(["#", &repair(self.fragment, &FRAGMENT)?]);
        }
        Ok((parts, normal))
    }
}

fn take_until<'a>(rest: &mut &'a str, delimiters: &[char]) -> &'a str {
    let (taken, left) = rest.split_at(rest.find(delimiters).unwrap_or(rest.len()));
    *rest = left;
    taken
}

/// Section 3.1.
fn normal_scheme(name: &str) -> Option<String> {
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.chars().all(|char| char.is_ascii_alphanumeric() || "+-.".contains(char));
    is_valid.then(|| name.to_ascii_lowercase())
}

/// Normalizes `name@`, `name:password@` or nothing.
fn normal_userinfo(text: &str) -> Result<String, BadCharacter> {
    let Some(login) = text.strip_suffix('@') else { return Ok(String::new()) };
    let fields = login.splitn(2, ':').map(|field| Ok(USER.encode(&USER.decode(field)?)));
    Ok(fields.collect::<Result<Vec<_>, _>>()?.join(":") + "@")
}

/// Encodes a path or a fragment anew only if it has a character that no URI may have there.
fn repair(text: &str, alphabet: &Alphabet) -> Result<String, BadCharacter> {
    let decoded = alphabet.decode(text)?;
    let is_foreign = |char: char| !char.is_ascii_graphic() || "\"#<>\\^`{|}".contains(char);
    Ok(if text.contains(is_foreign) { alphabet.encode(&decoded) } else { text.into() })
}

/// Decodes `host[:port]` (sections 3.2.2 and 3.2.3).
fn decode_server(text: &str, scheme: &str) -> Result<Vec<u8>, Fault> {
    let (host, port) = cut_port(text);
    // The name of a socket file may have more colons, as in `unix://a:1:2`.
    let allows_colon = !port.is_empty() && !matches!(scheme, "http" | "https");
    let host = match inside_brackets(host) {
        Some(literal) => [b"[", &decode_ip_literal(literal)?[..], b"]"].concat(),
        None if host.contains('[') => return Err(Fault::Brackets),
        None if host.contains(':') && !allows_colon => return Err(Fault::Port),
        None => HOST.decode(host)?,
    };
    Ok([&host, port.as_bytes()].concat())
}

/// Decodes an IPv6 address with an optional zone (RFC 6874).
fn decode_ip_literal(literal: &str) -> Result<Vec<u8>, Fault> {
    let (address, zone) = literal.split_at(literal.find("%25").unwrap_or(literal.len()));
    if address.parse::<Ipv6Addr>().is_err() || zone == "%25" {
        return Err(Fault::Brackets);
    }
    Ok([address.as_bytes(), &ZONE.decode(zone)?].concat())
}

/// Cuts before a final colon that only digits follow.
fn cut_port(server: &str) -> (&str, &str) {
    let host = server.trim_end_matches(|char: char| char.is_ascii_digit()).strip_suffix(':');
    server.split_at(host.unwrap_or(server).len())
}

fn inside_brackets(host: &str) -> Option<&str> {
    host.strip_prefix('[')?.strip_suffix(']')
}

#[test]
fn errors_name_the_fault() {
    for (url, why) in [
        ("http://a:x", "the port is not a number"),
        ("http://[a]:1", "brackets must enclose an IPv6 address, and only a port may follow them"),
        ("http://a b:1", r#"" " is not allowed in the host"#),
        ("http://a%41:1", r#""%41" is not allowed in the host"#),
        ("unix:///a%+1", r#""%+1" is not allowed in the path"#),
        ("unix:///a\n", "control characters are not allowed"),
    ] {
        assert_eq!(UrlParts::read(url), Err(UrlSyntaxError(url.into(), why.into())));
    }
}
