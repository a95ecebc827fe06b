//! The one rule on what a replica may show of its state. [`rules`] decides, and [`Visibility`] holds
//! the facts that it decides from.

mod rules;

use core::sync::atomic::{AtomicBool, Ordering};

use paxos_core::ids::Slot;
use tokio::sync::watch;

pub(crate) use self::rules::*;

/// A replica's [`Facts`]. Any task may change those that it owns, and ask what they allow.
///
/// The facts are published together. With a flag for each, a request that arrived as a repair ended
/// could see the lost verdict but no longer the repair, and be refused by a healthy replica.
#[derive(Debug, Default)]
pub(crate) struct Visibility {
    /// Take no other lock while this one is held.
    facts: watch::Sender<Facts>,
    /// Whether the facts must be consulted at all, so that the usual request costs one load.
    is_guarded: AtomicBool,
}

impl Visibility {
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Facts) -> T) -> T {
        let mut result = None;
        self.facts.send_if_modified(|facts| {
            let before = *facts;
            result = Some(change(facts));
            self.is_guarded.store(facts.is_guarded(), Ordering::Release);
            *facts != before
        });
        result.expect("the change has run")
    }

    #[inline]
    pub(crate) fn is_guarded(&self) -> bool {
        self.is_guarded.load(Ordering::Acquire)
    }

    #[cold]
    fn facts(&self) -> Facts {
        *self.facts.borrow()
    }

    #[inline]
    pub(crate) fn decide(&self, usage: Use) -> Visible {
        if self.is_guarded() { self.facts().decide(usage) } else { Visible::ALL }
    }

    /// Returns whether the current state may be used now. It must be that of `slot`, or a later one.
    #[inline]
    pub(crate) fn shows(&self, usage: Use, slot: Slot) -> bool {
        matches!(self.decide(usage), Visible::Through(last) if slot <= last)
    }

    #[inline]
    pub(crate) fn refusal(&self, usage: Use) -> Option<Refusal> {
        if let Visible::Refuse(refusal) = self.decide(usage) { Some(refusal) } else { None }
    }

    #[inline]
    pub(crate) fn refuses(&self, usage: Use) -> bool {
        self.refusal(usage).is_some()
    }

    /// Waits until what was taken from the state of `slot` may leave. Cancel safe.
    pub(crate) async fn until_shown(&self, usage: Use, slot: Slot) -> Result<(), Refusal> {
        let mut facts_rx = self.facts.subscribe();
        loop {
            if let Some(outcome) = facts_rx.borrow_and_update().judge(usage, slot) {
                return outcome;
            }
            facts_rx.changed().await.expect("the sender is borrowed");
        }
    }

    /// Returns whether the state was given up for a peer's copy, which is not complete yet.
    ///
    /// This and [`Visibility::is_damaged`] steer the replacement of the files. To hand out anything
    /// from the state, ask [`Visibility::decide`].
    #[inline]
    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_guarded() && self.facts().lacks_state()
    }

    /// Returns whether the state machine's files are damaged, and have yet to be deleted.
    #[inline]
    pub(crate) fn is_damaged(&self) -> bool {
        self.is_guarded() && self.facts().is_damaged
    }
}

#[cfg(test)]
mod tests;
