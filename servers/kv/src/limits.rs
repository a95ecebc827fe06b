//! The server's limits, each with its reason.
//!
//! Compile-time assertions check that a request fits in a group, and a group in a log batch.

use std::ops::RangeInclusive;

pub use resp_server::limits::*;

/// Maximum size of a log batch: the largest group plus encoding overhead.
pub(crate) const BATCH_BYTES_MAX: usize = 2 << 20;
/// Once a group's replies hold this many value bytes, its remaining commands form a new group.
pub const REPLY_BYTES_SOFT: usize = 1 << 20;
/// Maximum size of one reply. A larger `MGET` is rejected.
pub const REPLY_BYTES_MAX: usize = 1 << 20;
/// An `MGET` of this many keys is a query of its own, and may return [`LONG_REPLY_BYTES_MAX`].
pub(crate) const LONG_MGET_KEYS: usize = 256;
/// Maximum size of the keys that a connection watches. They are part of its transaction's command.
pub(crate) const WATCH_BYTES_MAX: usize = 256 << 10;
/// Maximum number of `SCAN` and `KEYS` commands in a transaction, which delays all other commands.
pub(crate) const TRANSACTION_SCANS_MAX: usize = 4;
/// Maximum number of keys that a `KEYS` in a transaction visits, for the same reason.
pub(crate) const TRANSACTION_SCAN_KEYS_MAX: usize = 10_000;
/// Maximum number of replicas for `kv init`. More would be neither faster nor safer.
pub(crate) const REPLICAS_MAX: u16 = 9;
/// Allowed lease durations: from twice the renewal interval up to the election timeout.
pub(crate) const LEASE_MILLIS: RangeInclusive<u64> = 200..=500;
/// Clock drift that leases tolerate, in parts per million. It exceeds the slew rate of time
/// daemons.
pub(crate) const LEASE_DRIFT_PPM: u32 = 100_000;

// The encoding adds at most 16 bytes to each argument: less than its framing in a request.
const _: () = assert!(
    GROUP_BYTES_SOFT + REQUEST_BYTES_MAX + 16 * (GROUP_COMMANDS_MAX + ARGUMENTS_MAX)
        < BATCH_BYTES_MAX
);

/// Allowed worker thread counts. More threads would only contend.
pub(crate) const THREADS: RangeInclusive<u64> = 1..=64;

/// Allowed values of `--snapshot-mib` and `--snapshot-rate`.
pub(crate) const SNAPSHOT_MIB: RangeInclusive<u64> = 1..=65_536;
/// Default MiB of log between snapshots.
pub(crate) const SNAPSHOT_MIB_DEFAULT: u64 = 64;
/// Default snapshot rate limit in MiB per second. It leaves disk and network bandwidth for the log.
pub(crate) const SNAPSHOT_RATE_DEFAULT: u64 = 64;
