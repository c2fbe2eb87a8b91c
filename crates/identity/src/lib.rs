//! Member identity: the member and cluster ids. They follow etcd's SHA-1 rule and are stored at the
//! first start. After that the stored ids apply, not the flags.
//!
//! The identity file is a member's first file, and is written atomically: a temporary file is
//! synced and renamed, then the directory is synced. So a crash leaves either no file (nothing was
//! acknowledged yet) or a complete one. It never overwrites an existing one. The file also has the
//! initial members, because a crash may occur between this file and Raft's first entry.

pub mod bootstrap;
pub mod canary;
pub mod departure;
mod directory;
pub mod discovery;
pub mod drop_in;
mod errors;
mod etcd_markers;
pub mod fenced;
pub mod ignored_flags;
mod initial_cluster;
mod join;
pub mod remote;
pub mod repair_record;

use rand::Rng;
use rusd_config::text::os_error_text;
use rusd_storage::StorageError;
use rusd_storage::engine::{lock, sync_directory, write_synced};
use rusd_storage::error::{REPLACE_ADVICE, advice};
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The name of the file in the member directory.
pub const FILE: &str = "identity.json";
const FORMAT: u32 = 1;
/// The same fields in a canary's data dir. Releases without canaries reject this number.
const CANARY_FORMAT: u32 = 101;

/// This member's ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Member id.
    pub member_id: u64,
    /// Cluster id.
    pub cluster_id: u64,
    /// Random id of this data dir.
    pub data_dir_id: u64,
}

/// A member at the cluster's bootstrap, or at the time when this member joined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitialMember {
    /// Member id.
    pub id: u64,
    /// Its `--name`.
    pub name: String,
    /// Sorted peer URLs.
    pub peer_urls: Vec<String>,
}

/// The content of the identity file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredIdentity {
    /// Version of this format.
    pub format: u32,
    /// Member id.
    pub member_id: u64,
    /// Cluster id.
    pub cluster_id: u64,
    /// Random id of this data dir.
    pub data_dir_id: u64,
    /// Whether the member joins a running cluster; it is never initialized then.
    pub joins: bool,
    /// The initial members of a new cluster or, if this member joined a running one, the members at
    /// that time.
    pub founders: Vec<InitialMember>,
    /// Whether this process has checked with the peers that the member never started before.
    #[serde(skip)]
    pub peers_were_asked: bool,
    /// The server name to verify peer certificates against during this run, instead of the hosts in
    /// their URLs.
    #[serde(skip)]
    pub peers_server_name: Option<String>,
}

/// The identity file: its content, and a checksum of the serialized content.
#[derive(Serialize, Deserialize)]
struct IdentityFile {
    identity: StoredIdentity,
    sha1: String,
}

/// Why the identity can't be read or written.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// An I/O error.
    #[error("{action} {}: {}{}", path.display(), os_error_text(.error), advice(.error))]
    Io {
        /// The failed operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        error: io::Error,
    },
    /// The directory for the file can't be created.
    #[error("cannot access data directory: mkdir {}: {}{}", path.display(), os_error_text(.error), advice(.error))]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The OS error.
        error: io::Error,
    },
    /// The file is corrupt.
    #[error("{} is damaged: {detail}. {REPLACE_ADVICE}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        detail: String,
    },
    /// The directory can't be locked.
    #[error(transparent)]
    Locked(#[from] StorageError),
    /// A later version wrote it.
    #[error("{} has format {found}, this rusd knows {FORMAT}. Start it with the version of rusd \
         that wrote it", path.display())]
    UnknownFormat {
        /// The file.
        path: PathBuf,
        /// The format that the file names.
        found: u32,
    },
}

/// Returns a member's id by etcd's rule: the first 8 bytes of SHA-1 over the sorted URLs, the
/// token, and for a member added at run time the time in seconds.
pub fn member_id(peer_urls: &[String], token: &str, added_unix_secs: Option<u64>) -> u64 {
    let mut sorted = peer_urls.to_vec();
    sorted.sort();
    let mut hash = Sha1::new();
    sorted.iter().for_each(|url| hash.update(url));
    hash.update(token);
    if let Some(secs) = added_unix_secs {
        hash.update(secs.to_string());
    }
    first_eight(hash)
}

/// Returns a cluster's id: the same hash over the sorted member ids, 8 bytes each, big-endian.
pub fn cluster_id(members: &[u64]) -> u64 {
    let mut sorted = members.to_vec();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    sorted.iter().for_each(|id| hash.update(id.to_be_bytes()));
    first_eight(hash)
}

fn first_eight(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    u64::from_be_bytes(digest[..8].try_into().expect("SHA-1 has 20 bytes"))
}

impl StoredIdentity {
    /// The identity of a member of the new cluster `cluster`; `None` if `name` isn't in it.
    pub fn of_new_cluster(
        name: &str,
        cluster: &[(String, Vec<String>)],
        token: &str,
    ) -> Option<Self> {
        let member = |(name, urls): &(String, Vec<String>)| InitialMember {
            id: member_id(urls, token, None),
            name: name.clone(),
            peer_urls: urls.clone(),
        };
        let mut founders: Vec<InitialMember> = cluster.iter().map(member).collect();
        founders.sort_by_key(|member| member.id);
        let member_id = founders.iter().find(|member| member.name == name)?.id;
        let cluster_id = cluster_id(&founders.iter().map(|member| member.id).collect::<Vec<_>>());
        Some(Self { joins: false, ..Self::of_running_cluster(member_id, cluster_id, founders) })
    }

    /// The identity of a member that was added to a running cluster under this id; `known` are the
    /// current members.
    pub fn of_running_cluster(member_id: u64, cluster_id: u64, known: Vec<InitialMember>) -> Self {
        Self {
            format: FORMAT,
            member_id,
            cluster_id,
            data_dir_id: random_id(),
            joins: true,
            founders: known,
            peers_were_asked: false,
            peers_server_name: None,
        }
    }

    /// Returns the initial members' names and peer URLs, sorted.
    pub fn initial_cluster(&self) -> Vec<(String, Vec<String>)> {
        let mut cluster: Vec<_> =
            self.founders.iter().map(|it| (it.name.clone(), it.peer_urls.clone())).collect();
        cluster.sort();
        cluster
    }

    /// Whether this member is a learner of an etcd cluster.
    pub fn is_canary(&self) -> bool {
        self.format == CANARY_FORMAT
    }

    /// Returns the ids.
    pub fn identity(&self) -> Identity {
        Identity {
            member_id: self.member_id,
            cluster_id: self.cluster_id,
            data_dir_id: self.data_dir_id,
        }
    }
}

/// Returns an id that is never 0, because 0 means unknown on the wire.
fn random_id() -> u64 {
    rand::rng().next_u64().max(1)
}

/// Whether a directory has an identity file, and so holds a complete member.
pub fn exists(member_dir: &Path) -> bool {
    member_dir.join(FILE).exists()
}

/// Whether a member directory holds etcd's database, and not just the note of [`drop_in`].
pub fn holds_etcd(member_dir: &Path) -> bool {
    /// bbolt's two meta pages. A note is far smaller.
    const MIN_DATABASE_BYTES: u64 = 8 << 10;
    fs::metadata(member_dir.join("snap/db"))
        .is_ok_and(|file| file.len() >= MIN_DATABASE_BYTES || !exists(member_dir))
}

/// Reads the file; `None` if there is none.
pub fn load(member_dir: &Path) -> Result<Option<StoredIdentity>, IdentityError> {
    let path = member_dir.join(FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return none_or_lost(member_dir, path);
        }
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            return Err(IdentityError::Damaged { path, detail: error.to_string() });
        }
        Err(error) => return Err(IdentityError::Io { action: "read", path, error }),
    };
    let damaged = |detail: String| IdentityError::Damaged { path: path.clone(), detail };
    // The format is checked first, because a later one may have other fields.
    let value: serde_json::Value =
        serde_json::from_str(&text).map_err(|error| damaged(error.to_string()))?;
    if let Some(found) = value["identity"]["format"]
        .as_u64()
        .filter(|found| ![FORMAT, CANARY_FORMAT].map(u64::from).contains(found))
    {
        return Err(IdentityError::UnknownFormat {
            path,
            found: u32::try_from(found).unwrap_or(u32::MAX),
        });
    }
    let sealed: IdentityFile =
        serde_json::from_value(value).map_err(|error| damaged(error.to_string()))?;
    let sum = checksum(&sealed.identity);
    if sum != sealed.sha1 {
        return Err(damaged(format!("checksum mismatch: computed {sum}, stored {}", sealed.sha1)));
    }
    Ok(Some(sealed.identity))
}

/// Distinguishes an empty directory from one that has lost the file. The file is written first and
/// never removed, so a store without it is damaged. With a new identity the member would disown its
/// votes and acknowledgements.
fn none_or_lost(member_dir: &Path, path: PathBuf) -> Result<Option<StoredIdentity>, IdentityError> {
    match ["FORMAT", "CURRENT"].iter().find(|name| member_dir.join(name).exists()) {
        Some(name) => Err(IdentityError::Damaged {
            path,
            detail: format!("it is missing, but {name} is there"),
        }),
        None => Ok(None),
    }
}

/// Locks a new data dir and saves its identity. Two servers may be started on it at the same time.
pub fn create(member_dir: &Path, stored: &StoredIdentity) -> Result<(), IdentityError> {
    make_directory(member_dir)?;
    let _alone = lock(member_dir)?;
    save(member_dir, stored)
}

/// Writes the file and its directories durably. The caller must hold the directory lock. Fails if
/// the file exists.
pub fn save(member_dir: &Path, stored: &StoredIdentity) -> Result<(), IdentityError> {
    make_directory(member_dir)?;
    let (path, partial) =
        (member_dir.join(FILE), member_dir.join(format!("{FILE}.{}", std::process::id())));
    block_etcd(&member_dir.join("snap"))?;
    etcd_markers::create(member_dir)?;
    let sealed = IdentityFile { identity: stored.clone(), sha1: checksum(stored) };
    let text = serde_json::to_vec_pretty(&sealed).expect("numbers and strings always encode");
    let written = match exists(member_dir) {
        true => Err(io::ErrorKind::AlreadyExists.into()),
        false => write_synced(&partial, &text).and_then(|()| fs::rename(&partial, &path)),
    };
    if written.is_err() {
        let _ = fs::remove_file(&partial);
    }
    written.map_err(|error| IdentityError::Io { action: "write", path, error })?;
    sync_dir(member_dir)
}

/// Atomically replaces the identity. Allowed only while the member has neither voted nor
/// acknowledged anything.
pub fn replace(member_dir: &Path, stored: &StoredIdentity) -> Result<(), IdentityError> {
    let (path, partial) =
        (member_dir.join(FILE), member_dir.join(format!("{FILE}.{}", std::process::id())));
    let text = serde_json::to_vec_pretty(&IdentityFile {
        identity: stored.clone(),
        sha1: checksum(stored),
    })
    .expect("numbers and strings always encode");
    let written = write_synced(&partial, &text).and_then(|()| fs::rename(&partial, &path));
    written.map_err(|error| IdentityError::Io { action: "write", path, error })?;
    sync_dir(member_dir)
}

/// Keeps an etcd that is started on this data dir by mistake from bootstrapping a second cluster.
/// etcd keeps its database in `member/snap`, and exits if a file has the name of either directory.
pub fn block_etcd(path: &Path) -> Result<(), IdentityError> {
    let text = "This directory belongs to a rusd. This file keeps an etcd from starting here by \
         mistake.\n";
    fs::write(path, text).map_err(|error| IdentityError::Io {
        action: "write",
        path: path.into(),
        error,
    })
}

/// Creates the directory and missing parents with mode 0700, and syncs each one's parent.
fn make_directory(directory: &Path) -> Result<(), IdentityError> {
    let mut missing = Vec::new();
    let mut at = Some(directory);
    while let Some(path) = at.filter(|path| !path.as_os_str().is_empty() && !path.exists()) {
        missing.push(path);
        at = path.parent();
    }
    for path in missing.into_iter().rev() {
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(IdentityError::Directory { path: path.into(), error });
            }
            _ => sync_dir(
                path.parent()
                    .filter(|parent| !parent.as_os_str().is_empty())
                    .unwrap_or(Path::new(".")),
            )?,
        }
    }
    Ok(())
}

fn sync_dir(directory: &Path) -> Result<(), IdentityError> {
    sync_directory(directory).map_err(|error| IdentityError::Io {
        action: "sync the directory",
        path: directory.into(),
        error,
    })
}

fn checksum(stored: &StoredIdentity) -> String {
    let text = serde_json::to_vec(stored).expect("numbers and strings always encode");
    Sha1::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn ids_are_those_of_etcd() {
        for (url, token, member, cluster) in [
            ("http://localhost:2380", "etcd-cluster", 0x8e9e_05c5_2164_694d, 0xcdf8_1819_4e3a_8c32),
            ("https://localhost:20001", "new", 0x00a8_f345_8387_986d, 0x34c2_1a2d_427d_b393),
        ] {
            let id = member_id(&[url.to_owned()], token, None);
            assert_eq!((id, cluster_id(&[id])), (member, cluster), "{url}");
        }
        let urls = |list: [&str; 2]| list.map(str::to_owned);
        assert_eq!(
            member_id(&urls(["http://a:1", "http://b:1"]), "", None),
            member_id(&urls(["http://b:1", "http://a:1"]), "", None)
        );
        assert_ne!(
            member_id(&urls(["http://a:1", "http://b:1"]), "", Some(1)),
            member_id(&urls(["http://a:1", "http://b:1"]), "", None)
        );
        assert_eq!(cluster_id(&[1, 2]), cluster_id(&[2, 1]));
    }

    fn sample() -> StoredIdentity {
        let cluster = [
            ("a".to_owned(), vec!["http://a:1".to_owned()]),
            ("b".to_owned(), vec!["http://b:1".to_owned()]),
        ];
        StoredIdentity::of_new_cluster("b", &cluster, "t").expect("b is in it")
    }

    #[test]
    fn what_was_saved_comes_back_and_is_never_replaced() {
        let directory = tempfile::tempdir().expect("a directory");
        let member = directory.path().join("x.etcd/member");
        assert_eq!(load(&member).expect("nothing there"), None);
        let first = sample();
        save(&member, &first).expect("it saves");
        assert_eq!(load(&member).expect("it loads"), Some(first.clone()));
        assert!(save(&member, &sample()).is_err());
        assert_eq!(load(&member).expect("it loads"), Some(first));
        let other = StoredIdentity { joins: true, ..sample() };
        replace(&member, &other).expect("it replaces");
        assert_eq!(load(&member).expect("it loads"), Some(other));
        let mode =
            |path: &Path| fs::metadata(path).expect("it is there").permissions().mode() & 0o777;
        assert_eq!((mode(&member), mode(&member.join(FILE))), (0o700, 0o600));
        assert_eq!(fs::read_dir(&member).expect("it lists").count(), 3, "no partial file stays");
    }

    #[test]
    fn damage_is_rejected_with_a_message() {
        let directory = tempfile::tempdir().expect("a directory");
        save(directory.path(), &sample()).expect("it saves");
        let path = directory.path().join(FILE);
        let good = fs::read(&path).expect("it reads");
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(&path, &bad).expect("it writes");
            if let Ok(Some(stored)) = load(directory.path()) {
                assert_eq!(stored, load_from(&good), "a flip at {at} changed the identity unseen");
            }
        }
        for end in [0, 1, good.len() / 2, good.len() - 1] {
            fs::write(&path, &good[..end]).expect("it writes");
            let error = load(directory.path()).expect_err("it is torn").to_string();
            assert!(error.contains("is damaged"), "{error}");
        }
        let later =
            String::from_utf8(good).expect("JSON").replace("\"format\": 1", "\"format\": 9");
        fs::write(&path, later).expect("it writes");
        assert!(
            load(directory.path())
                .expect_err("unknown")
                .to_string()
                .contains("has format 9, this rusd knows 1")
        );
    }

    fn load_from(text: &[u8]) -> StoredIdentity {
        serde_json::from_slice::<IdentityFile>(text).expect("JSON").identity
    }
}
