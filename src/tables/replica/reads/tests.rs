//! These use real threads, but no outcome depends on how long they take.

use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::collections::BTreeMap;
use std::sync::RwLock;

use super::*;
use crate::app::Context;
use crate::tables::{AnyTable, Table, TableApp, Transaction};

const NUMBERS: Table<u64, u64> = Table::new("numbers");
const UNDECLARED: Table<u64, u64> = Table::new("undeclared");

struct Numbers;

impl TableApp for Numbers {
    type Command = ();
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&NUMBERS];

    fn apply(_: &mut Transaction, _: &Context, (): ()) -> Result<(), ()> {
        Ok(())
    }
}

/// The callers of one batch, as a test sees them.
#[derive(Clone, Default)]
struct Asked {
    count: usize,
    answers: Arc<Mutex<BTreeMap<usize, Option<u64>>>>,
    has_left: Arc<AtomicBool>,
}

impl Asked {
    /// Starts a batch on a table in which the key 1 has the value 10.
    fn start(readers: &Readers, reads: Vec<Read<View>>) -> Self {
        let mut tx = Transaction::new::<Numbers>();
        tx.insert(NUMBERS, &1, &10);
        let batch = ReadBatch::new(readers.clone(), tx.view, QueryHandler::new());

        let asked = Self { count: reads.len(), ..Self::default() };
        let mut callers = asked.clone();
        tokio::spawn(async move { batch.begin(reads).answer(&mut callers).await });
        asked
    }

    fn answers(&self) -> MutexGuard<'_, BTreeMap<usize, Option<u64>>> {
        self.answers.lock()
    }
}

impl QueryCallers<Answer> for Asked {
    fn answer(&mut self, position: usize, answer: Outcome) {
        let number = answer.ok().and_then(|answer| answer.decode().ok());
        assert_eq!(self.answers().insert(position, number), None);
    }

    fn is_waiting(&mut self, _: usize) -> bool {
        !self.has_left.load(Relaxed)
    }

    fn is_empty(&self) -> bool {
        self.answers().len() == self.count
    }
}

fn lookup() -> Read<View> {
    Read::new(|view: &View| view.get(NUMBERS, &1))
}

async fn until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), waiting).await.expect("the condition never held");
}

#[tokio::test]
async fn lookups_pass_blocked_reads_of_their_own_batch_and_of_earlier_ones() {
    let gate = Arc::new(RwLock::new(()));
    let (open, opened) = std::sync::mpsc::channel::<()>();
    let (close, closed) = tokio::sync::oneshot::channel();
    let keeper = Arc::clone(&gate);
    spawn_blocking(move || {
        let _closed = keeper.write();
        close.send(()).expect("the test waits");
        opened.recv()
    });
    closed.await.expect("the gate is closed");

    let blocked = Read::new(move |_: &View| u64::from(gate.read().is_ok()));
    let mut reads = vec![blocked; 2 * QUICK_READS_MAX + 3];
    reads.insert(0, lookup());
    reads.push(lookup());
    let readers = Readers::new();
    let first = Asked::start(&readers, reads);
    let second = Asked::start(&readers, vec![lookup()]);

    until(|| first.answers().len() == 2 && second.is_empty()).await;
    assert_eq!(*first.answers(), BTreeMap::from([(0, Some(10)), (first.count - 1, Some(10))]));

    drop(open);
    until(|| first.is_empty() && readers.slow.available_permits() == SLOW_READS_MAX).await;
    assert_eq!(first.answers()[&1], Some(1));
}

#[tokio::test]
async fn lone_read_that_blocks_gives_up_its_place_for_quick_reads() {
    let (open, opened) = std::sync::mpsc::channel::<()>();
    let opened = Mutex::new(opened);
    let blocked = Read::new(move |_: &View| u64::from(opened.lock().recv().is_err()));
    let readers = Readers::new();
    let asked = Asked::start(&readers, vec![blocked]);

    until(|| readers.slow.available_permits() == SLOW_READS_MAX - 1).await;
    assert_eq!(readers.quick.available_permits(), QUICK_READS_MAX);

    drop(open);
    until(|| asked.is_empty()).await;
    assert_eq!(asked.answers()[&0], Some(1));
}

#[tokio::test]
async fn failure_of_one_read_does_not_affect_the_next() {
    let misread = Read::new(|view: &View| view.get(UNDECLARED, &1));
    let panicking = Read::new(|view: &View| view.get(NUMBERS, &2).expect("it is missing"));
    let asked = Asked::start(&Readers::new(), vec![misread, lookup(), panicking, lookup()]);

    until(|| asked.is_empty()).await;
    let answers: Vec<_> = asked.answers().values().copied().collect();
    assert_eq!(answers, [None, Some(10), None, Some(10)]);
}

#[tokio::test]
async fn endless_reads_end_when_their_callers_leave() {
    let begun = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&begun);
    let endless = Read::new(move |view: &View| {
        counter.fetch_add(1, Relaxed);
        while view.contains(NUMBERS, &1) {}
    });
    let readers = Readers::new();
    let asked = Asked::start(&readers, vec![endless; 2]);

    until(|| begun.load(Relaxed) == 2).await;
    asked.has_left.store(true, Relaxed);
    until(|| asked.is_empty()).await;
    until(|| readers.quick.available_permits() == QUICK_READS_MAX).await;
    until(|| readers.slow.available_permits() == SLOW_READS_MAX).await;
}
