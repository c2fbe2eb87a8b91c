//! Workload clients. Each runs one operation at a time on a random member, and records it in the
//! history.

pub use crate::client::channel;
use crate::client::channel_over;
use crate::linearizability::history::{Call, Operation, Response};
use crate::linearizability::json::Json;
use crate::linearizability::perform::{Store, perform};
use crate::linearizability::workload::Chooser;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rusd_api::etcdserverpb::AuthenticateRequest;
use rusd_api::etcdserverpb::auth_client::AuthClient;
use rusd_api::etcdserverpb::kv_client::KvClient;
use rusd_transport::Dialer;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

/// The client URL of each current member, by its index in [`Shared::endpoints`].
pub type Members = BTreeMap<usize, String>;

/// How the clients reach the cluster through an endpoint.
#[derive(Clone)]
pub enum Route {
    /// gRPC to one member.
    Direct,
    /// `rusd gateway`, which passes each connection to any member.
    Gateway,
    /// `rusd grpc-proxy`. The members do not see the client's certificate, so it must log in.
    Proxy,
    /// A member's JSON gateway, which refuses a certificate that names a user.
    Json(Dialer),
}

/// What all clients, watchers and the nemesis of a run share.
pub struct Shared {
    /// The client URLs, one for each member, and then those of other routes.
    pub endpoints: Vec<String>,
    /// The route of each endpoint.
    pub routes: Vec<Route>,
    /// The endpoints among which the clients choose.
    pub listed: Mutex<Vec<usize>>,
    /// Those of them that may be standbys. A standby serves after a restart even if it cannot
    /// catch up, so its revision may go back.
    pub standbys: Mutex<Vec<usize>>,
    /// The revisions that may have no change in the log. See [`Log::gaps`](super::history::Log).
    pub gaps: Mutex<Vec<RangeInclusive<i64>>>,
    /// How many incarnations of the cluster came before this one.
    pub era: usize,
    /// Is set to end the run.
    pub stop: AtomicBool,
    /// The newest revision that any client has seen.
    pub newest: AtomicI64,
    /// History may be compacted up to this revision, because all watchers have recorded it.
    pub compactable: AtomicI64,
    /// A client pauses for less than this many milliseconds after each operation.
    pub pause_millis: AtomicUsize,
    /// The user and the password with which the clients log in, if they do.
    pub login: OnceLock<(&'static str, &'static str)>,
    calls: Arc<RwLock<()>>,
    history: Mutex<Vec<Operation>>,
    begun: Instant,
}

impl Shared {
    /// A run that is about to begin.
    pub fn new(endpoints: Vec<String>, calls: Arc<RwLock<()>>) -> Arc<Self> {
        let routes = endpoints.into_iter().map(|url| (url, Route::Direct));
        Arc::new(Self::with_routes(routes.collect(), calls))
    }

    /// The same with any kinds of endpoints.
    pub fn with_routes(routes: Vec<(String, Route)>, calls: Arc<RwLock<()>>) -> Self {
        let listed = Mutex::new((0..routes.len()).collect());
        let (endpoints, routes) = routes.into_iter().unzip();
        Self {
            endpoints,
            routes,
            listed,
            standbys: Mutex::default(),
            gaps: Mutex::default(),
            era: 0,
            calls,
            stop: AtomicBool::new(false),
            newest: AtomicI64::new(1),
            compactable: AtomicI64::new(0),
            pause_millis: AtomicUsize::new(8),
            login: OnceLock::new(),
            history: Mutex::default(),
            begun: Instant::now(),
        }
    }

    /// The run of the cluster's next incarnation. It has the same endpoints and the same clock.
    pub fn successor(&self) -> Self {
        let routes = self.endpoints.iter().cloned().zip(self.routes.iter().cloned());
        let fresh = Self::with_routes(routes.collect(), self.calls.clone());
        Self { era: self.era + 1, login: self.login.clone(), begun: self.begun, ..fresh }
    }

    /// One of the listed endpoints.
    pub fn choose(&self, random: &mut StdRng) -> usize {
        *self.listed.lock().expect("no panic while held").choose(random).expect("one is listed")
    }

    /// Gets a token, if the endpoint needs one and there is none.
    pub async fn admit(&self, member: usize, channel: &Channel, token: &Token) {
        if matches!(self.routes[member], Route::Proxy) {
            self.log_in(channel, token).await;
        }
    }

    async fn log_in(&self, channel: &Channel, token: &Token) {
        if let Some(login) = self.login.get().filter(|_| token.get().is_none()) {
            token.log_in(channel.clone(), *login).await;
        }
    }

    /// Microseconds since the run began.
    pub fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_micros()).expect("a run is short")
    }

    /// Whether the run should end.
    pub fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// All operations so far.
    pub fn history(&self) -> Vec<Operation> {
        self.history.lock().expect("no panic while held").clone()
    }

    /// A permit to send a request. Each request holds one, so that a fault can quiesce the cluster.
    pub async fn call(&self) -> OwnedRwLockReadGuard<()> {
        self.calls.clone().read_owned().await
    }

    /// Sends an operation to a member, and records it with its response.
    /// If the caller is cancelled meanwhile, the outcome stays unknown.
    pub async fn execute(
        &self,
        client: usize,
        member: usize,
        kv: &mut impl Store,
        call: Call,
    ) -> Response {
        let _call = self.call().await;
        self.record(client, member, kv, call).await
    }

    /// Like [`Self::execute`], without a [permit](Self::call).
    pub async fn record(
        &self,
        client: usize,
        member: usize,
        kv: &mut impl Store,
        call: Call,
    ) -> Response {
        let (start, end, answer) = (self.now(), u64::MAX, Response::Unknown);
        let operation = Operation { client, member: None, start, end, call: call.clone(), answer };
        let place = {
            let mut history = self.history.lock().expect("no panic while held");
            history.push(operation);
            history.len() - 1
        };
        let answer = perform(kv, &call).await;
        if let Some(header) = answer.header() {
            self.newest.fetch_max(header, Ordering::Relaxed);
        }
        if answer != Response::Unknown {
            let operation = &mut self.history.lock().expect("no panic while held")[place];
            (operation.end, operation.answer) = (self.now(), answer.clone());
            let is_voter = matches!(self.routes[member], Route::Direct | Route::Json(_))
                && !self.standbys.lock().expect("no panic while held").contains(&member);
            operation.member = is_voter.then_some(member);
        }
        answer
    }

    /// Whether a write that began after `moment` was acknowledged. It only looks at the
    /// newest operations.
    pub fn acknowledged_since(&self, moment: u64) -> bool {
        let history = self.history.lock().expect("no panic while held");
        history
            .iter()
            .rev()
            .take(5000)
            .any(|operation| operation.start > moment && operation.answer.changed())
    }

    /// The end of the first acknowledged write that began after `moment`.
    pub fn first_write_since(&self, moment: u64) -> Option<u64> {
        let history = self.history.lock().expect("no panic while held");
        history
            .iter()
            .filter(|operation| operation.start >= moment && operation.answer.changed())
            .map(|operation| operation.end)
            .min()
    }
}

/// A KV client, whose requests carry a token once it has one.
pub type Kv = KvClient<InterceptedService<Channel, Token>>;

/// The token of a client. Its clones share it.
#[derive(Clone, Default)]
pub struct Token(Arc<Mutex<Option<AsciiMetadataValue>>>);

impl Token {
    pub(super) fn get(&self) -> Option<AsciiMetadataValue> {
        self.0.lock().expect("no panic while held").clone()
    }

    pub(super) fn set(&self, token: Option<AsciiMetadataValue>) {
        *self.0.lock().expect("no panic while held") = token;
    }

    /// After a failure it has no token, and the client's certificate names its user.
    pub async fn log_in(&self, channel: Channel, (name, password): (&str, &str)) {
        let login = AuthenticateRequest { name: name.into(), password: password.into() };
        let response = AuthClient::new(channel).authenticate(login).await;
        self.set(response.ok().and_then(|response| response.get_ref().token.parse().ok()));
    }
}

impl Interceptor for Token {
    fn call(
        &mut self,
        mut request: tonic::Request<()>,
    ) -> Result<tonic::Request<()>, tonic::Status> {
        if let Some(token) = self.get() {
            request.metadata_mut().insert("token", token);
        }
        Ok(request)
    }
}

/// A KV client without a token that accepts large responses.
pub fn kv(url: &str, limit: Duration) -> Kv {
    kv_over(channel(url, limit), Token::default())
}

pub(super) fn kv_over(channel: Channel, token: Token) -> Kv {
    KvClient::with_interceptor(channel, token).max_decoding_message_size(usize::MAX)
}

/// Runs one client until the run ends. Its choices follow from `seed`.
pub async fn client(shared: Arc<Shared>, number: usize, seed: u64, value_bytes_max: usize) {
    let random = StdRng::seed_from_u64(seed.wrapping_add(number as u64 * 7919));
    let mut chooser = Chooser::new(random, number, value_bytes_max);
    // Clients with a short timeout send many requests; those with a long one see the server's own
    // errors.
    let limit = Duration::from_millis(if number.is_multiple_of(3) { 8000 } else { 1500 });
    let token = Token::default();
    let connect = |(url, route): (&String, &Route)| match route {
        Route::Json(dialer) => channel_over(dialer.clone(), url, limit),
        _ => channel(url, limit),
    };
    let channels = Vec::from_iter(shared.endpoints.iter().zip(&shared.routes).map(connect));
    while !shared.stopped() {
        let member = shared.choose(&mut chooser.random);
        let channel = channels[member].clone();
        shared.log_in(&channel, &token).await;
        let call = chooser.choose(
            shared.newest.load(Ordering::Relaxed),
            shared.compactable.load(Ordering::Relaxed),
        );
        if matches!(call, Call::Compact { .. }) {
            // Only root may compact. Without a token, the client's certificate names the user.
            token.set(None);
        }
        let answer = if let Route::Json(_) = shared.routes[member] {
            let mut json = Json { channel, token: token.clone() };
            shared.execute(number, member, &mut json, call.clone()).await
        } else {
            shared.execute(number, member, &mut kv_over(channel, token.clone()), call.clone()).await
        };
        chooser.learn(&call, &answer);
        if answer == Response::Refused {
            // The token may have ended.
            token.set(None);
        }
        let failed = matches!(answer, Response::Unknown | Response::Refused);
        // A dead member refuses immediately, so the client must not retry without a pause. This
        // limits the load, and waits for no condition.
        let limit = shared.pause_millis.load(Ordering::Relaxed);
        let pause = chooser.below(limit) as u64 + if failed { 20 } else { 0 };
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}
