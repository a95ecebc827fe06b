//! Wakes a waiter only when a table that it has read changes.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A set of tables. Several may share a bit, which only causes a needless read.
pub(crate) type TableSet = u64;

/// The bit that every command changes.
pub(crate) const CLOCK: TableSet = 1 << 63;
pub(crate) const EVERYTHING: TableSet = TableSet::MAX;

/// Returns the bit of the table at this position of the schema.
pub(crate) fn bit(position: usize) -> TableSet {
    1 << (position % 63)
}

pub(crate) struct Watchers(Mutex<Changes>);

struct Changes {
    /// Counts the changes.
    generation: u64,
    /// The generation of each bit's last change.
    changed_at: [u64; 64],
    /// Dropping a sender wakes its waiter.
    waiting: Vec<(TableSet, oneshot::Sender<()>)>,
}

fn positions(mut tables: TableSet) -> impl Iterator<Item = usize> {
    core::iter::from_fn(move || {
        let position = (tables != 0).then(|| tables.trailing_zeros() as usize)?;
        tables &= tables - 1;
        Some(position)
    })
}

impl Watchers {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Changes { generation: 0, changed_at: [0; 64], waiting: Vec::new() }))
    }

    /// Read it before taking the state that it stands for.
    pub(crate) fn generation(&self) -> u64 {
        self.0.lock().generation
    }

    /// Call it after the state has changed.
    pub(crate) fn on_change(&self, written: TableSet) {
        let changes = &mut *self.0.lock();
        changes.generation += 1;
        for position in positions(written) {
            changes.changed_at[position] = changes.generation;
        }
        changes.waiting.retain(|(read, _)| read & written == 0);
    }

    /// Waits until one of the tables has changed since `generation`.
    pub(crate) fn changed(&self, read: TableSet, generation: u64) -> BoxFuture<'static, ()> {
        let (sender, receiver) = oneshot::channel();
        let changes = &mut *self.0.lock();
        if changes.waiting.len() == changes.waiting.capacity() {
            changes.waiting.retain(|(_, sender)| !sender.is_closed());
        }

        if positions(read).all(|position| changes.changed_at[position] <= generation) {
            changes.waiting.push((read, sender));
        }
        receiver.map(drop).boxed()
    }
}
