//! Reads of the cluster's current state. Without a cluster, nothing exists.

use super::object::Object;
use crate::kv::cluster::{Cluster, DEFAULT_MAX_TXN_OPS, Pages};
use crate::kv::range::KeyRange;
use crate::undo::deletion::is_marked;
use crate::undo::removals::BATCH_VALUES;
use crate::undo::write::read_current;
use rusd_client::pb::{KeyValue, RangeRequest};
use rusd_ctl::exit::Outcome;
use rusd_kube::{Encoding, Key};
use std::collections::{BTreeSet, HashMap, HashSet};

/// Values per page of a scan. Each may have more than 1 MiB.
const PAGE_VALUES: i64 = 200;

/// Current objects, by key.
pub type Objects = HashMap<Vec<u8>, Object>;

/// Reads those of the objects that exist.
pub async fn read(
    cluster: Option<&Cluster>,
    prefix: &str,
    keys: &BTreeSet<Vec<u8>>,
) -> Outcome<Objects> {
    let mut found = Objects::new();
    let Some(cluster) = cluster else { return Ok(found) };
    let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    for batch in keys.chunks(DEFAULT_MAX_TXN_OPS) {
        for kv in read_current(cluster, batch).await?.into_iter().flatten() {
            found.extend(Object::parse(prefix, kv).map(|object| (object.kv.key.clone(), object)));
        }
    }
    Ok(found)
}

/// The object of a directory that was written last.
pub async fn newest(cluster: &Cluster, prefix: &str, directory: &str) -> Outcome<Option<Object>> {
    let keys = KeyRange::prefixed(format!("{prefix}{directory}/").as_bytes());
    let mut pages = Pages::new(cluster, &keys, 0);
    let mut newest = BTreeSet::new();
    while pages.peek().await?.is_some() {
        newest.extend(pages.take().map(|kv| (kv.mod_revision, kv.key)));
        // Several are read, because some may be deleted meanwhile.
        if newest.len() > BATCH_VALUES {
            newest.pop_first();
        }
    }
    let found = read(Some(cluster), prefix, &newest.into_iter().map(|it| it.1).collect()).await?;
    Ok(found.into_values().max_by_key(|object| object.kv.mod_revision))
}

pub fn may_be_marked(kv: &KeyValue) -> bool {
    is_marked(&kv.value) || rusd_kube::encoding(&kv.value) == Encoding::Encrypted
}

/// The keys of the objects that have existed since `revision`, and were not marked after it.
pub async fn survivors(
    cluster: &Cluster,
    prefix: &str,
    revision: i64,
) -> Outcome<HashSet<Vec<u8>>> {
    let mut survivors = HashSet::new();
    let has_changed = |_: &Key<'_>, kv: &KeyValue| kv.mod_revision > revision;
    visit_all(cluster, prefix, has_changed, |kv| {
        survivors.extend((kv.create_revision <= revision && !may_be_marked(&kv)).then_some(kv.key));
    })
    .await?;
    Ok(survivors)
}

/// The keys of the marked objects. Pods are not read: they are most of a store, and hold no data.
pub async fn marked(cluster: &Cluster, prefix: &str) -> Outcome<Vec<Vec<u8>>> {
    let mut marked = Vec::new();
    let visit = |kv: KeyValue| marked.extend(is_marked(&kv.value).then_some(kv.key));
    visit_all(cluster, prefix, |key, _| key.directory != "pods", visit).await?;
    Ok(marked)
}

/// Visits all objects. Only those for which `needs_value` holds come with their value.
async fn visit_all(
    cluster: &Cluster,
    prefix: &str,
    needs_value: impl Fn(&Key<'_>, &KeyValue) -> bool,
    mut visit: impl FnMut(KeyValue),
) -> Outcome {
    let keys = KeyRange::prefixed(prefix.as_bytes());
    let mut pages = Pages::new(cluster, &keys, 0);
    let mut wanted = Vec::new();
    while pages.peek().await?.is_some() {
        let Some(kv) = pages.take() else { break };
        let key = Key::parse(prefix, &kv.key).filter(|key| !key.is_transient());
        match key.map(|key| needs_value(&key, &kv)) {
            Some(true) => wanted.push(kv.key),
            Some(false) => visit(kv),
            None => {}
        }
    }
    for batch in wanted.chunks(DEFAULT_MAX_TXN_OPS) {
        let batch: Vec<&[u8]> = batch.iter().map(Vec::as_slice).collect();
        for kv in read_current(cluster, &batch).await?.into_iter().flatten() {
            visit(kv);
        }
    }
    Ok(())
}

/// Passes the keys with a prefix to `visit`.
pub async fn scan(
    cluster: Option<&Cluster>,
    prefix: &str,
    mut visit: impl FnMut(KeyValue),
) -> Outcome {
    let Some(cluster) = cluster else { return Ok(()) };
    let KeyRange { key, end, .. } = KeyRange::prefixed(prefix.as_bytes());
    let mut request =
        RangeRequest { key, range_end: end, limit: PAGE_VALUES, ..RangeRequest::default() };
    loop {
        let page = cluster.client.range(request.clone(), cluster.settings.deadline()).await?;
        let Some(last) = page.kvs.last() else { return Ok(()) };
        request.key = [&last.key[..], &[0]].concat();
        page.kvs.into_iter().for_each(&mut visit);
        if !page.more {
            return Ok(());
        }
    }
}
