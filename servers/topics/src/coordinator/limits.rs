//! The limits of consumer groups. `apply` depends on some, so changing those needs a new level.

use std::ops::RangeInclusive;

/// The most groups in a cluster.
pub const GROUPS_MAX: usize = 50_000;
/// The most members in a group.
pub const MEMBERS_MAX: usize = 1_000;
/// The estimated size of all groups at which new groups, members and offsets are refused. Those that
/// exist may go on growing to twice as much, so that a full coordinator stops no consumer.
pub const STATE_BYTES_MAX: usize = 64 << 20;
/// The longest name of a group, an instance, a protocol type or an assignor.
pub const NAME_BYTES_MAX: usize = 512;
/// The most assignors that a member may offer.
pub const PROTOCOLS_MAX: usize = 16;
/// The most metadata of a member, for all of its assignors together.
pub const MEMBER_METADATA_BYTES_MAX: usize = 256 << 10;
/// The longest text that a client may store with an offset.
pub const OFFSET_METADATA_BYTES_MAX: usize = 4096;
/// The session timeouts that a member may choose.
pub(crate) const SESSION_TIMEOUTS_MS: RangeInclusive<i32> = 1_000..=1_800_000;

/// What the state still has room for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) can_add: bool,
    pub(super) can_grow: bool,
}

impl Room {
    pub(super) fn at(state_bytes: usize) -> Self {
        Self { can_add: state_bytes < STATE_BYTES_MAX, can_grow: state_bytes < 2 * STATE_BYTES_MAX }
    }
}
