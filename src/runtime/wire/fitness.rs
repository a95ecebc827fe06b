//! A replica's report of how well it could lead (rule E13).

use bytes::{Buf, BufMut, Bytes};
use paxos_core::ids::Slot;

/// How much of a leader's job a replica can do, worst first.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Fitness {
    Unfit = 0,
    /// It serves, but a server refuses commands that add data.
    Limited = 1,
    #[default]
    Fit = 2,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct FitnessReport {
    pub(crate) fitness: Fitness,
    pub(crate) applied: Slot,
    /// The sender wants the receiver's report.
    pub(crate) asks: bool,
}

impl FitnessReport {
    /// Returns whether the sender has no state to serve or to copy.
    pub(crate) fn is_stateless(self) -> bool {
        self.fitness == Fitness::Unfit && self.applied == Slot::ZERO
    }

    pub(super) fn put(self, out: &mut impl BufMut) {
        out.put_slice(&[self.fitness as u8, self.asks.into()]);
    }

    pub(super) fn take(applied: u64, rest: &mut Bytes) -> Option<Self> {
        let all = [Fitness::Unfit, Fitness::Limited, Fitness::Fit];
        let fitness = *all.get(usize::from(rest.try_get_u8().ok()?))?;
        Some(Self { fitness, applied: Slot::new(applied), asks: super::frame::flag(rest)? })
    }
}
