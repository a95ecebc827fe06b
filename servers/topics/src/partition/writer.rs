//! Replicates a partition's batches in their order of arrival.
//!
//! Concurrent commands have no promised order, so one is in flight at a time. It carries all the
//! batches that arrived during the previous one.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::command::{Append, Command, Reply, Rolling};
use super::replica::Replica;
use super::{BATCH_BYTES_MAX, LogConfig, Position};
use crate::kafka::ErrorCode;

/// A command misses the end offset only if one that was given up, or another leader's, got in first.
const ATTEMPTS_MAX: usize = 4;

/// A batch's base offset, or why it has none.
type Outcome = Result<i64, ErrorCode>;

#[derive(Debug)]
struct Waiting {
    batch: Bytes,
    config: LogConfig,
    position: Option<Position>,
    outcome_tx: oneshot::Sender<Outcome>,
}

impl Waiting {
    /// Call it with the queue locked, so that the next batch sees the gap that a failure leaves.
    fn finish(self, outcome: Outcome) {
        if let (Err(_), Some(position)) = (outcome, self.position) {
            position.record_gap();
        }
        // The producer may have disconnected.
        let _ = self.outcome_tx.send(outcome);
    }
}

/// The batches that wait for the next command. The server's budget for requests limits their size.
#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: VecDeque<Waiting>,
    has_writer: bool,
}

impl Queue {
    /// Takes the batches of the next command. If there are none, the writer must end.
    fn take(&mut self) -> Vec<Waiting> {
        let mut bytes = 0;
        let fitting = self.waiting.iter().take_while(|waiting| {
            bytes += waiting.batch.len();
            bytes <= BATCH_BYTES_MAX
        });

        let count = fitting.count();
        self.has_writer = count > 0;
        self.waiting.drain(..count).collect()
    }
}

impl Replica {
    /// Queues a validated batch behind all earlier ones.
    pub(crate) fn append(
        self: &Arc<Self>,
        batch: Bytes,
        config: LogConfig,
        position: Option<Position>,
    ) -> oneshot::Receiver<Outcome> {
        assert!(batch.len() <= BATCH_BYTES_MAX, "a batch fits in a command");
        let (outcome_tx, outcome_rx) = oneshot::channel();

        let waiting = Waiting { batch, config, position, outcome_tx };
        let mut queue = self.queue.lock();
        if !waiting.position.as_ref().is_none_or(Position::admit) {
            waiting.finish(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
            return outcome_rx;
        }

        queue.waiting.push_back(waiting);
        if !std::mem::replace(&mut queue.has_writer, true) {
            tokio::spawn(Arc::clone(self).write_queued());
        }
        outcome_rx
    }

    async fn write_queued(self: Arc<Self>) {
        loop {
            let mut taken = self.queue.lock().take();
            let Some(config) = taken.last().map(|newest| newest.config) else { return };

            let outcomes = self.replicate(&taken, config).await;
            let mut queue = self.queue.lock();
            let outcomes = outcomes.unwrap_or_else(|code| {
                // Later batches must not overtake those that the producers will send again.
                let mut outcomes = vec![Err(code); taken.len()];
                taken.extend(queue.waiting.drain(..));
                outcomes.resize(taken.len(), Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
                outcomes
            });

            for (waiting, outcome) in taken.into_iter().zip(outcomes) {
                waiting.finish(outcome);
            }
        }
    }

    async fn replicate(
        &self,
        taken: &[Waiting],
        config: LogConfig,
    ) -> Result<Vec<Outcome>, ErrorCode> {
        for _ in 0..ATTEMPTS_MAX {
            self.catch_up().await?;
            let append = Append {
                end_offset: self.bounds().end_offset,
                timeline: self.timeline,
                rolling: Rolling { bytes: config.segment_bytes, ms: config.segment_ms },
                inherited_producers_below: config.inherited_producers_below,
                batches: taken.iter().map(|waiting| waiting.batch.clone()).collect(),
            };

            if let Reply::Appended(outcomes) = self.execute(Command::Append(append)).await? {
                return Ok(outcomes);
            }
        }
        Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
    }
}
