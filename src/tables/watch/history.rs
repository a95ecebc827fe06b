//! The recent changes of the watched tables, in memory.
//!
//! # Invariants
//!
//! - A history has a step for every slot from its first on that has written the table. It gets that
//!   step before the state does, so it covers each state that a page can be taken from.
//! - All histories of a node together stay within [`RECENT_BYTES_MAX`], whatever the consumers do.
//! - No request holds a lock while it reads steps, so none delays a command.

use core::time::Duration;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use paxos_core::ids::Slot;
use ring::digest::{SHA256, digest};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::timeout;

use super::step::{Mark, Step};
use super::waiters::Waiters;
use crate::service::StateDir;
use crate::tables::api::schema::{Declared, Schema};
use crate::tables::api::view::View;
use crate::tables::storage::rows::Change;
use crate::tables::storage::state::State;
use crate::types::machine::watch::{NoPage, Place, WatchScope};

/// A consumer that is further behind loads its rows again. A feed's unsent pages may take as much.
const RECENT_BYTES_MAX: usize = 32 << 20;
/// The most steps that a request takes while it holds the lock.
const STEPS_AT_ONCE: usize = 1024;

/// Identifies a table's content. The running digest is a sum over rows, so from two of those a consumer
/// could confirm a guess of a row outside its range. A hash of it shows nothing of one row.
pub(super) fn digest_of(table: &str, state: &State) -> u64 {
    let hash = digest(&SHA256, &state.summary.totals_of(table).digest.to_le_bytes());
    u64::from_le_bytes(*hash.as_ref().first_chunk().expect("it has 32 bytes"))
}

/// The steps of all groups of a node, of which the oldest make room for new ones.
#[derive(Debug, Default)]
pub(crate) struct Recent(Mutex<Ages>);

#[derive(Debug, Default)]
struct Ages {
    /// Each step's history, slot and size.
    oldest_first: VecDeque<(Weak<History>, Slot, usize)>,
    bytes: usize,
}

impl Recent {
    fn add(&self, history: &Arc<History>, slot: Slot, bytes: usize) {
        let mut ages = self.0.lock();
        ages.oldest_first.push_back((Arc::downgrade(history), slot, bytes));
        ages.bytes += bytes;
        let mut evicted = Vec::new();
        while ages.bytes > RECENT_BYTES_MAX
            && let Some((owner, slot, bytes)) = ages.oldest_first.pop_front()
        {
            ages.bytes -= bytes;
            evicted.extend(owner.upgrade().map(|owner| (owner, slot)));
        }
        // The commands of all groups take this lock, so it must not wait for one group's requests.
        drop(ages);
        for (owner, slot) in evicted {
            owner.kept.lock().forget_through(slot);
        }
    }
}

/// The history of one table of one replica.
#[derive(Debug)]
pub(crate) struct History {
    pub(super) table: &'static str,
    /// The table's position in the schema.
    pub(super) position: usize,
    kept: Mutex<Kept>,
}

#[derive(Debug, Default)]
struct Kept {
    /// The first slot whose changes are known. `None` while the replica has no tables.
    first: Option<Slot>,
    steps: VecDeque<Arc<Step>>,
    /// The content after the last step, even if that has been forgotten.
    end: Mark,
    waiters: Waiters,
}

impl Kept {
    fn since(&self, from: Mark) -> Result<Vec<Arc<Step>>, NoPage> {
        let first = self.first.ok_or(NoPage::Unavailable)?;
        let index = self.steps.partition_point(|step| step.slot() < from.slot);
        let own = self.steps.get(index).map_or(self.end, |step| step.before);
        if from.slot < first || from.digest != own.digest {
            return Err(NoPage::Trimmed { first });
        }
        Ok(self.steps.range(index..).take(STEPS_AT_ONCE).cloned().collect())
    }

    fn forget_through(&mut self, slot: Slot) {
        while let Some(step) = self.steps.pop_front_if(|step| step.slot() <= slot) {
            self.first = Some(step.after.slot);
        }
        // Otherwise each of many groups would keep the room of its busiest time.
        if self.steps.len() < self.steps.capacity() / 4 {
            self.steps.shrink_to(2 * self.steps.len());
        }
    }
}

/// Removes a waiter when its request ends or is cancelled.
struct Waiting<'a> {
    history: &'a History,
    scope: &'a WatchScope,
    id: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.history.kept.lock().waiters.remove(self.scope, self.id);
    }
}

impl History {
    /// Returns the next steps, unless the table had another content at `from`, or that is unknown.
    pub(super) fn since(&self, from: Mark) -> Result<Vec<Arc<Step>>, NoPage> {
        self.kept.lock().since(from)
    }

    /// See [`crate::types::machine::watch::WatchedTables::wait`].
    pub(crate) async fn wait(
        &self,
        scope: &WatchScope,
        from: &mut Place,
        limit: Duration,
    ) -> Result<Option<Slot>, NoPage> {
        let mut mark = Mark { slot: from.slot, digest: from.cursor.digest };
        let is_changed = self.skip_to_change(scope, &mut mark, limit).await?;
        from.slot = mark.slot;
        from.cursor.digest = mark.digest;
        Ok(is_changed.then_some(mark.slot))
    }

    /// A waiter is told where it has come to, so it needs none of the steps that have passed it by.
    /// A quiet range therefore keeps its place however fast the rest of the table changes.
    async fn skip_to_change(
        &self,
        scope: &WatchScope,
        mark: &mut Mark,
        limit: Duration,
    ) -> Result<bool, NoPage> {
        let (woken_tx, mut woken_rx) = oneshot::channel();
        let _waiting = loop {
            let mut kept = self.kept.lock();
            let steps = kept.since(*mark)?;
            if steps.is_empty() {
                break Waiting { history: self, scope, id: kept.waiters.add(scope, woken_tx) };
            }
            drop(kept);

            for step in steps {
                if !step.between(&scope.start, &scope.end).is_empty() {
                    *mark = step.before;
                    return Ok(true);
                }
                *mark = step.after;
            }
        };

        if let Ok(woken) = timeout(limit, &mut woken_rx).await {
            *mark = woken.map_err(|_| NoPage::Unavailable)?;
            return Ok(true);
        }

        // Under the lock, a waiter that has not been woken has seen every step.
        let kept = self.kept.lock();
        let (reached, is_changed) = match woken_rx.try_recv() {
            Ok(before) => (before, true),
            Err(TryRecvError::Empty) => {
                (Mark { slot: kept.end.slot.max(mark.slot), ..kept.end }, false)
            }
            Err(TryRecvError::Closed) => return Err(NoPage::Unavailable),
        };
        *mark = reached;
        Ok(is_changed)
    }

    fn end_of(&self, state: &State) -> Mark {
        Mark { slot: state.slot.next(), digest: digest_of(self.table, state) }
    }

    fn restart(&self, state: Option<&State>) {
        let end = state.map(|state| self.end_of(state));
        let mut kept = self.kept.lock();
        kept.first = end.map(|end| end.slot);
        kept.end = end.unwrap_or_default();
        kept.steps = VecDeque::new();
        kept.waiters.dismiss();
    }
}

/// The histories of one replica's watched tables. Only the owner of its state writes them.
#[derive(Clone, Debug)]
pub(crate) struct Histories {
    tables: Vec<Arc<History>>,
    recent: Arc<Recent>,
}

impl Histories {
    pub(crate) fn new(schema: &Schema, state: &State, recent: Arc<Recent>) -> Self {
        let history = |&position: &usize| {
            let table = schema.tables[position].name;
            Arc::new(History { table, position, kept: Mutex::default() })
        };
        let histories = Self { tables: schema.watched.iter().map(history).collect(), recent };
        histories.restart(Some(state));
        histories
    }

    pub(crate) fn of(&self, scope: &WatchScope) -> Result<&Arc<History>, NoPage> {
        let found = self.tables.iter().find(|history| history.table == scope.table);
        found.ok_or_else(|| NoPage::NotWatched(scope.table.clone()))
    }

    /// Forgets all steps, because the tables now have this state, or none.
    pub(crate) fn restart(&self, state: Option<&State>) {
        for history in &self.tables {
            history.restart(state);
        }
    }

    /// Adds the slot whose changes are the newest layer of `state`.
    pub(crate) fn record(
        &self,
        schema: &Arc<Schema>,
        dir: &StateDir,
        state: &State,
        superseded: &[(Bytes, Change)],
    ) {
        let is_readable = |table: &Declared| {
            let view = || View::new(state.clone(), Arc::clone(schema), Some(dir.clone()));
            !table.is_moved || view().check_is_current(table).is_ok()
        };

        for history in &self.tables {
            let table = &schema.tables[history.position];
            // No read sees a table that a migration is filling or has left, so no watch may either.
            if !is_readable(table) {
                history.restart(Some(state));
                continue;
            }

            let layer = state.layers.last().expect("a slot has its own layer");
            let earlier = superseded.iter().filter(|(key, _)| key.starts_with(&table.prefix));
            let earlier = earlier.map(|(key, change)| (key, change));
            let changes: Vec<_> = earlier.chain(layer.changes().range(table.bounds())).collect();
            if changes.is_empty() {
                continue;
            }

            let before = Mark { slot: state.slot, digest: history.kept.lock().end.digest };
            let step = Arc::new(Step::new(before, history.end_of(state), changes));
            let mut kept = history.kept.lock();
            kept.end = step.after;
            kept.steps.push_back(Arc::clone(&step));
            kept.waiters.wake(&step);
            drop(kept);
            self.recent.add(history, state.slot, step.memory_bytes());
        }
    }
}
