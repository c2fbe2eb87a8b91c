//! The thread that owns an embedded member, as the main thread does in the binary.
//!
//! Only the tasks of a member's runtimes refer to its components. So dropping the runtimes frees
//! every port, file and thread, however the member has ended. That blocks, which is why it does
//! not happen on the caller's runtime. The outcome is published only afterwards.

use super::error::{Error, ErrorKind};
use super::settings::{Bound, Settings, local_urls};
use crate::boot::{BootError, Exit, MIN_FRONT_THREADS, Owner, Runtimes, StopRequest};
use parking_lot::Mutex;
use rusd_config::Config;
use rusd_server::Server;
use rusd_server::consensus::Consensus;
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use tokio::sync::{mpsc, watch};

/// As for a main thread. The futures of startup are large in unoptimized builds.
const STACK_BYTES: usize = 8 << 20;

/// What is known once a member serves.
pub struct Ready {
    pub config: Arc<Config>,
    pub member_id: u64,
    pub cluster_id: u64,
    pub client_urls: Vec<String>,
    pub metrics_urls: Vec<String>,
}

/// The handle of the thread. Dropping it stops the member, and joins the thread.
pub struct Supervisor {
    shared: Arc<Shared>,
    outcome: watch::Receiver<Option<Result<(), Error>>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    request: StopRequest,
    /// Upgraded only under the lock, so that a caller never becomes the last owner.
    consensus: Mutex<Weak<Consensus>>,
}

impl Supervisor {
    pub async fn start(settings: Settings) -> Result<(Self, Ready), Error> {
        let config = settings.config()?;
        let shared = Arc::new(Shared::default());
        let (ready_sender, mut ready) = mpsc::channel(1);
        let (outcome_sender, outcome) = watch::channel(None);
        let for_thread = shared.clone();
        let work = move || {
            let outcome = run(&settings, &config, &for_thread, &ready_sender);
            outcome_sender.send_replace(Some(outcome));
        };
        let thread = thread::Builder::new().name("rusd-member".into()).stack_size(STACK_BYTES);
        let thread = thread.spawn(work).map_err(BootError::Threads).map_err(Error::from_boot)?;
        let supervisor = Self { shared, outcome, thread: Some(thread) };
        match ready.recv().await {
            Some(ready) => Ok((supervisor, ready)),
            None => Err(supervisor.failed().await),
        }
    }

    pub fn leader_id(&self) -> Option<u64> {
        let consensus = self.shared.consensus.lock();
        let leader = consensus.upgrade()?.status().leader;
        (leader != 0).then_some(leader)
    }

    pub async fn failed(&self) -> Error {
        // Startup also ends without an error if consensus stops while the member is published.
        self.outcome().await.err().unwrap_or_else(|| Error::from_boot(BootError::Stopped))
    }

    /// Makes a later [`Self::stop`] wait for neither clients nor peers.
    pub fn force(&self) {
        self.shared.request.force.cancel();
    }

    pub async fn stop(mut self) -> Result<(), Error> {
        // A caller that gives up on a hung disk must not block in `drop`.
        let thread = self.thread.take();
        self.shared.request.stop.cancel();
        let outcome = self.outcome().await;
        self.thread = thread;
        outcome
    }

    async fn outcome(&self) -> Result<(), Error> {
        let mut receiver = self.outcome.clone();
        let outcome = receiver.wait_for(Option::is_some).await.ok().and_then(|set| set.clone());
        outcome.unwrap_or_else(|| Err(Error::new(ErrorKind::Internal, "the member has panicked")))
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.force();
        self.shared.request.stop.cancel();
        if let Some(thread) = self.thread.take() {
            // `outcome` reports a panic.
            let _ = thread.join();
        }
    }
}

fn run(
    settings: &Settings,
    config: &Config,
    shared: &Shared,
    ready: &mpsc::Sender<Ready>,
) -> Result<(), Error> {
    let on_ready = |server: &Server| {
        *shared.consensus.lock() = Arc::downgrade(&server.consensus);
        // The caller may have stopped waiting.
        let _ = ready.try_send(Ready {
            config: server.config.clone(),
            member_id: server.identity.member_id,
            cluster_id: server.identity.cluster_id,
            client_urls: local_urls(&server.config.listen_client_urls),
            metrics_urls: local_urls(&server.config.listen_metrics_urls),
        });
    };
    let thread_prefix = format!("{}-", config.name.escape_debug());
    loop {
        let Bound { mut config, ports, secured, has_new_address } =
            settings.bind(config.clone()).map_err(Error::from_boot)?;
        let owner = Owner { request: shared.request.clone(), has_new_address, on_ready: &on_ready };
        config.client_threads =
            settings.client_threads.map_or(config.client_threads, |it| it.max(MIN_FRONT_THREADS));
        let runtimes =
            Runtimes::new(&thread_prefix, config.client_threads).map_err(Error::from_boot)?;
        let exit = runtimes.run(config, ports, secured, None, &owner);
        *shared.consensus.lock() = Weak::new();
        drop(runtimes);
        match exit.map_err(Error::from_boot)? {
            Exit::Stopped(closed) => return closed.map_err(|error| Error::from_boot(error.into())),
            Exit::TimedOut => {
                let message = "shutdown timed out; acknowledged writes are safe in the log";
                return Err(Error::new(ErrorKind::Timeout, message));
            }
            Exit::Removed => return Err(Error::from_boot(BootError::Removed)),
            Exit::Rejoin => {}
        }
    }
}
