//! `rusd bundle`: writes a self-contained installer for each host of a cluster with mutual TLS, and
//! the settings for its clients.
//!
//! | the directory has | hosts named | result |
//! |---|---|---|
//! | no members, or was made from these hosts | any number | bundles for a new cluster |
//! | members | one | it is added to the running cluster, and gets a bundle |
//! | members | one, with `--replace` | it takes the place of the dead member of that name |
//! | members | none | all bundles are rewritten, as after `rusd certs --renew` |
//!
//! The directory is one of `rusd certs`. It also has the settings, which the operator may edit:
//! `cluster.env` and each `member-NAME.env`. The bundles and `client.env` are derived from them.

mod env_file;
mod host;
mod membership;

use super::certs::{self, CertsError, MEMBER_PREFIX};
use super::{EXIT_FAILURE, EXIT_USAGE, print, print_stderr};
use clap::{Arg, ArgMatches, Command, value_parser};
use env_file::{EnvFile, UnterminatedValue};
use host::{Host, is_plain_name};
use membership::{MembershipError, RunningCluster};
use rusd_config::{Config, Flags};
use rusd_logging::Logging;
use rusd_server::access::Tokens;
use rusd_transport::tls::{Certificate, Subject};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

const INSTALLER: &str = concat!(include_str!("settings.sh"), "\n", include_str!("install.sh"));
/// The file with the settings of all members.
const SHARED_FILE: &str = "cluster.env";
/// The client certificate's common name, so that it keeps working with authentication enabled.
const ROOT_USER: &str = "root";
/// Lets the installer tell a replacement from the member whose data may still be on the host.
const MEMBER_ID: &str = "RUSD_BUNDLE_MEMBER_ID";
/// The variables that a new member never takes from the others.
const NOT_INHERITED: [&str; 5] = [
    "ETCD_NAME",
    "ETCD_INITIAL_CLUSTER",
    "ETCD_INITIAL_CLUSTER_STATE",
    "ETCD_FORCE_NEW_CLUSTER",
    MEMBER_ID,
];

pub fn command() -> Command {
    Command::new("bundle")
        .about("Write an installer for each host of a cluster with TLS, and settings for clients")
        .after_help(
            "rusd bundle prod a=10.0.0.1 b=10.0.0.2 c=10.0.0.3\n    Creates certificates in the \
             directory prod, the installers a.sh, b.sh and c.sh, and client.env.\n\nrusd bundle \
             prod d=10.0.0.4\n    Adds d to that cluster, which must be running, and writes \
             d.sh.\n\nrusd bundle prod --replace c=10.0.0.5\n    Replaces the dead member c, at \
             the same or a new address, and writes c.sh.\n\nrusd bundle prod\n    Rewrites all \
             installers, after rusd certs prod --renew or a change of prod/cluster.env.",
        )
        .arg(
            Arg::new("directory")
                .value_name("DIR")
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .help("Directory for the cluster's certificates, installers and settings"),
        )
        .arg(
            Arg::new("hosts")
                .value_name("NAME=HOST,...")
                .num_args(0..)
                .value_parser(Host::parse)
                .help(
                    "A member's name and its IP address or host name. Further ones are only \
                     added to its certificate",
                ),
        )
        .arg(
            Arg::new("replace")
                .long("replace")
                .value_name("NAME=HOST,...")
                .value_parser(Host::parse)
                .conflicts_with("hosts")
                .help("Replace a member that is down with an empty one on this host"),
        )
        .arg(
            Arg::new("standby")
                .long("standby")
                .action(clap::ArgAction::SetTrue)
                .help("Add the host as a standby for a second site, which never votes"),
        )
}

/// Why bundles can't be written.
#[derive(Debug, thiserror::Error)]
enum BundleError {
    #[error(transparent)]
    Certs(#[from] CertsError),
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("{} has no members yet; name them, as in a=10.0.0.1 b=10.0.0.2 c=10.0.0.3", .0.display())]
    NoMembers(PathBuf),
    #[error(
        "{} belongs to a cluster with other initial members. Add hosts to it one at a time, or \
         use another directory for a new cluster", .0.display()
    )]
    OtherCluster(PathBuf),
    #[error(
        "{} is for {hosts}. To give a member another address, use --replace; for a host that never \
         became one, delete its files. If no bundle was installed yet, start \
         over with an empty directory", path.display()
    )]
    OtherAddress { path: PathBuf, hosts: String },
    #[error("{} does not exist; without --replace, the host is added", .0.display())]
    UnknownMember(PathBuf),
    #[error("{} has no settings; copy them from its host's /etc/default/rusd", .0.display())]
    NoSettings(PathBuf),
    #[error("failed to add {name} to the running cluster: {error}")]
    Add { name: String, error: MembershipError },
    #[error("{}: {error}", path.display())]
    Syntax { path: PathBuf, error: UnterminatedValue },
    #[error("{0} names the CA's key, which must stay off the members' hosts")]
    CaKey(String),
    #[error("--standby adds one host to a running cluster")]
    Standby,
}

/// A cluster's directory, with the settings in it.
struct BundleDirectory {
    /// Absolute.
    path: PathBuf,
    shared: EnvFile,
    members: BTreeMap<String, EnvFile>,
    /// Whether a host that joins becomes a standby.
    adds_standby: bool,
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let directory = matches.get_one::<PathBuf>("directory").expect("clap requires it");
    let replacement = matches.get_one::<Host>("replace");
    let hosts: Vec<Host> =
        matches.get_many("hosts").into_iter().flatten().chain(replacement).cloned().collect();
    let names: BTreeSet<&String> = hosts.iter().map(|host| &host.name).collect();
    let urls: BTreeSet<String> = hosts.iter().map(Host::peer_url).collect();
    if names.len().min(urls.len()) < hosts.len() {
        print_stderr("Error: two members have the same name or address\n");
        return ExitCode::from(EXIT_USAGE);
    }
    match write_all(directory, &hosts, replacement.is_some(), matches.get_flag("standby")) {
        Ok(output) => print(&output),
        Err(error) => {
            print_stderr(&format!("Error: {error}\n"));
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

/// Returns the text to print.
fn write_all(
    path: &Path,
    hosts: &[Host],
    replaces: bool,
    adds_standby: bool,
) -> Result<String, BundleError> {
    let mut directory = BundleDirectory { adds_standby, ..BundleDirectory::read(path)? };
    if adds_standby && (hosts.len() != 1 || directory.members.is_empty()) {
        return Err(BundleError::Standby);
    }
    match hosts {
        [] if directory.members.is_empty() => return Err(BundleError::NoMembers(path.into())),
        [] => {}
        [host] if replaces => directory.replace(host)?,
        _ => directory.configure(hosts)?,
    }
    let mut output = String::new();
    for name in directory.members.keys() {
        if let Some(problem) = directory.startup_problem(name) {
            print_stderr(&format!("Warning: {name} will not start with its settings: {problem}\n"));
        }
        let bundle = path.join(format!("{name}.sh"));
        certs::write(&bundle, &directory.installer(name)?, 0o600)?;
        if hosts.is_empty() || hosts.iter().any(|host| host.name == *name) {
            output += &format!(
                "{}: copy it and the package to {name}, and run there: sudo sh {name}.sh ./rusd_*.deb\n",
                bundle.display()
            );
        }
    }
    if !path.join(SHARED_FILE).exists() {
        certs::write(&path.join(SHARED_FILE), include_str!("cluster.env"), 0o600)?;
    }
    let exports = directory
        .client_variables()
        .map(|(name, value)| format!("export {name}={}\n", single_quoted(&value)));
    certs::write(&path.join("client.env"), &exports.concat(), 0o644)?;
    Ok(format!(
        "{output}{}: source it to use rusd status and etcdctl\nKeep {} secret and backed up: it \
         holds the CA's key.\n",
        path.join("client.env").display(),
        path.display()
    ))
}

impl BundleDirectory {
    fn read(path: &Path) -> Result<Self, BundleError> {
        let absolute = std::path::absolute(path).map_err(failed(path))?;
        let mut directory = Self {
            path: absolute,
            shared: EnvFile::default(),
            members: BTreeMap::new(),
            adds_standby: false,
        };
        if !path.exists() {
            return Ok(directory);
        }
        for entry in fs::read_dir(path).map_err(failed(path))? {
            let path = entry.map_err(failed(path))?.path();
            let file = path.file_name().and_then(|file| file.to_str()).unwrap_or_default();
            let name = file.strip_prefix(MEMBER_PREFIX).and_then(|rest| rest.strip_suffix(".env"));
            if let Some(name) = name.filter(|name| is_plain_name(name)) {
                let settings = read_settings(&path)?;
                if settings.variables().next().is_none() {
                    return Err(BundleError::NoSettings(path.clone()));
                }
                directory.members.insert(name.into(), settings);
            } else if file == SHARED_FILE {
                directory.shared = read_settings(&path)?;
            }
        }
        Ok(directory)
    }

    /// Creates the certificates and settings that the hosts lack. A host that is not among the
    /// initial members is added to the running cluster.
    fn configure(&mut self, hosts: &[Host]) -> Result<(), BundleError> {
        let mut named: Vec<String> =
            hosts.iter().map(|host| format!("{}={}", host.name, host.peer_url())).collect();
        named.sort();
        let named = named.join(",");
        let is_initial = self.members.is_empty()
            || hosts.len() > 1 && hosts.iter().all(|host| self.members.contains_key(&host.name))
            || self.members.values().any(|settings| {
                settings.get("ETCD_INITIAL_CLUSTER") == Some(&named)
                    && settings.get("ETCD_INITIAL_CLUSTER_STATE") == Some("new")
            });
        if !is_initial && hosts.len() > 1 {
            return Err(BundleError::OtherCluster(self.path.clone()));
        }
        self.issue_certificates(hosts)?;
        let token = self
            .members
            .values()
            .chain([&self.shared])
            .find_map(|settings| settings.get("ETCD_INITIAL_CLUSTER_TOKEN"))
            .map_or_else(|| format!("rusd-{:016x}", rand::random::<u64>()), str::to_owned);
        for host in hosts {
            let known = self.members.get(&host.name).cloned();
            if !is_initial {
                let settings =
                    known.unwrap_or_else(|| self.inherit(host, host.settings("", &token)));
                let settings = self.join(&host.name, settings, None)?;
                self.save(&host.name, settings)?;
            } else if known.is_none() {
                self.save(&host.name, host.settings(&named, &token))?;
            }
        }
        Ok(())
    }

    /// Replaces a member. Its files change only once the cluster has agreed.
    fn replace(&mut self, host: &Host) -> Result<(), BundleError> {
        let [settings, certificate, key] =
            ["env", "crt", "key"].map(|extension| self.member_file(&host.name, extension));
        let old = self.members.get(&host.name).ok_or(BundleError::UnknownMember(settings))?;
        let mut host = host.clone();
        if host.addresses.len() == 1
            && host.is_address_of(old)
            && let Ok(certificate) = Certificate::of_file(&certificate)
        {
            let mut further = Subject::of(&certificate).hosts;
            further.retain(|name| *name != host.addresses[0]);
            host.addresses.extend(further);
        }
        // Fails early if the CA's key is missing.
        self.issue_certificates(&[])?;
        let settings = self.join(&host.name, host.readdress(old), Some(old))?;
        // The old host's disk has the old key.
        for file in [certificate, key].iter().filter(|file| file.exists()) {
            fs::remove_file(file).map_err(failed(file))?;
        }
        self.issue_certificates(std::slice::from_ref(&host))?;
        self.save(&host.name, settings)
    }

    /// Registers a member with the running cluster, and returns its completed settings.
    fn join(
        &self,
        name: &str,
        mut settings: EnvFile,
        replaced: Option<&EnvFile>,
    ) -> Result<EnvFile, BundleError> {
        let cluster = RunningCluster::new(&self.client_variables());
        let failed = |error| BundleError::Add { name: name.into(), error };
        if let Some(old) = replaced {
            cluster.retire(name, old, &settings).map_err(failed)?;
        }
        let id = cluster.add(name, &mut settings, self.adds_standby).map_err(failed)?;
        if replaced.is_some() {
            settings.set(MEMBER_ID, &id.to_string());
        }
        let missing = cluster.missing_settings(&self.with_shared(&settings));
        if !missing.is_empty() {
            print_stderr(&format!(
                "Warning: {name} lacks settings that running members have: {}. Copy them from a \
                 host's /etc/default/rusd to {}, and the files that they name, such as the backup \
                 key, to that directory. Then run this command again.\n",
                missing.join(", "),
                self.path.join(SHARED_FILE).display()
            ));
        }
        Ok(settings)
    }

    /// Adds the settings in which all members agree, apart from their addresses.
    fn inherit(&self, host: &Host, mut settings: EnvFile) -> EnvFile {
        let others: Vec<EnvFile> = self.members.values().map(|one| host.readdress(one)).collect();
        for (name, value) in others.iter().take(1).flat_map(EnvFile::variables) {
            let is_own_url = name.ends_with("_URLS") && settings.get(name).is_some();
            // One member alone does not show which of its URLs suit others.
            let is_own = NOT_INHERITED.contains(&name) || is_own_url && others.len() == 1;
            if !is_own && others.iter().all(|other| other.get(name) == Some(value)) {
                settings.set(name, value);
            }
        }
        settings
    }

    fn issue_certificates(&self, hosts: &[Host]) -> Result<(), BundleError> {
        let owners = hosts.iter().map(|host| Subject {
            name: format!("{MEMBER_PREFIX}{}", host.name),
            hosts: host.addresses.clone(),
        });
        let root = Subject { name: ROOT_USER.into(), hosts: Vec::new() };
        let owners: Vec<Subject> = owners.chain([root]).collect();
        certs::issue_missing(&self.path, &owners).map_err(|error| match error {
            CertsError::OwnerMismatch { path, there, .. } => {
                BundleError::OtherAddress { path, hosts: there.hosts.join(",") }
            }
            error => error.into(),
        })
    }

    fn save(&mut self, name: &str, settings: EnvFile) -> Result<(), BundleError> {
        certs::write(&self.member_file(name, "env"), settings.text(), 0o600)?;
        self.members.insert(name.into(), settings);
        Ok(())
    }

    fn member_file(&self, name: &str, extension: &str) -> PathBuf {
        self.path.join(format!("{MEMBER_PREFIX}{name}.{extension}"))
    }

    fn with_shared(&self, own: &EnvFile) -> EnvFile {
        let mut all = EnvFile::default();
        for (name, value) in self.shared.variables().chain(own.variables()) {
            all.set(name, value);
        }
        all
    }

    /// Checks a member's merged settings as its start would, apart from the files on its host.
    fn startup_problem(&self, name: &str) -> Option<String> {
        let settings = self.with_shared(&self.members[name]);
        let on_host = ["ETCD_CONFIG_FILE", "ETCD_LOG_OUTPUTS", "ETCD_ENABLE_LOG_ROTATION"];
        let variables = settings.variables().filter(|(name, _)| !on_host.contains(name));
        let variables: Vec<_> =
            variables.map(|(name, value)| (name.into(), value.into())).collect();
        // `read_settings` has reported a value that does not parse.
        let flags = Flags::read(&[], &variables).ok()?;
        let config = match Config::new(&flags) {
            Ok(config) => config,
            Err(error) => {
                let advice = error.advice().map(|advice| format!("; {advice}"));
                return Some(format!("{error}{}", advice.unwrap_or_default()));
            }
        };
        let token = config.auth_token.replace("/etc/rusd", &self.path.to_string_lossy());
        let mut keys = token.split(',').filter_map(|option| option.split_once("-key="));
        let has_keys = keys.all(|(_, path)| Path::new(path).exists());
        let tokens = Tokens::new(&token, config.auth_token_ttl).err().filter(|_| has_keys);
        (config.initial_cluster_error.map(|error| error.message))
            .or(tokens.map(|error| error.to_string()))
            .or_else(|| Some(Logging::new(&flags).err()?.to_string()))
    }

    fn client_variables(&self) -> [(&'static str, String); 4] {
        let endpoints: Vec<&str> =
            self.members.values().filter_map(|one| one.get("ETCD_ADVERTISE_CLIENT_URLS")).collect();
        let file = |name: &str| self.path.join(name).display().to_string();
        [
            ("ETCDCTL_ENDPOINTS", endpoints.join(",")),
            ("ETCDCTL_CACERT", file("ca.crt")),
            ("ETCDCTL_CERT", file(&format!("{ROOT_USER}.crt"))),
            ("ETCDCTL_KEY", file(&format!("{ROOT_USER}.key"))),
        ]
    }

    /// Returns a member's bundle: `install.sh`, preceded by what it installs.
    fn installer(&self, name: &str) -> Result<String, BundleError> {
        let read = |path: PathBuf| fs::read_to_string(&path).map_err(failed(&path));
        let settings = self.with_shared(&self.members[name]);
        let mut carried = String::new();
        let mut required = Vec::new();
        for (file, variable) in named_files(&settings) {
            let path = self.path.join(file);
            match file {
                "ca.key" => return Err(BundleError::CaKey(variable.into())),
                "ca.crt" | "member.crt" | "member.key" => {}
                _ if path.is_file() => {
                    let content = for_printf(&fs::read(&path).map_err(failed(&path))?);
                    carried += &format!("    carry {file} {}\n", single_quoted(&content));
                }
                _ => {
                    let path = path.display();
                    print_stderr(&format!(
                        "Warning: {path} does not exist, so {name} must have /etc/rusd/{file}.\n"
                    ));
                    required.push(file);
                }
            }
        }
        let variables = [
            ("name", name),
            ("settings", settings.text().trim_end()),
            ("ca", &read(self.path.join("ca.crt"))?),
            ("certificate", &read(self.member_file(name, "crt"))?),
            ("key", &read(self.member_file(name, "key"))?),
            ("required", &required.join(" ")),
        ]
        .map(|(variable, value)| format!("{variable}={}\n", single_quoted(value)));
        Ok(format!(
            "#!/bin/sh\n# Written by `rusd bundle`. It holds a private key: delete it after use.\n\
             {}carry_files() {{\n{carried}    :\n}}\n\n{INSTALLER}",
            variables.concat()
        ))
    }
}

/// The files in `/etc/rusd` that the settings name, each with a variable that does.
fn named_files(settings: &EnvFile) -> BTreeMap<&str, &str> {
    let words = settings.variables().flat_map(|(variable, value)| {
        value.split([',', '=', ' ']).map(move |word| (word, variable))
    });
    words
        .filter_map(|(word, variable)| Some((word.strip_prefix("/etc/rusd/")?, variable)))
        .filter(|(file, _)| is_plain_name(file))
        .collect()
}

/// Reads a file of settings. It only warns about what a member would ignore or reject, since the
/// hosts may run another release.
fn read_settings(path: &Path) -> Result<EnvFile, BundleError> {
    let text = fs::read_to_string(path).map_err(failed(path))?;
    let file =
        EnvFile::parse(&text).map_err(|error| BundleError::Syntax { path: path.into(), error })?;
    let warn = |problem: String| print_stderr(&format!("Warning: {}: {problem}\n", path.display()));
    for line in &file.ignored_lines {
        warn(format!("line {line} is not NAME=VALUE, and is ignored"));
    }
    for (name, _) in file.variables().filter(|(_, value)| value.contains(" #")) {
        warn(format!("the text after # is part of {name}; a comment needs its own line"));
    }
    for (name, value) in file.variables().filter(|(name, _)| name.ends_with("_FILE")) {
        if !value.is_empty() && !value.strip_prefix("/etc/rusd/").is_some_and(is_plain_name) {
            warn(format!("{name} is not /etc/rusd/FILE, so bundles do not install that file"));
        }
    }
    let variables = file.variables().filter(|(name, _)| *name != "ETCD_CONFIG_FILE");
    let variables: Vec<_> = variables.map(|(name, value)| (name.into(), value.into())).collect();
    match Flags::read(&[], &variables) {
        Ok(flags) => {
            for notice in flags.notices.iter().filter(|notice| notice.warn) {
                // The value may be a secret.
                let name = notice.subject.split('=').next().unwrap_or_default();
                warn(format!("{name}: {}", notice.message));
            }
        }
        Err(error) => warn(error.to_string()),
    }
    Ok(file)
}

/// Escapes any bytes for the shell's `printf %b`.
fn for_printf(bytes: &[u8]) -> String {
    let escape = |byte: &u8| match byte {
        b'\n' | b' '..=b'~' if *byte != b'\\' => char::from(*byte).to_string(),
        _ => format!("\\0{byte:03o}"),
    };
    bytes.iter().map(escape).collect()
}

fn single_quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn failed(path: &Path) -> impl Fn(io::Error) -> BundleError {
    move |error| BundleError::Io { path: path.into(), error }
}
