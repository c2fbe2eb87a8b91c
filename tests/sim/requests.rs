//! The requests of the scenario and its actors. The recorded clients have their own.

use crate::cluster::{Cluster, client_url};
use rusd_testkit::client::{Client, channel, http_request};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::transport::Channel;

/// Longer than the server's own timeout with any flags of a world.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
pub const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Longer than any run.
const NO_TIMEOUT: Duration = Duration::from_secs(100_000);

thread_local! {
    /// By seat. A connection costs more real time than many requests.
    static CHANNELS: RefCell<BTreeMap<usize, Channel>> = RefCell::default();
}

/// The shared connection to a seat. Its calls have no timeout.
pub fn channel_to(seat: usize) -> Channel {
    let connect = || channel(&client_url(seat), NO_TIMEOUT);
    CHANNELS.with_borrow_mut(|channels| channels.entry(seat).or_insert_with(connect).clone())
}

/// Makes the next request use a new connection. A power cut leaves the old one silent.
pub fn disconnect(seat: usize) {
    CHANNELS.with_borrow_mut(|channels| channels.remove(&seat));
}

/// Sends a request over the shared connection. Any failure is returned as text.
pub async fn request<T, F: Future<Output = Result<T, tonic::Status>>>(
    seat: usize,
    timeout: Duration,
    call: impl FnOnce(Client) -> F,
) -> Result<T, String> {
    request_over(Client::over(channel_to(seat)), timeout, call).await
}

/// A client with a connection of its own. It connects at its first request, and again after a
/// connection has ended.
pub fn connect(seat: usize, timeout: Duration) -> Client {
    Client::over(channel(&client_url(seat), timeout))
}

/// Like [`request`], over another connection.
pub async fn request_over<T, F: Future<Output = Result<T, tonic::Status>>>(
    client: Client,
    timeout: Duration,
    call: impl FnOnce(Client) -> F,
) -> Result<T, String> {
    match tokio::time::timeout(timeout, call(client)).await {
        Ok(response) => response.map_err(|status| status.message().to_string()),
        Err(_) => Err("timed out".into()),
    }
}

/// A client of a random voter, over the shared connection.
pub fn any_voter(cluster: &Cluster) -> Client {
    Client::over(channel_to(cluster.pick(&cluster.voters())))
}

/// Repeats a request on random voters until it succeeds.
pub async fn until_ok<T>(
    cluster: &Cluster,
    call: impl AsyncFn(Client) -> Result<T, tonic::Status>,
) -> T {
    retry(|| cluster.pick(&cluster.voters()), call).await
}

/// Repeats a request on one member until it succeeds.
pub async fn until_ok_at<T>(
    seat: usize,
    call: impl AsyncFn(Client) -> Result<T, tonic::Status>,
) -> T {
    retry(|| seat, call).await
}

/// Repeats a request until it succeeds.
pub async fn retry<T>(
    seat: impl Fn() -> usize,
    call: impl AsyncFn(Client) -> Result<T, tonic::Status>,
) -> T {
    let mut attempts = 0_u32;
    loop {
        match request(seat(), REQUEST_TIMEOUT, |client| call(client)).await {
            Ok(response) => return response,
            // This shows why an actor is stuck, without filling the timeline.
            Err(error) if attempts >= 32 && attempts.is_power_of_two() => {
                println!("still retrying: {error}")
            }
            Err(_) => {}
        }
        attempts += 1;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// The revision that a member has applied, once it responds.
pub async fn revision_at(seat: usize) -> i64 {
    until_ok_at(seat, async |client| client.status().await).await.header.map_or(0, |it| it.revision)
}

/// The value of a series on a member's metrics page.
pub async fn metric(seat: usize, series: &str) -> Option<f64> {
    let url = client_url(seat);
    let (_, page) =
        tokio::time::timeout(REQUEST_TIMEOUT, http_request(&url, "GET", "/metrics", ""))
            .await
            .ok()??;
    page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}
