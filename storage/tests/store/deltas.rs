//! A compare-and-swap that is logged as a delta has the outcome of the plain one, whatever a member
//! has cached. `SEED` repeats a run.

use bytes::Bytes;
use openraft::storage::RaftLogStorage;
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_storage::LogPosition;
use rusd_storage::command::operation::Operation as Op;
use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::*;
use rusd_storage::raft::types::{Payload, log_id};
use rusd_testkit::store::{Member, bytes, proposal, put};
use rusd_testkit::values::incompressible;

const KEYS: [&str; 3] = ["a", "b", "c"];
const AMPLE_BYTES: u64 = 1 << 30;

fn guard(key: &str, revision: i64) -> Compare {
    Compare {
        key: bytes(key),
        target: Some(compare::Target::ModRevision(revision)),
        ..Compare::default()
    }
}

fn swap(key: &str, revision: i64, value: &str) -> Txn {
    let success = vec![Operation { operation: Some(Op::Put(put(key, value, 0))) }];
    Txn { compare: vec![guard(key, revision)], success, failure: Vec::new() }
}

fn encode(txn: &Txn, base: &str) -> Option<DeltaTxn> {
    DeltaTxn::of(txn, |_, _| Some(bytes(base)))
}

/// Any txn, even one that changes a key twice. Most compares hold in `member`'s state.
fn random_txn(random: &mut StdRng, member: &Member, depth: usize) -> Txn {
    let mut txn = Txn::default();
    let all = member.all();
    for key in KEYS {
        let revision = all.iter().find(|kv| kv.key == key).map_or(0, |kv| kv.mod_revision);
        txn.compare.extend(match random.random_range(0..24) {
            0 => Some(guard(key, revision - 1)),
            1 => Some(Compare { range_end: bytes("z"), ..guard(key, revision) }),
            2 => Some(Compare { result: random.random_range(1..5), ..guard(key, revision) }),
            3..10 => None,
            _ => Some(guard(key, revision)),
        });
    }
    for branch in [&mut txn.success, &mut txn.failure] {
        for _ in 0..random.random_range(1..4) {
            let key = KEYS[random.random_range(0..KEYS.len())];
            let mut value = incompressible(key, random.random_range(1500..4000));
            value.insert_str(random.random_range(0..1500), &random.random::<u32>().to_string());
            let operation = match random.random_range(0..20) {
                0 => Op::DeleteRange(DeleteRange { key: bytes(key), ..DeleteRange::default() }),
                1 => Op::Range(Range { key: bytes(key), ..Range::default() }),
                2 => Op::Put(Put { ignore_value: true, ..put(key, "", 0) }),
                3 => Op::Put(Put { ignore_lease: true, ..put(key, &value, 0) }),
                4 => Op::Put(put(key, &value, 404)),
                5 if depth < 2 => Op::Txn(Nested(random_txn(random, member, depth + 1))),
                _ => Op::Put(Put { prev_kv: random.random(), ..put(key, &value, 0) }),
            };
            branch.push(Operation { operation: Some(operation) });
        }
    }
    txn
}

/// A command that makes later ones fail, or ends that.
fn random_obstacle(random: &mut StdRng, revision: i64) -> Kind {
    let is_set = random.random_bool(0.3);
    match random.random_range(0..4) {
        0 => Kind::Compact(Compact { revision }),
        1 => {
            let action = if is_set { alarm::Action::Activate } else { alarm::Action::Deactivate };
            Kind::Alarm(Alarm {
                action: action as i32,
                member_id: 1,
                r#type: AlarmType::Nospace as i32,
            })
        }
        2 if is_set => Kind::AuthEnable(AuthEnable {}),
        2 => Kind::AuthDisable(AuthDisable {}),
        _ => {
            let most = random.random_range(2000..5000);
            let limit = Limit { kind: limit::Kind::Size as i32, name: bytes("a"), most };
            Kind::ChangeLimits(ChangeLimits { set: vec![limit], removed: Vec::new() })
        }
    }
}

#[tokio::test]
async fn deltas_have_the_outcome_of_plain_txns_with_any_cache() {
    let seed = rusd_testkit::seed();
    let mut random = StdRng::seed_from_u64(seed);
    let directories = [(); 3].map(|()| tempfile::tempdir().expect("a directory"));
    let mut plain = Member::open_with(directories[0].path(), AMPLE_BYTES);
    let mut cached = Member::open_with(directories[1].path(), AMPLE_BYTES);
    let mut uncached = Member::open_with(directories[2].path(), 0);
    let mut commands = vec![
        Kind::UserAdd(UserAdd { name: "root".into(), no_password: true, ..UserAdd::default() }),
        Kind::UserGrantRole(UserGrantRole { user: "root".into(), role: "root".into() }),
    ];
    let mut swapped = 0;
    for round in 1..=600 {
        // All of a round is encoded first, so some bases are gone when their delta is applied.
        for _ in 0..random.random_range(1..4) {
            commands.push(match random.random_range(0..5) {
                0 => random_obstacle(&mut random, plain.revision()),
                _ => Kind::Txn(random_txn(&mut random, &plain, 0)),
            });
        }
        let store = plain.opened.state.store();
        let encoded = |command: &Kind| match command {
            Kind::Txn(txn) => store.encode_deltas(txn),
            _ => None,
        };
        let deltas: Vec<_> = commands.iter().map(encoded).collect();
        for (command, delta) in commands.drain(..).zip(deltas) {
            assert!(delta.iter().all(|delta| store.verify_deltas(delta)));
            let name = if random.random_bool(0.7) { "root" } else { "nobody" };
            let user = (name, plain.opened.state.auth_revision());
            let expected = plain.apply_as(user, command.clone()).await;
            let has_run = matches!(expected, Ok(Response::Txn { succeeded: true, .. }));
            swapped += usize::from(has_run && delta.is_some());
            let logged = delta.map_or(command, Kind::DeltaTxn);
            for member in [&mut cached, &mut uncached] {
                assert!(member.apply_as(user, logged.clone()).await == expected, "round {round}");
                assert!(member.all() == plain.all(), "round {round}");
            }
        }
        if round % 10 == 0 {
            uncached.run_gc();
        }
        if round % 250 == 0 {
            cached = cached.restart_with(directories[1].path(), AMPLE_BYTES).await;
        }
    }
    println!("{swapped} deltas have run");
    assert!(swapped >= 10);
    let put_bytes = |member: &Member| member.opened.state.store().measures().keys.put_bytes.get();
    assert_eq!(put_bytes(&uncached), put_bytes(&plain));
    assert_eq!(cached.opened.state.oldest_reader(), plain.opened.state.oldest_reader());
}

#[test]
fn scattered_edits_are_small_at_any_size() {
    for size in [1024, 12_000, 32_756, 65_524, 70_000, 1_500_000] {
        let base = incompressible(size, size);
        let mut value = base.clone();
        for at in [0, size / 2, size] {
            value.insert_str(at, "edit");
        }
        let encoded = encode(&swap("a", 2, &value), &base).expect("it shrinks");
        assert!(encoded.encoded_len() < 100 + size / 10, "{} of {size}", encoded.encoded_len());
        assert!(encoded.deltas[0].expand(base.as_bytes()) == Some(bytes(&value)), "{size}");
        assert_eq!(encode(&swap("a", 2, &incompressible("encrypted", size)), &base), None);
    }
    assert_eq!(encode(&swap("a", 2, &"v".repeat(1023)), &"v".repeat(1023)), None);
}

/// The leader's checks of a forwarded proposal let no damaged delta through.
#[tokio::test]
async fn a_damaged_delta_is_rejected_before_the_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = Member::open_with(directory.path(), AMPLE_BYTES);
    let base = incompressible(0, 3000);
    let value = format!("edit{base}");
    member.put("a", &base).await.expect("a put");
    let store = member.opened.state.store();
    let delta = store.encode_deltas(&swap("a", 2, &value)).expect("it shrinks");
    let sound = proposal(1, Kind::DeltaTxn(delta)).into_bytes();
    assert!(is_delta_txn(&sound));
    assert!(!is_delta_txn(proposal(1, Kind::Txn(swap("a", 2, &value))).bytes()));
    let mut rejected = 0;
    for bit in 0..sound.len() * 8 {
        let mut damaged = sound.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        match EncodedProposal::received(Bytes::from(damaged), EntryPayloadKind::Command) {
            Ok((_, Proposal { command: Some(Kind::DeltaTxn(txn)), .. }))
                if store.verify_deltas(&txn) =>
            {
                for delta in &txn.deltas {
                    assert!(delta.expand(base.as_bytes()) == Some(bytes(&value)), "bit {bit}");
                }
            }
            _ => rejected += 1,
        }
    }
    assert!(rejected > sound.len() * 4, "{rejected}");
    let future = encode(&swap("a", 3, &value), &base).expect("it shrinks");
    assert!(!store.verify_deltas(&future), "its base is not known yet");
}

#[tokio::test]
async fn a_wrong_base_stops_apply_before_anything_is_written() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = Member::open(directory.path());
    let stored = incompressible(0, 3000);
    let other = incompressible(1, 3000);
    member.put("a", &stored).await.expect("a put");
    let applied = member.opened.state.applied();
    let delta = encode(&swap("a", 2, &other), &other).expect("it shrinks");
    let command = Some(proposal(member.next, Kind::DeltaTxn(delta)));
    let error = member.apply_payload(Payload { command, membership: None }).await;
    let error = error.expect_err("the checksum differs").to_string();
    assert!(error.contains("base of the delta in log entry 3"), "{error}");
    assert_eq!(member.opened.state.applied(), applied);
    assert_eq!(member.value("a"), Some(stored));
}

#[tokio::test]
async fn deltas_in_the_log_are_inspected_and_tracked_until_their_purge() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = Member::open(directory.path());
    let base = incompressible(0, 3000);
    let value = format!("edit{base}");
    member.put("a", &base).await.expect("a put");
    member.settle().await;
    let delta = encode(&swap("a", 2, &value), &base).expect("it shrinks");
    member.apply(Kind::DeltaTxn(delta)).await.expect("a swap");
    member.opened.engine.save_committed(LogPosition { term: 1, index: 3 });
    member.put("b", "v").await.expect("a put");
    member.opened.engine.close().expect("it closes");
    drop(member);

    let offline = rusd_storage::raft::inspect(directory.path(), None, 0).expect("it opens");
    let store = offline.state.store();
    let read = store.range(&Range { key: bytes("a"), ..Range::default() }).expect("a read");
    assert_eq!(read.kvs[0].value, value);
    assert_eq!(store.measures().keys.delta_plain_bytes.get(), value.len() as u64);
    offline.engine.close().expect("it closes");
    drop((store, offline));

    let mut member = Member::open(directory.path()).replayed().await.expect("the log applies");
    member.settle().await;
    for (index, last) in [(2, Some(3)), (3, None)] {
        let purged = member.opened.log_store.purge(log_id(LogPosition { term: 1, index })).await;
        purged.expect("no disk error");
        assert_eq!(member.opened.state.delta_entries().last(), last);
    }
}
