//! Runs: small commands of different callers that share one log command (protocol.md, S10).
//!
//! In the log a run is an ordinary group, with one header, one session number and one cached reply.
//! Each caller keeps its own deadline, fair share and retry loop.
//!
//! # Invariants
//!
//! - A run never changes once it is numbered. Every retry sends all of it.
//! - Its number stays unacknowledged while any caller waits for it or may retry it.
//! - An attempt fails for all of its callers alike, except for those that time out earlier. So no
//!   caller is told "rejected" while another may retry.

use std::sync::Arc;

use paxos_core::value::Command;
use tracing::Span;

use crate::runtime::pipeline::session::{Numbering, Ticket};
use crate::runtime::pipeline::timeline::{self, Timeline};
use crate::runtime::pipeline::waiters::Waiting;
use crate::runtime::wire::payload::Payload;
use crate::types::error::ClientError;

/// The most commands in a run. Their replies are cached as one, so they are also evicted as one.
pub(crate) const RUN_COMMANDS_MAX: usize = 64;

/// The largest command that joins a run. Copying a larger one costs more than its header does.
pub(crate) const MEMBER_BYTES_MAX: usize = 1024;

/// A numbered run.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) ticket: Ticket,
    pub(crate) payload: Payload,
}

/// One command of a run.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) run: Arc<Run>,
    pub(crate) index: usize,
}

/// The right to retry a failed command under its original number.
#[derive(Debug)]
pub(crate) enum Retry {
    Alone(Ticket),
    InRun(Member),
}

impl Retry {
    pub(crate) fn ticket(&self) -> &Ticket {
        match self {
            Self::Alone(ticket) => ticket,
            Self::InRun(member) => &member.run.ticket,
        }
    }
}

/// Notes in the timelines of a batch's callers which command carries each of them.
#[inline]
pub(crate) fn note_commands(commands: &[Command], waiting: &[Callers]) {
    if timeline::may_be_on() {
        for (command, callers) in commands.iter().zip(waiting) {
            callers.timelines().for_each(|timeline| timeline.set_command(command));
        }
    }
}

/// The callers that wait for one log command.
#[derive(Debug)]
pub(crate) enum Callers {
    One(Waiting),
    /// By position in the run. A caller is absent if it has gone, or waits for another attempt.
    Run(Arc<Run>, Vec<Option<Waiting>>),
}

impl Callers {
    /// Returns the span of the caller who sent the command at `index` in this request.
    pub(crate) fn span(&self, index: usize) -> Option<&Span> {
        match self {
            Self::One(waiting) => waiting.waiter.command_span(),
            Self::Run(_, members) => members.get(index)?.as_ref()?.waiter.command_span(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Waiting> {
        let (one, members) = match self {
            Self::One(waiting) => (Some(waiting), &[][..]),
            Self::Run(_, members) => (None, &members[..]),
        };
        one.into_iter().chain(members.iter().flatten())
    }

    /// Returns the callers' timelines that are on.
    pub(crate) fn timelines(&self) -> impl Iterator<Item = &Timeline> {
        self.iter().filter_map(|waiting| waiting.waiter.timeline())
    }

    /// Returns whether these callers wait for `run`.
    pub(crate) fn wait_for(&self, run: &Arc<Run>) -> bool {
        matches!(self, Self::Run(own, _) if Arc::ptr_eq(own, run))
    }

    /// Adds a caller that retries the run's command at `index`.
    pub(crate) fn rejoin(&mut self, index: usize, waiting: Waiting) {
        let Self::Run(_, members) = self else { unreachable!("only a run has members") };
        if members.len() <= index {
            members.resize_with(index + 1, || None);
        }
        members[index] = Some(waiting);
    }

    /// Removes the callers that match and passes them to `removed`. Returns the rest, if any.
    pub(crate) fn remove_if(
        self,
        is_selected: impl Fn(&Waiting) -> bool,
        mut removed: impl FnMut(Waiting),
    ) -> Option<Self> {
        match self {
            Self::One(waiting) if is_selected(&waiting) => {
                removed(waiting);
                None
            }
            Self::One(_) => Some(self),
            Self::Run(run, mut members) => {
                let matching =
                    members.iter_mut().filter_map(|member| member.take_if(|w| is_selected(w)));
                matching.for_each(removed);
                members.iter().any(Option::is_some).then_some(Self::Run(run, members))
            }
        }
    }

    /// Reports an error to all callers.
    pub(crate) fn fail(self, error: &ClientError, numbering: &Arc<Numbering>) {
        match self {
            Self::One(waiting) => waiting.fail(error.clone(), numbering),
            Self::Run(run, members) => {
                for (index, waiting) in members.into_iter().enumerate() {
                    let Some(waiting) = waiting else { continue };
                    let member = || Retry::InRun(Member { run: Arc::clone(&run), index });
                    waiting.waiter.fail(error.clone(), Ticket::is_kept_after(error).then(member));
                }
            }
        }
    }
}
