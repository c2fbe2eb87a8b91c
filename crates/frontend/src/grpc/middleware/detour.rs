//! Words a standby's refusals so that each client takes its request to a voter.
//!
//! etcd's Go client uses its endpoints in turn, and repeats only certain requests after certain
//! errors. The handlers return the plain error, and this chooses the form that is repeated.
//!
//! - A call that is no plain read gets the error of a learner. A client with another endpoint
//!   repeats every call after that. Up to 3.5 it expects the code `Unavailable`.
//! - A stream gets REFUSED_STREAM and the error in turn. gRPC repeats the first of these once.
//! - A token or a login that may be newer than this standby first gets the code `Canceled`. Even a
//!   client with one endpoint repeats every call after that.
//! - A connection from the member's time as a voter also gets GOAWAY. Its client may know only a
//!   gateway, which sends the next connection to a voter.
//!
//! The client logs in before each stream and after each invalid token, which takes one turn. So a
//! standby that always refused alike could get the same turn for ever. The test below shows that.

use super::prechecks::MayLackVoter;
use super::redirect::RESET_DELAY;
use super::{Middleware, ResponseBody, ResponseFuture};
use crate::grpc::find_header;
use crate::metrics::{CallKind, only_reads};
use futures::future::{BoxFuture, Either};
use http::{HeaderMap, HeaderValue, Request, Response, Uri, header};
use rusd_client::ROLE_HEADER;
use rusd_server::access::header_token;
use rusd_server::standby::stand_in;
use rusd_server::{Error, Server};
use rusd_storage::{AuthRejection, Rejection};
use std::future::{Ready, ready};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

/// A gateway asks for the roles every second, so it may still send connections for this long.
const GATEWAY_DELAY: Duration = Duration::from_secs(2);
/// A client that returns so often with a doubtful login or token may have no other member, and
/// gets the verdict.
const DETOURS_MAX: u32 = 5;
/// How much longer a client may take to connect to a voter. Its 100 attempts last longer.
const CONNECT_DELAY: Duration = Duration::from_millis(400);
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

type Outcome = Result<Response<ResponseBody>, h2::Error>;

/// The library of a client, by which it is known what it repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Agent {
    /// `is_old` up to etcd 3.5.
    Go {
        is_old: bool,
    },
    /// Another of gRPC's own libraries.
    Grpc,
    Other,
}

impl Agent {
    fn of(headers: &HeaderMap) -> Self {
        let text = |value: Option<&HeaderValue>| {
            value.and_then(|it| it.to_str().ok()).unwrap_or_default().to_owned()
        };
        let agent = text(headers.get(header::USER_AGENT));
        let version = text(find_header(headers, "client-api-version"));
        match () {
            // Our proxy passes on the agent of its client.
            () if agent.contains("tonic") => Self::Other,
            () if agent.contains("grpc-go") => {
                Self::Go { is_old: matches!(&version[..], "" | "3.4" | "3.5") }
            }
            () if agent.contains("grpc-") => Self::Grpc,
            () => Self::Other,
        }
    }
}

/// What a handler has refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    /// A call that only a voter serves.
    Call,
    /// A call that the Go client repeats after any `Unavailable`.
    Read,
    Stream,
    Token,
    Login,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Unchanged,
    Learner(Code),
    Canceled,
    RefusedStream,
}

/// What a connection's refusals have been so far.
#[derive(Debug, Default)]
struct Turns {
    streams: AtomicU32,
    tokens: AtomicU32,
    /// Without another request between them.
    logins: AtomicU32,
}

impl Turns {
    /// `is_closing` says that the client has been told to connect anew.
    fn form(&self, refusal: Refusal, agent: Agent, is_closing: bool) -> Form {
        let next = |count: &AtomicU32| count.fetch_add(1, Relaxed);
        match (refusal, agent) {
            (Refusal::Call | Refusal::Read, Agent::Go { .. }) if is_closing => Form::Canceled,
            (_, Agent::Go { .. } | Agent::Grpc) if is_closing => Form::RefusedStream,
            (Refusal::Call, Agent::Go { is_old: true }) => Form::Learner(Code::Unavailable),
            (Refusal::Call, _) => Form::Learner(Code::FailedPrecondition),
            (Refusal::Stream, Agent::Go { .. } | Agent::Grpc) if next(&self.streams) % 2 == 0 => {
                Form::RefusedStream
            }
            (Refusal::Token, Agent::Go { .. })
                if next(&self.tokens) % (DETOURS_MAX + 1) < DETOURS_MAX =>
            {
                Form::Canceled
            }
            (Refusal::Login, Agent::Go { .. }) if next(&self.logins) < DETOURS_MAX => {
                Form::Canceled
            }
            _ => Form::Unchanged,
        }
    }
}

/// One for each client connection.
pub(crate) struct Detours {
    middleware: Middleware,
    opened: Instant,
    closing: CancellationToken,
    agent: OnceLock<Agent>,
    turns: Turns,
}

impl Detours {
    /// Cancelling `closing` ends the connection gracefully.
    pub fn new(middleware: Middleware, closing: CancellationToken) -> Arc<Self> {
        let (agent, turns) = Default::default();
        Arc::new(Self { middleware, opened: Instant::now(), closing, agent, turns })
    }

    pub fn middleware(&self) -> &Middleware {
        &self.middleware
    }

    /// Notes who the client is. A member may become a standby during a request.
    pub fn meet<B>(&self, request: &mut Request<B>) {
        let agent = self.agent.get_or_init(|| Agent::of(request.headers()));
        let server = &self.middleware.server;
        if !server.consensus.is_standby() {
            return;
        }
        if matches!(agent, Agent::Go { .. }) && stand_in::begin(server, self.opened) {
            request.extensions_mut().insert(MayLackVoter);
        }
        if request.uri().path() == AUTHENTICATE {
            // A client with a token has been admitted elsewhere. A new one may still be connecting.
            let has_token =
                server.state.is_auth_enabled() && header_token(request.headers()).is_some();
            if has_token || self.opened.elapsed() < CONNECT_DELAY {
                self.turns.logins.fetch_min(1, Relaxed);
            }
        }
    }

    /// Passes on the response to a request for `uri`, unless it is a standby's refusal.
    pub fn apply(
        &self,
        uri: &Uri,
        mut response: Response<ResponseBody>,
    ) -> Either<Ready<Outcome>, BoxFuture<'static, Outcome>> {
        let server = &self.middleware.server;
        let is_standby = server.consensus.is_standby();
        let status = response.extensions().get::<Status>();
        // The role may have changed again since the refusal.
        if !is_standby && !status.is_some_and(|it| is(it, Error::Behind)) {
            return Either::Left(ready(Ok(response)));
        }
        let path = uri.path();
        let has_failed_login = path != AUTHENTICATE && self.turns.logins.swap(0, Relaxed) > 0;
        let is_unary =
            self.middleware.metrics.method(path).is_none_or(|it| it.kind == CallKind::Unary);
        let refusal = status.and_then(|status| refusal(server, path, is_unary, status));
        let needs_voter = match refusal {
            Some(refusal) => !matches!(refusal, Refusal::Token | Refusal::Login),
            // The JSON gateway's client has read its error, but its next request can do better.
            None => {
                matches!(response.body(), ResponseBody::Web(_))
                    && path.starts_with("/v3")
                    && !response.status().is_success()
            }
        };
        let was_voter =
            server.consensus.demoted_at().is_some_and(|at| self.opened < at + GATEWAY_DELAY);
        // If only voters admit the client, each of its streams gets the turns after a voter's. A
        // new connection makes it choose another order.
        let is_closing =
            (needs_voter && was_voter) || (has_failed_login && refusal == Some(Refusal::Stream));
        if is_closing {
            self.closing.cancel();
        }
        let agent = self.agent.get().copied().unwrap_or(Agent::Other);
        let message = status.map(|it| it.message().to_owned()).unwrap_or_default();
        let status =
            match refusal.map_or(Form::Unchanged, |it| self.turns.form(it, agent, is_closing)) {
                Form::Unchanged => {
                    mark(&mut response);
                    return Either::Left(ready(Ok(response)));
                }
                Form::Learner(code) => {
                    Some(Status::new(code, Status::from(Error::NotForLearner).message()))
                }
                Form::Canceled => Some(Status::cancelled(message)),
                Form::RefusedStream => None,
            };
        Either::Right(Box::pin(async move {
            if is_closing {
                tokio::time::sleep(RESET_DELAY).await;
            }
            let status = status.ok_or(h2::Reason::REFUSED_STREAM)?;
            let Ok(mut response) = ResponseFuture::rejected(status.into_http()).await;
            mark(&mut response);
            Ok(response)
        }))
    }
}

impl Middleware {
    /// Responds to a gateway's question for the role on a TLS port. It has no certificate.
    pub(crate) fn answer_gateway(&self, request: &[u8]) -> Option<&'static [u8]> {
        role_response(request, !self.server.consensus.is_learner())
    }
}

/// The response, if `request` is a gateway's question for the role.
pub(crate) fn role_response(request: &[u8], serves_as_voter: bool) -> Option<&'static [u8]> {
    request.starts_with(rusd_client::ROLE_REQUEST).then_some(match serves_as_voter {
        true => b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
        false => b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n",
    })
}

/// Tells a proxy that this is a standby.
fn mark(response: &mut Response<ResponseBody>) {
    response.headers_mut().insert(ROLE_HEADER, HeaderValue::from_static("standby"));
}

fn is(status: &Status, error: impl Into<Error>) -> bool {
    status.message() == Status::from(error.into()).message()
}

/// What a standby's error means. It is `None` unless the request has had no effect.
fn refusal(server: &Server, path: &str, is_unary: bool, status: &Status) -> Option<Refusal> {
    let is_etcds = path.starts_with("/etcdserverpb.");
    let is_behind = is(status, Error::Behind);
    let is_auth = |rejection: AuthRejection| is(status, Rejection::from(rejection));
    let is_in_doubt = is_unary && is_etcds && server.consensus.is_behind();
    match () {
        () if is(status, Error::NotForLearner) => is_unary.then_some(Refusal::Call),
        () if is_behind && !is_unary => Some(Refusal::Stream),
        // The Go client treats a status of authentication as it does a write.
        () if is_behind && is_etcds && (!only_reads(path) || path.ends_with("/AuthStatus")) => {
            Some(Refusal::Call)
        }
        () if is_behind => Some(Refusal::Read),
        () if is_in_doubt && is(status, Error::InvalidToken) => Some(Refusal::Token),
        () if is_in_doubt && path == AUTHENTICATE => (is_auth(AuthRejection::AuthFailed)
            || is_auth(AuthRejection::AuthNotEnabled))
        .then_some(Refusal::Login),
        () => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many attempts the Go client needs to open a stream. Its endpoints are voters (`None`)
    /// and standbys that are behind. It logs in first if it `has_password`.
    fn attempts(endpoints: &[Option<Turns>], has_password: bool) -> Option<usize> {
        let mut turns = endpoints.iter().cycle();
        (1..=20).find(|_| {
            if has_password {
                turns.next();
            }
            // It repeats a stream once after REFUSED_STREAM.
            for _ in 0..2 {
                let Some(Some(standby)) = turns.next() else { return true };
                if standby.form(Refusal::Stream, Agent::Go { is_old: false }, false)
                    != Form::RefusedStream
                {
                    break;
                }
            }
            false
        })
    }

    #[test]
    fn a_stream_reaches_a_voter_in_any_order_of_the_endpoints() {
        for count in 2..=8 {
            // Each endpoint is a voter, or a standby before its first or its second turn.
            for number in 0..3_u32.pow(count) {
                let kinds = Vec::from_iter((0..count).map(|at| number / 3_u32.pow(at) % 3));
                let standbys = kinds.iter().filter(|kind| **kind < 2).count();
                for has_password in
                    [false, true].into_iter().filter(|_| standbys <= 3 && kinds.contains(&2))
                {
                    let standby = |kind: &u32| {
                        (*kind < 2).then(|| Turns { streams: (*kind).into(), ..Turns::default() })
                    };
                    let needed = attempts(&Vec::from_iter(kinds.iter().map(standby)), has_password);
                    assert!(
                        needed.is_some_and(|needed| needed <= 6),
                        "{kinds:?}, {has_password}: {needed:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn each_release_of_the_go_client_gets_the_code_that_it_repeats() {
        for (version, code) in
            [("", Code::Unavailable), ("3.5", Code::Unavailable), ("3.6", Code::FailedPrecondition)]
        {
            let headers = [("user-agent", "grpc-go/1.59.0"), ("client-api-version", version)];
            let headers = headers.map(|(name, value)| {
                (header::HeaderName::from_static(name), HeaderValue::from_static(value))
            });
            let agent = Agent::of(&HeaderMap::from_iter(headers));
            assert_eq!(Turns::default().form(Refusal::Call, agent, false), Form::Learner(code));
        }
    }

    #[test]
    fn a_client_without_another_member_gets_the_verdict() {
        for refusal in [Refusal::Token, Refusal::Login] {
            let turns = Turns::default();
            let form = || turns.form(refusal, Agent::Go { is_old: false }, false);
            assert_eq!(form(), Form::Canceled);
            assert!((0..DETOURS_MAX).any(|_| form() == Form::Unchanged));
        }
    }
}
