//! Reads single fields of an encoded proposal without decoding it.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// Field numbers of `Proposal`.
const PUT: u32 = 10;
const TXN: u32 = 12;
const DELTA_TXN: u32 = 46;
/// Field numbers of the nested messages.
const PUT_KEY: u32 = 1;
const DELTA_TXN_TXN: u32 = 1;
const TXN_COMPARE: u32 = 1;
const COMPARE_KEY: u32 = 2;

/// Whether an encoded proposal holds a `DeltaTxn`. It reads only the outermost field headers.
pub fn is_delta_txn(proposal: &[u8]) -> bool {
    field(proposal, &[DELTA_TXN]).is_some()
}

/// The key of a put, or the key that a txn compares first.
pub(crate) fn first_key(proposal: &[u8]) -> Option<&[u8]> {
    let nested = |message, number| Some(field(message, &[number])?.1);
    let compared = |txn| nested(nested(txn, TXN_COMPARE)?, COMPARE_KEY);
    match field(proposal, &[PUT, TXN, DELTA_TXN])? {
        (PUT, put) => nested(put, PUT_KEY),
        (TXN, txn) => compared(txn),
        (_, delta_txn) => compared(nested(delta_txn, DELTA_TXN_TXN)?),
    }
}

/// The number and the content of the first field that has one of these numbers. The content is
/// empty if the field is malformed, or is neither bytes nor a message.
fn field<'m>(mut message: &'m [u8], numbers: &[u32]) -> Option<(u32, &'m [u8])> {
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        if numbers.contains(&number) {
            let length = decode_varint(&mut message).ok().and_then(|it| usize::try_from(it).ok());
            let length = length.filter(|_| wire_type == WireType::LengthDelimited);
            return Some((number, length.and_then(|it| message.get(..it)).unwrap_or_default()));
        }
        skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::proposal::Command;
    use crate::command::{Compact, Compare, DeltaTxn, Proposal, Put, Txn};
    use prost::Message;

    #[test]
    fn the_first_key_is_found_and_no_damage_panics() {
        let compare =
            |key: &'static str| Compare { key: key.into(), result: 2, ..Compare::default() };
        let txn = Txn { compare: vec![compare("first"), compare("second")], ..Txn::default() };
        for (command, key) in [
            (Command::Put(Put { key: "put".into(), ..Put::default() }), Some("put")),
            (Command::Txn(txn.clone()), Some("first")),
            (Command::DeltaTxn(DeltaTxn { txn: Some(txn), deltas: vec![] }), Some("first")),
            (Command::Txn(Txn::default()), None),
            (Command::Compact(Compact { revision: 3 }), None),
        ] {
            let is_delta = matches!(command, Command::DeltaTxn(_));
            let user = "root".into();
            let proposal =
                Proposal { origin: 7, user, command: Some(command), ..Proposal::default() };
            let bytes = proposal.encode_to_vec();
            assert_eq!(first_key(&bytes), key.map(str::as_bytes), "{proposal:?}");
            assert_eq!(is_delta_txn(&bytes), is_delta, "{proposal:?}");
            for at in 0..bytes.len() {
                assert_eq!(first_key(&bytes[..at]), None, "{at} bytes of {proposal:?}");
                for byte in 0..=u8::MAX {
                    first_key(&[&bytes[..at], &[byte], &bytes[at + 1..]].concat());
                }
            }
        }
    }
}
