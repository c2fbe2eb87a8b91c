//! Fuzzes every decoder with arbitrary bytes. Each must return a message or an error in bounded
//! memory, and every decoded message must round-trip.

use crate::fuzz::line::Line;
use crate::fuzz::peak_memory::measure_peak;
use crate::fuzz::requests;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;
use rusd::pb::{etcdserverpb as etcd, v3electionpb as election, v3lockpb as lock};
use rusd_network::{codec, pb as peer};
use rusd_storage::command::{EncodedProposal, EntryPayloadKind, InvalidProposal, Proposal, state};
use rusd_storage::raft::log_store;

/// How many bytes of memory a message may take for each encoded byte. Two bytes can stand for an
/// empty operation of a transaction.
const FACTOR: usize = 300;

/// A decoder with its name. It decodes the bytes, and panics only if it finds a fault.
type Decoder = (&'static str, fn(Bytes));

fn message<T: Message + Default + PartialEq>(bytes: Bytes) {
    if let Ok(message) = T::decode(bytes) {
        let again = message.encode_to_vec();
        assert_eq!(again.len(), message.encoded_len());
        let read = T::decode(&again[..]).expect("what was read is written so that it can be read");
        // The encodings are compared, because a message that contains a NaN wouldn't be
        // equal to itself.
        assert!(read.encode_to_vec() == again, "it changes each time it is read");
    }
}

/// Decodes a message of a peer, and converts it into openraft's type.
fn converted<T: Message + Default + PartialEq, U>(bytes: Bytes, convert: fn(T) -> U) {
    message::<T>(bytes.clone());
    if let Ok(message) = T::decode(bytes) {
        convert(message);
    }
}

const DECODERS: &[Decoder] = &[
    ("range", message::<etcd::RangeRequest>),
    ("put", message::<etcd::PutRequest>),
    ("delete", message::<etcd::DeleteRangeRequest>),
    ("txn", |bytes| {
        message::<etcd::TxnRequest>(bytes.clone());
        if let Ok(Ok(txn)) = etcd::TxnRequest::decode(bytes).map(|txn| rusd::pb::txn(txn, 10_000)) {
            // An accepted transaction must fit into the log, however high the limit
            // of operations is.
            let command = Some(rusd_storage::command::proposal::Command::Txn(txn));
            let proposal = Proposal { origin: 1, sequence: 1, command, ..Proposal::default() };
            match EncodedProposal::of(&proposal, EntryPayloadKind::Command) {
                Ok(encoded) => assert!(
                    Proposal::decode(encoded.into_bytes()).expect("it can be read") == proposal
                ),
                // No server accepts a request of that size.
                Err(InvalidProposal::TooLarge(_)) => {}
                Err(unfit) => panic!("accepted, and unfit for the log: {unfit}"),
            }
        }
    }),
    ("compact", message::<etcd::CompactionRequest>),
    ("watch", message::<etcd::WatchRequest>),
    ("grant", message::<etcd::LeaseGrantRequest>),
    ("revoke", message::<etcd::LeaseRevokeRequest>),
    ("keep-alive", message::<etcd::LeaseKeepAliveRequest>),
    ("time-to-live", message::<etcd::LeaseTimeToLiveRequest>),
    ("member-add", message::<etcd::MemberAddRequest>),
    ("member-update", message::<etcd::MemberUpdateRequest>),
    ("alarm", message::<etcd::AlarmRequest>),
    ("hash-kv", message::<etcd::HashKvRequest>),
    ("downgrade", message::<etcd::DowngradeRequest>),
    ("user-add", message::<etcd::AuthUserAddRequest>),
    ("permission", message::<etcd::AuthRoleGrantPermissionRequest>),
    ("campaign", message::<election::CampaignRequest>),
    ("resign", message::<election::ResignRequest>),
    ("lock", message::<lock::LockRequest>),
    ("proposal", |bytes| {
        message::<Proposal>(bytes.clone());
        for carries in [EntryPayloadKind::Command, EntryPayloadKind::Members] {
            if let Ok((encoded, read)) = EncodedProposal::received(bytes.clone(), carries) {
                assert!(
                    encoded.bytes() == &bytes
                        && Proposal::decode(bytes.clone()).expect("it can be read") == read
                );
            }
        }
    }),
    ("payload", |bytes| {
        if let Some(payload) = log_store::decode_payload(bytes) {
            let again = log_store::encode_payload(&payload);
            assert_eq!(log_store::decode_payload(again), Some(payload));
        }
    }),
    ("saved-vote", |bytes| {
        assert!(
            log_store::decode_vote(bytes).is_none_or(|vote| log_store::decode_vote(
                log_store::encode_vote(&vote)
            ) == Some(vote))
        )
    }),
    ("image", message::<state::Image>),
    ("delta", message::<state::Delta>),
    ("append", |bytes| converted(bytes, codec::append_from)),
    ("append-answer", |bytes| {
        converted(bytes.clone(), |message| codec::append_response_from(message, None));
        converted(bytes, codec::stream_response_from);
    }),
    ("vote", |bytes| converted(bytes, codec::vote_request_from)),
    ("vote-answer", |bytes| converted(bytes, codec::vote_response_from)),
    ("transfer", |bytes| converted(bytes, codec::transfer_from)),
    ("transfer-answer", |bytes| converted(bytes, codec::transfer_response_from)),
    ("snapshot-part", message::<peer::SnapshotPart>),
    ("snapshot-head", |bytes| converted(bytes, codec::head_from)),
    ("snapshot-position", |bytes| converted(bytes, codec::progress_from)),
    ("forward", message::<peer::ForwardRequest>),
    ("forward-answer", message::<peer::ForwardResponse>),
    ("leases", message::<peer::LeaseForwardRequest>),
    ("leases-answer", message::<peer::LeaseForwardResponse>),
    ("change", message::<peer::ChangeMemberRequest>),
    ("change-answer", message::<peer::ChangeMemberResponse>),
    ("hash", message::<peer::HashQuestion>),
];

/// Fields in protobuf's encoding, whatever they mean. Their numbers are small, so that many are
/// known, and their contents may be messages again.
fn fields() -> BoxedStrategy<Vec<u8>> {
    let varint = |number: u64| {
        let mut bytes = Vec::new();
        prost::encoding::encode_varint(number, &mut bytes);
        bytes
    };
    let number =
        prop_oneof![3 => 0u64..9, 1 => any::<u64>(), 1 => Just(u64::MAX), 1 => Just(1 << 63)];
    let key = |tag: u64, kind: u64| (tag << 3) | kind;
    let leaf = prop_oneof![
        4 => (1u64..14, number).prop_map(move |(tag, number)| [varint(key(tag, 0)), varint(number)].concat()),
        1 => (1u64..14, any::<u64>()).prop_map(move |(tag, number)| [varint(key(tag, 1)), number.to_le_bytes().to_vec()].concat()),
        1 => (1u64..14, any::<u32>()).prop_map(move |(tag, number)| [varint(key(tag, 5)), number.to_le_bytes().to_vec()].concat()),
        2 => (1u64..14, vec(any::<u8>(), 0..12)).prop_map(move |(tag, bytes)| [varint(key(tag, 2)), varint(bytes.len() as u64), bytes].concat()),
        1 => vec(any::<u8>(), 0..6),
    ];
    let deep = leaf.boxed().prop_recursive(5, 60, 6, move |inner| {
        let inside =
            (1u64..14, vec(inner, 0..6), 1usize..3).prop_map(move |(tag, fields, times)| {
                let fields = fields.concat();
                [varint(key(tag, 2)), varint(fields.len() as u64), fields].concat().repeat(times)
            });
        vec(inside, 1..4).prop_map(|messages| messages.concat())
    });
    deep.boxed()
}

pub fn inputs() -> BoxedStrategy<Vec<Line>> {
    let names: Vec<&str> = DECODERS.iter().map(|(name, _)| *name).collect();
    let anything = (prop::sample::select(names), vec(fields(), 0..8))
        .prop_map(|(name, fields)| Line::new(name, fields.concat()));
    let many = (
        prop::sample::select(vec!["txn", "proposal", "append", "image"]),
        vec(0u8..64, 2..5),
        1usize..60_000,
    )
        .prop_map(|(name, bytes, times)| Line::new(name, bytes.repeat(times)));
    vec(prop_oneof![20 => anything, 10 => requests::any_request(), 1 => many].boxed(), 1..40)
        .boxed()
}

pub fn play(lines: &[Line]) {
    for line in lines {
        let (_, decode) = DECODERS
            .iter()
            .find(|(name, _)| *name == line.word)
            .unwrap_or_else(|| panic!("nothing is called {:?}", line.word));
        let bytes = Bytes::from(line.bytes.clone());
        let ((), held) = measure_peak(|| decode(bytes));
        let most = line.bytes.len() * FACTOR + (64 << 10);
        assert!(
            held <= most,
            "{} of {} bytes takes {held} bytes of memory",
            line.word,
            line.bytes.len()
        );
    }
}
