//! `rusd bundle`: writes a self-contained installer for each host of a cluster with mutual TLS, and
//! the settings for its clients.
//!
//! | the directory has | hosts named | result |
//! |---|---|---|
//! | no members, or was made from these hosts | any number | bundles for a new cluster |
//! | members | one | it is added to the running cluster, and gets a bundle |
//! | members | none | all bundles are rewritten, as after `rusd certs --renew` |
//!
//! The directory is one of `rusd certs`. Each member also has its settings there, in
//! `member-NAME.env`; the bundles and `client.env` are derived from these files.

use super::certs::{self, CertsError, MEMBER_PREFIX};
use super::join::{self, ListedMember};
use super::{EXIT_FAILURE, EXIT_USAGE, print, print_stderr, subprocess};
use clap::{Arg, ArgMatches, Command, value_parser};
use rusd_transport::tls::Subject;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

const INSTALLER: &str = include_str!("install.sh");
/// The client certificate's common name, so that it keeps working with authentication enabled.
const ROOT_USER: &str = "root";
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

pub fn command() -> Command {
    Command::new("bundle")
        .about("Write an installer for each host of a cluster with TLS, and settings for clients")
        .after_help(
            "rusd bundle prod a=10.0.0.1 b=10.0.0.2 c=10.0.0.3\n    Creates certificates in the \
             directory prod, the installers a.sh, b.sh and c.sh, and client.env.\n\nrusd bundle \
             prod d=10.0.0.4\n    Adds d to that cluster, which must be running, and writes \
             d.sh.\n\nrusd bundle prod\n    Rewrites all installers with the current \
             certificates, for example after rusd certs prod --renew.",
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
        "{} is for {hosts}. To change the address of a host that is not a member, delete its \
         files. If no bundle was installed yet, start over with an empty directory", path.display()
    )]
    OtherAddress { path: PathBuf, hosts: String },
    #[error("failed to add {name} to the running cluster: {reason}")]
    Add { name: String, reason: String },
    #[error("member {0:x} has a peer URL with unsupported characters")]
    PeerUrl(u64),
}

/// A member as named on the command line.
#[derive(Clone, Debug)]
struct Host {
    name: String,
    /// Never empty. The first is used in URLs.
    addresses: Vec<String>,
}

/// The content of each `member-NAME.env`, by name.
type Members = BTreeMap<String, String>;

pub fn run(matches: &ArgMatches) -> ExitCode {
    let directory = matches.get_one::<PathBuf>("directory").expect("clap requires it");
    let hosts: Vec<Host> = matches.get_many("hosts").into_iter().flatten().cloned().collect();
    let names: BTreeSet<&String> = hosts.iter().map(|host| &host.name).collect();
    let urls: BTreeSet<String> = hosts.iter().map(|host| host.url(PEER_PORT)).collect();
    if names.len().min(urls.len()) < hosts.len() {
        print_stderr("Error: two members have the same name or address\n");
        return ExitCode::from(EXIT_USAGE);
    }
    match write_all(directory, &hosts) {
        Ok(output) => print(&output),
        Err(error) => {
            print_stderr(&format!("Error: {error}\n"));
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

/// Returns the text to print.
fn write_all(directory: &Path, hosts: &[Host]) -> Result<String, BundleError> {
    let absolute = std::path::absolute(directory).map_err(failed(directory))?;
    let mut members = read_members(&absolute)?;
    if hosts.is_empty() && members.is_empty() {
        return Err(BundleError::NoMembers(directory.into()));
    }
    if !hosts.is_empty() {
        configure(&absolute, hosts, &mut members)?;
    }
    let mut output = String::new();
    for (name, settings) in &members {
        certs::write(
            &absolute.join(format!("{name}.sh")),
            &installer(&absolute, name, settings)?,
            0o600,
        )?;
        if hosts.is_empty() || hosts.iter().any(|host| host.name == *name) {
            // Writing to a String can't fail.
            let _ = writeln!(
                output,
                "{}: copy it and the package to {name}, and run there: sudo sh {name}.sh ./rusd_*.deb",
                directory.join(format!("{name}.sh")).display()
            );
        }
    }
    let exports = client_variables(&absolute, &members)
        .map(|(name, value)| format!("export {name}={}\n", single_quoted(&value)));
    certs::write(&absolute.join("client.env"), &exports.concat(), 0o644)?;
    Ok(format!(
        "{output}{}: source it to use rusd status and etcdctl\nKeep {} secret and backed up: it \
         holds the CA's key.\n",
        directory.join("client.env").display(),
        directory.display()
    ))
}

/// Issues the hosts' certificates and saves their settings, which are added to `members`.
fn configure(directory: &Path, hosts: &[Host], members: &mut Members) -> Result<(), BundleError> {
    let mut named: Vec<String> =
        hosts.iter().map(|host| format!("{}={}", host.name, host.url(PEER_PORT))).collect();
    named.sort();
    let named = named.join(",");
    let is_new = members.is_empty()
        || members.values().any(|settings| {
            setting(settings, "ETCD_INITIAL_CLUSTER") == Some(&named)
                && setting(settings, "ETCD_INITIAL_CLUSTER_STATE") == Some("new")
        });
    if !is_new && hosts.len() > 1 {
        return Err(BundleError::OtherCluster(directory.into()));
    }
    let owners = hosts.iter().map(|host| Subject {
        name: format!("{MEMBER_PREFIX}{}", host.name),
        hosts: host.addresses.clone(),
    });
    let root = Subject { name: ROOT_USER.into(), hosts: Vec::new() };
    certs::issue_missing(directory, &owners.chain([root]).collect::<Vec<_>>()).map_err(
        |error| match error {
            CertsError::OwnerMismatch { path, there, .. } => {
                BundleError::OtherAddress { path, hosts: there.hosts.join(",") }
            }
            error => error.into(),
        },
    )?;
    let token = members
        .values()
        .find_map(|settings| setting(settings, "ETCD_INITIAL_CLUSTER_TOKEN"))
        .map_or_else(|| format!("rusd-{:016x}", rand::random::<u64>()), str::to_owned);
    let (cluster, state) =
        if is_new { (named, "new") } else { (add(directory, &hosts[0], members)?, "existing") };
    for host in hosts {
        let settings = host.settings(&cluster, state, &token);
        certs::write(&member_file(directory, &host.name, "env"), &settings, 0o644)?;
        members.insert(host.name.clone(), settings);
    }
    Ok(())
}

/// Adds a host to the running cluster unless it is a member, and returns its `--initial-cluster`.
fn add(directory: &Path, host: &Host, members: &Members) -> Result<String, BundleError> {
    let variables = client_variables(directory, members);
    let variables = variables.each_ref().map(|(name, value)| (*name, value.as_str()));
    let url = host.url(PEER_PORT);
    let listed: Vec<ListedMember> = subprocess::rusd(
        &["add", &host.name, &format!("--peer-urls={url}"), "--wait=false"],
        &variables,
    )
    .and_then(|_| join::list_members(&variables))
    .map_err(|reason| BundleError::Add { name: host.name.clone(), reason })?;
    let mut entries = Vec::new();
    for member in listed {
        // Only the member's own name matters. Others may have none yet, or one unfit for a shell.
        let name = if member.peer_urls.contains(&url) {
            host.name.clone()
        } else if is_plain_name(&member.name) {
            member.name
        } else {
            format!("{:x}", member.id)
        };
        for url in member.peer_urls {
            if !url.chars().all(|char| char.is_ascii_alphanumeric() || "-._:/[]".contains(char)) {
                return Err(BundleError::PeerUrl(member.id));
            }
            entries.push(format!("{name}={url}"));
        }
    }
    Ok(entries.join(","))
}

impl Host {
    fn parse(text: &str) -> Result<Self, String> {
        let (name, addresses) =
            text.split_once('=').ok_or("expected NAME=HOST, as in a=10.0.0.1")?;
        if !is_plain_name(name) {
            return Err("a name consists of letters and digits, with '-', '.' or '_' inside".into());
        }
        let address = |text: &str| match text.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) if !address.is_unspecified() => Ok(address.to_string()),
            Err(_) if is_plain_name(text) && text.contains(char::is_alphabetic) => {
                Ok(text.to_lowercase())
            }
            _ => Err(format!(
                "invalid host {text:?}; use the IP address or host name at which the other \
                 members reach it, without scheme and port"
            )),
        };
        let addresses = addresses.split(',').map(address).collect::<Result<_, _>>()?;
        Ok(Self { name: name.into(), addresses })
    }

    fn url(&self, port: u16) -> String {
        match &self.addresses[0] {
            address if address.contains(':') => format!("https://[{address}]:{port}"),
            address => format!("https://{address}:{port}"),
        }
    }

    /// Returns the lines for `/etc/default/rusd`. No value needs quoting.
    fn settings(&self, cluster: &str, state: &str, token: &str) -> String {
        // A member can't listen on a host name.
        let listen = |port| match self.addresses[0].parse::<IpAddr>() {
            Ok(_) => self.url(port),
            Err(_) => format!("https://0.0.0.0:{port}"),
        };
        let tls = ["ETCD_", "ETCD_PEER_"].map(|prefix| {
            format!(
                "{prefix}CERT_FILE=/etc/rusd/member.crt\n{prefix}KEY_FILE=/etc/rusd/member.key\n\
                 {prefix}TRUSTED_CA_FILE=/etc/rusd/ca.crt\n{prefix}CLIENT_CERT_AUTH=true\n"
            )
        });
        format!(
            "ETCD_NAME={}\nETCD_LISTEN_CLIENT_URLS={}\nETCD_ADVERTISE_CLIENT_URLS={}\n\
             ETCD_LISTEN_PEER_URLS={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
             ETCD_INITIAL_CLUSTER={cluster}\nETCD_INITIAL_CLUSTER_STATE={state}\n\
             ETCD_INITIAL_CLUSTER_TOKEN={token}\n{}",
            self.name,
            listen(CLIENT_PORT),
            self.url(CLIENT_PORT),
            listen(PEER_PORT),
            self.url(PEER_PORT),
            tls.concat()
        )
    }
}

/// Whether a name is safe in file names, shell commands and `--initial-cluster`.
fn is_plain_name(name: &str) -> bool {
    name.starts_with(|char: char| char.is_ascii_alphanumeric())
        && name.chars().all(|char| char.is_ascii_alphanumeric() || "-._".contains(char))
}

fn single_quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn setting<'s>(settings: &'s str, name: &str) -> Option<&'s str> {
    settings.lines().rev().find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
}

fn member_file(directory: &Path, name: &str, extension: &str) -> PathBuf {
    directory.join(format!("{MEMBER_PREFIX}{name}.{extension}"))
}

fn failed(path: &Path) -> impl Fn(io::Error) -> BundleError {
    move |error| BundleError::Io { path: path.into(), error }
}

fn read_members(directory: &Path) -> Result<Members, BundleError> {
    let mut members = Members::new();
    if !directory.exists() {
        return Ok(members);
    }
    for entry in fs::read_dir(directory).map_err(failed(directory))? {
        let path = entry.map_err(failed(directory))?.path();
        let name = path
            .file_name()
            .and_then(|file| file.to_str()?.strip_prefix(MEMBER_PREFIX)?.strip_suffix(".env"));
        if let Some(name) = name.filter(|name| is_plain_name(name)) {
            members.insert(name.into(), fs::read_to_string(&path).map_err(failed(&path))?);
        }
    }
    Ok(members)
}

fn client_variables(directory: &Path, members: &Members) -> [(&'static str, String); 4] {
    let endpoints: Vec<&str> = members
        .values()
        .filter_map(|settings| setting(settings, "ETCD_ADVERTISE_CLIENT_URLS"))
        .collect();
    let file = |name: &str| directory.join(name).display().to_string();
    [
        ("ETCDCTL_ENDPOINTS", endpoints.join(",")),
        ("ETCDCTL_CACERT", file("ca.crt")),
        ("ETCDCTL_CERT", file(&format!("{ROOT_USER}.crt"))),
        ("ETCDCTL_KEY", file(&format!("{ROOT_USER}.key"))),
    ]
}

/// Returns a member's bundle: `install.sh`, preceded by the variables that it reads.
fn installer(directory: &Path, name: &str, settings: &str) -> Result<String, BundleError> {
    let read = |path: PathBuf| fs::read_to_string(&path).map_err(failed(&path));
    let variables = [
        ("name", name),
        ("settings", settings.trim_end()),
        ("ca", &read(directory.join("ca.crt"))?),
        ("certificate", &read(member_file(directory, name, "crt"))?),
        ("key", &read(member_file(directory, name, "key"))?),
    ]
    .map(|(variable, value)| format!("{variable}={}\n", single_quoted(value)));
    Ok(format!(
        "#!/bin/sh\n# Written by `rusd bundle`. It holds a private key: delete it after use.\n{}\n{INSTALLER}",
        variables.concat()
    ))
}
