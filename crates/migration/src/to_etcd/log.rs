//! Writes and verifies etcd's WAL: a snapshot at the commit index, the entries after it, the vote.

use super::Source;
use super::directory::create;
use super::error::{Obstacle, ToEtcdError, failed};
use super::numbering::has_published;
use super::requests::{self, Inexpressible};
use prost::Message;
use rusd_etcdfiles::wal::write::{FIRST_SEGMENT, SEGMENT_BYTES, Writer, snap_file};
use rusd_etcdfiles::wal::{ConfState, Entry, Log, Snapshot};
use rusd_storage::command::state::Image;
use rusd_storage::engine::write_synced;
use rusd_storage::raft::Preview;
use serde_json::{Value, json};
use std::io::BufWriter;
use std::path::Path;

/// The entries that are not known to be committed.
pub struct Tail {
    /// The term and etcd's index of the log's last entry.
    pub last: (u64, u64),
    /// The first one that can't be translated.
    pub obstacle: Option<Obstacle>,
}

/// Applies the tail in memory, and visits its entries in etcd's form.
pub fn translate(
    source: &Source,
    mut visit: impl FnMut(&Entry) -> Result<(), ToEtcdError>,
) -> Result<Tail, ToEtcdError> {
    let Source { store, numbering, .. } = source;
    if source.is_tail_obsolete {
        let term = source.state.applied.unwrap_or_default().term;
        return Ok(Tail { last: (term, source.hard_state.commit), obstacle: None });
    }
    let mut obstacle = None;
    let mut auth = store.state.auth();
    store.preview_tail(|position, preview| {
        let index = numbering.index(position);
        let data = match preview {
            _ if numbering.is_original() && has_published(&store.state.members()) => {
                Err(Inexpressible("first start of rusd"))
            }
            Preview::Nothing => Ok(Vec::new()),
            Preview::Membership => Err(requests::MEMBERSHIP_CHANGE),
            Preview::Accepted(accepted) => requests::encode(accepted.0, &accepted.1, &auth),
        };
        auth = store.state.auth();
        let data = data.unwrap_or_else(|Inexpressible(what)| {
            obstacle.get_or_insert(Obstacle::Uncommitted { index, what });
            Vec::new()
        });
        visit(&Entry { term: position.term, index, data: data.into(), ..Entry::default() })
    })?;
    Ok(Tail { last: source.last, obstacle })
}

/// Writes the WAL into the directory `wal` and its snapshot into `snap`, and reads both back.
pub fn write(source: &Source, snap: &Path, wal: &Path) -> Result<Tail, ToEtcdError> {
    let image = &source.state.image;
    let ids = |learners| {
        let members = image.members.iter().filter(|member| member.role().has_vote() != learners);
        members.map(|member| member.id).collect()
    };
    let snapshot = Snapshot {
        index: source.hard_state.commit,
        term: source.state.applied.unwrap_or_default().term,
        members: Some(ConfState { voters: ids(false), learners: ids(true) }),
    };
    let (name, bytes) = snap_file(snapshot.clone(), v2_store(image).into());
    let path = snap.join(name);
    write_synced(&path, &bytes).map_err(failed("write", &path))?;
    if std::fs::read(&path).map_err(failed("read", &path))? != bytes {
        return Err(ToEtcdError::Mismatch(path));
    }

    let path = wal.join(FIRST_SEGMENT);
    let failed = failed("write", &path);
    let file = create(&path)?;
    // etcd allocates the blocks, which makes its syncs faster.
    file.set_len(SEGMENT_BYTES).map_err(&failed)?;
    let mut writer =
        Writer::new(BufWriter::new(&file), source.owner, &snapshot).map_err(&failed)?;
    let add = |crc, entry: &Entry| crc32c::crc32c_append(crc, &entry.encode_to_vec());
    let mut written = 0;
    let tail = translate(source, |entry| {
        written = add(written, entry);
        writer.entry(entry).map_err(&failed)
    })?;
    writer.finish(source.hard_state).and_then(|()| file.sync_all()).map_err(&failed)?;

    let log = Log::open(wal)?;
    let read = log.entries(0).try_fold(0, |crc, entry| entry.map(|entry| add(crc, &entry)))?;
    let expected = (source.owner, source.hard_state, &snapshot, written);
    if (log.owner(), log.state(), log.snapshot(), read) != expected {
        return Err(ToEtcdError::Mismatch(path.clone()));
    }
    Ok(tail)
}

/// Encodes the tree of the v2 API, from which etcd 3.5 reads the members and the cluster version.
fn v2_store(image: &Image) -> String {
    let mut root = json!({"Path": "/", "Children": {"1": {"Path": "/1", "Children": {}}}});
    let mut set = |path: String, value: String| {
        let mut node: &mut Value = &mut root;
        let mut end = 0;
        for name in path.split('/').skip(1) {
            end += 1 + name.len();
            node = &mut node["Children"][name];
            node["Path"] = path[..end].into();
        }
        node["Value"] = value.into();
    };
    set("/0/version".into(), image.cluster_version.clone());
    for member in &image.members {
        let raft = json!({"peerURLs": member.peer_urls, "isLearner": !member.role().has_vote()});
        set(format!("/0/members/{:x}/raftAttributes", member.id), raft.to_string());
        if !member.name.is_empty() {
            let attributes = json!({"name": member.name, "clientURLs": member.client_urls});
            set(format!("/0/members/{:x}/attributes", member.id), attributes.to_string());
        }
    }
    for id in &image.removed_members {
        set(format!("/0/removed_members/{id:x}"), String::new());
    }
    json!({"Root": root, "CurrentVersion": 2}).to_string()
}
