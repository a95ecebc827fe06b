//! Notes the stages of requests from the driver's messages to the apply task.
//!
//! That is done as each message is sent. The apply task would see it late whenever the state machine
//! is slow, which is when the times matter.

use std::collections::BTreeMap;

use paxos_core::ids::Slot;
use paxos_core::value::Value;

use crate::runtime::mailbox::ApplyMsg;
use crate::runtime::pipeline::timeline::{Stage, Timeline};
use crate::runtime::pipeline::waiters::Numbers;

/// The timelines of the commands that are registered and not yet committed, by request number.
#[derive(Default)]
pub(super) struct Timelines(BTreeMap<u64, Vec<Timeline>>);

impl Timelines {
    #[cold]
    pub(super) fn observe(&mut self, message: &ApplyMsg) {
        match message {
            ApplyMsg::Register(first, waiting) => {
                self.forget_ended();
                for (number, callers) in (*first..).zip(waiting) {
                    for timeline in callers.timelines() {
                        self.0.entry(number).or_default().push(timeline.clone());
                    }
                }
            }
            ApplyMsg::SentTo(numbers, ballot) => {
                let stage = if ballot.is_some() { Stage::Replicating } else { Stage::Queued };
                self.awaiting(*numbers).for_each(|timeline| timeline.enter(stage));
            }
            ApplyMsg::Proposed(numbers, slot, _) => {
                for timeline in self.awaiting(*numbers) {
                    timeline.enter(Stage::Replicating);
                    timeline.set_slot(*slot);
                }
            }
            ApplyMsg::Values { values, .. } if !self.0.is_empty() => {
                for (slot, value) in values {
                    self.on_committed(*slot, value);
                }
            }
            ApplyMsg::Read(point, reads) => {
                for timeline in reads.iter().filter_map(|read| read.waiter.timeline()) {
                    timeline.set_slot(*point);
                    timeline.enter(Stage::Backlog);
                }
            }
            ApplyMsg::Values { .. }
            | ApplyMsg::Deposed(_)
            | ApplyMsg::Fail(..)
            | ApplyMsg::Image { .. }
            | ApplyMsg::Sync
            | ApplyMsg::Floor
            | ApplyMsg::Record { .. }
            | ApplyMsg::Timer
            | ApplyMsg::Resume(_)
            | ApplyMsg::Restore(..)
            | ApplyMsg::Copy(_)
            | ApplyMsg::Stop => {}
        }
    }

    /// Drops the attempts that have failed, so that the node's limit on requests holds here too.
    fn forget_ended(&mut self) {
        self.0.retain(|number, timelines| {
            timelines.retain(|timeline| timeline.client_of(*number).is_some());
            !timelines.is_empty()
        });
    }

    fn awaiting(&self, Numbers { first, count }: Numbers) -> impl Iterator<Item = &Timeline> {
        self.0.range(first..first + count).flat_map(|(number, timelines)| {
            timelines.iter().filter(|timeline| timeline.client_of(*number).is_some())
        })
    }

    fn on_committed(&mut self, slot: Slot, value: &Value) {
        let Value::Batch(batch) = value else { return };
        for command in batch.commands() {
            let number = command.request.number();
            let Some(timelines) = self.0.get_mut(&number) else { continue };

            // Other nodes use the same numbers.
            let is_own =
                |timeline: &mut Timeline| timeline.client_of(number) == Some(command.client);
            for timeline in timelines.extract_if(.., is_own) {
                timeline.set_slot(slot);
                timeline.enter(Stage::Backlog);
            }
        }
    }
}
