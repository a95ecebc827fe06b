//! Newtypes for identifiers, log positions and time.
//!
//! Each has its own type with checked arithmetic, so mixing them up is a compile error. For
//! example, slots cannot be added:
//!
//! ```compile_fail
//! use paxos_core::ids::Slot;
//! let _ = Slot::new(1) + Slot::new(2);
//! ```

use core::fmt;
use core::time::Duration;

/// Identifies a replica within its cluster. The operator assigns ids from 1 and never reuses one.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct ReplicaId(u16);

impl ReplicaId {
    /// Creates an id from its number.
    pub const fn new(number: u16) -> Self {
        Self(number)
    }

    /// Returns the number, as written in files and on the wire.
    pub const fn number(self) -> u16 {
        self.0
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replica {}", self.0)
    }
}

/// Identifies a cluster: 16 random bytes, drawn at creation and shared by all its replicas.
///
/// Messages with another cluster id are dropped, so misconfigured addresses cannot mix two
/// clusters.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
// Avoids raising the alignment of every message to 16 bytes.
#[repr(C, packed(8))]
pub struct ClusterId(u128);

impl ClusterId {
    /// Creates an id from its bits.
    pub const fn new(bits: u128) -> Self {
        Self(bits)
    }

    /// Returns the bits, as written in files and on the wire.
    pub const fn bits(self) -> u128 {
        self.0
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.bits())
    }
}

/// Identifies one of several replicated logs that share a storage and a transport.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct GroupId(u64);

impl GroupId {
    /// Creates an id from its number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the number, as written in files and on the wire.
    pub const fn number(self) -> u64 {
        self.0
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {}", self.0)
    }
}

/// Identifies one run of a replica, from start to stop, by a boot counter and a nonce.
///
/// Votes are counted per replica and incarnation. The counter increases with every start on the
/// same directory and is durable before use. The nonce's upper half is drawn at a directory's first
/// start and never changes, which distinguishes a wiped and reformatted directory from its
/// predecessor. The lower half is drawn at every start, which distinguishes copies of a directory
/// that have the same counter.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Incarnation {
    boot: u32,
    nonce: u32,
}

impl Incarnation {
    /// Creates an incarnation from its boot counter and nonce.
    pub const fn new(boot: u32, nonce: u32) -> Self {
        Self { boot, nonce }
    }

    /// Returns the number of times the directory has been started, from 1.
    pub const fn boot(self) -> u32 {
        self.boot
    }

    /// Returns the nonce: the directory's half in the upper bits, this start's in the lower.
    pub const fn nonce(self) -> u32 {
        self.nonce
    }

    /// Returns the first incarnation of a directory.
    pub const fn first(nonce: u32) -> Self {
        Self { boot: 1, nonce }
    }

    /// Returns the next incarnation on the same directory.
    #[must_use]
    pub const fn following(self, nonce: u32) -> Self {
        let boot = self.boot.checked_add(1).expect("the boot counter never overflows");
        Self { boot, nonce: self.nonce & 0xffff_0000 | nonce & 0xffff }
    }

    /// Returns whether this is a later start of the same directory as `earlier`.
    pub const fn succeeds(self, earlier: Self) -> bool {
        self.nonce >> 16 == earlier.nonce >> 16 && self.boot > earlier.boot
    }

    /// Returns both parts as one number, with the boot counter in the upper half.
    pub const fn bits(self) -> u64 {
        (self.boot as u64) << 32 | self.nonce as u64
    }

    /// The inverse of [`Incarnation::bits`].
    pub const fn from_bits(bits: u64) -> Self {
        Self { boot: (bits >> 32) as u32, nonce: bits as u32 }
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:08x}", self.boot, self.nonce)
    }
}

/// A position in the replicated log, like Raft's log index. The first value is in slot 1. A prefix
/// is named by its last slot, so [`Slot::ZERO`] is the empty prefix.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct Slot(u64);

impl Slot {
    /// The position before the first slot, which names the empty prefix.
    pub const ZERO: Self = Self(0);
    /// The slot of the first value.
    pub const FIRST: Self = Self(1);
    /// A position beyond every usable slot.
    pub const MAX: Self = Self(u64::MAX);

    /// Creates a slot from its number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the number, as written in files and on the wire.
    pub const fn number(self) -> u64 {
        self.0
    }

    /// Returns the next slot.
    ///
    /// # Panics
    ///
    /// Panics on [`Slot::MAX`]. Reaching it takes half a million years at a million slots per
    /// second.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("slots are never exhausted"))
    }

    /// Returns the previous slot, saturating at [`Slot::ZERO`].
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Returns the slot `count` positions later, saturating at [`Slot::MAX`].
    #[must_use]
    pub const fn plus(self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }

    /// Returns the number of slots from `earlier` to this one, or zero if this one is not later.
    pub const fn distance_from(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slot {}", self.0)
    }
}

/// The version number of a cluster's membership. It starts at 1, and each change adds one.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct Epoch(u32);

impl Epoch {
    /// The epoch of the initial membership.
    pub const FIRST: Self = Self(1);

    /// Creates an epoch from its number.
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    /// Returns the number, as written in files and on the wire.
    pub const fn number(self) -> u32 {
        self.0
    }

    /// Returns the next epoch.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("memberships are never exhausted"))
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {}", self.0)
    }
}

/// Identifies a client, or one run of a client. Never reused within a cluster.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct ClientId(u64);

impl ClientId {
    /// Creates an id from its number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the number, as written in files and on the wire.
    pub const fn number(self) -> u64 {
        self.0
    }
}

/// The number of a client's request. It counts from 1, and the client never reuses it.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct RequestNumber(u64);

impl RequestNumber {
    /// Wraps a number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the number, as written in files and on the wire.
    pub const fn number(self) -> u64 {
        self.0
    }
}

/// A replica's preference as leader; higher is preferred. Advisory: it never affects safety.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct Priority(u8);

impl Priority {
    /// Creates a priority from its number.
    pub const fn new(number: u8) -> Self {
        Self(number)
    }

    /// Returns the number, as written on the wire.
    pub const fn number(self) -> u8 {
        self.0
    }
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "priority {}", self.0)
    }
}

/// Identifies a session: 128 bits, chosen by the client that opens it and never reused.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct SessionId {
    // Two halves, because the alignment of a `u128` would enlarge every command.
    high: u64,
    low: u64,
}

impl SessionId {
    /// Creates an id from its bits. They must never repeat within the cluster, so draw them at
    /// random or derive them from something unique.
    pub const fn new(bits: u128) -> Self {
        Self { high: (bits >> 64) as u64, low: bits as u64 }
    }

    /// Returns the bits, as written in files and on the wire.
    pub const fn bits(self) -> u128 {
        (self.high as u128) << 64 | self.low as u128
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "session {:032x}", self.bits())
    }
}

/// A reading of the host's monotonic clock, in nanoseconds since an arbitrary origin.
///
/// It drives timers. Safety depends on it only if the membership has leases. The host must never
/// let it go backwards.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct Time(u64);

impl Time {
    /// The arbitrary origin.
    pub const ZERO: Self = Self(0);

    /// Returns the time `nanos` nanoseconds after the origin.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since the origin.
    pub const fn nanos(self) -> u64 {
        self.0
    }

    /// Adds a duration, saturating at 584 years.
    #[must_use]
    #[inline]
    pub const fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(whole_nanos(duration)))
    }

    /// Subtracts a duration, saturating at zero.
    #[must_use]
    pub const fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(whole_nanos(duration)))
    }

    /// Returns the time elapsed since `earlier`, or zero if this time is not later.
    #[inline]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Converts a duration to nanoseconds, saturating at `u64::MAX`.
#[inline]
const fn whole_nanos(duration: Duration) -> u64 {
    let seconds = duration.as_secs().saturating_mul(1_000_000_000);
    seconds.saturating_add(duration.subsec_nanos() as u64)
}

/// Log time, in milliseconds since 1970: the leader's wall clock as written into a batch. If a
/// wrong clock once put it ahead, it stays ahead and advances at the real rate.
///
/// Sessions, and an application's own expiry times and leases, must use only this clock. A new
/// batch never has a lower clock than earlier ones, but a batch adopted by a later leader keeps its
/// original clock. Code that expires things should therefore keep the highest clock so far in its
/// replicated state (protocol.md §3).
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct LogClock(u64);

impl LogClock {
    /// Returns the reading `millis` milliseconds after the start of 1970.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Returns the milliseconds since the start of 1970.
    pub const fn millis(self) -> u64 {
        self.0
    }
}

/// The idle time after which a session expires, in milliseconds of [`LogClock`].
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct SessionTtl(u64);

impl SessionTtl {
    /// Creates a time to live from milliseconds.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Converts a duration, rounding down to milliseconds and saturating.
    pub fn from_duration(duration: Duration) -> Self {
        Self(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns the time to live in milliseconds.
    pub const fn millis(self) -> u64 {
        self.0
    }
}
