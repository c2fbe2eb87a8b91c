//! Recursion limit for nested txns. etcd allows nesting up to `--max-txn-ops`, 128 levels by
//! default. prost stops at 100 nested messages (50 txns) and counts the enclosing ones too, so a
//! txn could be accepted as a request yet be undecodable in the log. [`Nested`] resets prost's
//! count at each level instead.

use bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType};
use prost::{DecodeError, Message};
use std::cell::Cell;

/// Maximum txn nesting in a request, excluding the outermost: what etcd's default flags allow. The
/// proposer checks it.
pub const NESTED_MAX: usize = 128;

/// Maximum depth decoded in any context, which bounds stack use. It exceeds [`NESTED_MAX`], so
/// every proposal can be decoded.
const MAX_DECODE_DEPTH: usize = NESTED_MAX + 32;

thread_local! {
    /// Current decoding depth on this thread.
    static LEVELS: Cell<usize> = const { Cell::new(0) };
}

/// A wrapper that resets prost's recursion count. It is transparent on the wire.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Nested<T>(pub T);

impl<T: Message + Default> Message for Nested<T> {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.0.encode_raw(buf);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        let level = Level::enter();
        // Past the bound the count is no longer reset, so prost soon fails.
        let ctx = if level.0 <= MAX_DECODE_DEPTH { DecodeContext::default() } else { ctx };
        self.0.merge_field(tag, wire_type, buf, ctx)
    }

    fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

/// Guard for one level of decoding.
struct Level(usize);

impl Level {
    fn enter() -> Self {
        let level = LEVELS.get() + 1;
        LEVELS.set(level);
        Self(level)
    }
}

impl Drop for Level {
    fn drop(&mut self) {
        LEVELS.set(self.0 - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Operation, Proposal, Put, Txn, operation, proposal};

    fn deep(levels: usize) -> Txn {
        let operation = |operation| vec![Operation { operation: Some(operation) }];
        let put = Put { key: "k".into(), value: "v".into(), ..Put::default() };
        let innermost =
            Txn { success: operation(operation::Operation::Put(put)), ..Txn::default() };
        (0..levels).fold(innermost, |txn, _| Txn {
            failure: operation(operation::Operation::Txn(Nested(txn))),
            ..Txn::default()
        })
    }

    fn read(levels: usize) -> Result<bool, DecodeError> {
        let proposal =
            Proposal { command: Some(proposal::Command::Txn(deep(levels))), ..Proposal::default() };
        Proposal::decode(&proposal.encode_to_vec()[..]).map(|read| read == proposal)
    }

    #[test]
    fn what_may_be_proposed_can_be_read() {
        for levels in [0, 1, 47, 48, 49, 50, 51, 95, 120, NESTED_MAX, MAX_DECODE_DEPTH] {
            assert_eq!(read(levels), Ok(true), "{levels} levels");
        }
    }

    #[test]
    fn excessive_depth_is_rejected_and_the_counter_resets() {
        let error = read(2 * MAX_DECODE_DEPTH).expect_err("there is a bound");
        assert!(error.to_string().contains("recursion limit reached"), "{error}");
        assert_eq!(
            (LEVELS.get(), read(MAX_DECODE_DEPTH)),
            (0, Ok(true)),
            "the depth counter is reset"
        );
    }
}
