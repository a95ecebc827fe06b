//! The replicated state: jobs that wait, and jobs that a worker has claimed.
//!
//! A job is delivered at least once. If its claim expires, the next worker gets it with a higher
//! attempt number, and the earlier attempt can no longer complete it.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use paxos::{App, Context};
use serde::{Deserialize, Serialize};

/// Bounds the state, which every node keeps in memory. Replicas with different values would
/// diverge, so a release that changes it must branch on `Context::level`.
const JOBS_MAX: usize = 10_000;

#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Queue {
    last_id: u64,
    /// Ordered by id, so that every replica hands out the same job: the oldest.
    waiting: BTreeMap<u64, Job>,
    claimed: BTreeMap<u64, Claim>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Job {
    id: u64,
    payload: String,
    /// The number of times that the job has been claimed.
    attempt: u64,
}

#[derive(Debug, Deserialize, Serialize)]
struct Claim {
    job: Job,
    expires: SystemTime,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) enum Command {
    Submit { payload: String },
    Claim { seconds: u16 },
    Complete { id: u64, attempt: u64 },
    RequeueExpired,
}

/// A refusal is a reply too: `apply` must never panic on a command.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(crate) enum Reply {
    Submitted { id: u64 },
    Full,
    Claimed(Job),
    Empty,
    NotClaimed,
    Done,
}

#[derive(Debug, Serialize)]
pub(crate) struct Counts {
    pub(crate) waiting: usize,
    pub(crate) claimed: usize,
}

impl App for Queue {
    type Command = Command;
    type Reply = Reply;

    fn apply(&mut self, cx: &Context, command: Command) -> Reply {
        // `cx.now()` is log time. Unlike the local clock, it is the same on every replica.
        match command {
            Command::Submit { payload } => self.submit(payload),
            Command::Claim { seconds } => {
                self.claim(cx.now() + Duration::from_secs(seconds.into()))
            }
            Command::Complete { id, attempt } => self.complete(id, attempt),
            Command::RequeueExpired => self.requeue_expired(cx.now()),
        }
    }

    // The leader proposes this command when its time has come.
    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        let earliest = self.claimed.values().map(|claim| claim.expires).min()?;
        Some((earliest, Command::RequeueExpired))
    }

    // A node that is low on memory or disk space refuses these, and workers can still empty the queue.
    fn adds_data(command: &Command) -> bool {
        matches!(command, Command::Submit { .. })
    }
}

impl Queue {
    pub(crate) fn counts(&self) -> Counts {
        Counts { waiting: self.waiting.len(), claimed: self.claimed.len() }
    }

    fn submit(&mut self, payload: String) -> Reply {
        if self.waiting.len() + self.claimed.len() >= JOBS_MAX {
            return Reply::Full;
        }
        self.last_id += 1;
        let id = self.last_id;
        self.waiting.insert(id, Job { id, payload, attempt: 0 });
        Reply::Submitted { id }
    }

    fn claim(&mut self, expires: SystemTime) -> Reply {
        let Some((id, mut job)) = self.waiting.pop_first() else { return Reply::Empty };
        job.attempt += 1;
        self.claimed.insert(id, Claim { job: job.clone(), expires });
        Reply::Claimed(job)
    }

    fn complete(&mut self, id: u64, attempt: u64) -> Reply {
        if self.claimed.get(&id).is_none_or(|claim| claim.job.attempt != attempt) {
            return Reply::NotClaimed;
        }
        self.claimed.remove(&id);
        Reply::Done
    }

    fn requeue_expired(&mut self, now: SystemTime) -> Reply {
        self.claimed.retain(|id, claim| {
            let is_expired = claim.expires <= now;
            if is_expired {
                self.waiting.insert(*id, claim.job.clone());
            }
            !is_expired
        });
        Reply::Done
    }
}

#[cfg(test)]
mod tests {
    use paxos::app::Read;
    use paxos::sim::{Question, Simulation};
    use paxos::types::cluster::Slot;

    use super::*;

    fn at(seconds: u64) -> Context {
        Context::new(Slot::FIRST, SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
    }

    fn submit() -> Command {
        Command::Submit { payload: "work".to_owned() }
    }

    #[test]
    fn expired_claim_passes_to_the_next_worker() {
        let claimed = |attempt| Reply::Claimed(Job { id: 1, payload: "work".to_owned(), attempt });
        let mut queue = Queue::default();
        for (time, command, reply) in [
            (0, submit(), Reply::Submitted { id: 1 }),
            (0, Command::Claim { seconds: 30 }, claimed(1)),
            (29, Command::RequeueExpired, Reply::Done),
            (29, Command::Claim { seconds: 30 }, Reply::Empty),
            (30, Command::RequeueExpired, Reply::Done),
            (30, Command::Claim { seconds: 30 }, claimed(2)),
            (31, Command::Complete { id: 1, attempt: 1 }, Reply::NotClaimed),
            (31, Command::Complete { id: 1, attempt: 2 }, Reply::Done),
            (99, Command::RequeueExpired, Reply::Done),
            (99, Command::Claim { seconds: 30 }, Reply::Empty),
        ] {
            assert_eq!(queue.apply(&at(time), command), reply, "at {time} s");
        }
    }

    #[test]
    fn full_queue_refuses_jobs_until_one_is_completed() {
        let mut queue = Queue::default();
        for _ in 0..JOBS_MAX {
            queue.apply(&at(0), submit());
        }
        queue.apply(&at(0), Command::Claim { seconds: 30 });
        assert_eq!(queue.apply(&at(0), submit()), Reply::Full);
        queue.apply(&at(0), Command::Complete { id: 1, attempt: 1 });
        assert_eq!(queue.apply(&at(0), submit()), Reply::Submitted { id: JOBS_MAX as u64 + 1 });
    }

    /// Each seed runs whole nodes through crashes, partitions and snapshots. It fails if `apply` is
    /// not deterministic, a snapshot loses part of the state, or a read is stale. Claims expire on
    /// simulated time.
    #[test]
    fn replicas_agree_under_simulated_faults() -> Result<(), Box<paxos::sim::Failure>> {
        let simulation = Simulation::for_app(Queue::default, |rng| {
            Question::Command(match rng.below(5) {
                0 | 1 => submit(),
                2 => Command::Claim { seconds: *rng.pick(&[0, 1, 5]) },
                3 => Command::Complete { id: rng.between(1, 8), attempt: rng.between(1, 2) },
                _ => return Question::Query(Read::new(Queue::counts)),
            })
        });
        simulation.linearizable_as_app().seeds(0..3).run().map(drop)
    }
}
