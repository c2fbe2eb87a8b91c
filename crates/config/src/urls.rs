//! URL parsing and formatting compatible with etcd, including the name-to-URL map of
//! `--initial-cluster`. `UrlParts` implements the rules of Go's `net/url`.

pub use rusd_gocompat::UrlParts;
use rusd_gocompat::UrlSyntaxError;
use std::collections::BTreeSet;
use url::Url;

/// A parsed URL and its canonical string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The URL as etcd prints it.
    pub text: String,
    /// Its components.
    pub url: UrlParts,
}

/// Names with their sorted peer URLs, in the order in which the names appeared.
pub type Cluster = Vec<(String, Vec<String>)>;

/// Why a URL is invalid. Except for syntax errors, the messages are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum UrlError {
    #[error(transparent)]
    Unreadable(#[from] UrlSyntaxError),
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
    #[error("URL address does not have the form \"host:port\": {0}")]
    NoPort(String),
    #[error("URL must not contain a path: {0}")]
    Path(String),
}

impl UrlError {
    /// The invalid input; `None` if it is empty.
    pub fn text(&self) -> Option<&str> {
        let (Self::Unreadable(UrlSyntaxError(text, _))
        | Self::Scheme(text)
        | Self::NoPort(text)
        | Self::Path(text)) = self;
        Some(text.as_str()).filter(|text| !text.is_empty())
    }
}

/// Parses one URL, ignoring surrounding whitespace.
pub fn parse(given: &str) -> Result<Address, UrlError> {
    let given = given.trim();
    let (url, text) = UrlParts::read(given)?;
    match url.scheme() {
        "http" | "https" if !has_port(url.authority()) => Err(UrlError::NoPort(given.into())),
        "http" | "https" if !url.path().is_empty() => Err(UrlError::Path(given.into())),
        "http" | "https" | "unix" | "unixs" => Ok(Address { text, url }),
        _ => Err(UrlError::Scheme(given.into())),
    }
}

/// Whether `authority` has a port by the rules of Go's `SplitHostPort`: `host:port` or `[v6]:port`,
/// where the port may be empty.
pub(super) fn has_port(authority: &str) -> bool {
    match authority.rsplit_once(':') {
        Some((host, _)) if host.starts_with('[') => host.ends_with(']'),
        Some((host, _)) => !host.contains([':', ']']),
        None => false,
    }
}

/// Parses comma-separated URLs into a sorted list without duplicates. An empty string is an empty
/// list.
pub fn parse_list(text: &str) -> Result<Vec<Address>, UrlError> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let mut all = text.split(',').map(parse).collect::<Result<Vec<_>, _>>()?;
    all.sort_by(|a, b| a.text.cmp(&b.text));
    all.dedup();
    Ok(all)
}

/// Returns the addresses as strings.
pub fn texts(addresses: &[Address]) -> Vec<String> {
    addresses.iter().map(|address| address.text.clone()).collect()
}

/// Checks that each listening URL has an IP address, because a name might resolve to anything.
pub fn check_bind(addresses: &[Address]) -> Result<(), String> {
    let can_bind = |url: &UrlParts| {
        is_unix(url.scheme())
            || url.host() == "localhost"
            || url.host().parse::<std::net::IpAddr>().is_ok()
    };
    match addresses.iter().find(|address| !can_bind(&address.url)) {
        Some(address) => Err(format!("expected IP in URL for binding ({})", address.text)),
        None => Ok(()),
    }
}

impl Address {
    /// Returns the URL to bind, once it has passed [`check_bind`]. As in etcd, an empty port lets
    /// the OS choose one.
    pub fn to_bind(&self) -> Url {
        let (scheme, host) = (self.url.scheme(), self.url.authority());
        if !is_unix(scheme) {
            let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
            let port = self.url.port().parse::<u16>().unwrap_or(0);
            return Url::parse(&format!("{scheme}://{host}:{port}"))
                .expect("an IP address or localhost");
        }
        // Only the `url` crate requires a socket file's name to look like a host.
        Url::parse(&self.text).unwrap_or_else(|_| {
            Url::parse(&format!("{scheme}:{}", self.url.file())).expect("a name without slashes")
        })
    }

    /// Returns the port if it is out of range. Go parses such a URL and fails only when it listens.
    pub fn invalid_port(&self) -> Option<&str> {
        Some(self.url.port()).filter(|port| {
            !is_unix(self.url.scheme()) && !port.is_empty() && port.parse::<u16>().is_err()
        })
    }
}

/// Whether the URL has a host. A Unix socket needs none.
pub fn has_host(address: &Address) -> bool {
    is_unix(address.url.scheme()) || !address.url.host().is_empty()
}

/// Whether URLs of this scheme name Unix sockets.
pub fn is_unix(scheme: &str) -> bool {
    matches!(scheme, "unix" | "unixs")
}

/// Returns the socket path of a `unix` URL. It is host plus path, so `unix://localhost:2379` is a
/// file of that name in the working directory.
pub fn unix_path(url: &Url) -> std::path::PathBuf {
    let rest = url.as_str().split_once(':').map_or("", |(_, rest)| rest);
    rusd_transport::socket_file(rest.strip_prefix("//").unwrap_or(rest))
}

/// Returns the host and port of a URL; `None` for a Unix socket.
pub fn host_and_port(text: &str) -> Option<(String, u16)> {
    let url = parse(text).ok().filter(|address| !is_unix(address.url.scheme()))?.url;
    Some((url.host().to_owned(), url.port_to_dial()?))
}

/// Parses `--initial-cluster`: `name=url` pairs separated by commas. A name may
/// appear several times.
pub fn parse_cluster(text: &str) -> Result<Cluster, UrlError> {
    let mut cluster: Cluster = Vec::new();
    for pair in text.split(',').filter(|pair| !pair.is_empty()) {
        let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
        let url = parse(url)?.text;
        match cluster.iter_mut().find(|(known, _)| known == name) {
            Some((_, urls)) => urls.push(url),
            None => cluster.push((name.to_owned(), vec![url])),
        }
    }
    cluster.iter_mut().for_each(|(_, urls)| urls.sort());
    Ok(cluster)
}

/// Returns the cluster as etcd prints it: all pairs, sorted.
pub fn cluster_text(cluster: &[(String, Vec<String>)]) -> String {
    let mut pairs: Vec<String> = cluster
        .iter()
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    pairs.sort();
    pairs.join(",")
}

/// Whether any URL appears twice, in one member or in two.
pub fn has_duplicate_url(cluster: &[(String, Vec<String>)]) -> bool {
    let mut seen = BTreeSet::new();
    cluster.iter().flat_map(|(_, urls)| urls).any(|url| !seen.insert(url))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules;

    #[test]
    fn urls_are_read_as_go_does() {
        rules::check("urls", |text| {
            let urls = text
                .split(',')
                .map(parse)
                .collect::<Result<Vec<_>, _>>()
                .map_err(|error| error.to_string())?;
            let mut parts: Vec<_> = urls
                .iter()
                .map(|one| format!("{} {} {}", one.text, one.url.host(), one.url.port()))
                .collect();
            parts.sort();
            Ok(parts.into())
        });
    }

    #[test]
    fn clusters_are_read_as_etcd_does() {
        rules::check("clusters", |text| {
            Ok(cluster_text(&parse_cluster(text).map_err(|error| error.to_string())?).into())
        });
    }

    #[test]
    fn ip_addresses_are_parsed_as_in_go() {
        rules::check_accepted("addresses", |text| text.parse::<std::net::IpAddr>().is_ok());
    }

    #[test]
    fn a_file_may_have_any_name() {
        for (text, file) in [
            ("unix://localhost:20000", "localhost:20000"),
            ("unix:///tmp/x", "/tmp/x"),
            ("unix:///tmp/a%20b", "/tmp/a b"),
            ("unix://a_b.1:2380", "a_b.1:2380"),
            ("unix://a:1:2/x", "a:1:2/x"),
            ("unix:x", "x"),
        ] {
            assert_eq!(
                unix_path(&parse(text).expect("a URL").to_bind()).as_os_str(),
                file,
                "{text}"
            );
        }
    }

    #[test]
    fn a_cluster_gathers_the_urls_of_a_name() {
        let cluster = parse_cluster("b=http://b:2,a=http://a:1,b=http://b:1").expect("a map");
        assert!(!has_duplicate_url(&cluster));
        assert!(has_duplicate_url(&parse_cluster("a=http://a:1,b=http://a:1").expect("a map")));
        assert_eq!(parse_cluster(""), Ok(vec![]));
    }

    #[test]
    fn listening_needs_an_address() {
        let check = |text: &str| check_bind(&parse_list(text).expect("a list"));
        assert_eq!(check("http://localhost:1,http://[::]:2,http://0.0.0.0:3,unix://x"), Ok(()));
        for text in ["http://foo:1", "http://LOCALHOST:1", "http://127.1:1", "http://[::1%25lo]:1"]
        {
            assert_eq!(check(text), Err(format!("expected IP in URL for binding ({text})")));
        }
        let bound = |text: &str| parse(text).expect("a URL").to_bind().to_string();
        assert_eq!(
            (bound("http://[::1]:"), bound("https://127.0.0.1:0443")),
            ("http://[::1]:0/".into(), "https://127.0.0.1/".into())
        );
        assert_eq!(
            parse("http://[::1]:99999").expect("Go takes it apart").invalid_port(),
            Some("99999")
        );
    }
}
