//! Connects a running state machine's [`StateFiles`] with the scrub and the repair of parts.

use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::{StateDir, is_damage};
use crate::types::error::panic_message;
use crate::types::machine::files::StateFiles;

/// What a directory knows only while its node runs. The files may refer back to the directory.
pub(super) struct InUse {
    pub(super) files: Option<Arc<dyn StateFiles>>,
    /// The callers of [`StateDir::repair`], who wait until their sender is dropped.
    waiting: Vec<oneshot::Sender<()>>,
}

impl core::fmt::Debug for InUse {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("InUse").finish_non_exhaustive()
    }
}

/// Ends the use of a directory when it is dropped.
pub(super) struct UseGuard(StateDir);

impl Drop for UseGuard {
    fn drop(&mut self) {
        let in_use = self.0.status().in_use.take();
        drop(in_use);
    }
}

impl StateDir {
    /// Has the library repair the parts that [`StateFiles::damaged`] lists, while the replica keeps
    /// running. It returns at once, and may be called from any thread or from the opening function.
    pub fn request_repair(&self) {
        self.0.repair_requested.notify_one();
    }

    /// Like [`StateDir::request_repair`], but waits until the library has tried each part once. Read
    /// the part again to learn the outcome. Cancel safe.
    pub async fn repair(&self) {
        let (ended_tx, ended_rx) = oneshot::channel();
        match &mut self.status().in_use {
            Some(in_use) => in_use.waiting.push(ended_tx),
            None => drop(ended_tx),
        }

        self.request_repair();
        let _ended = ended_rx.await;
    }

    pub(crate) async fn repair_requested(&self) {
        self.0.repair_requested.notified().await;
    }

    /// Returns the callers that an attempt serves. Drop them at its end.
    pub(crate) fn begin_repair(&self) -> Option<Vec<oneshot::Sender<()>>> {
        self.status().in_use.as_mut().map(|in_use| core::mem::take(&mut in_use.waiting))
    }

    pub(super) fn begin_use(&self, files: Option<Arc<dyn StateFiles>>) -> UseGuard {
        self.status().in_use = Some(InUse { files, waiting: Vec::new() });
        UseGuard(self.clone())
    }

    /// Returns whether a running state machine keeps its files here.
    pub(crate) fn is_in_use(&self) -> bool {
        self.status().in_use.is_some()
    }

    fn files(&self) -> Option<Arc<dyn StateFiles>> {
        self.status().in_use.as_ref()?.files.clone()
    }

    /// Replaces the files, and returns the former ones.
    pub(super) fn set_files(
        &self,
        files: Option<Arc<dyn StateFiles>>,
    ) -> Option<Arc<dyn StateFiles>> {
        core::mem::replace(&mut self.status().in_use.as_mut()?.files, files)
    }

    /// Returns whether the state machine repairs a deleted file as a part.
    pub(super) fn repairs_deleted(&self, file: &Path) -> bool {
        let ask = || self.files().is_some_and(|files| files.deleted(file));
        catch_unwind(AssertUnwindSafe(ask)).unwrap_or(false)
    }

    /// Calls the state machine's files off the runtime's threads. Returns `None` if it has none, if its
    /// state is not complete, or if the call shows the whole state to be damaged.
    pub(crate) async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn StateFiles) -> io::Result<T> + Send + 'static,
    ) -> io::Result<Option<T>> {
        let node = self.status().node.upgrade().filter(|node| !node.is_incomplete());
        let Some((node, files)) = node.zip(self.files()) else { return Ok(None) };

        // The next incarnation may open the same files.
        let guard = node.delay_end();
        let call = move |dir: &Self| {
            let _guard = guard;
            let result = catch_unwind(AssertUnwindSafe(move || work(&*files)));
            match result.unwrap_or_else(|panic| {
                Err(io::Error::new(ErrorKind::InvalidData, panic_message(&*panic)))
            }) {
                // The files were closed or overwritten during the call.
                Err(_) if node.is_incomplete() || node.stop_reason().is_some() => Ok(None),
                Err(error) if is_damage(&error) => {
                    dir.report(&error);
                    Ok(None)
                }
                result => result.map(Some),
            }
        };
        self.off_runtime(call).await.unwrap_or(Ok(None))
    }
}
