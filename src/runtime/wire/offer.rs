//! Offers a frame to a transport, which drops what it refuses.

use paxos_core::ids::ReplicaId;
use paxos_core::port::{Frame, Sent, Transport};
use smallvec::SmallVec;

/// Sends a frame, or gives it back if its lane is full. Unlike a clone, that usually allocates nothing.
#[inline]
pub(crate) fn offer(
    transport: &mut dyn Transport,
    to: ReplicaId,
    frame: Frame,
) -> Result<Sent, Frame> {
    let Frame { lane, key, channel, .. } = frame;
    let chunks: SmallVec<_, 2> = frame.chunks.iter().cloned().collect();
    match transport.send(to, frame) {
        Sent::Full => Err(Frame { lane, key, channel, chunks: chunks.into_vec() }),
        sent @ (Sent::Queued | Sent::Down | Sent::TooLarge) => Ok(sent),
    }
}
