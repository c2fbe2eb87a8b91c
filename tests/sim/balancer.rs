//! A member that cannot serve is no worse than a stopped one.
//!
//! The client here behaves as etcd's Go client does. It takes its ready connections in turn. It
//! repeats a write once if HTTP/2 says that it was not processed, and after the error for learners.
//! Any other failure loses the write.

use crate::checks::{REQUEST_TIMEOUT, RETRY_DELAY};
use crate::cluster::{Cluster, client_url, name};
use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use h2::client::{ResponseFuture, SendRequest};
use prost::Message;
use rusd::pb::etcdserverpb::PutRequest;
use rusd_testkit::client::dialer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Instant;
use tokio::time::{sleep, timeout};

struct Balancer {
    /// The connections that are ready, by seat.
    ready: RefCell<BTreeMap<usize, SendRequest<Bytes>>>,
    turn: Cell<usize>,
}

/// Writes steadily through all members. The writes that one process of `damaged` fails must all
/// have begun before it could notice its fault. It never returns.
pub async fn check(cluster: &Cluster, damaged: usize) {
    let balancer = Balancer { ready: RefCell::default(), turn: Cell::new(0) };
    let connections = join_all(cluster.members().into_iter().map(|seat| balancer.maintain(seat)));
    let put = async || (Instant::now(), cluster.seats[damaged].starts.get(), balancer.put().await);
    let writes = async {
        let mut first_losses = BTreeMap::new();
        let mut in_flight = FuturesUnordered::new();
        let mut ticks = tokio::time::interval(RETRY_DELAY);
        while !cluster.has_violations() {
            tokio::select! {
                _ = ticks.tick() => in_flight.push(put()),
                Some((began, process, loss)) = in_flight.next() => {
                    let Some((_, error)) = loss.filter(|(seat, _)| *seat == damaged) else { continue };
                    let span = began - *first_losses.entry(process).or_insert(began);
                    if span > cluster.world.detection_time() {
                        cluster.violation(format!("a client has lost writes to {} for {span:.1?}: {error}", name(damaged)));
                    }
                }
            }
        }
    };
    tokio::join!(connections, writes);
}

impl Balancer {
    /// Keeps a connection to a member. It is ready once the server has responded on it.
    async fn maintain(&self, seat: usize) {
        loop {
            if !self.ready.borrow().contains_key(&seat)
                && let Ok(Some(sender)) = timeout(REQUEST_TIMEOUT, connect(seat)).await
            {
                self.ready.borrow_mut().insert(seat, sender);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the member and the error if the write is lost.
    async fn put(&self) -> Option<(usize, String)> {
        let mut is_first_attempt = true;
        loop {
            let (seat, response) = self.send().await;
            let error = match timeout(REQUEST_TIMEOUT, response).await {
                // An error comes in place of the headers, and a success after the message.
                Ok(Ok(response)) => {
                    tonic::Status::from_header_map(response.headers())?.message().into()
                }
                Ok(Err(error)) if error.is_io() => return None, // As with a member that stops.
                Ok(Err(error)) => {
                    let is_unprocessed =
                        error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM);
                    if is_unprocessed && std::mem::take(&mut is_first_attempt) {
                        println!("{} has turned a client away", name(seat));
                        continue;
                    }
                    error.to_string()
                }
                Err(_) => {
                    // The client's keepalive would end a connection to a host without power.
                    self.ready.borrow_mut().remove(&seat);
                    return None;
                }
            };
            if crate::checks::is_overtaken_by_auth_change(&error) {
                return None;
            }
            if !error.ends_with("rpc not supported for learner") {
                return Some((seat, error));
            }
        }
    }

    /// Sends the request on the next connection that still takes one.
    async fn send(&self) -> (usize, ResponseFuture) {
        let put = PutRequest { key: "other/balanced".into(), ..Default::default() }.encode_to_vec();
        let message = Bytes::from([&[0][..], &(put.len() as u32).to_be_bytes(), &put].concat());
        loop {
            self.turn.set(self.turn.get() + 1);
            let count = self.ready.borrow().len().max(1);
            let next = self
                .ready
                .borrow()
                .iter()
                .nth(self.turn.get() % count)
                .map(|(seat, it)| (*seat, it.clone()));
            let Some((seat, mut sender)) = next else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let head = http::Request::post(format!("{}/etcdserverpb.KV/Put", client_url(seat)))
                .header("content-type", "application/grpc")
                .header("user-agent", "grpc-go/1.70.0");
            if let Ok((response, mut body)) =
                sender.send_request(head.body(()).expect("valid"), false)
            {
                // If this fails, so does the response.
                let _ = body.send_data(message, true);
                return (seat, response);
            }
            self.ready.borrow_mut().remove(&seat);
        }
    }
}

async fn connect(seat: usize) -> Option<SendRequest<Bytes>> {
    let stream = dialer().for_clients().dial(&[client_url(seat)]).await.ok()?;
    let (sender, mut connection) = h2::client::handshake(stream).await.ok()?;
    let mut pings = connection.ping_pong()?;
    tokio::spawn(connection);
    pings.ping(h2::Ping::opaque()).await.ok()?;
    Some(sender)
}
