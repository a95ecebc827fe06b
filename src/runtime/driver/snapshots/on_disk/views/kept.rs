//! Keeps a group's state of the slot at which a backup has cut its log, until the backup reads it.
//!
//! The views open only just before the next slot is applied, so an idle group costs nothing meanwhile.
//! This serves states in memory too.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use paxos_core::ids::{Slot, Time};

use super::{Entry, Job, Reader, UNUSED};
use crate::runtime::driver::Env;
use crate::runtime::driver::snapshots::{Deps, Snapshots};
use crate::runtime::mailbox::copies::{CopyJob, OpenedViews};
use crate::runtime::mailbox::{ApplyMsg, Image, OpenRequest};
use crate::types::error::MakeSnapshotError;

#[derive(Debug)]
pub(super) enum Kept {
    /// The apply task has yet to open the views. Holds the backup's request, once that has come.
    Unopened(Option<OpenRequest>),
    /// They are in the entry with this id.
    Open(u64),
    Lost(String),
}

/// Returns the image, and a second one that repeats it once it has been read to its end.
fn with_repetition(image: Image) -> Vec<Image> {
    let chunks = Arc::new(Mutex::new(VecDeque::new()));
    let recorded = Arc::clone(&chunks);
    let first = image.0.inspect_ok(move |chunk| recorded.lock().push_back(chunk.clone()));
    let second = core::iter::from_fn(move || chunks.lock().pop_front().map(Ok));
    vec![Image(first.boxed()), Image(stream::iter(second).boxed())]
}

impl Snapshots {
    /// Call it before any later slot is passed to the apply task.
    pub(crate) fn keep_state(&mut self, env: &Env, cut: u64, slot: Slot) {
        if self.jobs_tx.is_none() {
            self.views.kept.insert(cut, Kept::Lost(MakeSnapshotError::NotSupported.to_string()));
            return;
        }

        // A state in memory may pause its group to serialize itself, so it is asked only once. It takes no
        // disk space either.
        let count = if self.on_disk.is_some() { 2 } else { 1 };
        self.views.measure_at.take_if(|_| count == 1);
        self.views.kept.insert(cut, Kept::Unopened(None));
        env.apply_tx.send(ApplyMsg::Copy(Box::new(CopyJob::Keep { cut, slot, count })));
    }

    pub(in crate::runtime::driver::snapshots) fn on_kept_views_opened(
        &mut self,
        deps: &mut Deps<'_>,
        cut: u64,
        mut opened: Result<OpenedViews, String>,
        now: Time,
    ) {
        if let Ok(OpenedViews { images, .. }) = &mut opened
            && images.len() == 1
        {
            *images = with_repetition(images.remove(0));
        }

        // Without an entry, the views of a backup that has ended are closed at once.
        self.views.last_id += 1;
        let id = self.views.last_id;
        if let Some(Kept::Unopened(request)) = self.views.kept.remove(&cut) {
            let reader = if request.is_some() {
                Reader::Backup(request)
            } else {
                self.views.kept.insert(cut, Kept::Open(id));
                Reader::Kept(cut)
            };
            self.views.by_id.insert(id, Entry::new(reader));
        }
        self.on_views_opened(deps, id, opened, now);
    }

    pub(crate) fn open_kept_state(&mut self, env: &Env, cut: u64, request: OpenRequest, now: Time) {
        let cause = match self.views.kept.remove(&cut) {
            Some(Kept::Unopened(_)) => {
                self.views.kept.insert(cut, Kept::Unopened(Some(request)));
                return env.apply_tx.send(ApplyMsg::Copy(Box::new(CopyJob::OpenKept { cut })));
            }
            Some(Kept::Open(id)) => {
                let entry =
                    self.views.by_id.get_mut(&id).expect("a view that closes is noted as lost");
                entry.reader = Reader::Backup(Some(request));
                entry.job = Some(Job::new(None, &env.shared, now));
                return;
            }
            Some(Kept::Lost(cause)) => cause,
            None => "the state is no longer kept".to_owned(),
        };
        // The caller may have stopped waiting.
        let _ = request.send(Err(cause));
    }

    pub(crate) fn drop_kept_state(&mut self, env: &Env, cut: u64) {
        match self.views.kept.get(&cut) {
            Some(Kept::Unopened(_)) => {
                env.apply_tx.send(ApplyMsg::Copy(Box::new(CopyJob::DropKept { cut })));
            }
            Some(&Kept::Open(id)) => self.close_view(id, UNUSED),
            Some(Kept::Lost(_)) | None => {}
        }
        self.views.kept.remove(&cut);
    }
}
