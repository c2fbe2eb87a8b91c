//! `rusd certs`: a minimal certificate authority (CA) in a directory, which issues TLS certificates
//! for members and clients.
//!
//! | the directory has | result |
//! |---|---|
//! | no certificate, perhaps `ca.key` | missing files are created: a run was interrupted |
//! | other certificates, but no `ca.crt` | error: a new CA would not be their issuer |
//! | a certificate and its key | both are kept; `--renew` reissues the certificate |
//! | a certificate without its key | error: the key may just be elsewhere |
//!
//! A key named by `--ca-key` implies that its certificate exists somewhere. No key is ever
//! overwritten.

use super::{EXIT_FAILURE, EXIT_USAGE, print, print_stderr};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use rusd_transport::tls::{
    Certificate, CertificateAuthority, IssueError, PairFiles, PrivateKey, Subject,
};
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const CA_NAME: &str = "ca";
/// Prefix of members' file names and common names, so that no member is mistaken for a user.
pub(super) const MEMBER_PREFIX: &str = "member-";
/// A CA must outlive the certificates that it signs.
const DEFAULT_CA_DAYS: &str = "3650";
const DEFAULT_DAYS: &str = "365";

pub fn command() -> Command {
    let days = |name: &'static str, default: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("N")
            .value_parser(value_parser!(u32).range(1..))
            .default_value(default)
            .help(help)
    };
    let repeatable = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name(value).action(ArgAction::Append).help(help)
    };
    Command::new("certs")
        .about("Create a CA and issue or renew TLS certificates for members and clients")
        .after_help(
            "rusd certs pki --member a=10.0.0.1,a.example --member b=10.0.0.2 --client \
             root\n    Creates ca.crt, member-a.crt, member-b.crt and root.crt in the directory \
             pki, each with its private key (.key).\n    With authentication enabled, a client's \
             name is its user name. Existing files are kept.\n\nrusd certs pki --renew\n    \
             Renews every certificate signed by the CA in pki. Members reload their certificates \
             without a restart.\n\nKeep ca.key off the members' hosts: it can be used to \
             impersonate any member or user.",
        )
        .arg(
            Arg::new("directory")
                .value_name("DIR")
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .help("Directory for certificates and keys"),
        )
        .arg(repeatable(
            "member",
            "NAME=HOST,...",
            "Issue a certificate for a member, valid for these host names and IP addresses",
        ))
        .arg(repeatable("client", "NAME", "Issue a certificate for a client"))
        .arg(days("days", DEFAULT_DAYS, "Number of days until certificates expire"))
        .arg(days("ca-days", DEFAULT_CA_DAYS, "Number of days until a new CA certificate expires"))
        .arg(
            Arg::new("ca-key")
                .long("ca-key")
                .value_name("FILE")
                .value_parser(value_parser!(PathBuf))
                .help("Private key of the CA [default: DIR/ca.key]"),
        )
        .arg(
            Arg::new("renew").long("renew").action(ArgAction::SetTrue).help(
                "Reissue existing certificates with the same keys; without names, all in DIR",
            ),
        )
        .arg(
            Arg::new("renew-ca").long("renew-ca").action(ArgAction::SetTrue).help(
                "Like --renew, but first reissue the CA certificate with the same name and key",
            ),
        )
}

/// Why a certificate can't be issued.
#[derive(Debug, thiserror::Error)]
pub(super) enum CertsError {
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error(
        "missing private key: {} exists, but {} does not. If the key is elsewhere, copy it here \
         or name it with --ca-key; if it is lost, move the certificate away", certificate.display(), key.display()
    )]
    NoKey { certificate: PathBuf, key: PathBuf },
    #[error(
        "missing CA certificate: {} exists, but {} does not. Copy it here from a member's \
         --trusted-ca-file; a new CA would have a different name, so members would reject what \
         it signs. If there never was a CA, move the first file away", found.display(), certificate.display()
    )]
    NoCertificate { certificate: PathBuf, found: PathBuf },
    #[error("{} is for {}, not for {}; --renew reissues it", path.display(), describe(.there), describe(.wanted))]
    OwnerMismatch { path: PathBuf, there: Subject, wanted: Subject },
    #[error("no certificate in {} is signed by its CA", .0.display())]
    NothingToRenew(PathBuf),
}

/// Issues certificates into a directory and collects the lines to print.
struct Issuer {
    directory: PathBuf,
    authority: CertificateAuthority,
    days: u32,
    renews: bool,
    output: String,
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let owners = match owners(matches) {
        Ok(owners) => owners,
        Err(message) => {
            print_stderr(&format!("Error: {message}\n"));
            return ExitCode::from(EXIT_USAGE);
        }
    };
    match issue_all(matches, &owners) {
        Ok(output) => print(&output),
        Err(error) => {
            print_stderr(&format!("Error: {error}\n"));
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

/// Parses `--member` and `--client` into certificate owners.
fn owners(matches: &ArgMatches) -> Result<Vec<Subject>, String> {
    let given = |name: &str| {
        matches.get_many::<String>(name).into_iter().flatten().cloned().collect::<Vec<_>>()
    };
    let mut owners = Vec::new();
    for member in given("member") {
        let (name, hosts) = member.split_once('=').unwrap_or((&member[..], ""));
        // IPv6 addresses copied from a URL have brackets.
        let hosts = hosts.split(',').map(|host| host.trim().trim_matches(['[', ']']).to_owned());
        let hosts: Vec<String> = hosts.filter(|host| !host.is_empty()).collect();
        if hosts.is_empty() {
            return Err(format!(
                "member {name} has no host names or addresses: use --member \
                 {name}=10.0.0.1,{name}.example"
            ));
        }
        if let Some(wrong) = hosts.iter().find(|host| {
            host.contains('/') || (host.contains(':') && host.parse::<std::net::IpAddr>().is_err())
        }) {
            return Err(format!("invalid host {wrong:?}; write it without scheme and port"));
        }
        owners.push(Subject { name: format!("{MEMBER_PREFIX}{name}"), hosts });
    }
    owners.extend(given("client").into_iter().map(|name| Subject { name, hosts: Vec::new() }));
    let is_bad = |name: &str| {
        name.is_empty() || name == CA_NAME || name.starts_with('.') || name.contains(['/', '\0'])
    };
    if let Some(bad) = owners.iter().find(|owner| is_bad(&owner.name)) {
        return Err(format!("{:?} is not usable as a file name; choose another one", bad.name));
    }
    Ok(owners)
}

/// Issues the certificates that `owners` lack, as `rusd certs DIR` does without other flags.
pub(super) fn issue_missing(directory: &Path, owners: &[Subject]) -> Result<(), CertsError> {
    let arguments = ["certs".as_ref(), "--".as_ref(), directory.as_os_str()];
    issue_all(&command().get_matches_from(arguments), owners).map(drop)
}

fn issue_all(matches: &ArgMatches, owners: &[Subject]) -> Result<String, CertsError> {
    let directory = matches.get_one::<PathBuf>("directory").cloned().expect("clap requires it");
    let days = |name: &str| matches.get_one::<u32>(name).copied().expect("it has a default");
    std::fs::create_dir_all(&directory)
        .map_err(|error| CertsError::Io { path: directory.clone(), error })?;
    let own = PairFiles { certificate: directory.join("ca.crt"), key: directory.join("ca.key") };
    let named = matches.get_one::<PathBuf>("ca-key").cloned();
    // Only a key in this directory can be left over from an interrupted run.
    let external_key = named.clone().filter(|key| *key != own.key && key.exists());
    let files = PairFiles { certificate: own.certificate, key: named.unwrap_or(own.key) };
    let mut output = String::new();
    if !files.certificate.exists() {
        let found = match external_key {
            Some(key) => Some(key),
            None => first_certificate(&directory)?,
        };
        if let Some(found) = found {
            return Err(CertsError::NoCertificate { certificate: files.certificate, found });
        }
        let key = load_or_create_key(&files.key)?;
        write(&files.certificate, &CertificateAuthority::create(&key, days("ca-days"))?, 0o644)?;
        // Writing to a String can't fail.
        let _ = writeln!(
            output,
            "{}: created a new CA. Keep {} away from the members",
            files.certificate.display(),
            files.key.display()
        );
    } else if !files.key.exists() {
        return Err(CertsError::NoKey { certificate: files.certificate, key: files.key });
    } else if matches.get_flag("renew-ca") {
        write(&files.certificate, &CertificateAuthority::renew(&files, days("ca-days"))?, 0o644)?;
        let file = files.certificate.display();
        let _ = writeln!(output, "{file}: renewed. Install it on all members and clients");
    }
    let authority = CertificateAuthority::open(&files)?;
    let mut issuing = Issuer {
        directory,
        authority,
        days: days("days"),
        renews: matches.get_flag("renew") || matches.get_flag("renew-ca"),
        output,
    };
    let all = if owners.is_empty() && issuing.renews {
        issuing.signed_owners()?
    } else {
        owners.to_vec()
    };
    all.iter().try_for_each(|owner| issuing.ensure_certificate(owner))?;
    Ok(issuing.output)
}

impl Issuer {
    /// Issues a certificate for an owner, if it has none or `--renew` is set.
    fn ensure_certificate(&mut self, wanted: &Subject) -> Result<(), CertsError> {
        let file = |end: &str| self.directory.join(format!("{}.{end}", wanted.name));
        let (certificate, key_file) = (file("crt"), file("key"));
        if certificate.exists() {
            if !key_file.exists() {
                return Err(CertsError::NoKey { certificate, key: key_file });
            }
            if !self.renews {
                let there = Certificate::of_file(&certificate).map_err(IssueError::from)?;
                let owner = Subject::of(&there);
                if !owner.is_equivalent(wanted) {
                    return Err(CertsError::OwnerMismatch {
                        path: certificate,
                        there: owner,
                        wanted: wanted.clone(),
                    });
                }
                let _ = writeln!(
                    self.output,
                    "{}: kept, valid until {}. --renew reissues it",
                    certificate.display(),
                    there.not_after()
                );
                return Ok(());
            }
        }
        write(
            &certificate,
            &self.authority.issue(wanted, &load_or_create_key(&key_file)?, self.days)?,
            0o644,
        )?;
        let expiry = Certificate::of_file(&certificate).map_err(IssueError::from)?.not_after();
        let mut advice = String::new();
        if expiry == self.authority.certificate().not_after() {
            advice += ", when the CA expires; --renew-ca extends both";
        }
        if self.renews && wanted.hosts.is_empty() {
            advice += ". Install it wherever that client runs";
        }
        let _ = writeln!(
            self.output,
            "{}: for {}, valid until {expiry}{advice}",
            certificate.display(),
            describe(wanted)
        );
        Ok(())
    }

    /// Returns the owners of all certificates in the directory that this CA signed and whose key is
    /// present.
    fn signed_owners(&self) -> Result<Vec<Subject>, CertsError> {
        let failed = |error| CertsError::Io { path: self.directory.clone(), error };
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.directory).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            let is_pair = path.extension().is_some_and(|end| end == "crt")
                && path.with_extension("key").exists();
            names.extend(
                path.file_stem()
                    .and_then(|name| name.to_str())
                    .filter(|name| is_pair && *name != CA_NAME)
                    .map(str::to_owned),
            );
        }
        names.sort();
        let issuer = self.authority.certificate().subject();
        let owner = |name: &String| {
            let there = Certificate::of_file(&self.directory.join(format!("{name}.crt"))).ok()?;
            // A certificate with more in its subject was issued by another tool, so leave it alone.
            let is_ours = there.issuer() == issuer && there.subject() == format!("CN={name}");
            is_ours.then(|| Subject::of(&there))
        };
        let owners: Vec<Subject> = names.iter().filter_map(owner).collect();
        if owners.is_empty() {
            Err(CertsError::NothingToRenew(self.directory.clone()))
        } else {
            Ok(owners)
        }
    }
}

fn describe(owner: &Subject) -> String {
    if owner.hosts.is_empty() {
        format!("the client {}", owner.name)
    } else {
        owner.hosts.join(", ")
    }
}

/// Returns the first certificate of a directory, by name.
fn first_certificate(directory: &Path) -> Result<Option<PathBuf>, CertsError> {
    let failed = |error| CertsError::Io { path: directory.to_owned(), error };
    let entries: Vec<std::fs::DirEntry> =
        std::fs::read_dir(directory).and_then(Iterator::collect).map_err(failed)?;
    let paths = entries.iter().map(std::fs::DirEntry::path);
    Ok(paths.filter(|path| path.extension().is_some_and(|end| end == "crt")).min())
}

/// Loads a key, creating it if the file doesn't exist.
fn load_or_create_key(path: &Path) -> Result<PrivateKey, CertsError> {
    if path.exists() {
        return Ok(PrivateKey::open(path)?);
    }
    let key = PrivateKey::new()?;
    write_key(path, &key.pem()).map_err(|error| CertsError::Io { path: path.to_owned(), error })?;
    Ok(key)
}

/// Writes a key atomically, never replacing an existing one.
fn write_key(path: &Path, text: &str) -> io::Result<()> {
    let create = |path: &Path| rusd_sys::private_file().create_new(true).open(path);
    let new = path.with_extension(format!("key.{}", std::process::id()));
    // An interrupted run may have left this file, possibly as a hard link to a key in use, so
    // unlink it rather than overwrite it.
    let _ = std::fs::remove_file(&new);
    let written = create(&new)
        .and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    let placed = written.and_then(|()| match std::fs::hard_link(&new, path) {
        // On file systems without hard links, claim the name with an empty file first.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            create(path)?;
            std::fs::rename(&new, path).inspect_err(|_| drop(std::fs::remove_file(path)))
        }
        linked => linked,
    });
    let _ = std::fs::remove_file(&new);
    placed
}

/// Writes a file atomically, since a member may reload a certificate at any time.
pub(super) fn write(path: &Path, text: &str, mode: u32) -> Result<(), CertsError> {
    let new = path.with_extension("new");
    // A leftover of an interrupted run would keep its mode.
    let _ = std::fs::remove_file(&new);
    let write = || {
        let mut file = rusd_sys::private_file().create_new(true).mode(mode).open(&new)?;
        file.write_all(text.as_bytes()).and_then(|()| file.sync_all())?;
        std::fs::rename(&new, path)
    };
    write().map_err(|error| CertsError::Io { path: path.to_owned(), error })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(arguments: &[&str]) -> Result<Vec<Subject>, String> {
        owners(
            &command()
                .try_get_matches_from([&["certs", "pki"], arguments].concat())
                .expect("clap takes it"),
        )
    }

    #[test]
    fn a_key_is_written_atomically_and_once() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("ca.key");
        // Simulate the leftover of a killed run.
        std::fs::write(directory.path().join(format!("ca.key.{}", std::process::id())), "-----BEG")
            .expect("it writes");
        write_key(&path, "first").expect("the name is free");
        let error = write_key(&path, "second").expect_err("it is taken");
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read_to_string(&path).expect("it reads"), "first");
        assert_eq!(
            std::fs::read_dir(directory.path()).expect("it lists").count(),
            1,
            "nothing else stays"
        );
    }

    #[test]
    fn owners_are_parsed_leniently() {
        let all = read(&["--member", "a=10.0.0.1, a.example,[::1]", "--client=root"])
            .expect("they are right");
        let hosts: Vec<String> = ["10.0.0.1", "a.example", "::1"].map(str::to_owned).to_vec();
        assert_eq!(
            all,
            [
                Subject { name: "member-a".into(), hosts },
                Subject { name: "root".into(), hosts: Vec::new() }
            ]
        );
        for (arguments, part) in [
            (&["--member=a"][..], "--member a=10.0.0.1,a.example"),
            (&["--member=a=http://a:2380"], "without scheme and port"),
            (&["--member=a=a:2380"], "without scheme and port"),
            (&["--client=ca"], "choose another one"),
            (&["--client=../x"], "choose another one"),
        ] {
            let output = read(arguments).expect_err("it is refused");
            assert!(output.contains(part), "{arguments:?}: {output}");
        }
    }
}
