//! Admission control: limits and counts each client's pending requests.
//!
//! The shares follow Choudhury and Hahne, "Dynamic Queue Length Thresholds for Shared-Memory Packet
//! Switches". Clients are hashed into buckets, as in `McKenney`, "Stochastic Fairness Queueing".
//!
//! # Invariants
//!
//! - A client holds at most [`SHARE`] times as many permits as remain free, which leaves some for
//!   newcomers.
//! - A limit on delay never refuses a client that has no pending request.
//! - The count of completed bytes only grows.
//! - After [`Admission::wait`], the next completion is reported.

use core::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use core::time::Duration;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

use crate::base::clock::Clock;
use crate::runtime::pipeline::delay_limit::{DelayLimit, REQUESTS};

/// The number of buckets. Clients whose numbers differ by a multiple of it share one.
pub(crate) const BUCKETS: usize = 256;

/// A client may hold this many times the free permits, so at most eight ninths of all.
const SHARE: usize = 8;

/// The unit of fairness: one client, or several that hash together.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct ClientBucket(u8);

impl ClientBucket {
    pub(crate) fn of(number: u64) -> Self {
        Self((number % BUCKETS as u64) as u8)
    }

    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// A request's bucket and its size in the log, which is zero for a read.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Load {
    pub(crate) bucket: ClientBucket,
    pub(crate) bytes: u32,
}

/// A count that every request writes. It has cache lines of its own, because every request also reads
/// the fields around it.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Total(AtomicUsize);

#[derive(Debug)]
struct Delay {
    limit: Mutex<DelayLimit>,
    clock: Arc<dyn Clock>,
}

impl Delay {
    /// Not inlined, so that a node without this limit does not pay for its lock.
    #[inline(never)]
    fn permits(&self) -> usize {
        self.limit().permits()
    }

    fn limit(&self) -> MutexGuard<'_, DelayLimit> {
        self.limit.lock()
    }
}

/// The permits and completed bytes of all buckets.
#[derive(Debug)]
pub(crate) struct Admission {
    permits: usize,
    delay: OnceLock<Delay>,
    held: Total,
    /// By bucket, the requests that are admitted and not yet answered. Clients write these.
    held_by: Vec<AtomicUsize>,
    /// By bucket, the total bytes of commands that are no longer in flight. The driver reads these.
    completed_by: Vec<AtomicU64>,
    /// The sum of `completed_by`.
    completed_bytes: AtomicU64,
    is_awaited: AtomicBool,
}

impl Admission {
    /// Allows `permits` pending requests.
    pub(crate) fn new(permits: usize) -> Self {
        Self {
            permits,
            delay: OnceLock::new(),
            held: Total::default(),
            held_by: (0..BUCKETS).map(|_| AtomicUsize::new(0)).collect(),
            completed_by: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            completed_bytes: AtomicU64::new(0),
            is_awaited: AtomicBool::new(false),
        }
    }

    /// Also refuses the requests that would wait for longer than `delay_max`.
    pub(crate) fn limit_delay(&self, delay_max: Option<Duration>, clock: &Arc<dyn Clock>) {
        let Some(delay_max) = delay_max else { return };
        let clock = Arc::clone(clock);
        let limit = Mutex::new(DelayLimit::new(delay_max, REQUESTS));
        self.delay.get_or_init(|| Delay { limit, clock });
    }

    pub(crate) fn limits_delay(&self) -> bool {
        self.delay.get().is_some()
    }

    /// Returns whether a client that has `own` of the `held` permits may take another.
    #[inline]
    fn has_room(&self, own: usize, held: usize) -> bool {
        let fits = |permits: usize| own < permits.saturating_sub(held).saturating_mul(SHARE);
        fits(self.permits) && self.delay.get().is_none_or(|delay| own == 0 || fits(delay.permits()))
    }

    /// Takes a permit, if the client's share allows it.
    pub(crate) fn admit(&self, bucket: ClientBucket) -> bool {
        let held = self.held.0.fetch_add(1, Ordering::Relaxed);
        let own = self.held_by[bucket.index()].fetch_add(1, Ordering::Relaxed);

        let admitted = self.has_room(own, held);
        if !admitted {
            self.put_back(bucket, 1);
        } else if let Some(delay) = self.delay.get() {
            delay.limit().on_admitted(held + 1, delay.clock.now());
        }
        admitted
    }

    /// Returns whether [`Admission::admit`] would refuse the client now.
    pub(crate) fn is_full(&self, bucket: ClientBucket) -> bool {
        let held = self.held();
        let own = || self.held_by[bucket.index()].load(Ordering::Relaxed);
        // No client has more than all, so the client's own count matters only near the limit.
        !self.has_room(held, held) && !self.has_room(own(), held)
    }

    /// Takes a permit for a retry, even above the limit, so that an admitted request is not refused
    /// halfway.
    pub(crate) fn admit_retry(&self, bucket: ClientBucket) {
        self.held.0.fetch_add(1, Ordering::Relaxed);
        self.held_by[bucket.index()].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the permits of answered requests.
    pub(crate) fn release(&self, bucket: ClientBucket, count: usize) {
        self.put_back(bucket, count);
        self.note_answered(count);
    }

    fn note_answered(&self, count: usize) {
        if let Some(delay) = self.delay.get() {
            delay.limit().on_answered(count, self.held(), || delay.clock.now());
        }
    }

    fn put_back(&self, bucket: ClientBucket, count: usize) {
        self.held.0.fetch_sub(count, Ordering::Relaxed);
        self.held_by[bucket.index()].fetch_sub(count, Ordering::Relaxed);
    }

    #[cfg(feature = "service")]
    pub(crate) fn permits(&self) -> usize {
        self.permits
    }

    /// Returns the number of permits held.
    pub(crate) fn held(&self) -> usize {
        self.held.0.load(Ordering::Relaxed)
    }

    /// Counts in-flight bytes as completed.
    pub(crate) fn complete_bytes(&self, bucket: ClientBucket, bytes: u64) {
        self.completed_by[bucket.index()].fetch_add(bytes, Ordering::SeqCst);
        self.completed_bytes.fetch_add(bytes, Ordering::SeqCst);
    }

    /// Returns the total of completed bytes of all buckets.
    pub(crate) fn all_completed_bytes(&self) -> u64 {
        self.completed_bytes.load(Ordering::SeqCst)
    }

    /// Returns a bucket's total of completed bytes.
    pub(crate) fn completed_bytes(&self, bucket: usize) -> u64 {
        self.completed_by[bucket].load(Ordering::SeqCst)
    }

    /// Asks to be told of the next completion. The caller must check once more afterwards.
    pub(crate) fn wait(&self) {
        self.is_awaited.store(true, Ordering::SeqCst);
    }

    /// Returns and clears the flag set by [`Admission::wait`].
    pub(crate) fn take_awaited(&self) -> bool {
        self.is_awaited.load(Ordering::SeqCst) && self.is_awaited.swap(false, Ordering::SeqCst)
    }
}

/// Collects completions and applies them in bulk, to reduce contention on the atomics.
#[derive(Debug)]
pub(crate) struct Tally {
    buckets: Vec<(u32, u64)>,
    touched: Vec<ClientBucket>,
}

impl Tally {
    pub(crate) fn new() -> Self {
        Self { buckets: Vec::new(), touched: Vec::new() }
    }

    /// Adds a completed request.
    pub(crate) fn add(&mut self, load: Load) {
        if self.buckets.len() <= load.bucket.index() {
            self.buckets.resize(load.bucket.index() + 1, (0, 0));
        }

        let (count, bytes) = &mut self.buckets[load.bucket.index()];
        if *count == 0 {
            self.touched.push(load.bucket);
        }

        *count += 1;
        *bytes += u64::from(load.bytes);
    }

    /// Applies the completions. Returns whether the driver was waiting for one.
    pub(crate) fn settle(&mut self, admission: &Admission) -> bool {
        if !self.release(admission) {
            return false;
        }
        admission.take_awaited()
    }

    /// Like [`Tally::settle`], but leaves a waiting driver to wait. Returns whether there were any.
    pub(crate) fn release(&mut self, admission: &Admission) -> bool {
        if self.touched.is_empty() {
            return false;
        }

        let mut all_count = 0;
        let mut all_bytes = 0;
        for bucket in self.touched.drain(..) {
            let (count, bytes) = core::mem::take(&mut self.buckets[bucket.index()]);
            admission.held_by[bucket.index()].fetch_sub(count as usize, Ordering::Relaxed);
            if bytes > 0 {
                admission.completed_by[bucket.index()].fetch_add(bytes, Ordering::SeqCst);
            }
            all_count += count as usize;
            all_bytes += bytes;
        }

        admission.held.0.fetch_sub(all_count, Ordering::Relaxed);
        admission.note_answered(all_count);
        if all_bytes > 0 {
            admission.completed_bytes.fetch_add(all_bytes, Ordering::SeqCst);
        }
        true
    }

    /// Returns the number of completions not yet applied.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.touched.iter().map(|bucket| self.buckets[bucket.index()].0 as usize).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(admission: &Admission, number: u64) -> usize {
        (0..10_000).take_while(|_| admission.admit(ClientBucket::of(number))).count()
    }

    #[test]
    fn one_client_cannot_use_whole_request_limit() {
        let admission = Admission::new(900);
        let alone = admitted(&admission, 1);
        assert_eq!(alone, 800);
        assert!(!admission.admit(ClientBucket::of(1)));

        // A newcomer finds permits, and leaves some for later clients.
        let second = admitted(&admission, 2);
        assert_eq!(second, 89);

        for number in 3..7 {
            assert!(admission.admit(ClientBucket::of(number)), "a permit for client {number}");
        }

        assert_eq!(admission.held(), alone + second + 4);
        admission.release(ClientBucket::of(1), alone);
        admission.release(ClientBucket::of(2), second);
        assert_eq!(admission.held(), 4);
        assert!(admission.admit(ClientBucket::of(1)));
    }

    #[test]
    fn small_request_limit_is_fully_usable_and_enforced() {
        for permits in 1..9 {
            let admission = Admission::new(permits);
            assert_eq!(admitted(&admission, 1), permits);
            assert!(!admission.admit(ClientBucket::of(2)));
            admission.admit_retry(ClientBucket::of(1));
            assert_eq!(admission.held(), permits + 1);
            admission.release(ClientBucket::of(1), 1);
            assert!(!admission.admit(ClientBucket::of(1)));
        }
    }

    #[test]
    fn replies_are_accounted_immediately_and_wake_waiters_once() {
        let admission = Admission::new(100);
        let mut tally = Tally::new();
        for number in [3, 4, 3] {
            assert!(admission.admit(ClientBucket::of(number)));
            tally.add(Load { bucket: ClientBucket::of(number), bytes: 10 });
        }

        assert_eq!((tally.len(), admission.held(), admission.completed_bytes(3)), (3, 3, 0));
        assert!(!tally.settle(&admission), "no client is waiting");
        assert_eq!(
            (admission.held(), admission.completed_bytes(3), admission.completed_bytes(4)),
            (0, 20, 10)
        );

        admission.wait();
        assert!(!tally.settle(&admission), "no command completed");
        assert!(admission.admit(ClientBucket::of(5)));

        tally.add(Load { bucket: ClientBucket::of(5), bytes: 1 });
        assert!(tally.settle(&admission));
        assert!(!admission.take_awaited());
    }
}
