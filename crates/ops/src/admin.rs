//! Blocking operations on a cluster, for commands in which they are one step: `rusd join`, `keep`,
//! `bundle`, `send-snapshot` and `stage-restore`. They leave stdout alone, and only
//! [`Admin::with_password`] prompts.

use crate::members;
use crate::status::{Inspector, Listing, MemberRole, PROBE_TIMEOUT, inspect_cluster};
use rusd_client::pb::{
    AuthStatusRequest, AuthStatusResponse, Member, MemberAddRequest, MemberRemoveRequest,
};
use rusd_ctl::args::{Arg, Command, CommandPath, DEFAULT_COMMAND};
use rusd_ctl::client::{Client, Deadline, RpcError, method, quiet_client};
use rusd_ctl::commands::{endpoint, snapshot};
use rusd_ctl::exit::Exit;
use rusd_ctl::settings::{prompt_password, variable};
use rusd_ctl::{Invocation, log, native};
use rusd_gocompat::escape_unprintable;
use std::collections::BTreeMap;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

/// Inherits the global flags, and has none of its own.
static STEP: Command = DEFAULT_COMMAND;

/// A cluster that etcdctl's variables locate. Each operation reads the certificates and connects
/// anew, so it can be repeated while a pod's files and network appear.
#[derive(Clone)]
pub struct Admin {
    environment: BTreeMap<Arg, Arg>,
}

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// A request failed at these endpoints. A change may still have taken effect.
    #[error("{}: {}", .0, .1.reason())]
    Rpc(String, RpcError),
    /// What the equivalent command reports, such as a wrong setting or an unsafe change.
    #[error("{0}")]
    Command(String),
    /// The OS is out of resources.
    #[error("cannot start the async runtime: {0}")]
    Runtime(std::io::Error),
}

impl From<Exit> for AdminError {
    fn from(exit: Exit) -> Self {
        // Messages may hold names from the cluster.
        let lines: Vec<String> = exit.to_string().lines().map(escape_unprintable).collect();
        Self::Command(lines.join("\n"))
    }
}

/// The settings that a member's status reveals.
#[derive(Clone, Copy, Debug)]
pub struct ObservedSettings {
    /// Whether it has `--rusd-backup-to`.
    pub has_continuous_backup: bool,
    /// Whether it has `--rusd-backup-dir`.
    pub has_scheduled_backups: bool,
    /// `None` without a quota, or if it is unreachable.
    pub quota_bytes: Option<u64>,
}

impl Admin {
    /// Uses this process's variables, except those for etcdctl's output.
    pub fn from_environment() -> Self {
        let flags =
            native::GLOBAL.iter().filter(|flag| !matches!(flag.name, "debug" | "write-out"));
        let known: Vec<Arg> = flags.map(|flag| variable(flag.name).into_bytes()).collect();
        let mut environment: BTreeMap<Arg, Arg> = std::env::vars_os()
            .map(|(name, value)| (name.into_vec(), value.into_vec()))
            .filter(|(name, value)| {
                !value.is_empty() && (known.contains(name) || !name.starts_with(b"ETCDCTL_"))
            })
            .collect();
        // A user without a password would be prompted for it.
        if !environment.contains_key(&b"ETCDCTL_PASSWORD"[..]) {
            environment.retain(|name, value| name != b"ETCDCTL_USER" || value.contains(&b':'));
        }
        Self { environment }
    }

    /// For a pod of the cluster, which must bypass a proxy that was injected into it.
    pub fn in_pod() -> Self {
        Self::from_environment().with("NO_PROXY", "*")
    }

    /// Overrides a variable.
    #[must_use]
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.environment.insert(name.into(), value.into());
        self
    }

    /// Prompts once for the password of a user who was given without one.
    pub fn with_password(self) -> Result<Self, AdminError> {
        let value = |name: &str| self.environment.get(name.as_bytes());
        if value("ETCDCTL_PASSWORD").is_some()
            || value("ETCDCTL_USER").is_none_or(|it| it.contains(&b':'))
        {
            return Ok(self);
        }
        let password =
            prompt_password("Password: ").map_err(|it| AdminError::Command(it.to_string()))?;
        Ok(self.with("ETCDCTL_PASSWORD", &password))
    }

    /// Returns the member list, which requires a quorum.
    pub fn members(&self) -> Result<Vec<Member>, AdminError> {
        Ok(self.listing()?.members)
    }

    /// Like [`Self::members`], and tells the standbys apart.
    pub fn listing(&self) -> Result<Listing, AdminError> {
        self.request(async |client, deadline| Listing::of(&client, true, deadline).await)
    }

    /// Returns the revision of one endpoint.
    pub fn revision(&self) -> Result<i64, AdminError> {
        let status = self.request(async |client, deadline| client.status(deadline).await)?;
        Ok(status.header.unwrap_or_default().revision)
    }

    /// Sends one request to add a voter.
    pub fn member_add(&self, peer_urls: &[String]) -> Result<(), AdminError> {
        let request = MemberAddRequest { peer_ur_ls: peer_urls.to_vec(), is_learner: false };
        self.request(async |client, deadline| {
            client.call(method::MEMBER_ADD, request, deadline).await
        })
    }

    /// Sends one request to remove a member.
    pub fn member_remove(&self, id: u64) -> Result<(), AdminError> {
        self.request(async |client, deadline| {
            client.call(method::MEMBER_REMOVE, MemberRemoveRequest { id }, deadline).await
        })
    }

    /// Asks the member at the endpoint to report that it is not ready.
    pub fn request_drain(&self) -> Result<(), AdminError> {
        self.request(async |client, deadline| client.request_drain(deadline).await)
    }

    /// Adds a member unless it is one, with the checks and retries of `rusd add`.
    pub fn add(&self, name: &str, peer_urls: &str) -> Result<(), AdminError> {
        block_on(members::add_quietly(self.invocation(), name, peer_urls, MemberRole::Voter))
    }

    /// Like [`Self::add`], for a standby.
    pub fn add_standby(&self, name: &str, peer_urls: &str) -> Result<(), AdminError> {
        block_on(members::add_quietly(self.invocation(), name, peer_urls, MemberRole::Standby))
    }

    /// Replaces a member that is down, with the checks and retries of `rusd replace`.
    pub fn replace(&self, name: &str, peer_urls: &str) -> Result<(), AdminError> {
        block_on(members::replace_quietly(self.invocation(), name, peer_urls))
    }

    /// Lists a stopped member as a new standby, or changes nothing. `old_ids` are those of its
    /// cluster and its own. Returns the cluster that has added it, and the names of the voters.
    pub fn rejoin(
        &self,
        old_ids: (u64, u64),
        name: &str,
        peer_urls: &[String],
    ) -> Result<(Self, Vec<String>), AdminError> {
        let rejoined = members::rejoin_quietly(self.invocation(), old_ids, name, peer_urls);
        block_on(rejoined).map(|(endpoints, voters)| (self.at(&endpoints), voters))
    }

    /// This cluster, reached only through its voters. It fails unless the endpoints belong to one
    /// incarnation that has a quorum.
    pub fn verified(&self) -> Result<Self, AdminError> {
        block_on(members::serving_endpoints(self.invocation())).map(|endpoints| self.at(&endpoints))
    }

    fn at(&self, endpoints: &[String]) -> Self {
        let mut cluster = self.clone().with("ETCDCTL_ENDPOINTS", &endpoints.join(","));
        cluster.environment.remove(&b"ETCDCTL_DISCOVERY_SRV"[..]);
        cluster
    }

    /// Whether this URL passes `endpoint health`.
    pub fn is_healthy(&self, url: &str) -> bool {
        let checked = block_on(async {
            endpoint::health_of(&self.invocation().settings().await?, url, log::SILENT).await
        });
        checked.is_ok_and(|checked| checked.health)
    }

    /// Whether the member at this URL is ready, and its text. `None` if it does not respond.
    pub fn readiness(&self, url: &str) -> Option<(bool, String)> {
        self.page(url, "/readyz")
    }

    /// What the pod at this URL waits for. A member that serves has no such page, and responds with
    /// the text of its error.
    pub fn rollout_page(&self, url: &str) -> Option<String> {
        self.page(url, "/readyz/rollout").map(|(_, text)| text)
    }

    fn page(&self, url: &str, path: &str) -> Option<(bool, String)> {
        let asked = block_on(async {
            Ok::<_, Exit>(
                endpoint::readiness(&self.invocation().settings().await?, url, path).await,
            )
        });
        asked.ok()?
    }

    /// Whether the cluster has enabled authentication.
    pub fn has_authentication(&self) -> Result<bool, AdminError> {
        let status: AuthStatusResponse = self.request(async |client, deadline| {
            client.call(method::AUTH_STATUS, AuthStatusRequest {}, deadline).await
        })?;
        Ok(status.enabled)
    }

    /// Saves a snapshot as `snapshot save` does.
    pub fn save_snapshot(&self, path: &Path) -> Result<(), AdminError> {
        let mut call = self.invocation();
        call.args.push(path.as_os_str().as_bytes().to_vec());
        block_on(snapshot::download(&mut call, true)).map(drop)
    }

    /// Probes every member as `rusd status` does.
    pub fn observe_settings(&self) -> Result<Vec<ObservedSettings>, AdminError> {
        let cluster = block_on(async {
            let settings = self.invocation().settings().await?;
            inspect_cluster(&Inspector::new(settings, PROBE_TIMEOUT)?).await
        })?;
        let each = cluster.members.iter().map(|member| ObservedSettings {
            has_continuous_backup: member.continuous_backup.is_some(),
            has_scheduled_backups: member.is_backup_failing.is_some(),
            quota_bytes: member.quota_bytes,
        });
        Ok(each.collect())
    }

    fn request<T>(
        &self,
        send: impl AsyncFnOnce(Client, Deadline) -> Result<T, RpcError>,
    ) -> Result<T, AdminError> {
        block_on(async {
            let settings = self.invocation().settings().await?;
            let client = quiet_client(&settings).await?;
            let failed = |error| AdminError::Rpc(settings.endpoints.join(", "), error);
            send(client, settings.deadline()).await.map_err(failed)
        })
    }

    fn invocation(&self) -> Invocation {
        let path = CommandPath(vec![&native::PROGRAM, &STEP]);
        let environment = self.environment.clone().into_iter().collect();
        Invocation {
            flags: path.flags(),
            path,
            args: Vec::new(),
            raw_args: Vec::new(),
            environment,
        }
    }
}

fn block_on<T, E: Into<AdminError>>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, AdminError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(AdminError::Runtime)?;
    let result = runtime.block_on(futures::FutureExt::boxed_local(work));
    // A DNS lookup may still be pending, and cannot be cancelled.
    runtime.shutdown_background();
    result.map_err(Into::into)
}
