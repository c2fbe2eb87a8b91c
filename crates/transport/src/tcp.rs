//! TCP connections to a host name, for members, tools and proxies alike.
//!
//! A name may have several addresses, of which some drop packets. For example, a firewall may have
//! rules for IPv4 only. So the addresses race, as in RFC 8305: the next attempt begins when one
//! fails or after a short delay, and the first connection wins.

use crate::dns;
use futures::stream::{FuturesUnordered, StreamExt};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::{TcpSocket, TcpStream};

/// The head start of an address over the next one. RFC 8305 recommends this value.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Connects to the first address of `host` that accepts. The caller sets the timeout.
///
/// # Errors
/// The name does not resolve, or every address has failed.
pub async fn connect_tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    connect(host, port, None, 0, ATTEMPT_DELAY).await
}

/// Like [`connect_tcp`], from the source address `from`. The first `skipped` addresses start last.
/// Once all have been skipped, an address gets a head start of up to `delay_max`.
pub(crate) async fn connect(
    host: &str,
    port: u16,
    from: Option<IpAddr>,
    skipped: usize,
    delay_max: Duration,
) -> io::Result<TcpStream> {
    let mut addresses = alternate_families(dns::resolve(host, port).await?);
    addresses.retain(|to| from.is_none_or(|from| from.is_ipv4() == to.is_ipv4()));
    let Some(first) = skipped.checked_rem(addresses.len()) else {
        let text = match from {
            Some(from) => format!("{host} can't be reached from {from}"),
            None => format!("{host} has no address"),
        };
        return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, text));
    };
    addresses.rotate_left(first);
    let delay = head_start(skipped / addresses.len(), delay_max);
    race(addresses, delay, |to| connect_address(from, to)).await
}

/// The head start after each address has been first for this many `rounds`, and a wrong server has
/// always won. It grows, because a near server beats a distant one even if it starts last.
fn head_start(rounds: usize, delay_max: Duration) -> Duration {
    let factor = u32::try_from(rounds).ok().and_then(|rounds| 2_u32.checked_pow(rounds));
    ATTEMPT_DELAY.saturating_mul(factor.unwrap_or(u32::MAX)).min(delay_max).max(ATTEMPT_DELAY)
}

async fn connect_address(from: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let Some(from) = from else { return TcpStream::connect(to).await };
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.bind((from, 0).into())?;
    socket.connect(to).await
}

/// Orders the addresses so that IPv6 and IPv4 take turns. The resolver's first choice stays first.
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv4() == prefers_ipv4);
    let turns = 0..preferred.len().max(others.len());
    turns.flat_map(|turn| [preferred.get(turn), others.get(turn)]).flatten().copied().collect()
}

async fn race<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    delay: Duration,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut waiting = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut error = io::Error::from(io::ErrorKind::AddrNotAvailable);
    loop {
        attempts.extend(waiting.next().map(&connect));
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Ok(stream)) => return Ok(stream),
                // A refusal says more than a missing route for the other address family.
                Some(Err(_)) if error.kind() == io::ErrorKind::ConnectionRefused => {}
                Some(Err(newer)) => error = newer,
                None => return Err(error),
            },
            () = tokio::time::sleep(delay), if waiting.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use io::ErrorKind::{ConnectionRefused, NetworkUnreachable};

    /// Races addresses that behave as their ports say. Returns the winner's port and the time.
    async fn winner(ports: &[u16]) -> (Result<u16, io::ErrorKind>, Duration) {
        winner_after(0, ports).await
    }

    async fn winner_after(rounds: usize, ports: &[u16]) -> (Result<u16, io::ErrorKind>, Duration) {
        let delay = head_start(rounds, Duration::from_secs(2));
        let began = tokio::time::Instant::now();
        let addresses = ports.iter().map(|port| ([127, 0, 0, 1], *port).into()).collect();
        let connect = |to: SocketAddr| async move {
            match to.port() {
                0 => std::future::pending().await,
                1 => Err(ConnectionRefused.into()),
                2 => Err(NetworkUnreachable.into()),
                millis => {
                    tokio::time::sleep(Duration::from_millis(millis.into())).await;
                    Ok(millis)
                }
            }
        };
        (race(addresses, delay, connect).await.map_err(|error| error.kind()), began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_costs_one_delay_and_a_failed_one_nothing() {
        let millis = Duration::from_millis;
        assert_eq!(winner(&[0, 0, 10]).await, (Ok(10), millis(510)));
        assert_eq!(winner(&[1, 2, 10]).await, (Ok(10), millis(10)));
        assert_eq!(winner(&[900, 0, 1]).await, (Ok(900), millis(900)), "a slow one goes on");
        assert_eq!(winner(&[1, 2]).await, (Err(ConnectionRefused), Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn a_distant_server_wins_at_last_against_a_near_wrong_one() {
        assert_eq!(winner_after(0, &[1100, 60]).await.0, Ok(60));
        assert_eq!(winner_after(3, &[1100, 60]).await.0, Ok(1100));
        let after_silence = (Ok(10), Duration::from_millis(2010));
        assert_eq!(winner_after(usize::MAX, &[0, 10]).await, after_silence);
    }

    #[test]
    fn the_families_take_turns() {
        let parse = |list: &str| -> Vec<SocketAddr> {
            list.split(' ').map(|address| address.parse().expect("an address")).collect()
        };
        assert_eq!(
            alternate_families(parse("[::1]:1 [::1]:2 [::1]:3 127.0.0.1:4")),
            parse("[::1]:1 127.0.0.1:4 [::1]:2 [::1]:3")
        );
    }
}
