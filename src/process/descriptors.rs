//! Divides the process's file descriptors between its replicas, and between their ports.
//!
//! Clients get only what is left after the log, snapshots, peers, probes and the admin socket have
//! their reserve, so no number of connections can starve a replica.

use std::fs;

use paxos_transport_quic::Limits;

use crate::process::error::ProcessError;

/// A replica's full reserve: 128 sockets in TCP handshakes, 16 admin connections, 16 clients being
/// refused, 16 probes, and 80 for links to peers, the log and snapshots.
const RESERVE_MAX: usize = 256;
/// The reserve under a very low limit.
const RESERVE_MIN: usize = 64;
/// Clients that a replica accepts however low the limit is.
const CLIENTS_MIN: usize = 4;
/// The soft limit that macOS is documented to accept.
const MACOS_OPEN_MAX: u64 = 10_240;

/// Returns the limit on open descriptors, if the system has one.
pub(super) fn soft_limit() -> Option<u64> {
    // This raises nothing. A system without a limit returns the argument.
    rlimit::increase_nofile_limit(0).ok().filter(|limit| *limit > 0)
}

/// Returns the number of open descriptors, if the system reports it.
pub(super) fn open_count() -> Option<usize> {
    fs::read_dir("/dev/fd").map(Iterator::count).ok()
}

/// One replica's part of the descriptor limit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Allowance {
    /// The most client connections.
    pub clients: usize,
    /// The most files that the state machines open.
    pub files: usize,
    reserve: usize,
}

impl Allowance {
    /// Raises the soft limit to the hard limit, and divides it between `replicas` that would each
    /// like `clients_max` connections. Warns if they get fewer.
    pub fn claim(replicas: usize, clients_max: usize) -> Result<Self, ProcessError> {
        Self::claim_with_files(replicas, clients_max, 0)
    }

    /// Like [`Allowance::claim`], and sets up to `files_max` aside for each replica's state machines.
    pub fn claim_with_files(
        replicas: usize,
        clients_max: usize,
        files_max: usize,
    ) -> Result<Self, ProcessError> {
        let limit = rlimit::increase_nofile_limit(u64::MAX)
            .or_else(|_| rlimit::increase_nofile_limit(MACOS_OPEN_MAX))
            .or_else(|error| soft_limit().ok_or(error))
            .map_err(ProcessError::system("read the limit on open files"))?;
        // Includes whatever the parent process left open.
        let open = open_count().unwrap_or(0);
        let free = usize::try_from(limit).unwrap_or(usize::MAX).saturating_sub(open);

        let replicas = replicas.max(1);
        let files = files_max.min(free / replicas / 3);
        let allowance = Self { files, ..Self::of(free / replicas - files, clients_max) };
        if allowance.clients < clients_max {
            let clients = allowance.clients;
            let each = clients_max.saturating_add(files_max).saturating_add(RESERVE_MAX);
            let needed = each.saturating_mul(replicas).saturating_add(open);
            tracing::warn!(
                "the limit of {limit} open files allows {clients} client connections per replica; \
                 raise it (`ulimit -Hn`, LimitNOFILE) to {needed} for {clients_max}"
            );
        }
        Ok(allowance)
    }

    /// Returns the allowance of a replica that may use this many descriptors.
    pub fn of(descriptors: usize, clients_max: usize) -> Self {
        let reserve = (descriptors / 2).clamp(RESERVE_MIN, RESERVE_MAX);
        let clients = descriptors.saturating_sub(reserve).max(CLIENTS_MIN).min(clients_max);
        Self { clients, files: 0, reserve }
    }

    /// Transport limits under which unauthenticated connections to the peer port stay within the reserve.
    pub fn transport_limits(self) -> Limits {
        let limits = Limits::default();
        if self.reserve == RESERVE_MAX {
            return limits;
        }
        // A handshake has up to two sockets.
        Limits { handshakes_max: self.reserve / 8, ..limits }
    }
}
