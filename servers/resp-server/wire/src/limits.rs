//! The limits of requests and connections, each with its reason.

use std::time::Duration;

/// Maximum key size. Every read and write carries its keys, so they are kept short.
pub const KEY_BYTES_MAX: usize = 64 << 10;
/// Maximum value size. Several fit in one log batch, so one writer cannot delay the others for
/// long.
pub const VALUE_BYTES_MAX: usize = 512 << 10;
/// Maximum request size, including framing. This limits `MSET`.
pub const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Maximum number of arguments in a request, including the command name.
pub const ARGUMENTS_MAX: usize = 30_001;
/// An oversized request is discarded and its connection stays open, unless it declares more bytes
/// or arguments than this. Redis has the same limit on one argument.
pub const DISCARDED_MAX: usize = 512 << 20;
/// Maximum length of a client's name, library name or library version.
pub const LABEL_BYTES_MAX: usize = 256;
/// Maximum size of the arguments that a transaction queues.
pub const TRANSACTION_BYTES_MAX: usize = 3 << 19;
/// Maximum number of arguments that a transaction queues.
pub const TRANSACTION_ARGUMENTS_MAX: usize = 1 << 17;
/// Maximum size of the reply to `KEYS`, `RANGE` or a script.
pub const LONG_REPLY_BYTES_MAX: usize = 16 << 20;
/// Maximum size of a script's text.
pub const SCRIPT_BYTES_MAX: usize = 256 << 10;
/// Maximum size of the scripts that one server remembers.
pub const SCRIPT_CACHE_BYTES_MAX: usize = 8 << 20;
/// Maximum memory of one Lua interpreter.
pub const SCRIPT_MEMORY_BYTES_MAX: usize = 32 << 20;
/// Maximum nesting of a script's result, and of the JSON that it encodes.
pub const SCRIPT_DEPTH_MAX: usize = 64;
/// Maximum running time of a script, or of all scripts in one transaction.
pub const SCRIPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of scripts that a process runs at once.
pub const INTERPRETERS_MAX: usize = 4;
/// Maximum size of the keys and values that one batch of scripts loads and writes.
pub const WORKSPACE_BYTES_MAX: usize = 8 << 20;
/// A request gives up after waiting this long for keys that scripts use. redis-py waits for 5 s.
pub const CONTENTION_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum size of an incomplete request from a client that has not given the password.
pub const UNAUTHENTICATED_BYTES_MAX: usize = 4 << 10;
/// The delay of the reply to a wrong password, which slows guessing.
pub const WRONG_PASSWORD_PAUSE: Duration = Duration::from_millis(100);
/// Maximum length of an inline command.
pub const INLINE_BYTES_MAX: usize = 64 << 10;
/// Maximum number of pipelined commands executed as one group. Further commands wait in the socket,
/// which applies backpressure to the client.
pub const GROUP_COMMANDS_MAX: usize = 1024;
/// A group takes no more requests once it has this many bytes, so it can be larger by one request.
pub const GROUP_BYTES_SOFT: usize = 512 << 10;
/// Maximum number of clients per replica, if the open-file limit allows.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Minimum buffer space for one socket read. An idle connection holds about twice as much.
pub const READ_BYTES_MIN: usize = 4 << 10;
/// Output buffer capacity that a connection keeps between replies.
pub const OUT_BYTES_KEPT: usize = 16 << 10;
/// Total buffer memory for all connections of a process.
pub const BUFFERS_BYTES_MAX: usize = 128 << 20;
/// The same under the lowest memory limit. The longest reply still fits.
pub const BUFFERS_BYTES_MIN: usize = LONG_REPLY_BYTES_MAX + (4 << 20);
/// Replies are flushed in chunks of about this size. A larger value is written without copying.
pub const WRITE_BYTES: usize = 64 << 10;
/// A client that does not read its replies for this long is disconnected.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// A closing connection discards input until none has come for this long, so that the client
/// receives the last reply.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that connections get to finish during shutdown.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

// Idle connections cannot exhaust the full buffer budget.
const _: () = assert!(CONNECTIONS_MAX * 2 * READ_BYTES_MIN < BUFFERS_BYTES_MAX);
const _: () = assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX + 128 < REQUEST_BYTES_MAX);
