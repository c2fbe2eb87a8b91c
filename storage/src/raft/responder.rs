//! openraft's responder, used only to report lost proposals.
//!
//! Success needs no channel or wake-up here: every member gets each applied entry's result through
//! [`super::ResultSink`].

use super::types::TypeConfig;
use openraft::OptionalSend;
use openraft::errors::ClientWriteError;
use openraft::raft::{ClientWriteResult, responder};
use std::any::Any;
use std::marker::PhantomData;
use std::sync::Arc;

/// Why a proposal will not be applied, or why its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalLoss {
    /// The entry was certainly not appended.
    NotLeader,
    /// The entry was appended, then the leader was deposed: the outcome is unknown.
    Discarded,
    /// Raft has stopped: the outcome is unknown.
    Stopped,
}

/// Receives the proposals that are lost.
pub trait ProposalLossSink: Send + Sync + 'static {
    /// The proposal known as `token` is lost. This is called on openraft's core task, so
    /// it must be quick.
    fn lost(&self, token: u64, loss: ProposalLoss);
}

/// openraft's responder. If openraft stops and drops it unused, it reports a loss too.
pub struct Responder<T> {
    losses: Option<Arc<dyn ProposalLossSink>>,
    token: u64,
    of: PhantomData<fn(T)>,
}

impl<T> Responder<T> {
    /// A responder that notifies `losses` if the proposal `token` is lost.
    pub fn new(losses: Arc<dyn ProposalLossSink>, token: u64) -> Self {
        Self { losses: Some(losses), token, of: PhantomData }
    }
}

impl<T: OptionalSend + 'static> responder::Responder<TypeConfig, T> for Responder<T> {
    fn on_complete(mut self, result: T) {
        let Some(losses) = self.losses.take() else { return };
        // openraft's trait allows any type of result, but it uses this one alone.
        match (&result as &dyn Any).downcast_ref::<ClientWriteResult<TypeConfig>>() {
            Some(Ok(_)) => {}
            Some(Err(ClientWriteError::ForwardToLeader(_))) => {
                losses.lost(self.token, ProposalLoss::NotLeader)
            }
            Some(Err(_)) | None => losses.lost(self.token, ProposalLoss::Discarded),
        }
    }
}

impl<T> Drop for Responder<T> {
    fn drop(&mut self) {
        if let Some(losses) = self.losses.take() {
            losses.lost(self.token, ProposalLoss::Stopped);
        }
    }
}
