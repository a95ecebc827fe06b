//! Tests of what callers can do with any public error.

use paxos::core::output::{ReconfigureError as ChangeRefusal, TransferError as TransferRefusal};
use paxos::core::{self as protocol, sim};
use paxos::{
    ClientError, ConnectError, Level, MakeSnapshotError, RaiseError, ReconfigureError, Rejection,
    ReplicaId, Slot, TransferError, TrimLogError, Uncertainty,
};

/// Compiles only if `?` can convert each type into a `Box<dyn Error + Send + Sync>`.
macro_rules! assert_errors {
    ($($error:ty,)*) => {
        const _: () = {
            const fn is_error<E: std::error::Error + Send + Sync + 'static>() {}
            $(is_error::<$error>();)*
        };
    };
}

assert_errors![
    ClientError,
    ConnectError,
    MakeSnapshotError,
    RaiseError,
    ReconfigureError,
    Rejection,
    TransferError,
    TrimLogError,
    Uncertainty,
    paxos::CodecError,
    paxos::ServiceError,
    paxos::SettingsError,
    paxos::service::OperationError,
    paxos::quic::DialError,
    paxos::SnapshotError,
    paxos::StartError,
    paxos::StopReason,
    paxos::StreamEnd,
    paxos::operations::admin::AdminError,
    paxos::operations::admin::AnswerError,
    paxos::operations::admin::Fault,
    paxos::operations::admin::RuleTextError,
    paxos::operations::backup::BackupError,
    paxos::operations::backup::RecoveryError,
    paxos::sim::Failure,
    paxos::quic::CryptoError,
    paxos::quic::IdentityError,
    paxos::quic::QuicError,
    paxos::quic::RosterError,
    paxos::quic::UnknownCarrier,
    ChangeRefusal,
    TransferRefusal,
    protocol::bootstrap::BootstrapError,
    protocol::codec::DecodeError,
    protocol::config::ConfigError,
    protocol::membership::ChangeError,
    protocol::membership::LeaseError,
    protocol::membership::MembershipError,
    protocol::output::InstallError,
    protocol::output::ProposeError,
    protocol::output::ReadError,
    protocol::output::RecoverError,
    protocol::output::TrimError,
    protocol::port::StorageError,
    protocol::quorum::QuorumError,
    protocol::session::TableError,
    sim::PlayError,
    sim::UnknownPreset,
    sim::UnknownProfile,
    sim::Violation,
    sim::linear::Failure,
    sim::monitor::Verdict,
    sim::suite::storage::Broken,
];

#[test]
fn command_that_may_have_been_applied_is_not_retryable() {
    for why in [Uncertainty::Timeout, Uncertainty::LeaderChanged, Uncertainty::LinkLost] {
        assert!(!ClientError::Unknown(why).is_retryable(), "{why}");
        assert!(!RaiseError::Client(ClientError::Unknown(why)).is_retryable(), "{why}");
    }
    assert!(!ClientError::ReplyNotKept { slot: Slot::FIRST }.is_retryable());
    assert!(!ReconfigureError::Unknown.is_retryable());
    assert!(!ReconfigureError::Stopped.is_retryable());
    assert!(!TransferError::NoLeader.is_retryable());
}

#[test]
fn rejection_is_retryable_only_if_its_cause_is_temporary() {
    for (rejection, is_retryable) in [
        (Rejection::NoLeader, true),
        (Rejection::Busy, true),
        (Rejection::Superseded, true),
        (Rejection::TimedOut, true),
        (Rejection::Unreachable, true),
        (Rejection::Stopped, false),
        (Rejection::SessionUnknown, false),
        (Rejection::TooLarge { bytes: 2, bytes_max: 1 }, false),
        (Rejection::Level { needed: 2, raised: 1 }, false),
    ] {
        let error = ClientError::Rejected(rejection);
        assert_eq!(error.is_retryable(), is_retryable, "{error}");
    }
}

#[test]
fn operation_is_retryable_only_if_its_cause_is_temporary() {
    let peer = ReplicaId::new(2);
    assert!(TransferError::Refused(TransferRefusal::NotConnected(peer)).is_retryable());
    assert!(!TransferError::Refused(TransferRefusal::NotAVoter(peer)).is_retryable());
    assert!(ReconfigureError::Refused(ChangeRefusal::Behind(peer)).is_retryable());
    assert!(!ReconfigureError::Refused(ChangeRefusal::Halted).is_retryable());
    assert!(ConnectError::Unreachable(Vec::new()).is_retryable());
    assert!(!ConnectError::NoNodes.is_retryable());
    assert!(MakeSnapshotError::Nothing.is_retryable());
    assert!(!TrimLogError::NotSupported.is_retryable());
    let (silent, outdated) = ((peer, None), (ReplicaId::new(3), Some(Level::default())));
    assert!(RaiseError::Members(vec![silent]).is_retryable());
    assert!(!RaiseError::Members(vec![silent, outdated]).is_retryable());
}
