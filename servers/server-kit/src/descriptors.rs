//! The released form of [`paxos::process::Allowance`], whose errors are messages.
#![allow(deprecated, reason = "defines a released name")]

use paxos::process;
use paxos::quic::Limits;

/// One replica's part of the descriptor limit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[deprecated = "use `paxos::process::Allowance`"]
pub struct Allowance {
    /// The most client connections.
    pub clients: usize,
    /// The most files that the state machines open.
    pub files: usize,
    inner: process::Allowance,
}

impl Allowance {
    /// See [`process::Allowance::claim`].
    pub fn claim(replicas: usize, clients_max: usize) -> Result<Self, String> {
        Self::claim_with_files(replicas, clients_max, 0)
    }

    /// See [`process::Allowance::claim_with_files`].
    pub fn claim_with_files(
        replicas: usize,
        clients_max: usize,
        files_max: usize,
    ) -> Result<Self, String> {
        Ok(Self::wrap(process::Allowance::claim_with_files(replicas, clients_max, files_max)?))
    }

    /// See [`process::Allowance::of`].
    pub fn of(descriptors: usize, clients_max: usize) -> Self {
        Self::wrap(process::Allowance::of(descriptors, clients_max))
    }

    /// See [`process::Allowance::transport_limits`].
    pub fn transport_limits(self) -> Limits {
        self.inner.transport_limits()
    }

    fn wrap(inner: process::Allowance) -> Self {
        Self { clients: inner.clients, files: inner.files, inner }
    }
}
