//! The released names, fields, variants and derived traits. Compiling is the test.
#![allow(unused_imports, reason = "importing a name checks that it exists")]

/// Each pattern must cover its type. Patterns of exhaustive types have no `..` and no `| _`, so a
/// new field or variant does not compile.
macro_rules! shapes {
    ($($type:ty => $pattern:pat,)*) => {
        $(const _: fn(&$type) = |value| match value {
            $pattern => {}
        };)*
    };
}

/// Each type has these methods and constants.
macro_rules! members {
    ($($type:ident: $($member:ident),*;)*) => {
        const _: fn() = || {
            $($(let _ = $type::$member;)*)*
        };
    };
}

/// Each type implements the traits in brackets.
macro_rules! implements {
    ($([$($bounds:tt)*]: $($type:ty),*;)*) => {
        $(const _: fn() = || {
            fn check<T: $($bounds)*>() {}
            $(check::<$type>();)*
        };)*
    };
}

mod node;
mod protocol;
mod simulator;
mod storage;
mod transport;

mod handles {
    use paxos::{Builder, Client, Node, RemoteClient};

    use crate::machine::Counter;

    implements! {
        [Send]: Builder<Counter>;
        [Send + Sync + std::fmt::Debug]: Node<Counter>, paxos::Serving, paxos::admin::AdminServing;
        [Send + Sync + Clone + std::fmt::Debug]: Client<Counter>, RemoteClient<Counter>,
            paxos::NodeOptions, paxos::MemoryNetwork, paxos::quic::Identity;
        [Send + Sync + std::error::Error]: paxos::ClientError, paxos::StartError,
            paxos::StorageError, paxos::SnapshotError, paxos::CodecError, paxos::ConnectError,
            paxos::TransferError, paxos::ReconfigureError, paxos::MakeSnapshotError,
            paxos::TrimLogError, paxos::RaiseError, paxos::admin::AdminError,
            paxos::backup::BackupError, paxos::backup::RecoveryError, paxos::quic::QuicError,
            paxos::quic::IdentityError;
    }
}
