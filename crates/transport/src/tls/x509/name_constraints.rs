//! Name constraints: which names a CA may sign (RFC 5280, section 4.2.1.10).

use super::Certificate;
use super::der::{Fields, SEQUENCE, address, compound, simple};
use rusd_gocompat::UrlParts;
use std::net::IpAddr;

/// Maximum number of comparisons per CA. The remote side controls both the names and the
/// constraints.
const MAX_COMPARISONS: usize = 250_000;

/// The permitted and the excluded subtrees.
#[derive(Clone, Debug, Default)]
pub struct NameConstraints {
    permitted: Subtrees,
    excluded: Subtrees,
}

/// Each name covers all names below it.
#[derive(Clone, Debug, Default)]
struct Subtrees {
    hosts: Vec<String>,
    /// An address and its mask.
    networks: Vec<(IpAddr, IpAddr)>,
    emails: Vec<String>,
    uris: Vec<String>,
}

impl NameConstraints {
    /// Returns the constraints, and whether all their name types are supported. `None` if they are
    /// malformed.
    pub fn parse(mut value: Fields<'_>) -> Option<(Self, bool)> {
        let both = &mut value.inside(SEQUENCE)?;
        let (permitted, excluded) = (
            both.optional(compound(0))?.unwrap_or_default(),
            both.optional(compound(1))?.unwrap_or_default(),
        );
        if !value.is_empty() || !both.is_empty() || permitted.len() + excluded.len() == 0 {
            return None;
        }
        let (permitted, excluded) = (Subtrees::parse(permitted)?, Subtrees::parse(excluded)?);
        Some((Self { permitted: permitted.0, excluded: excluded.0 }, permitted.1 && excluded.1))
    }

    /// Whether all names of a certificate satisfy the constraints.
    pub fn allow(&self, certificate: &Certificate) -> bool {
        let Certificate { hosts, addresses, emails, uris, .. } = certificate;
        let names = hosts.len() + addresses.len() + emails.len() + uris.len();
        if names.saturating_mul(self.permitted.len() + self.excluded.len()) > MAX_COMPARISONS {
            return false;
        }
        let allows = |name: &str,
                      permitted: &[String],
                      excluded: &[String],
                      fits: fn(&str, &str) -> bool| {
            (permitted.is_empty() || permitted.iter().any(|tree| fits(tree, name)))
                && !excluded.iter().any(|tree| fits(tree, name))
        };
        let (permitted, excluded) = (&self.permitted, &self.excluded);
        let allows_host = |host: &String| {
            // `*.a.b` also matches `x.a.b`, which may be excluded.
            let stands_for = |tree: &String| {
                let parent = tree.split_once('.').map_or("", |(_, parent)| parent);
                host.split_once('.').is_some_and(|(first, rest)| {
                    first.starts_with('*') && parent.eq_ignore_ascii_case(rest)
                })
            };
            is_domain(host)
                && allows(host, &permitted.hosts, &excluded.hosts, is_below)
                && !excluded.hosts.iter().any(stands_for)
        };
        let allows_address = |address: &IpAddr| {
            let holds = |(network, mask): &(IpAddr, IpAddr)| is_in(*address, *network, *mask);
            (permitted.networks.is_empty() || permitted.networks.iter().any(holds))
                && !excluded.networks.iter().any(holds)
        };
        let allows_uri = |uri: &UrlParts| {
            host_of(uri).is_some_and(|host| {
                is_domain(host) && allows(host, &permitted.uris, &excluded.uris, is_below)
            })
        };
        let allows_email = |email: &String| {
            mailbox(email).is_some_and(|(_, domain)| is_domain(domain))
                && allows(email, &permitted.emails, &excluded.emails, is_mailbox_below)
        };
        hosts.iter().all(allows_host)
            && addresses.iter().all(allows_address)
            && uris.iter().all(allows_uri)
            && emails.iter().all(allows_email)
    }
}

impl Subtrees {
    fn parse(trees: &[u8]) -> Option<(Self, bool)> {
        let (mut parsed, mut all_known, trees) = (Self::default(), true, &mut Fields(trees));
        while !trees.is_empty() {
            let name = trees.inside(SEQUENCE)?.any()?;
            let text = || {
                name.content.is_ascii().then(|| String::from_utf8_lossy(name.content).into_owned())
            };
            // A leading dot means all subdomains, but not the domain itself.
            let domain = || {
                text().filter(|domain| {
                    domain.is_empty()
                        || is_domain(domain.strip_prefix('.').unwrap_or(domain)) && domain != "."
                })
            };
            match name.tag ^ simple(0) {
                1 => parsed.emails.push(match name.content.contains(&b'@') {
                    true => text().filter(|text| mailbox(text).is_some())?,
                    false => domain()?,
                }),
                2 => parsed.hosts.push(domain()?),
                6 => parsed.uris.push(domain().filter(|domain| domain.parse::<IpAddr>().is_err())?),
                7 => {
                    let (network, mask) = name.content.split_at(name.content.len() / 2);
                    parsed.networks.push((address(network)?, address(mask).filter(is_mask)?));
                }
                _ => all_known = false,
            }
        }
        Some((parsed, all_known))
    }

    fn len(&self) -> usize {
        self.hosts.len() + self.networks.len() + self.emails.len() + self.uris.len()
    }
}

/// Whether a name is the subtree's, or below it. An empty subtree matches everything.
fn is_below(tree: &str, name: &str) -> bool {
    let Some(at) = name.len().checked_sub(tree.len()) else { return false };
    let has_suffix = name.as_bytes()[at..].eq_ignore_ascii_case(tree.as_bytes());
    has_suffix
        && (tree.is_empty() || tree.starts_with('.') || at == 0 || name.as_bytes()[at - 1] == b'.')
}

fn is_in(address: IpAddr, network: IpAddr, mask: IpAddr) -> bool {
    match (address, network, mask) {
        (IpAddr::V4(address), IpAddr::V4(network), IpAddr::V4(mask)) => {
            address & mask == network & mask
        }
        (IpAddr::V6(address), IpAddr::V6(network), IpAddr::V6(mask)) => {
            address & mask == network & mask
        }
        _ => false,
    }
}

/// Whether all ones precede all zeros.
fn is_mask(mask: &IpAddr) -> bool {
    match mask {
        IpAddr::V4(mask) => mask.to_bits().leading_ones() == mask.to_bits().count_ones(),
        IpAddr::V6(mask) => mask.to_bits().leading_ones() == mask.to_bits().count_ones(),
    }
}

/// Whether a string can be a domain. Go is lenient here: certificates have underscores, asterisks
/// and more.
pub fn is_domain(name: &str) -> bool {
    name.is_empty()
        || name
            .split('.')
            .all(|label| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// Splits an e-mail address into its unescaped local part and its domain (RFC 2821, 4.1.2).
fn mailbox(address: &str) -> Option<(String, &str)> {
    let is_quoted = address.starts_with('"');
    let (mut rest, mut local) = (address.chars(), String::new());
    if is_quoted {
        rest.next();
    }
    loop {
        let letter = match rest.next()? {
            '"' if is_quoted => break rest.next().filter(|at| *at == '@').map(drop)?,
            '@' if !is_quoted => break,
            '\\' => rest.next()?,
            letter if is_quoted && letter != '\t' => letter,
            letter if letter.is_ascii_graphic() && !"\"(),:;<>[]".contains(letter) => letter,
            _ => return None,
        };
        local.push(Some(letter).filter(|letter| !"\0\r\n".contains(*letter))?);
    }
    let (domain, is_name) = (rest.as_str(), !local.split('.').any(str::is_empty));
    ((is_quoted || is_name) && !domain.is_empty() && is_domain(domain)).then_some((local, domain))
}

/// A subtree is either one address, or a domain with all its addresses.
fn is_mailbox_below(tree: &str, address: &str) -> bool {
    let Some((local, domain)) = mailbox(address) else { return false };
    match mailbox(tree) {
        Some((only, at)) => only == local && at.eq_ignore_ascii_case(domain),
        None => is_below(tree, domain),
    }
}

/// The host of a URI. One without a host, or with an IP address, can't be checked.
fn host_of(uri: &UrlParts) -> Option<&str> {
    let host = uri.host();
    let is_name = !host.is_empty() && !host.contains([':', ']']) && host.parse::<IpAddr>().is_err();
    is_name.then_some(host)
}

#[cfg(test)]
impl NameConstraints {
    /// Whether a permitted network has bits outside its mask, like 10.0.0.5/8.
    pub fn has_host_bits(&self) -> bool {
        self.permitted.networks.iter().any(|pair| match *pair {
            (IpAddr::V4(network), IpAddr::V4(mask)) => network & mask != network,
            (IpAddr::V6(network), IpAddr::V6(mask)) => network & mask != network,
            _ => false,
        })
    }
}
