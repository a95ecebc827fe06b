//! A shard's side of a merge: closing, or taking over the span that follows its own.

use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;

use super::{Refusal, Shard, Step};

impl Shard {
    /// Applies a step of the plan with this number, unless a later plan has begun here. Rule K11.
    pub(super) fn step_of_plan(&mut self, number: u64, step: Step) -> Result<(), Refusal> {
        let is_for_new_shard = matches!(step, Step::Begin(_) | Step::Import(..) | Step::Adopt(..));
        if !is_for_new_shard {
            if number < self.extension.plan {
                return Err(Refusal::Interrupted);
            }
            self.extension.plan = number;
        }
        self.hand_over(step)
    }

    /// Freezes the whole span. It becomes empty rather than `None`, so that no copy can begin.
    pub(super) fn close(&mut self) -> Result<(), Refusal> {
        if let Some(Span { start, .. }) = self.header.span.clone() {
            self.check_not_held(&start)?;
            self.header.frozen = Some(start.clone());
            self.header.span = Some(Span { end: Some(start.clone()), start });
        }
        Ok(())
    }

    pub(super) fn begin_merge(&mut self, copy: u64, start: &[u8]) -> Result<(), Refusal> {
        if self.owns(start) {
            return Err(Refusal::Adopted);
        }
        self.header.import = Some((copy, Vec::new()));
        Ok(())
    }

    pub(super) fn stage(&mut self, copy: u64, bytes: &[u8]) -> Result<(), Refusal> {
        let mut staged = self.take_import(copy)?;
        staged.extend_from_slice(bytes);
        self.header.import = Some((copy, staged));
        Ok(())
    }

    pub(super) fn absorb(
        &mut self,
        copy: u64,
        span: Span,
        source_clock: Timestamp,
    ) -> Result<(), Refusal> {
        let mut staged = self.take_import(copy)?;
        let own = self.header.span.clone().filter(|own| own.end.as_ref() == Some(&span.start));
        let own = own.ok_or(Refusal::WrongShard)?;
        self.load(&mut staged).map_err(|_| Refusal::Interrupted)?;
        self.header.span = Some(Span { start: own.start, end: span.end });

        // Older versions and deletions were not copied.
        let at = self.header.clock.tick(source_clock);
        self.header.horizon = at;
        self.table.forgotten = at;
        self.extension.merged = at;
        Ok(())
    }
}
