//! Revision exhaustion, reachable only through a restore that bumps the revision. Writes are then
//! rejected, and nothing is lost.

use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::state::{Image, Lease};
use rusd_storage::command::*;
use rusd_storage::raft::{Import, ImportEnd, Options};
use rusd_storage::{
    KeyValue, LogPosition, REVISION_MAX, Record, Rejection, Revision, StorageError,
};
use rusd_testkit::store::moving::{chunks, directories, install, outgoing, visible};
use rusd_testkit::store::{Member, ResultCollector, bytes, put};
use std::path::Path;
use std::sync::Arc;

fn record(main: i64, sub: i64, key: &str) -> Record {
    let kv = KeyValue {
        key: bytes(key),
        create_revision: main,
        mod_revision: main,
        version: 1,
        ..KeyValue::default()
    };
    Record { revision: Revision::new(main, sub), tombstone: false, kv }
}

/// A store with one key, whose revision was bumped to `newest`.
fn bumped_store(directory: &Path, newest: i64) -> Result<(), StorageError> {
    let mut import = Import::begin(directory, Options::default())?;
    import.record(&record(2, 0, "old"))?;
    import.record(&Record { revision: Revision::new(newest, 0), ..Record::default() })?;
    let leases = [7, 8].map(|id| Lease { id, ttl_secs: 60, remaining_ttl_secs: 0, granted: 0 });
    let image = Image { compact_revision: newest, leases: leases.into(), ..Image::default() };
    let at = LogPosition { term: 1, index: 1 << 32 };
    let end = ImportEnd { image, applied: at, floor: at, vote: (1, 1), committed: at };
    let opened = import.finish(
        end,
        std::iter::empty::<Result<_, StorageError>>(),
        Arc::new(ResultCollector::default()),
    )?;
    opened.engine.close()
}

fn names(member: &Member) -> Vec<String> {
    member.all().iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

async fn refuses_writes(member: &mut Member) {
    let delete = DeleteRange { key: bytes("old"), ..DeleteRange::default() };
    let operation =
        Operation { operation: Some(operation::Operation::Put(put("in a txn", "", 0))) };
    let txn = Txn { success: vec![operation], ..Txn::default() };
    let with_keys = LeaseRevoke { id: 7 };
    for command in [
        Kind::Put(put("late", "", 0)),
        Kind::DeleteRange(delete),
        Kind::Txn(txn),
        Kind::LeaseRevoke(with_keys),
    ] {
        assert_eq!(
            member.apply(command.clone()).await,
            Err(Rejection::NoRevisionLeft),
            "{command:?}"
        );
    }
    assert_eq!(
        (member.revision(), names(member)),
        (REVISION_MAX, vec!["last".into(), "leased".into(), "old".into()])
    );
}

#[tokio::test]
async fn the_last_revision_is_written_and_nothing_after_it() {
    let (directory, other) = directories();
    bumped_store(directory.path(), REVISION_MAX - 2).expect("two are left");
    let mut member = Member::open(directory.path());
    member.apply(Kind::Put(put("leased", "1", 7))).await.expect("one but last");
    let last = member.put("last", "2").await.expect("the last");
    assert_eq!(last, Response::Put { revision: REVISION_MAX, prev_kv: None });
    refuses_writes(&mut member).await;

    // Commands that need no revision still work.
    member.apply(Kind::LeaseGrant(LeaseGrant { id: 9, ttl_secs: 60 })).await.expect("a lease");
    member.apply(Kind::LeaseRevoke(LeaseRevoke { id: 8 })).await.expect("it has no keys");
    let store = member.opened.state.store();
    let (records, next) =
        store.remaining_history(REVISION_MAX - 1, i64::MAX, usize::MAX).expect("nothing is erased");
    assert_eq!((records.len(), next), (2, i64::MAX));
    let hash = store.hash_kv(REVISION_MAX).expect("a hash");
    drop(store);
    member.compact(REVISION_MAX).await;
    member.run_gc();
    member.self_check().expect("it is whole");

    let (meta, mut outgoing) = outgoing(&mut member).await;
    let mut receiver = Member::open(other.path());
    install(&mut receiver, &meta, chunks(&mut outgoing)).await;
    assert_eq!(visible(&receiver), visible(&member));
    drop(outgoing);
    let mut member = member.restart(directory.path()).await;
    assert_eq!(
        member.opened.state.store().hash_kv(0).expect("a hash").0,
        hash.0,
        "nothing has changed since"
    );
    refuses_writes(&mut member).await;
}

/// Early builds could restore such a store. They lost what was written to it.
#[tokio::test]
async fn a_store_beyond_the_last_revision_is_refused() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let error = bumped_store(directory.path(), i64::MAX).expect_err("beyond the last");
    assert!(
        error.to_string().contains("it exceeds the maximum revision 9223372036854775806"),
        "{error}"
    );
}

#[tokio::test]
async fn records_that_repeat_a_revision_are_refused() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut import = Import::begin(directory.path(), Options::default()).expect("a store");
    for (main, sub, fits) in
        [(2, 1, true), (2, 1, false), (2, 0, false), (2, 2, true), (1, 9, false), (3, 0, true)]
    {
        assert_eq!(import.record(&record(main, sub, "k")).is_ok(), fits, "{main}.{sub}");
    }
}
