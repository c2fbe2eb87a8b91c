//! Answers the probes of a pod that must wait before it can start its member.

use super::listeners::WaitingPort;
use super::preflight::peers;
use super::{BootError, CheckError, Ports, TlsSetup};
use rusd_config::Config;
use rusd_frontend::http::serve::ConnKind;
use rusd_frontend::http::startup::{Rollout, Startup};
use rusd_identity::InitialMember;
use rusd_identity::remote::{self, RemoteCluster};
use rusd_server::access::Tokens;
use rusd_transport::Dialer;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;

/// A pod that does not respond adds this to the start of the others.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// Holds the client and metrics ports. SIGTERM ends the process meanwhile.
pub(crate) struct WaitingPod {
    _ports: Vec<WaitingPort>,
    probes: Arc<Startup>,
    dialer: Dialer,
    runtime: Runtime,
}

impl WaitingPod {
    /// Fails for certificates and tokens with which the member could not start.
    pub fn open(config: &Config) -> Result<Self, BootError> {
        let secured = TlsSetup::new(config)?;
        Tokens::new(&config.auth_token, config.auth_token_ttl)?;
        let Ports { mut client, client_http, metrics, .. } = Ports::bind(config, &secured)?;
        client.extend(client_http.into_iter().chain(metrics));
        let runtime = super::runtime("probes".into(), 1)?;
        let stop = runtime.block_on(async { super::stop_signal() })?;
        runtime.spawn(async move {
            stop.cancelled().await;
            std::process::exit(0)
        });
        let probes = Arc::<Startup>::default();
        probes.set_rollout(Rollout::MustPause);
        let ports = WaitingPort::open_all(client, ConnKind::Client, &probes, runtime.handle())?;
        Ok(Self { _ports: ports, probes, dialer: secured.dialer, runtime })
    }

    /// Sets what `/readyz` responds.
    pub fn report(&self, is_ready: bool, reason: &str) {
        self.probes.set_reason(reason.into());
        self.probes.set_rollout(if is_ready { Rollout::MayContinue } else { Rollout::MustPause });
    }

    /// The member lists of the peers that respond.
    pub fn ask_peers(&self, urls: &[String]) -> Vec<RemoteCluster> {
        self.runtime.block_on(remote::all(&self.dialer, urls, PEER_TIMEOUT))
    }

    /// Checks that the listed members have equal data, as far as they run etcd.
    pub fn compare_etcds(&self, cluster: &RemoteCluster) -> Result<(), CheckError> {
        self.runtime.block_on(async {
            let mut etcds = Vec::new();
            for it in cluster.members.iter().cloned() {
                let member = InitialMember { id: it.id, name: it.name, peer_urls: it.peer_urls };
                if peers::quick_view(&self.dialer, &member).await?.protocol.is_none() {
                    etcds.push(member);
                }
            }
            peers::compare_hashes(&self.dialer, &etcds).await.map(drop)
        })
    }
}
