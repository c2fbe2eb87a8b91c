//! Deferred responses, read from disk on demand: every member applies an entry, but only one
//! responds to the client.

use super::Response;
use crate::error::StorageError;
use std::fmt;
use std::sync::Arc;

/// A closure that produces a response. The data it needs is pinned while it lives.
#[derive(Clone)]
pub struct Later(Arc<dyn Fn() -> Result<Response, StorageError> + Send + Sync>);

impl Later {
    /// Calls `read` when the response is needed, off the apply thread.
    pub fn new(read: impl Fn() -> Result<Response, StorageError> + Send + Sync + 'static) -> Self {
        Self(Arc::new(read))
    }
}

impl fmt::Debug for Later {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Later")
    }
}

impl PartialEq for Later {
    /// Deferred responses are compared by identity.
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Response {
    /// Whether no part is deferred.
    pub fn is_read(&self) -> bool {
        match self {
            Self::Later(_) => false,
            Self::Txn { responses, .. } => responses.iter().all(Self::is_read),
            _ => true,
        }
    }

    /// Resolves all deferred parts. May be slow.
    ///
    /// # Errors
    /// A disk read fails, or a snapshot has replaced the state.
    pub fn read(self) -> Result<Self, StorageError> {
        match self {
            Self::Later(later) => (later.0)(),
            Self::Txn { revision, succeeded, responses } => {
                let responses = responses.into_iter().map(Self::read).collect::<Result<_, _>>()?;
                Ok(Self::Txn { revision, succeeded, responses })
            }
            other => Ok(other),
        }
    }
}
