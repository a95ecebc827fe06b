//! The snapshot image format, and the state machines that send and receive images.

pub(crate) mod downloads;
pub(crate) mod frame;
pub(crate) mod image;
pub(crate) mod interim;
pub(crate) mod lag;
pub(crate) mod log_bytes;
pub(crate) mod mark;
pub(crate) mod pins;
pub(crate) mod rate_limit;
pub(crate) mod receive;
pub(crate) mod retry;
pub(crate) mod send;
pub(crate) mod shrinking;
pub(crate) mod status;
pub(crate) mod view;

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use paxos_core::ids::{GroupId, LogClock, ReplicaId, Slot};
    use paxos_core::membership::Membership;
    use paxos_core::snapshot::{EffectiveMembership, ImageDigest, SnapshotMeta};

    /// Returns the metadata of a snapshot at `slot` with an image of `bytes` bytes.
    pub(crate) fn meta(slot: u64, bytes: u64) -> SnapshotMeta {
        let membership = Membership::voters_only([1, 2].map(ReplicaId::new)).unwrap();
        SnapshotMeta {
            group: GroupId::default(),
            slot: Slot::new(slot),
            clock: LogClock::default(),
            governs: vec![EffectiveMembership { from: Slot::FIRST, membership }],
            bytes,
            digest: ImageDigest(u128::from(slot)),
        }
    }
}
