//! The server's limits, each with its reason.
//!
//! Compile-time assertions check that a request fits in a group, and a group in a log batch.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Maximum key size. Every read and write carries its keys, so they are kept short.
pub(crate) const KEY_BYTES_MAX: usize = 64 << 10;
/// Maximum value size. Several fit in one log batch, so one writer cannot delay the others for
/// long.
pub(crate) const VALUE_BYTES_MAX: usize = 512 << 10;
/// Maximum request size, including framing. This limits `MSET`.
pub(crate) const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Maximum number of arguments in a request, including the command name.
pub(crate) const ARGUMENTS_MAX: usize = 1025;
/// An oversized request is discarded and its connection stays open, unless it declares more bytes
/// or arguments than this. Redis has the same limit on one argument.
pub(crate) const DISCARDED_MAX: usize = 512 << 20;
/// Maximum length of a client's name, library name or library version.
pub(crate) const LABEL_BYTES_MAX: usize = 256;
/// Maximum size and argument count of a transaction, which becomes one log command.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 3 << 19;
pub(crate) const TRANSACTION_ARGUMENTS_MAX: usize = 1 << 17;
/// Maximum length of an inline command.
pub(crate) const INLINE_BYTES_MAX: usize = 64 << 10;
/// Maximum number of pipelined commands executed as one group. Further commands wait in the socket,
/// which applies backpressure to the client.
pub(crate) const GROUP_COMMANDS_MAX: usize = 1024;
/// A group takes no more requests once it has this many bytes, so it can be larger by one request.
pub(crate) const GROUP_BYTES_SOFT: usize = 512 << 10;
/// Maximum size of a log batch: the largest group plus encoding overhead.
pub(crate) const BATCH_BYTES_MAX: usize = 2 << 20;
/// Once a group's replies hold this many value bytes, its remaining commands form a new group.
pub(crate) const REPLY_BYTES_SOFT: usize = 1 << 20;
/// Maximum size of one reply. A larger `MGET` is rejected.
pub(crate) const REPLY_BYTES_MAX: usize = 1 << 20;
/// Maximum number of clients per replica, if the open-file limit allows.
pub(crate) const CONNECTIONS_MAX: usize = 10_000;
/// Minimum buffer space for one socket read. An idle connection holds about twice as much.
pub(crate) const READ_BYTES_MIN: usize = 4 << 10;
/// Output buffer capacity that a connection keeps between replies.
pub(crate) const OUT_BYTES_KEPT: usize = 16 << 10;
/// Total buffer memory for all connections of a process.
pub(crate) const BUFFERS_BYTES_MAX: usize = 128 << 20;
/// Replies are flushed in chunks of about this size. A larger value is written without copying.
pub(crate) const WRITE_BYTES: usize = 64 << 10;
/// A client that does not read its replies for this long is disconnected.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a closing connection discards further input, so that the client receives the last
/// reply.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that connections get to finish during shutdown.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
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
// Idle connections cannot exhaust the buffer budget.
const _: () = assert!(CONNECTIONS_MAX * 2 * READ_BYTES_MIN < BUFFERS_BYTES_MAX);
const _: () = assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX + 128 < REQUEST_BYTES_MAX);

/// Allowed worker thread counts. More threads would only contend.
pub(crate) const THREADS: RangeInclusive<u64> = 1..=64;

/// Allowed values of `--snapshot-mib` and `--snapshot-rate`.
pub(crate) const SNAPSHOT_MIB: RangeInclusive<u64> = 1..=65_536;
/// Default MiB of log between snapshots.
pub(crate) const SNAPSHOT_MIB_DEFAULT: u64 = 64;
/// Default snapshot rate limit in MiB per second. It leaves disk and network bandwidth for the log.
pub(crate) const SNAPSHOT_RATE_DEFAULT: u64 = 64;
