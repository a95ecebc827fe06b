//! Removes the files of retired groups in the background, because unlinking a large image is slow.
//!
//! At most one job removes files at a time. The sweep at the next start removes what it leaves.

use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::cleanup::remove_files;
use crate::fs::FileSystem;

/// The names that a job has yet to remove, or `None` once it takes no more.
type Queue = Mutex<Option<Vec<String>>>;

#[derive(Debug, Default)]
pub(super) struct Removal {
    queue: Weak<Queue>,
    /// Closed when the latest job has ended.
    ended: Option<Receiver<()>>,
}

impl Removal {
    /// Has these files of `dir` removed, if they exist.
    pub(super) fn add<F: FileSystem>(&mut self, fs: &F, dir: &Path, files: Vec<String>) {
        if let Some(queue) = self.queue.upgrade()
            && let Some(queued) = lock(&queue).as_mut()
        {
            return queued.extend(files);
        }

        let queue = Arc::new(Mutex::new(Some(files)));
        let (running, ended) = channel();
        self.queue = Arc::downgrade(&queue);
        self.ended = Some(ended);

        let own_fs = fs.clone();
        let dir = dir.to_owned();
        fs.background(Box::new(move || {
            while let Some(files) = take(&queue) {
                if let Err(error) = remove_files(&own_fs, &dir, files.iter()) {
                    tracing::warn!(%error, "a retired group's snapshots stay until the next start");
                }
            }
            drop((own_fs, running));
        }));
    }

    /// Waits until the job has ended.
    pub(super) fn wait(&self) {
        if let Some(ended) = &self.ended {
            let _ = ended.recv();
        }
    }
}

impl Drop for Removal {
    /// Waits for the job, so that it does not outlive the directory lock.
    fn drop(&mut self) {
        self.wait();
    }
}

fn lock(queue: &Queue) -> MutexGuard<'_, Option<Vec<String>>> {
    queue.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes the queued names, or closes the queue if there are none.
fn take(queue: &Queue) -> Option<Vec<String>> {
    let mut queue = lock(queue);
    queue.take_if(|files| files.is_empty());
    queue.as_mut().map(std::mem::take)
}
