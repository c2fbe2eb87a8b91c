//! The member under diagnosis, as described by its flags and the plain files in its data directory.
//! The store itself is never opened.

use super::{Finding, shell_quote};
use rusd_config::{Config, Flags, flags};
use rusd_identity::{self as identity, IdentityError, StoredIdentity, bootstrap};
use rusd_logging::Logging;
use rusd_server::access::Tokens;
use rusd_storage::layout;
use rusd_storage::markers;
use rusd_sys::processes::{self, Process};
use rusd_transport::Dialer;
use rusd_transport::tls::{Connector, Settings, TlsError};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The member under diagnosis.
pub struct Target {
    /// The flags as given.
    pub flags: Flags,
    /// The validated configuration.
    pub config: Config,
    /// The directory with the member's files.
    pub member_dir: PathBuf,
    /// Its stored identity; `None` before its first start.
    pub identity: Result<Option<StoredIdentity>, IdentityError>,
    /// The process running on this data directory.
    pub running: Option<Process>,
}

/// A peer, according to the data directory or the flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    pub name: String,
    pub urls: Vec<String>,
}

impl Target {
    /// Reads the member's identity and lock holder from the data directory.
    pub fn new(flags: Flags, config: Config) -> Self {
        let member_dir = member_dir(&config.data_dir);
        let identity = identity::load(&member_dir);
        let running = processes::lock_holder(&member_dir.join("LOCK"));
        Self { flags, config, member_dir, identity, running }
    }

    /// The stored identity, if the member has run before.
    pub fn stored(&self) -> Option<&StoredIdentity> {
        self.identity.as_ref().ok()?.as_ref()
    }

    /// The peers recorded at the first start or, before that, those in `--initial-cluster`.
    pub fn peers(&self) -> Vec<PeerInfo> {
        match self.stored() {
            Some(stored) => {
                let peers = stored.founders.iter().filter(|founder| founder.id != stored.member_id);
                peers
                    .map(|founder| PeerInfo {
                        name: founder.name.clone(),
                        urls: founder.peer_urls.clone(),
                    })
                    .collect()
            }
            None => {
                let peers = self
                    .config
                    .initial_cluster
                    .iter()
                    .filter(|(name, _)| *name != self.config.name);
                peers
                    .map(|(name, urls)| PeerInfo { name: name.clone(), urls: urls.clone() })
                    .collect()
            }
        }
    }

    /// Whether only `--data-dir` was given for a member that was started with more flags, so that
    /// the defaults don't describe it.
    pub fn lacks_flags(&self) -> bool {
        self.stored().is_some()
            && only_data_dir(&self.flags)
            && self.own_peer_urls() != self.config.advertise_peer_urls
    }

    /// This member's peer URLs: from the flag if it is set, otherwise those recorded at the first
    /// start.
    pub fn own_peer_urls(&self) -> Vec<String> {
        if self.flags.is_set("initial-advertise-peer-urls") {
            return self.config.advertise_peer_urls.clone();
        }
        let known = self.stored().and_then(|stored| {
            stored.founders.iter().find(|founder| founder.id == stored.member_id)
        });
        known.map_or_else(|| self.config.advertise_peer_urls.clone(), |own| own.peer_urls.clone())
    }

    /// Returns a dialer for peers that uses the `--peer-*` certificates. An auto-TLS certificate is
    /// not generated, since peers don't request it.
    ///
    /// # Errors
    /// A certificate or key file is unusable.
    pub fn dialer(&self) -> Result<Dialer, TlsError> {
        let settings =
            Settings { check_addresses: false, ..self.config.security.peers.settings.clone() };
        let dialer = match settings == Settings::default() {
            true => Dialer::default(),
            false => Dialer::new(Arc::new(Connector::new(&settings)?)),
        };
        Ok(dialer.from_address(self.config.peer_local_address))
    }

    /// Reports warnings from flag parsing, and invalid or dangerous flags.
    pub fn check_flags(&self) -> Vec<Finding> {
        let warnings = self.flags.notices.iter().filter(|notice| notice.warn);
        let mut findings: Vec<Finding> = warnings
            .map(|notice| {
                let next = match flags::find(&notice.subject) {
                    Some(flag) => format!("remove --{}", flag.name),
                    None => format!("change or remove {}", notice.subject),
                };
                Finding::warning(format!("{}: {}", notice.subject, notice.message), next)
            })
            .collect();
        findings.extend(self.check_tokens());
        findings.extend(self.check_logging());
        if self.lacks_flags() {
            let text = "only --data-dir was given, so ports, names, certificates and peers were not \
                 checked";
            findings.push(Finding::warning(
                text,
                "run `rusd doctor` with all the flags that this member is started with",
            ));
        }
        if self.config.force_new_cluster && self.stored().is_some() {
            let text = "--force-new-cluster permanently removes all other members";
            findings.push(Finding::warning(
                text,
                "remove --force-new-cluster, unless the quorum is permanently lost",
            ));
        }
        if self.config.unsafe_no_fsync {
            let text = "with --unsafe-no-fsync, a power loss loses acknowledged writes";
            findings.push(Finding::warning(
                text,
                "remove --unsafe-no-fsync, unless the data is disposable",
            ));
        }
        if findings.is_empty() {
            findings.push(Finding::ok(format!(
                "the flags of member {:?} are consistent",
                self.config.name
            )));
        }
        findings
    }
}

impl Target {
    /// How a member comes back that its peers have removed. A former standby gets no vote by that.
    pub fn remedy_for_removal(&self) -> String {
        let config = &self.config;
        let rejoin = format!(
            "`rusd rejoin --standby --data-dir={} --endpoints=URL` with a voter's client URL",
            shell_quote(config.data_dir.display())
        );
        if self.running.is_some() {
            // It may serve another incarnation, with writes that its peers lack.
            return "`rusd status` compares its data with theirs".into();
        }
        if self.member_dir.join(markers::STANDBY).exists() {
            return rejoin;
        }
        format!(
            "`rusd add {} --peer-urls={}`, then move its data directory aside, and start it with \
             an empty one; after a promotion, {rejoin}",
            shell_quote(&config.name),
            shell_quote(config.advertise_peer_urls.join(","))
        )
    }

    fn check_tokens(&self) -> Option<Finding> {
        let error = Tokens::new(&self.config.auth_token, self.config.auth_token_ttl).err()?;
        let text = format!("--auth-token={}: {error}", self.config.auth_token);
        Some(Finding::error(
            text,
            "--auth-token=jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256 with files that the \
             member can read, or --auth-token=simple",
        ))
    }

    /// Validates the logging flags without opening any log file.
    fn check_logging(&self) -> Option<Finding> {
        let arguments = ["logger", "log-level", "log-format"]
            .map(|name| format!("--{name}={}", self.flags.text(name)));
        let error = Logging::new(&Flags::read(&arguments, &[]).ok()?).err()?;
        Some(Finding::error(
            error.to_string(),
            "remove --logger, --log-level and --log-format, or use the values listed by `rusd \
             --help`",
        ))
    }
}

/// After a live takeover from etcd, the member's files are in `member.new` until its next start.
pub fn member_dir(data_dir: &Path) -> PathBuf {
    let (usual, new) = (data_dir.join(layout::MEMBER), data_dir.join(layout::STAGED));
    if !usual.is_dir() && identity::exists(&new) { new } else { usual }
}

fn only_data_dir(given: &Flags) -> bool {
    flags::all().all(|flag| given.is_set(flag.name) == (flag.name == "data-dir"))
}

/// Reports a marker file in the data directory that forbids the member to start.
pub fn check_markers(target: &Target) -> Option<Finding> {
    let (directory, stored, config) = (&target.member_dir, target.stored()?, &target.config);
    let then = "then move its data directory aside, and start it with an empty one";
    if directory.join(markers::REMOVED).exists() {
        let text = format!(
            "member {:x} was removed from its cluster, and can't start on {} again",
            stored.member_id,
            config.data_dir.display()
        );
        return Some(Finding::error(text, target.remedy_for_removal()));
    }
    let is_rolled_back = directory.join(markers::SET_BACK).exists()
        && !config.force_new_cluster
        && !stored.is_canary();
    let replace = format!("`rusd replace {:x}` on a running member, {then}", stored.member_id);
    is_rolled_back.then(|| Finding::error(bootstrap::rolled_back(stored.member_id), replace))
}
