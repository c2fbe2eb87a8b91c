//! Model-based test with thousands of keys, enough for a three-level index. Keys are written in
//! scattered order, mostly deleted, and compacted; the store is reopened and transferred. After
//! each step it must match a map and pass its self-check. `SEED` repeats a run.

use bytes::Bytes;
use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::{Operation, Txn, operation};
use rusd_testkit::store::moving::{chunks, install, outgoing};
use rusd_testkit::store::{Member, put};
use std::collections::BTreeMap;

const KEYS: u64 = 12_000;

/// Some keys are plain numbers, and others share long prefixes.
fn key(number: u64) -> String {
    if number.is_multiple_of(3) {
        format!("{number:05}")
    } else {
        format!("/registry/pods/namespace-{}/pod-{number:05}", number % 7)
    }
}

/// The expected value of each key.
type Model = BTreeMap<Bytes, Bytes>;

async fn write(
    member: &mut Member,
    model: &mut Model,
    numbers: impl Iterator<Item = u64>,
    in_one: usize,
) {
    let numbers: Vec<u64> = numbers.collect();
    for numbers in numbers.chunks(in_one) {
        let mut success = Vec::new();
        for number in numbers {
            let value =
                format!("{number} at {}", member.revision()).repeat(1 + *number as usize % 5);
            let put = put(&key(*number), &value, 0);
            model.insert(put.key.clone(), put.value.clone());
            success.push(Operation { operation: Some(operation::Operation::Put(put)) });
        }
        member.apply(Kind::Txn(Txn { success, ..Txn::default() })).await.expect("a txn");
    }
}

async fn delete(member: &mut Member, model: &mut Model, from: &str, to: &str) {
    member.delete(from, to).await;
    model.retain(|key, _| !(&key[..] >= from.as_bytes() && &key[..] < to.as_bytes()));
}

fn check(member: &Member, model: &Model, when: &str) {
    let all = member.all();
    assert_eq!(all.len(), model.len(), "{when}");
    assert!(all.iter().map(|kv| (&kv.key, &kv.value)).eq(model), "{when}");
    assert_eq!(member.opened.state.store().key_count(), model.len(), "{when}");
    member.self_check().unwrap_or_else(|error| panic!("{when}: {error}"));
}

#[tokio::test]
async fn thousands_of_keys_match_a_map() {
    let seed = rusd_testkit::seed();
    let mut state = seed;
    let mut random = move |below: u64| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % below
    };
    let mut directory = tempfile::tempdir().expect("a directory");
    let mut member = Member::open_with(directory.path(), 200_000);
    let mut model = Model::new();
    for round in 0..3 {
        let from = random(KEYS);
        write(
            &mut member,
            &mut model,
            (0..KEYS).map(|number| (from + number) * 7919 % KEYS),
            1 + random(60) as usize,
        )
        .await;
        check(&member, &model, &format!("round {round}: written"));
        // All keys are deleted in key order, except one in every `left`.
        let (keys, left): (Vec<Bytes>, usize) =
            (model.keys().cloned().collect(), 20 + random(60) as usize);
        for keys in keys.chunks(left) {
            let name = |key: &Bytes| String::from_utf8_lossy(key).into_owned();
            delete(&mut member, &mut model, &name(&keys[0]), &name(&keys[keys.len() - 1])).await;
        }
        check(&member, &model, &format!("round {round}: mostly deleted"));
        member.compact(member.revision() - random(20) as i64).await;
        member.run_gc();
        check(&member, &model, &format!("round {round}: compacted"));
        write(&mut member, &mut model, (0..2000).map(|_| random(KEYS)), 1).await;
        check(&member, &model, &format!("round {round}: written again"));
        member = member.restart_with(directory.path(), 200_000).await;
        check(&member, &model, &format!("round {round}: opened again"));
        let other = tempfile::tempdir().expect("a directory");
        let mut receiver = Member::open_with(other.path(), 200_000);
        let (meta, mut outgoing) = outgoing(&mut member).await;
        install(&mut receiver, &meta, chunks(&mut outgoing)).await;
        (member, directory) = (receiver, other);
        check(&member, &model, &format!("round {round}: moved"));
    }
}
