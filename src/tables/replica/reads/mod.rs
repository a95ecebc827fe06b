//! Runs reads beside the commands, on threads, so that slow ones do not hold up lookups.
//!
//! The reads of one state form a batch. One thread goes through them, and more join it while reads
//! are left. A thread starts in one of the places for quick reads, and gives that up once a read has
//! run for a few milliseconds. Slow reads that go through many rows then take turns.
//!
//! # Invariants
//!
//! - A thread holds a place until it is free, so the number of threads is limited.
//! - No answer leaves after a failure in the code that computed it.

mod reader;
#[cfg(test)]
mod tests;

use core::pin::pin;
use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{Fuse, FusedFuture as _};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use self::reader::Reader;
use crate::app::{Answer, QueryHandler, Read};
use crate::base::blocking::spawn_blocking;
use crate::tables::api::view::View;
use crate::tables::storage::disk_reads::StallWatch;
use crate::types::machine::{QueryCallers, QueryFailure};

const QUICK_READS_MAX: usize = 16;
/// A read is slow once it has run for this long.
const QUICK_TIME_MAX: Duration = Duration::from_millis(5);
const SLOW_READS_MAX: usize = 128;
/// The most slow reads that go through rows at the same time.
const RUNNING_SCANS_MAX: usize = 16;
/// How often a batch with quick readers sends its answers so far, and adds readers.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// While this many places are free, a lone read holds up no other, and is first checked at a sweep.
/// A timer that is due earlier than the runtime's others wakes a worker, which costs more than a lookup.
const AMPLE_PLACES: usize = QUICK_READS_MAX / 4 * 3;
/// How often a batch looks for callers that have timed out or gone.
const SWEEP_INTERVAL: Duration = Duration::from_millis(25);

type Outcome = Result<Answer, QueryFailure>;

/// The places for one replica's reads.
#[derive(Clone)]
pub(crate) struct Readers {
    quick: Arc<Semaphore>,
    slow: Arc<Semaphore>,
    turns: Arc<Semaphore>,
}

impl Readers {
    pub(crate) fn new() -> Self {
        let [quick, slow, turns] = [QUICK_READS_MAX, SLOW_READS_MAX, RUNNING_SCANS_MAX]
            .map(|places| Arc::new(Semaphore::new(places)));
        Self { quick, slow, turns }
    }
}

/// What the threads of a batch share with its task.
struct Work {
    view: View,
    queries: QueryHandler<View>,
    lists: Mutex<Lists>,
    reader_ended: Notify,
}

/// Reads and answers, each with its position in the batch.
#[derive(Default)]
struct Lists {
    unbegun: VecDeque<(usize, Read<View>)>,
    unsent: Vec<(usize, Outcome)>,
}

impl Work {
    fn lists(&self) -> MutexGuard<'_, Lists> {
        self.lists.lock()
    }
}

/// A reader, as the batch's task last saw it.
struct Observed {
    reader: Arc<Reader>,
    position: Option<usize>,
    since: Instant,
}

/// Answers reads from one state. Dropping it ends them, because their view keeps replaced pages on
/// the disk.
pub(crate) struct ReadBatch {
    readers: Readers,
    work: Arc<Work>,
    running: Vec<Observed>,
    /// The time until its task first looks at the readers.
    first_check: Duration,
}

impl ReadBatch {
    pub(crate) fn new(readers: Readers, view: View, queries: QueryHandler<View>) -> Self {
        let work = Work { view, queries, lists: Mutex::default(), reader_ended: Notify::new() };
        Self { readers, work: Arc::new(work), running: Vec::new(), first_check: SWEEP_INTERVAL }
    }

    pub(crate) async fn answer_one(self, read: Read<View>) -> Outcome {
        let mut outcome = None;
        self.begin(vec![read]).answer(&mut outcome).await;
        outcome.unwrap_or(Err(QueryFailure::Stopped))
    }

    /// Starts a reader if a place is free. Its thread then wakes while the batch's task is spawned.
    pub(crate) fn begin(mut self, reads: Vec<Read<View>>) -> Self {
        let is_lone = reads.len() == 1;
        let unsent = Vec::with_capacity(reads.len());
        *self.work.lists() = Lists { unbegun: reads.into_iter().enumerate().collect(), unsent };

        if let Ok(place) = Arc::clone(&self.readers.quick).try_acquire_owned() {
            self.start_reader(place);
            if !is_lone || self.readers.quick.available_permits() < AMPLE_PLACES {
                self.first_check = CHECK_INTERVAL;
            }
        }
        self
    }

    pub(crate) async fn answer(mut self, callers: &mut dyn QueryCallers<Answer>) {
        let mut swept_at = Instant::now();
        let mut place = pin!(Fuse::terminated());
        let mut check = pin!(sleep(self.first_check));
        let mut disk = StallWatch::default();
        let mut further_readers = 0_usize;
        while !callers.is_empty() {
            if self.work.lists().unbegun.is_empty() {
                place.set(Fuse::terminated());
            } else if place.is_terminated() && (further_readers > 0 || !self.has_quick_reader()) {
                place.set(Arc::clone(&self.readers.quick).acquire_owned().fuse());
            }

            tokio::select! {
                biased;
                Ok(place) = &mut place => {
                    self.start_reader(place);
                    further_readers = further_readers.saturating_sub(1);
                    let due = check.deadline().min(Instant::now() + CHECK_INTERVAL);
                    check.as_mut().reset(due);
                }
                () = self.work.reader_ended.notified() => self.send_answers(callers),
                () = &mut check => {
                    let now = Instant::now();
                    self.send_answers(callers);
                    if now >= swept_at + SWEEP_INTERVAL {
                        swept_at = now;
                        if let Some(reader) = &self.work.view.state.reader {
                            callers.set_disk_stalled(disk.has_stalled(&reader.file.reads, now));
                        }
                        self.sweep(callers);
                    }

                    // Doubles the readers, which may be waiting for the disk.
                    further_readers = self.busy_readers().min(self.work.lists().unbegun.len());
                    self.mark_slow_reads(now);

                    let is_quick = self.has_quick_reader();
                    let interval = if is_quick { CHECK_INTERVAL } else { SWEEP_INTERVAL };
                    check.as_mut().reset(now + interval);
                }
            }
        }
    }

    fn quick_readers(&self) -> impl Iterator<Item = &Reader> {
        self.running.iter().map(|observed| &*observed.reader).filter(|reader| reader.is_quick())
    }

    fn has_quick_reader(&self) -> bool {
        self.quick_readers().next().is_some()
    }

    /// Counts the quick readers, except those whose threads have yet to start.
    fn busy_readers(&self) -> usize {
        self.quick_readers().filter_map(Reader::position).count()
    }

    fn start_reader(&mut self, place: OwnedSemaphorePermit) {
        let reader = Arc::new(Reader::new(self.readers.clone(), place));
        let observed =
            Observed { reader: Arc::clone(&reader), position: None, since: Instant::now() };
        self.running.push(observed);

        let work = Arc::clone(&self.work);
        #[cfg(feature = "sim")]
        if paxos_env::is_simulated() {
            return drop(crate::base::task::spawn_boxed(reader.run_simulated(work)));
        }
        drop(spawn_blocking(move || reader.run(&work)));
    }

    fn send_answers(&self, callers: &mut dyn QueryCallers<Answer>) {
        let unsent = core::mem::take(&mut self.work.lists().unsent);
        for (position, outcome) in unsent {
            callers.answer(position, outcome);
        }
    }

    fn mark_slow_reads(&mut self, now: Instant) {
        self.running.retain(|observed| !observed.reader.has_ended());
        for observed in &mut self.running {
            let position = observed.reader.position();
            if position != observed.position {
                observed.position = position;
                observed.since = now;
            } else if let Some(position) = position
                && now + CHECK_INTERVAL >= observed.since + QUICK_TIME_MAX
            {
                // It began up to one interval before it was first seen.
                observed.reader.mark_slow(position);
            }
        }
    }

    /// Ends the reads that nobody waits for.
    fn sweep(&self, callers: &mut dyn QueryCallers<Answer>) {
        self.work.lists().unbegun.retain(|(position, _)| callers.is_waiting(*position));
        for Observed { reader, .. } in &self.running {
            if let Some(position) = reader.position()
                && !callers.is_waiting(position)
            {
                reader.cancel(position);
            }
        }
    }
}

impl Drop for ReadBatch {
    fn drop(&mut self) {
        // After this, no reader begins another read.
        let unbegun = core::mem::take(&mut self.work.lists().unbegun);
        drop(unbegun);

        for Observed { reader, .. } in &self.running {
            if let Some(position) = reader.position() {
                reader.cancel(position);
            }
        }
    }
}

/// A lone caller, which waits for as long as its future exists.
impl QueryCallers<Answer> for Option<Outcome> {
    fn answer(&mut self, _: usize, answer: Outcome) {
        *self = Some(answer);
    }

    fn is_waiting(&mut self, _: usize) -> bool {
        self.is_none()
    }

    fn is_empty(&self) -> bool {
        self.is_some()
    }
}
