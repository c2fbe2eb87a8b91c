//! Port availability checks. Each port is bound briefly, as a member binds it, but never listened
//! on, so a member that starts concurrently still gets it.

use super::target::Target;
use super::{Finding, shell_quote};
use rusd_config::urls;
use rusd_sys::processes::{self, Process};
use socket2::{Domain, Protocol, Socket, Type};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use url::Url;

/// Checks every listen URL.
pub fn check(target: &Target) -> Vec<Finding> {
    let config = &target.config;
    let flags = [
        ("listen-peer-urls", &config.listen_peer_urls),
        ("listen-client-urls", &config.listen_client_urls),
        ("listen-client-http-urls", &config.listen_client_http_urls),
        ("listen-metrics-urls", &config.listen_metrics_urls),
    ];
    let mut taken: Vec<(SocketAddr, &str)> = Vec::new();
    let (mut findings, mut served, mut free) = (Vec::new(), Vec::new(), Vec::new());
    for (flag, url) in
        flags.iter().flat_map(|(flag, urls)| urls.iter().map(move |url| (*flag, url)))
    {
        let at = address(url).filter(|at| at.port() != 0);
        if let Some((at, other)) =
            at.and_then(|at| taken.iter().find(|(known, other)| *known == at && *other != flag))
        {
            findings.push(Finding::error(
                format!("port conflict: --{other} and --{flag} both bind {at}"),
                format!("give --{flag} another port"),
            ));
            continue;
        }
        taken.extend(at.map(|at| (at, flag)));
        let outcome = match at {
            _ if urls::is_unix(url.scheme()) => try_unix_socket(url),
            Some(at) => try_port(at, config.socket_reuse_port),
            None => continue,
        };
        match outcome {
            Ok(()) => free.push(display_url(url)),
            Err(error) => {
                let owner = at
                    .filter(|_| error.kind() == ErrorKind::AddrInUse)
                    .and_then(processes::port_owner);
                // The owner may be hidden by permissions, but the lock shows that the member is
                // running.
                let is_own = error.kind() == ErrorKind::AddrInUse
                    && target.running.is_some()
                    && (owner.is_none() || owner == target.running);
                match is_own {
                    true => served.push(display_url(url)),
                    false => findings.push(bind_finding(flag, url, &error, owner.as_ref())),
                }
            }
        }
    }
    if let Some(process) = target.running.as_ref().filter(|_| !served.is_empty()) {
        findings.push(Finding::ok(format!(
            "{} served by the running member, {process}",
            list_with_verb(&served)
        )));
    } else if findings.is_empty() && !free.is_empty() {
        findings.push(Finding::ok(format!("{} free", list_with_verb(&free))));
    }
    findings
}

fn list_with_verb(urls: &[String]) -> String {
    format!("{} {}", urls.join(" and "), if urls.len() == 1 { "is" } else { "are" })
}

fn display_url(url: &Url) -> String {
    url.as_str().trim_end_matches('/').to_owned()
}

/// Returns the address that a member would bind, preferring the first IPv4 address.
fn address(url: &Url) -> Option<SocketAddr> {
    let host = url.host_str()?.trim_matches(['[', ']']);
    rusd_transport::dns::address_blocking(host, url.port_or_known_default()?).ok()
}

fn try_port(at: SocketAddr, reuse_port: bool) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(at), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if reuse_port {
        socket.set_reuse_port(true)?;
    }
    socket.bind(&at.into())
}

/// A stale socket file is no problem: the member replaces it at startup.
fn try_unix_socket(url: &Url) -> io::Result<()> {
    match UnixStream::connect(urls::unix_path(url)) {
        Ok(_) => Err(ErrorKind::AddrInUse.into()),
        Err(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) =>
        {
            Ok(())
        }
        Err(error) => Err(error),
    }
}

fn bind_finding(flag: &str, url: &Url, error: &io::Error, owner: Option<&Process>) -> Finding {
    let (url_text, port) = (display_url(url), url.port_or_known_default().unwrap_or(0));
    match error.kind() {
        ErrorKind::AddrInUse if urls::is_unix(url.scheme()) => {
            let file = shell_quote(urls::unix_path(url).display());
            Finding::error(
                format!("--{flag}={url_text}: the socket is already in use"),
                format!("`ss -lxp src {file}` shows the process; stop it"),
            )
        }
        ErrorKind::AddrInUse => {
            let by = owner.map_or_else(|| "another process".into(), ToString::to_string);
            let next = match owner.filter(|process| process.pid != 0) {
                Some(process) => format!(
                    "`kill {}` if it isn't needed, or give --{flag} another port",
                    process.pid
                ),
                None => format!(
                    "`ss -ltnp sport = :{port}`, run as root, shows the process; stop it, or \
                     give --{flag} another port"
                ),
            };
            Finding::error(format!("--{flag}={url_text}: port {port} is in use by {by}"), next)
        }
        ErrorKind::AddrNotAvailable => {
            let any = if url.host_str().is_some_and(|host| host.starts_with('[')) {
                "[::]"
            } else {
                "0.0.0.0"
            };
            let text = format!("--{flag}={url_text}: not an address of this host");
            Finding::error(
                text,
                format!(
                    "`ip -brief address` lists its addresses; --{flag}={}://{any}:{port} binds all \
                 of them",
                    url.scheme()
                ),
            )
        }
        ErrorKind::PermissionDenied => {
            let text = format!("--{flag}={url_text}: permission denied for port {port}");
            Finding::error(
                text,
                format!(
                    "give --{flag} a port above 1023, or `setcap cap_net_bind_service=+ep \
                     $(command -v rusd)`"
                ),
            )
        }
        _ => Finding::error(
            format!("failed to bind --{flag}={url_text}: {error}"),
            format!("give --{flag} another address"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_port_is_free_until_it_is_listened_on() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let at = listener.local_addr().expect("it is bound");
        assert_eq!(try_port(at, false).map_err(|error| error.kind()), Err(ErrorKind::AddrInUse));
        drop(listener);
        assert!(try_port(at, false).is_ok());
        assert_eq!(
            try_port(([192, 0, 2, 1], 1).into(), false).map_err(|error| error.kind()),
            Err(ErrorKind::AddrNotAvailable)
        );
    }
}
