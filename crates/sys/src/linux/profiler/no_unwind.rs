//! Replaces `unwind.rs` on architectures that `framehop` does not support: profiles there show CPU
//! time by thread only.

/// No registers are recorded.
#[derive(Clone, Copy)]
pub struct Registers;

impl Registers {
    /// Ignores the signal context.
    pub fn of(_: &libc::ucontext_t) -> Self {
        Self
    }

    /// An unmapped address, so that nothing is copied.
    pub fn stack_start(&self) -> u64 {
        0
    }
}

/// Yields empty call stacks.
pub struct StackUnwinder;

impl StackUnwinder {
    /// Loads nothing.
    pub fn for_this_process() -> Self {
        Self
    }

    /// Returns no frames.
    pub fn unwind(&mut self, _: Registers, _: &[u8]) -> Vec<u64> {
        Vec::new()
    }
}
