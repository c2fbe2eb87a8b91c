//! A client that behaves as etcd's Go client does. It takes its ready connections in turn.
//!
//! | failure | what the client does |
//! |---|---|
//! | HTTP/2 says that the call was not processed | It repeats any call, once. |
//! | the error for learners | It repeats a unary call, if it has several endpoints. |
//! | an invalid token | It logs in again, and repeats a unary call. |
//! | `Canceled`, from the server | It repeats a unary call. |
//! | `Unavailable` | It repeats a read. It opens a stream again, after a new login. |
//!
//! A member that cannot serve must be no worse for this client than a stopped one.

use crate::checks::is_overtaken_by_auth_change;
use crate::cluster::{Cluster, client_url, name};
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY};
use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use h2::client::{ResponseFuture, SendRequest};
use prost::Message;
use rusd::pb::etcdserverpb::{AuthenticateRequest, AuthenticateResponse, PutRequest};
use rusd_testkit::client::dialer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

const ATTEMPTS_MAX: usize = 100;
/// The client itself has no limit, but must soon reach a voter.
const STREAM_ATTEMPTS_MAX: usize = 10;
const BACKOFF: Duration = Duration::from_millis(25);

#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    Read,
    Write,
    /// Only its first response is read.
    Stream,
}

/// Why a call has failed, and at which seat.
#[derive(Debug)]
pub enum Failure {
    /// The member has responded so.
    Error(usize, Code, String),
    /// The connection has broken or is silent, as if the member had stopped.
    Silence(usize),
}

pub struct Balancer {
    seats: Vec<usize>,
    login: Option<(&'static str, &'static str)>,
    token: RefCell<Option<String>>,
    /// The connections that are ready, by seat.
    ready: RefCell<BTreeMap<usize, SendRequest<Bytes>>>,
    turn: Cell<usize>,
}

/// Writes steadily through all voters. The writes that one process of `damaged` fails must all
/// have begun before it could notice its fault. It never returns.
pub async fn check(cluster: &Cluster, damaged: usize) {
    let balancer = Balancer::new(cluster.voters(), None);
    let request = PutRequest { key: "other/balanced".into(), ..Default::default() };
    let put = async || {
        let (began, process) = (Instant::now(), cluster.seats[damaged].starts.get());
        (began, process, balancer.call(Kind::Write, "KV/Put", &request).await)
    };
    let writes = async {
        let mut first_losses = BTreeMap::new();
        let mut in_flight = FuturesUnordered::new();
        let mut ticks = tokio::time::interval(RETRY_DELAY * 2);
        loop {
            tokio::select! {
                _ = ticks.tick() => in_flight.push(put()),
                Some((began, process, result)) = in_flight.next() => {
                    let Err(Failure::Error(seat, _, error)) = result else { continue };
                    if seat != damaged {
                        continue;
                    }
                    let span = began - *first_losses.entry(process).or_insert(began);
                    if span > cluster.world.detection_time() {
                        cluster.violation(format!("a client has lost writes to {} for {span:.1?}: {error}", name(damaged)));
                    }
                }
            }
        }
    };
    tokio::join!(balancer.maintain(), writes);
}

impl Balancer {
    /// Without a login, its certificate names its user.
    pub fn new(seats: Vec<usize>, login: Option<(&'static str, &'static str)>) -> Self {
        Self {
            seats,
            login,
            token: RefCell::default(),
            ready: RefCell::default(),
            turn: Cell::new(0),
        }
    }

    /// Keeps a connection to each seat. It is ready once the server has responded on it. It never
    /// returns.
    pub async fn maintain(&self) {
        join_all(self.seats.iter().map(async |&seat| {
            loop {
                let is_ready = self.ready.borrow().contains_key(&seat);
                if !is_ready && let Ok(Some(sender)) = timeout(REQUEST_TIMEOUT, connect(seat)).await
                {
                    self.ready.borrow_mut().insert(seat, sender);
                }
                sleep(RETRY_DELAY * 2).await;
            }
        }))
        .await;
    }

    /// Returns the first message of the response. `method` is such as `KV/Put`.
    pub async fn call(
        &self,
        kind: Kind,
        method: &str,
        request: &impl Message,
    ) -> Result<Bytes, Failure> {
        let mut attempt = 0;
        loop {
            attempt += 1;
            // A stream always gets a new token.
            let lacks_token = self.token.borrow().is_none() || kind == Kind::Stream;
            if let Some((name, password)) = self.login.filter(|_| lacks_token) {
                let login = AuthenticateRequest { name: name.into(), password: password.into() };
                let response = self.repeat(Kind::Read, "Auth/Authenticate", &login, None).await?;
                let response = AuthenticateResponse::decode(response).expect("a response");
                self.token.replace(Some(response.token));
            }
            let token = self.token.borrow().clone();
            match self.repeat(kind, method, request, token.as_deref()).await {
                Err(Failure::Error(_, _, error))
                    if kind != Kind::Stream
                        && (error.ends_with("invalid auth token")
                            || is_overtaken_by_auth_change(&error)) =>
                {
                    self.token.take();
                    sleep(BACKOFF).await;
                }
                Err(Failure::Error(_, Code::Unavailable, _))
                    if kind == Kind::Stream && attempt < STREAM_ATTEMPTS_MAX =>
                {
                    sleep(BACKOFF).await
                }
                result => return result,
            }
        }
    }

    async fn repeat(
        &self,
        kind: Kind,
        method: &str,
        request: &impl Message,
        token: Option<&str>,
    ) -> Result<Bytes, Failure> {
        let body = request.encode_to_vec();
        let message = Bytes::from([&[0][..], &(body.len() as u32).to_be_bytes(), &body].concat());
        let (mut attempts, mut was_turned_away) = (0, false);
        loop {
            let (seat, response, _open) = self.send(kind, method, message.clone(), token).await;
            let status = match timeout(REQUEST_TIMEOUT, receive(response)).await {
                Ok(Ok(Ok(message))) => return Ok(message),
                Ok(Ok(Err(status))) => status,
                Ok(Err(error)) if !error.is_io() => {
                    let is_unprocessed =
                        error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM);
                    if is_unprocessed && !std::mem::replace(&mut was_turned_away, true) {
                        println!("{} has turned a client away", name(seat));
                        continue;
                    }
                    Status::unavailable(error.to_string())
                }
                // The client's keepalive would end a connection to a host without power.
                _ => {
                    self.ready.borrow_mut().remove(&seat);
                    return Err(Failure::Silence(seat));
                }
            };
            let is_learner = status.message().ends_with("rpc not supported for learner");
            let repeats = (kind != Kind::Stream && is_learner && self.seats.len() > 1)
                || (kind != Kind::Stream && status.code() == Code::Cancelled)
                || (kind == Kind::Read && status.code() == Code::Unavailable);
            (attempts, was_turned_away) = (attempts + 1, false);
            if !repeats || attempts == ATTEMPTS_MAX {
                return Err(Failure::Error(seat, status.code(), status.message().into()));
            }
            sleep(BACKOFF).await;
        }
    }

    /// Sends the request on the next connection that still takes one.
    async fn send(
        &self,
        kind: Kind,
        method: &str,
        message: Bytes,
        token: Option<&str>,
    ) -> (usize, ResponseFuture, h2::SendStream<Bytes>) {
        loop {
            self.turn.update(|turn| turn + 1);
            let ready = self.ready.borrow().clone();
            let place = self.turn.get() % ready.len().max(1);
            let Some((seat, mut sender)) = ready.into_iter().nth(place) else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let mut head =
                http::Request::post(format!("{}/etcdserverpb.{method}", client_url(seat)))
                    .header("content-type", "application/grpc")
                    .header("client-api-version", "3.7")
                    .header("user-agent", "grpc-go/1.70.0");
            if let Some(token) = token {
                head = head.header("token", token);
            }
            if let Ok((response, mut body)) =
                sender.send_request(head.body(()).expect("valid"), false)
            {
                // If this fails, so does the response.
                let _ = body.send_data(message, kind != Kind::Stream);
                return (seat, response, body);
            }
            self.ready.borrow_mut().remove(&seat);
        }
    }
}

/// An error comes in place of the headers, or of the first message.
async fn receive(response: ResponseFuture) -> Result<Result<Bytes, Status>, h2::Error> {
    let (head, mut body) = response.await?.into_parts();
    if let Some(status) = Status::from_header_map(&head.headers) {
        return Ok(Err(status));
    }
    let mut bytes = Vec::new();
    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
        bytes.extend(data);
        if let Some(([_, length @ ..], message)) = bytes.split_first_chunk::<5>()
            && let Some(message) = message.get(..u32::from_be_bytes(*length) as usize)
        {
            return Ok(Ok(Bytes::copy_from_slice(message)));
        }
    }
    let status = body.trailers().await?.and_then(|trailers| Status::from_header_map(&trailers));
    Ok(Err(status.unwrap_or_else(|| Status::internal("the stream has ended"))))
}

async fn connect(seat: usize) -> Option<SendRequest<Bytes>> {
    let stream = dialer().for_clients().dial(&[client_url(seat)]).await.ok()?;
    let (sender, mut connection) = h2::client::handshake(stream).await.ok()?;
    let mut pings = connection.ping_pong()?;
    tokio::spawn(connection);
    pings.ping(h2::Ping::opaque()).await.ok()?;
    Some(sender)
}
