//! Shares a full transport lane among groups, frame by frame.
//!
//! While a lane is full, each group may leave one frame here. The frames go out in arrival order,
//! so a busy group cannot keep the lane from the others.

use std::collections::{BTreeMap, VecDeque};

use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::port::{Frame, Lane, Sent, Transport};

/// The frames that wait for one lane to one peer.
#[derive(Debug, Default)]
struct Waiting {
    frames: VecDeque<(GroupId, Frame)>,
    /// The groups of those frames, each with whether a further frame of it was refused.
    groups: BTreeMap<GroupId, bool>,
}

/// The full lanes to one peer.
#[derive(Debug, Default)]
pub(super) struct Lanes(BTreeMap<Lane, Waiting>);

impl Lanes {
    pub(super) fn send(
        &mut self,
        transport: &mut dyn Transport,
        (group, to): (GroupId, ReplicaId),
        frame: Frame,
    ) -> Sent {
        if frame.lane == Lane::Control {
            return transport.send(to, frame);
        }
        if !self.0.contains_key(&frame.lane) {
            let sent = transport.send(to, frame.clone());
            if sent != Sent::Full {
                return sent;
            }
        }
        let waiting = self.0.entry(frame.lane).or_default();
        if let Some(was_refused) = waiting.groups.get_mut(&group) {
            *was_refused = true;
            return Sent::Full;
        }
        waiting.groups.insert(group, false);
        waiting.frames.push_back((group, frame));
        Sent::Queued
    }

    /// Sends waiting frames until their lanes are full again. Returns the groups that were refused
    /// and may now send again.
    pub(super) fn flush(
        &mut self,
        transport: &mut dyn Transport,
        to: ReplicaId,
    ) -> Vec<(GroupId, Lane)> {
        let mut drained = Vec::new();
        self.0.retain(|lane, waiting| {
            while let Some((group, frame)) = waiting.frames.front() {
                if transport.send(to, frame.clone()) == Sent::Full {
                    return true;
                }
                if waiting.groups.remove(group) == Some(true) {
                    drained.push((*group, *lane));
                }
                waiting.frames.pop_front();
            }
            false
        });
        drained
    }
}
