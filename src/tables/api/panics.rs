//! Makes a panic in an app's code cost only its own command. See "Panics" in protocol.md.
//!
//! # Invariants
//!
//! - Each panic changes a row, so replicas that differ in their panics differ in their digests for good.

use core::any::Any;
use core::cell::RefCell;
use std::sync::Once;
use std::{io, panic};

use paxos_core::ids::Slot;

use super::progress::{PROGRESS, Progress};
use super::schema::Schema;
use super::transaction::Transaction;
use crate::base::problem::Problem;
use crate::service::StateDir;
use crate::tables::storage::state::State;
use crate::types::codec::cbor::fields::hash_bytes;
use crate::types::error::{PANIC_TAG, panic_message};

/// The note with a hash of the positions of all commands that have panicked, and the slot of the last.
const POSITIONS: &str = "paxos:panics";
const PROBLEM: &str = "command_panicked";
const REMEDY: &str =
    "roll out a release that corrects the code (docs/tables.md, \"Correcting a panic\")";
/// A message may quote a whole row.
const MESSAGE_CHARS_MAX: usize = 500;

thread_local! {
    static PLACE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Notes the place of each panic, which only a hook is told, and then calls the previous hook.
pub(crate) fn watch_places() {
    static INSTALLED: Once = Once::new();

    INSTALLED.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            // The thread may be ending.
            let _ = PLACE.try_with(|place| place.replace(info.location().map(ToString::to_string)));
            previous_hook(info);
        }));
    });
}

/// Returns the last slot in which a command has panicked, or zero.
pub(crate) fn last_slot(schema: &Schema, state: &State) -> io::Result<Slot> {
    let table = schema.find(PROGRESS)?;
    let (key, _) = table.encode_key(POSITIONS)?;
    let Some(row) = state.row(&key)? else { return Ok(Slot::ZERO) };

    let note = table.decode::<Progress>(&row, false)?.cursor.unwrap_or_default();
    Ok(Slot::new(note.last_chunk().copied().map_or(0, u64::from_le_bytes)))
}

/// The panics in the commands of one slot, or since the start.
#[derive(Default)]
pub(crate) struct Panics {
    pub(crate) count: u64,
    /// The place and the message of the last.
    pub(crate) last: String,
    /// The positions of those that the log has not skipped.
    pub(crate) undecided: Vec<u32>,
}

impl Panics {
    /// Returns whether code on this thread has panicked since the last call.
    pub(crate) fn forget_place() -> bool {
        PLACE.take().is_some()
    }

    /// Like [`Panics::forget_place`], but keeps the place.
    pub(crate) fn has_place() -> bool {
        PLACE.with_borrow(Option::is_some)
    }

    pub(crate) fn add_and_report(&mut self, new: Self, dir: &StateDir) {
        self.count += new.count;
        self.last = new.last;
        let cause = format!(
            "commands that have panicked since this start, and were undone: {}; the last one {}",
            self.count, self.last
        );
        dir.report_problem(Problem::warning(PROBLEM, cause, REMEDY).quoting_data());
    }

    /// The warning stays if the replica takes a copy instead.
    pub(crate) fn report_undecided(&self, dir: &StateDir) {
        let cause = format!("this build could not apply a command, which {}", self.last);
        dir.report_problem(Problem::warning(PROBLEM, cause, REMEDY).quoting_data());
    }
}

impl Transaction {
    /// Returns whether the log skips the last command.
    pub(crate) fn is_skipped(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.skipped.contains(&(self.commands as u32)))
    }

    /// Returns whether a panic must wait for the log. The steps of migrations have no plan.
    pub(crate) fn stops_at_panics(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| !plan.undoes_panics)
    }

    /// Records that the last command has panicked and was undone. Returns the reason for its caller.
    #[cold]
    pub(crate) fn record_panic(&mut self, panic: &(dyn Any + Send)) -> String {
        let mut positions =
            self.get(PROGRESS, POSITIONS).and_then(|note| note.cursor).unwrap_or_default();
        positions.extend(self.state.slot.number().to_le_bytes());
        positions.extend(self.commands.to_le_bytes());
        let note = [hash_bytes(&positions), self.state.slot.number()].map(u64::to_le_bytes);
        self.insert(PROGRESS, POSITIONS, &Progress::note(note.concat()));

        let place = PLACE
            .take()
            .map_or_else(|| "in the app's code".to_owned(), |place| format!("at {place}"));
        let last = format!("{PANIC_TAG}{place}: {:.MESSAGE_CHARS_MAX$}", panic_message(panic));
        self.panics.count += 1;
        self.panics.last.clone_from(&last);
        if !self.is_skipped() {
            self.panics.undecided.push(self.commands as u32);
        }
        // The next release may not panic, so it must not replay this command.
        self.must_be_stored = true;
        last
    }
}
