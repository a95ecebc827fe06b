//! What replicas tell each other about panics. See docs/formats/tables.md for the layout.

use paxos_core::ids::Slot;
use serde::{Deserialize, Serialize};

use super::{Instance, Progress};
use crate::equal_states::copies::Claim;

#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) enum Body {
    /// Asks the leader for a build list with the sender, after the slot that it has read.
    List { sender: Instance, read: u64 },
    /// The sender cannot apply a slot: it has panicked there, or is not listed for it.
    Waiting { slot: u64, report: Option<Box<Report>> },
    /// The answer of a replica that has applied that slot.
    Applied { progress: Progress, read: u64 },
}

/// Follows the body.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) enum Trailer {
    /// After a report: the tables that a copy would replace.
    Claim(Box<Claim>),
    /// After a report: the sender has applied the slot after all, but has shown that to nobody.
    Denial,
    /// After an answer: its tables may replace those that have panicked in this slot, or zero.
    Offer(u64),
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct SkipFrame {
    pub(crate) body: Body,
    pub(crate) trailer: Option<Trailer>,
}

/// Says that a replica has panicked in a slot, and will not try it again in this round.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) struct Report {
    pub(super) sender: Instance,
    pub(super) round: u32,
    pub(super) epoch: u64,
    pub(super) read: u64,
    pub(super) cause: Cause,
    pub(super) earlier: Earlier,
    /// The last build list before the slot, which a leader that has restarted may lack.
    pub(super) list: Option<Vec<Instance>>,
    /// Whether an operator has ordered the skip.
    pub(super) is_ordered: bool,
}

/// Whether earlier incarnations of a replica have applied a slot.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(super) enum Earlier {
    No,
    Perhaps,
    Yes,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) enum Cause {
    /// Every replica of this build panics.
    Build,
    /// Perhaps this replica's tables, which a copy would replace.
    State,
    /// Perhaps an index that this build could not derive from a copy, so another copy is useless.
    Index,
}

impl SkipFrame {
    /// Returns whether the sender waits at a panic.
    pub(crate) fn is_panic(&self) -> bool {
        matches!(self.body, Body::Waiting { report: Some(_), .. })
            && self.trailer != Some(Trailer::Denial)
    }

    /// Returns the slot that the sender denies having shown to anybody.
    pub(crate) fn denied(&self) -> Option<Slot> {
        let Body::Waiting { slot, .. } = self.body else { return None };
        (self.trailer == Some(Trailer::Denial)).then_some(Slot::new(slot))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let bytes = match &self.trailer {
            Some(trailer) => postcard::to_vec(&(&self.body, trailer)),
            None => postcard::to_vec(&self.body),
        };
        bytes.expect("the frame holds only numbers and lists")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, rest) = postcard::take_from_bytes(bytes).ok()?;
        let trailer = if rest.is_empty() { None } else { Some(postcard::from_bytes(rest).ok()?) };
        Some(Self { body, trailer })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_is_pinned() {
        let body = Body::Applied { progress: Progress { applied: 5, last_panic: 4 }, read: 6 };
        let claim = Box::new(Claim { digest: Some(9), is_unchecked: true, ..Claim::assumed() });
        for (trailer, tail) in [
            (None, &[][..]),
            (Some(Trailer::Claim(claim)), &[0, 2, 0, 0, 0, 1, 0, 1, 9]),
            (Some(Trailer::Denial), &[1]),
            (Some(Trailer::Offer(3)), &[2, 3]),
        ] {
            let frame = SkipFrame { body: body.clone(), trailer };
            let bytes = frame.encode();
            assert_eq!(bytes, [&[2, 5, 4, 6], tail].concat());
            assert_eq!(SkipFrame::decode(&bytes), Some(frame));
        }
        assert_eq!(SkipFrame::decode(&[2, 5, 4, 6, 2]), None);
    }
}
