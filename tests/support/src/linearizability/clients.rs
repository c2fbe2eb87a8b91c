//! Workload clients. Each runs one operation at a time on a random member, and records it in the
//! history.

pub use crate::client::channel;
use crate::linearizability::history::{Call, Operation, Response};
use crate::linearizability::perform::perform;
use crate::linearizability::workload::Chooser;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rusd_api::etcdserverpb::AuthenticateRequest;
use rusd_api::etcdserverpb::auth_client::AuthClient;
use rusd_api::etcdserverpb::kv_client::KvClient;
use std::collections::BTreeMap;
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

/// What all clients, watchers and the nemesis of a run share.
pub struct Shared {
    /// The client URLs, one for each member.
    pub endpoints: Vec<String>,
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
        Arc::new(Self {
            endpoints,
            calls,
            stop: AtomicBool::new(false),
            newest: AtomicI64::new(1),
            compactable: AtomicI64::new(0),
            pause_millis: AtomicUsize::new(8),
            login: OnceLock::new(),
            history: Mutex::default(),
            begun: Instant::now(),
        })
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
    pub async fn execute(&self, client: usize, member: usize, kv: &mut Kv, call: Call) -> Response {
        let _call = self.call().await;
        let start = self.now();
        let answer = perform(kv, &call).await;
        let end = if answer == Response::Unknown { u64::MAX } else { self.now() };
        self.record(Operation { client, member, start, end, call, answer: answer.clone() });
        answer
    }

    fn record(&self, operation: Operation) {
        if let Some(header) = operation.answer.header() {
            self.newest.fetch_max(header, Ordering::Relaxed);
        }
        self.history.lock().expect("no panic while held").push(operation);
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
    fn get(&self) -> Option<AsciiMetadataValue> {
        self.0.lock().expect("no panic while held").clone()
    }

    fn set(&self, token: Option<AsciiMetadataValue>) {
        *self.0.lock().expect("no panic while held") = token;
    }

    /// After a failure it has no token, and the client's certificate names its user.
    async fn log_in(&self, channel: Channel, (name, password): (&str, &str)) {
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

fn kv_over(channel: Channel, token: Token) -> Kv {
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
    let channels: Vec<Channel> = shared.endpoints.iter().map(|url| channel(url, limit)).collect();
    let mut members: Vec<Kv> =
        channels.iter().map(|channel| kv_over(channel.clone(), token.clone())).collect();
    while !shared.stopped() {
        let member = chooser.below(members.len());
        if let Some(login) = shared.login.get().filter(|_| token.get().is_none()) {
            token.log_in(channels[member].clone(), *login).await;
        }
        let call = chooser.choose(
            shared.newest.load(Ordering::Relaxed),
            shared.compactable.load(Ordering::Relaxed),
        );
        if matches!(call, Call::Compact { .. }) {
            // Only root may compact. Without a token, the client's certificate names the user.
            token.set(None);
        }
        let answer = shared.execute(number, member, &mut members[member], call.clone()).await;
        chooser.learn(&call, &answer);
        if answer == Response::Refused {
            // The token may have ended.
            token.set(None);
        }
        let failed = matches!(answer, Response::Unknown | Response::Refused);
        // A dead member refuses immediately, so the client must not retry without a pause. This
        // limits the load, and waits for no condition.
        let limit = shared.pause_millis.load(Ordering::Relaxed);
        let pause = if failed { 20 } else { chooser.below(limit) as u64 };
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}
