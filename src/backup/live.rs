//! A backup of a running node.
//!
//! Owns: [`export`] and [`Node::export`]. The node's task orders a snapshot and lends it; reading and writing
//! it is done on a thread of its own, and delays neither the node nor its log.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use paxos_core::port::{SnapshotReader, StorageError};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use crate::backup::file::Writer;
use crate::backup::{BackupError, BackupInfo, BackupOrigin, BackupSource, failed, pour_image};
use crate::driver::END_TIMEOUT;
use crate::error::{MakeSnapshotError, StopReason};
use crate::machine::StateMachine;
use crate::node::{Node, Place, control};
use crate::shared::Shared;

impl<M: StateMachine> Node<M> {
    /// Makes a snapshot of a state that includes everything that this node knew to be committed, and writes it into a
    /// new file that its owner alone may read. Returns when that is whole and durable. The node goes on meanwhile.
    ///
    /// What the node did not know of is not in it: ask one that leads, or that is not behind. A new cluster
    /// begins with it by [`super::Backup::found`].
    ///
    /// # Errors
    ///
    /// Where there is a file of this name, where it cannot be written, and where no snapshot was made.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws nothing: the file is written all the same, unless the node
    /// is shut down first.
    pub async fn export(&self, file: impl AsRef<Path>) -> Result<BackupInfo, BackupError> {
        let (shared, place, file) = (self.shared(), self.place, file.as_ref().to_owned());
        let path = file.clone();
        // It goes on where nobody waits for it any more.
        let exporting = tokio::spawn(async move { export(&shared, place, file).await });
        exporting.await.unwrap_or_else(|error| {
            Err(failed("cannot write", &path)(std::io::Error::other(error)))
        })
    }
}

pub(crate) async fn export(
    shared: &Shared,
    place: Place,
    file: PathBuf,
) -> Result<BackupInfo, BackupError> {
    let path = file.clone();
    let exists = on_thread(&file, move || Ok(std::fs::symlink_metadata(path).is_ok()));
    if exists.await? {
        return Err(BackupError::Exists { path: file });
    }
    control::make(shared).await.map_err(BackupError::Snapshot)?;
    let mut lent = control::lend(shared).await.map_err(BackupError::Snapshot)?;
    let Place { cluster, group, replica } = place;
    let origin = BackupOrigin { source: BackupSource::Running, cluster, group, replica };
    let (path, mut stopped) = (file.clone(), shared.stopped.subscribe());
    let (watched, guard) = (stopped.clone(), shared.delay_end());
    let written = on_thread(&file, move || {
        let mut writer = Writer::create(&path, origin)?;
        let mut reader = UntilShutdown { reader: lent.reader.as_mut(), stopped: &watched };
        match pour_image(&mut reader, &lent.meta, &mut writer) {
            Ok(()) => writer.finish(),
            Err(_) if is_shut_down(&watched) => Err(STOPPED),
            Err(error) => Err(error),
        }
    });
    let mut written = core::pin::pin!(written);
    tokio::select! {
        biased;
        result = &mut written => return result,
        _ = stopped.wait_for(Option::is_some) => {}
    }
    // The thread gets a moment to remove its unfinished file before the process may exit.
    if let Ok(result) = timeout(END_TIMEOUT, &mut written).await {
        return result;
    }
    drop(guard);
    written.await
}

const STOPPED: BackupError = BackupError::Snapshot(MakeSnapshotError::Stopped);

fn is_shut_down(stopped: &watch::Receiver<Option<StopReason>>) -> bool {
    matches!(*stopped.borrow(), Some(StopReason::Shutdown | StopReason::RuntimeDropped))
}

/// An image that ends early when the node is shut down.
struct UntilShutdown<'a> {
    reader: &'a mut dyn SnapshotReader,
    stopped: &'a watch::Receiver<Option<StopReason>>,
}

impl SnapshotReader for UntilShutdown<'_> {
    fn read_at(&mut self, offset: u64, bytes_max: usize) -> Result<Bytes, StorageError> {
        if is_shut_down(self.stopped) {
            return Ok(Bytes::new());
        }
        self.reader.read_at(offset, bytes_max)
    }
}

/// Runs file I/O on a detached thread. Tokio's blocking pool is no place for it: dropping the
/// runtime would wait for a file system that hangs.
async fn on_thread<T: Send + 'static>(
    file: &Path,
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let (sender, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("paxos-backup".to_owned());
    // The caller may have given up.
    thread.spawn(move || drop(sender.send(work()))).map_err(failed("cannot write", file))?;
    let panicked = |_| failed("cannot write", file)(std::io::Error::other("its thread panicked"));
    result.await.map_err(panicked)?
}
