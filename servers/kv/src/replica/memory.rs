//! Upper bounds on the memory of the process and of its data.
//!
//! The process's bound is the sum of the limits that the components enforce. It is printed at startup and
//! checked by tests.

use paxos::Settings;
use paxos::quic::Limits;

use crate::limits::{
    BATCH_BYTES_MAX, BUFFERS_BYTES_MAX, CONNECTIONS_MAX, INTERPRETERS_MAX, SCRIPT_CACHE_BYTES_MAX,
    SCRIPT_MEMORY_BYTES_MAX,
};
use crate::replica::{node_options, protocol_config, wal_options};

/// Per-connection overhead besides buffers: the task, and kernel and runtime bookkeeping.
const CONNECTION_BYTES: usize = 4 << 10;
/// The executable, thread stacks and the runtime.
const PROGRAM_BYTES: usize = 64 << 20;
/// Worst-case map and allocator overhead per key, reached just after a table grows.
const KEY_OVERHEAD_BYTES: u64 = 400;

/// Returns the memory limit of a process that runs `replicas` replicas of a cluster of `members`,
/// excluding keys and values.
pub(crate) fn bound_besides_data(replicas: usize, members: usize) -> usize {
    let config = protocol_config();
    let options = node_options();
    let per_replica = config.window_bytes_max
        + config.tail_bytes_max
        + config.apply_bytes_max
        + config.page_bytes_max
        + options.forwarded_bytes_max
        // One write to the log, before and after encoding.
        + 2 * (wal_options().segment_bytes as usize + BATCH_BYTES_MAX)
        + Limits::default().bytes_max(members.saturating_sub(1))
+ SCRIPT_CACHE_BYTES_MAX
        + CONNECTIONS_MAX * CONNECTION_BYTES;

    // A request exists as received bytes, as operations, and encoded.
    let clients = 3 * BUFFERS_BYTES_MAX;
    // A script's keys and result take less than its interpreter.
    let scripts = INTERPRETERS_MAX * 2 * SCRIPT_MEMORY_BYTES_MAX;
    // Add a quarter for allocator fragmentation.
    (PROGRAM_BYTES + clients + scripts + replicas * per_replica) / 4 * 5
}

/// Returns an upper limit on the memory of this many keys, whose names and values have this size.
pub(crate) fn data_bytes(keys: u64, bytes: u64) -> u64 {
    bytes / 4 * 5 + keys * KEY_OVERHEAD_BYTES
}

/// Reads the data's quota from the environment, for the modes that take no other library settings.
pub(crate) fn configured_quota() -> Result<u64, String> {
    let variables = std::env::vars_os().filter(|(name, _)| name == "PAXOS_HOST_MEMORY_QUOTA_BYTES");
    let settings = Settings::default().with_vars(variables).map_err(|error| error.to_string())?;
    Ok(settings.host.memory_quota_bytes)
}
