//! The client and session ids of the library's own log entries, and the layout of a node's client id.
//!
//! These entries close sessions that never existed, so a release that does not know one ignores it.
//! No node has one of the client ids, and no remote client may use a session id that begins with
//! `0xffff`.

use paxos_core::ids::{ClientId, Incarnation, ReplicaId};

/// The client of an audit's markers.
pub(super) const MARKER_CLIENT: ClientId = ClientId::new(u64::MAX);
/// The client of the steps of migrations, and of the commands of timers.
pub(crate) const SCHEDULER: ClientId = ClientId::new(u64::MAX - 1);
/// The client of build lists and skips.
pub(super) const SKIP_CLIENT: ClientId = ClientId::new(u64::MAX - 2);

/// The upper 16 bits of a marker's session id.
pub(super) const MARKER_PREFIX: u16 = u16::MAX;
/// The upper bits of a step's session id.
pub(super) const STEP_PREFIX: u128 = 0xffff_8000 << 96;
/// The upper halves of the session ids of a build list and of a skip.
pub(super) const BUILDS: u64 = 0xffff_9000 << 32;
pub(super) const SKIP: u64 = 0xffff_9001 << 32;

/// The client id of a node's incarnation: the replica id, the nonce that tells copies of a directory
/// apart, and the low half of the boot counter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeClient(pub(crate) u64);

impl NodeClient {
    pub(crate) fn new(replica: ReplicaId, incarnation: Incarnation) -> Self {
        let replica = u64::from(replica.number()) << 48;
        let nonce = u64::from(incarnation.nonce()) << 16;
        Self(replica | nonce | u64::from(incarnation.boot() & 0xffff))
    }

    pub(super) fn member(self) -> ReplicaId {
        ReplicaId::new((self.0 >> 48) as u16)
    }

    /// Leaves out the part that is drawn at each start. That leaves the member, its directory and the
    /// number of its starts.
    pub(super) fn start_number(self) -> u64 {
        self.0 & !(0xffff << 16)
    }
}
