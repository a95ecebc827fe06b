//! The one way from the apply task's generic loop to its rare asynchronous work.
//!
//! A user's crate compiles every `async fn` again if its generic code awaits it, directly or not. It
//! does not compile the body of a plain function that returns a boxed future.

use futures::future::BoxFuture;
use paxos_core::value::Batch;

use super::Untyped;
use super::inbox::Work;
use crate::types::error::StopReason;

pub(super) enum Rare<'a> {
    /// Any work but a value or a timer's command.
    Work(Work),
    FailedReplay(StopReason),
    Readers,
    CatchUp,
    CheckReplay,
    Markers(&'a Batch),
    Digests,
    Kept,
    MarkApplied,
    End,
}

impl Untyped {
    pub(super) fn do_rare<'a>(
        &'a mut self,
        rare: Rare<'a>,
    ) -> BoxFuture<'a, Result<(), StopReason>> {
        Box::pin(async move {
            match rare {
                Rare::Work(work) => self.do_work(work).await?,
                Rare::FailedReplay(reason) => self.replace_failed_replay(reason).await?,
                Rare::Readers => self.await_readers().await,
                Rare::CatchUp => self.catch_up().await?,
                Rare::CheckReplay => self.check_replay().await?,
                Rare::Markers(batch) => self.apply_markers(batch).await?,
                Rare::Digests => self.send_digests().await?,
                Rare::Kept => self.open_kept(None).await,
                Rare::MarkApplied => self.write_mark(Some(self.applied)).await?,
                Rare::End => {
                    // The next incarnation may open the same files. No snapshot depends on the outcome.
                    let _ = self.await_sync().await;
                    self.close_skips().await;
                    self.record_machine_at_end().await;
                }
            }
            Ok(())
        })
    }

    async fn do_work(&mut self, work: Work) -> Result<(), StopReason> {
        match work {
            Work::Resume(next) => self.resume(next).await?,
            Work::Image { above } => self.send_image(above).await?,
            Work::Record { is_idle } => self.record_state(is_idle).await,
            Work::Measure => {
                self.measure_state().await;
                self.record_machine_routinely().await;
            }
            Work::Sync => self.begin_sync()?,
            Work::Floor => self.move_to_floor()?,
            Work::Synced(slot, result) => self.on_synced(slot, result).await?,
            Work::Restore(meta, image) => self.restore(meta, image).await?,
            Work::Copy(job) => self.work_on_copy(*job).await?,
            Work::Value(..) | Work::Timer => unreachable!("these need the state machine's types"),
        }
        Ok(())
    }
}
