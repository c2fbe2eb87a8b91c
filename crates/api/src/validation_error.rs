//! Request validation errors, which depend on the request alone and are checked first.

/// A malformed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValidationError {
    /// A key is missing.
    EmptyKey,
    /// An operation of a txn is empty. etcd calls that "key not found".
    EmptyOperation,
    /// `ignore_value` is set, and there is a value.
    ValueProvided,
    /// `ignore_lease` is set, and there is a lease.
    LeaseProvided,
    /// There are more operations than `--max-txn-ops` allows.
    TooManyOps,
    /// One branch of a txn writes a key twice.
    DuplicateKey,
    /// The sort order or the sort target is unknown.
    InvalidSortOption,
}

impl From<ValidationError> for tonic::Status {
    fn from(refusal: ValidationError) -> Self {
        Self::invalid_argument(match refusal {
            ValidationError::EmptyKey => "etcdserver: key is not provided",
            ValidationError::EmptyOperation => "etcdserver: key not found",
            ValidationError::ValueProvided => "etcdserver: value is provided",
            ValidationError::LeaseProvided => "etcdserver: lease is provided",
            ValidationError::TooManyOps => "etcdserver: too many operations in txn request",
            ValidationError::DuplicateKey => "etcdserver: duplicate key given in txn request",
            ValidationError::InvalidSortOption => "etcdserver: invalid sort option",
        })
    }
}
