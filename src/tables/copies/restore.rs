//! Replaces the tables with an image of tables, or with the state of an [`crate::App`].

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join;
use futures::stream::{Fuse, StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use paxos_core::ids::Slot;
use redb::Durability;

use super::image::Importer;
use crate::app;
use crate::base::blocking::spawn_blocking;
use crate::runtime::worker::thread::on_thread;
use crate::tables::api::app::AppState;
use crate::tables::api::transaction::Transaction;
use crate::tables::replica::store::Store;
use crate::types::machine::SnapshotStream;

/// Enough of an image to tell its format.
const START_BYTES: usize = 32;

pub(crate) type Import = fn(&mut Transaction, AppState) -> io::Result<()>;

/// Reads chunks until they have more than `bytes`, or the stream ends.
async fn read(from: &mut Fuse<SnapshotStream>, bytes: usize) -> io::Result<Vec<Bytes>> {
    let mut chunks = Vec::new();
    let mut len = 0;
    while len <= bytes
        && let Some(chunk) = from.try_next().await?
    {
        len += chunk.len();
        chunks.push(chunk);
    }
    Ok(chunks)
}

/// After a failure the state is as it was.
pub(crate) async fn restore(
    store: Arc<Store>,
    slot: Slot,
    level: Option<u32>,
    from: SnapshotStream,
    import: Import,
) -> io::Result<()> {
    let mut from = from.fuse();
    let mut start = read(&mut from, START_BYTES).await?.concat();
    if let Some(clock) = app::image::clock(&start) {
        while let Some(chunk) = from.try_next().await? {
            start.extend_from_slice(&chunk);
        }
        return on_thread(move || import_app(&store, slot, clock.millis(), start, import)).await;
    }

    let mut start = Bytes::from(start);
    Importer::strip_format(&mut start)?;
    let creator = Arc::clone(&store);
    let database = spawn_blocking(move || creator.create()).await??;
    let mut importer = Importer::new(database, &store, level);

    // The next chunks arrive while the last ones are written.
    let mut chunks = vec![start];
    while !chunks.is_empty() {
        let writing = spawn_blocking(move || importer.write(chunks).map(|()| importer));
        let (written, next) = join(writing, read(&mut from, store.buffer_bytes / 2)).await;
        importer = written??;
        chunks = match next {
            Ok(chunks) => chunks,
            Err(error) => {
                // Deleting a large file takes time.
                spawn_blocking(move || drop(importer)).await?;
                return Err(error);
            }
        };
    }
    spawn_blocking(move || store.install(importer.finish()?, slot, level)).await?
}

/// Blocks on the disk, and needs a large stack.
fn import_app(
    store: &Store,
    slot: Slot,
    clock: u64,
    image: Vec<u8>,
    import: Import,
) -> io::Result<()> {
    let mut transaction = Transaction::on_empty(Arc::clone(&store.schema));
    Arc::make_mut(&mut transaction.view.state.summary).clock = clock;

    // The app's state already fills the memory, so the rows cannot all wait there too.
    let database = Arc::new(Mutex::new(store.create()?));
    let shared = Arc::clone(&database);
    let buffer_bytes = store.buffer_bytes;
    transaction.spill = Some(Box::new(move |state| {
        if state.weight() > buffer_bytes {
            let mut database = shared.lock();
            *state = state.write(&state.changes(), &mut database, Durability::None)?;
            state.layers.push(Arc::default());
        }
        Ok(())
    }));

    import(&mut transaction, AppState { image, droppable: store.schema.droppable.clone() })?;
    let state = transaction.finish()?;

    let database = Arc::into_inner(database).expect("the transaction has ended");
    let mut database = database.into_inner();
    state.write(&state.changes(), &mut database, Durability::None)?;
    store.install(database, slot, None)
}
