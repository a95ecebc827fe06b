//! Maps errors to etcd's status codes and messages, which its clients depend on.
//!
//! On `Unavailable`, a client retries a read, but retries a write only if it was never sent. That
//! code is therefore safe for a write whose outcome is unknown.

use paxos::ClientError;
use paxos::types::error::{RaiseError, Rejection, TransferError, Uncertainty};
use tonic::{Code, Status};

use crate::hub::Rejected;
use crate::store::Refusal;

pub(crate) fn no_leader() -> Status {
    Status::unavailable("etcdserver: no leader")
}

pub(crate) fn timed_out() -> Status {
    Status::unavailable("etcdserver: request timed out")
}

pub(crate) fn stopped() -> Status {
    Status::unavailable("etcdserver: server stopped")
}

pub(crate) fn busy() -> Status {
    Status::resource_exhausted("etcdserver: too many requests")
}

/// Returns whether the same request may succeed on this member shortly.
pub(crate) fn is_transient(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted || status.message() == timed_out().message()
}

/// Returns the error for a put that has both `ignore_value` and a value.
pub(crate) fn value_provided() -> Status {
    Status::invalid_argument("etcdserver: value is provided")
}

/// Returns the error for a put that has both `ignore_lease` and a lease.
pub(crate) fn lease_provided() -> Status {
    Status::invalid_argument("etcdserver: lease is provided")
}

pub(crate) fn no_key() -> Status {
    Status::invalid_argument("etcdserver: key is not provided")
}

pub(crate) fn too_many_ops() -> Status {
    Status::invalid_argument("etcdserver: too many operations in txn request")
}

pub(crate) fn duplicate_key() -> Status {
    Status::invalid_argument("etcdserver: duplicate key given in txn request")
}

pub(crate) fn invalid_sort() -> Status {
    Status::invalid_argument("etcdserver: invalid sort option")
}

pub(crate) fn too_large() -> Status {
    Status::invalid_argument("etcdserver: request is too large")
}

/// Returns the error of etcd's gRPC library for a message over the limit.
pub(crate) fn message_too_large(bytes: usize, bytes_max: usize) -> Status {
    let text = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
    Status::resource_exhausted(text)
}

/// Returns the `cancel_reason` for a watch that was not created.
pub(crate) fn watch_rejected(why: Rejected) -> &'static str {
    match why {
        Rejected::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream",
        Rejected::TooMany => "etcdserver: too many watches on one stream",
        Rejected::EmptyRange => "mvcc: watcher range is empty",
        Rejected::NegativeRevision => "etcdserver: mvcc: required revision has been compacted",
    }
}

pub(crate) fn refused(why: Refusal) -> Status {
    let (code, text) = match why {
        Refusal::Trimmed(_) => {
            (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted")
        }
        Refusal::Future => {
            (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision")
        }
        Refusal::NoSuchKey => (Code::InvalidArgument, "etcdserver: key not found"),
        Refusal::NoSuchLease => (Code::NotFound, "etcdserver: requested lease not found"),
        Refusal::LeaseExists => (Code::FailedPrecondition, "etcdserver: lease already exists"),
        Refusal::AnswerTooLarge => return too_large(),
        Refusal::NoSpace => (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
        Refusal::TtlTooLarge => (Code::OutOfRange, "etcdserver: too large lease TTL"),
    };
    Status::new(code, text)
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "errors that the library adds later use its own message"
)]
pub(crate) fn client_error(error: ClientError) -> Status {
    match error {
        ClientError::Rejected(rejection) => match rejection {
            Rejection::NoLeader => no_leader(),
            Rejection::TimedOut => timed_out(),
            Rejection::Superseded => Status::unavailable("etcdserver: leader changed"),
            Rejection::Stopped => stopped(),
            Rejection::Busy => busy(),
            Rejection::StorageFull => refused(Refusal::NoSpace),
            Rejection::TooLarge { .. } => too_large(),
            other => Status::unavailable(format!("etcdserver: {other}")),
        },
        ClientError::Unknown(Uncertainty::Timeout) => timed_out(),
        ClientError::Unknown(Uncertainty::Stopped) => stopped(),
        other => Status::unavailable(format!("etcdserver: {other}")),
    }
}

/// Returns the error for a command that some member may not know.
pub(crate) fn raise_error(error: RaiseError) -> Status {
    match error {
        RaiseError::Client(error) => client_error(error),
        other => Status::failed_precondition(format!("etcdserver: {other}")),
    }
}

pub(crate) fn transfer_error(error: TransferError) -> Status {
    Status::unavailable(format!("etcdserver: {error}"))
}
