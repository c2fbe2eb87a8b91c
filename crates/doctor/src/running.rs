//! Finds the member that runs on this host, so that `rusd status` and `rusd doctor` need no flags.
//!
//! A member is a process in this network namespace that has a data directory's lock file open. Its
//! settings decide which files are read and where they are sent, so another person's process is
//! used only if `--data-dir` names it.

use super::target::member_dir;
use rusd_config::{Config, Flags};
use rusd_gocompat::shell_quote;
use rusd_identity as identity;
use rusd_ops::status::{LocalBackup, LocalConnection};
use rusd_storage::layout;
use rusd_sys::processes::{self, Process};
use rusd_transport::tls::{Certificate, Subject};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::{env, fmt, io};
use url::Url;

/// The port of etcdctl's default endpoint.
const DEFAULT_PORT: u16 = 2379;

/// A member that runs on this host.
pub struct RunningMember {
    process: Process,
    data_dir: PathBuf,
    /// Its flags, from its arguments, environment and configuration file.
    pub flags: Flags,
}

/// Why no member was chosen, although one may be running.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// Its settings are not readable, or not trusted.
    #[error("{0} may be a member, but belongs to another user; run this command as that user")]
    OtherUser(String),
    /// The data directories of the candidates.
    #[error("several members run on this host, on {}", .0.join(", "))]
    Several(Vec<String>),
}

impl fmt::Display for RunningMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.process.fmt(f)
    }
}

impl RunningMember {
    /// Returns the member that runs on a data directory.
    pub fn on(data_dir: &Path) -> Option<Self> {
        processes::join_user_of_container();
        Self::read(processes::lock_holder(&member_dir(data_dir).join("LOCK"))?, data_dir)
    }

    /// Returns the only member on this host.
    ///
    /// # Errors
    /// There are several, or it belongs to another user.
    pub fn only() -> Result<Option<Self>, DiscoveryError> {
        let mut members = Self::all()?;
        if members.len() > 1 { Err(several(&members)) } else { Ok(members.pop()) }
    }

    /// Returns a connection to the only cluster on this host. Whatever listens at the default
    /// endpoint takes precedence, such as a tunnel to another cluster.
    ///
    /// # Errors
    /// There are several, or the member belongs to another user.
    pub fn connection() -> Result<Option<LocalConnection>, DiscoveryError> {
        let mut members = Self::all()?;
        let default = SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_PORT));
        if let Some(socket) = processes::listening_socket(default) {
            members.retain(|member| member.process.has_open(&socket));
        }
        let Some(first) = members.first() else { return Ok(None) };
        if members.iter().any(|member| member.cluster_id() != first.cluster_id()) {
            return Err(several(&members));
        }
        let read = || Some(connection(&Config::new(&first.flags).ok()?));
        Ok(in_directory_of(&first.process, read))
    }

    /// Continues as the member's user, in its working directory, and with its variables for object
    /// stores. If those differ from this process's, the command starts again with them.
    ///
    /// # Errors
    /// The directory is not accessible, or this binary can't be executed.
    pub fn adopt_environment(&self) -> io::Result<()> {
        let theirs = store_variables(self.process.environment().into_iter());
        let ours = store_variables(env::vars_os().map(|(name, value)| {
            (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
        }));
        if theirs == ours {
            env::set_current_dir(self.process.directory())?;
            // Its settings must not make root send files that the member itself cannot read.
            return self.process.become_owner();
        }
        let mut command = std::process::Command::new(env::current_exe()?);
        for name in ours.keys() {
            command.env_remove(name);
        }
        Err(command.args(env::args_os().skip(1)).envs(theirs).exec())
    }

    /// Returns its data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns a connection to this member.
    pub fn own_connection(&self) -> Option<LocalConnection> {
        in_directory_of(&self.process, || Some(connection(&Config::new(&self.flags).ok()?)))
    }

    /// Returns its command line, without the program.
    pub fn arguments(&self) -> Vec<String> {
        self.process.arguments().unwrap_or_default()
    }

    /// Returns the names of its environment variables that have a value.
    pub fn variables(&self) -> Vec<String> {
        let all = self.process.environment().into_iter();
        all.filter(|(_, value)| !value.is_empty()).map(|(name, _)| name).collect()
    }

    fn all() -> Result<Vec<Self>, DiscoveryError> {
        processes::join_user_of_container();
        let mut members = Vec::new();
        let mut foreign = None;
        for process in processes::all().filter(Process::may_be_member) {
            let Some(files) = process.open_files().filter(|_| process.is_trusted()) else {
                foreign = Some(process);
                continue;
            };
            let is_lock = |file: &&PathBuf| {
                [layout::MEMBER, layout::STAGED]
                    .iter()
                    .any(|it| file.ends_with(format!("{it}/LOCK")))
            };
            let data_dir = files.iter().find(is_lock).and_then(|lock| lock.ancestors().nth(2));
            members.extend(data_dir.and_then(|data_dir| Self::read(process, data_dir)));
        }
        match foreign.filter(|_| members.is_empty()) {
            Some(process) => Err(DiscoveryError::OtherUser(process.to_string())),
            None => Ok(members),
        }
    }

    fn read(process: Process, data_dir: &Path) -> Option<Self> {
        let mut arguments = process.arguments()?;
        // The chart starts its members with `rusd join`.
        if arguments.first().is_some_and(|first| first == "join") {
            arguments.remove(0);
        }
        let read = || Flags::read(&arguments, &process.environment()).ok();
        let flags = in_directory_of(&process, read)?;
        Some(Self { process, data_dir: data_dir.into(), flags })
    }

    fn cluster_id(&self) -> Option<u64> {
        Some(identity::load(&member_dir(&self.data_dir)).ok()??.cluster_id)
    }
}

fn several(members: &[RunningMember]) -> DiscoveryError {
    DiscoveryError::Several(members.iter().map(|one| shell_quote(one.data_dir.display())).collect())
}

/// Runs `read` where the relative paths of a process resolve.
fn in_directory_of<T>(process: &Process, read: impl FnOnce() -> Option<T>) -> Option<T> {
    let own = env::current_dir();
    // A pod's user may be unable to enter the directory that all its processes start in.
    if own
        .as_ref()
        .is_ok_and(|own| std::fs::read_link(process.directory()).is_ok_and(|it| it == *own))
    {
        return read();
    }
    env::set_current_dir(process.directory()).ok()?;
    let result = read();
    // After `sudo -u` the directory may be inaccessible, and then nothing in it can be needed.
    let _ = own.and_then(env::set_current_dir);
    result
}

/// Credentials, proxies and trusted roots. Other variables could make this process run code.
fn store_variables(all: impl Iterator<Item = (String, String)>) -> BTreeMap<String, String> {
    let is_used = |name: &str| {
        name.is_ascii()
            && (["AWS_", "AZURE_", "GOOGLE_", "SSL_CERT_"].iter().any(|it| name.starts_with(it))
                || name == "HOME"
                || name.to_uppercase().ends_with("_PROXY"))
    };
    all.filter(|(name, _)| is_used(name)).collect()
}

/// Returns how a client reaches the member with this configuration. The member's own certificate
/// serves as the client's.
pub fn connection(config: &Config) -> LocalConnection {
    let clients = &config.security.clients;
    let settings = &clients.settings;
    let read = |file: &PathBuf| Certificate::all_of_file(file).unwrap_or_default();
    let served = settings.pair.as_ref().map(|pair| &pair.certificate);
    let chain = served.map(read).unwrap_or_default();
    let hosts = chain.first().map(|leaf| Subject::of(leaf).hosts).unwrap_or_default();
    let mut endpoints = config.advertise_client_urls.clone();
    // A pod may also advertise its Service, which leads to any member.
    let is_own = |url: &String| url.contains(&format!("://{}.", config.name));
    if config.drop_in && endpoints.iter().any(is_own) {
        endpoints.retain(is_own);
    }
    for url in config.listen_client_urls.iter().filter_map(|url| dialable(url, &hosts)) {
        if !endpoints.contains(&url) {
            endpoints.push(url);
        }
    }
    let absolute =
        |file: &PathBuf| std::path::absolute(file).as_ref().unwrap_or(file).display().to_string();
    // No flag names the CA of the member's own certificate. If none of these has it, it is public.
    let ca_files = [
        settings.trusted_ca.clone(),
        config.security.peers.settings.trusted_ca.clone(),
        served.map(|file| file.with_file_name("ca.crt")),
        served.cloned(),
    ];
    let has_issuer = |file: &PathBuf| {
        read(file).iter().any(|ca| chain.iter().any(|one| one.issuer() == ca.subject()))
    };
    let pair = settings.client_pair.as_ref().or(settings.pair.as_ref());
    let continuous = config.backups.continuous.as_ref();
    let backup = continuous.filter(|it| it.access.url.scheme == "file").and_then(|backup| {
        let access = &backup.access;
        let mut arguments =
            vec![format!("--backup={}", Url::from_file_path(&access.url.path).ok()?)];
        arguments.push(format!("--backup-plaintext={}", access.plaintext));
        arguments
            .extend(access.key_file.iter().map(|it| format!("--backup-key-file={}", absolute(it))));
        Some(LocalBackup { arguments, retention: backup.retention })
    });
    LocalConnection {
        backup,
        endpoints,
        ca_file: ca_files.iter().flatten().find(|file| has_issuer(file)).map(absolute),
        is_auto_tls: settings.pair.is_none() && clients.generated.is_some(),
        pair: pair
            .filter(|_| settings.requires_client_cert())
            .map(|pair| (absolute(&pair.certificate), absolute(&pair.key))),
    }
}

/// Turns a listen URL into an endpoint, unless the certificate, valid for `hosts`, rules it out.
fn dialable(url: &Url, hosts: &[String]) -> Option<String> {
    let host = match url.host_str()? {
        "0.0.0.0" | "[::]" => "127.0.0.1",
        host => host,
    };
    let is_named = hosts.iter().any(|named| named == host.trim_matches(['[', ']']));
    let port = url.port_or_known_default()?;
    (url.scheme() == "http" || is_named).then(|| format!("{}://{host}:{port}", url.scheme()))
}
