//! Background work on the history: compacts it automatically, and frees what is compacted.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use paxos::operations::status::Leadership;
use tokio::time::sleep;
use tonic::Status;

use crate::config::options::Retention;
use crate::member::machine::Query;
use crate::member::{Freshness, Member};
use crate::store::Command;
use crate::store::entry::Revision;

/// Interval between checks for compacted history that an idle member has not freed.
const SWEEP_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between compactions in revision mode.
const REVISION_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds on the interval between compactions in periodic mode, which is a tenth of the period.
const PERIODIC_INTERVAL_MIN: Duration = Duration::from_millis(100);
const PERIODIC_INTERVAL_MAX: Duration = Duration::from_secs(360);

/// Runs until aborted.
pub(crate) async fn run(member: Member) {
    let sweep = async {
        loop {
            sleep(SWEEP_INTERVAL).await;
            // The next round retries.
            let _freed = free_compacted(&member).await;
        }
    };

    let compaction = async {
        if let Ok(Some(retention)) = member.options.retention() {
            auto_compact(&member, retention).await;
        }
    };
    tokio::join!(sweep, compaction);
}

/// Waits until this member has freed all compacted history. Commands are applied meanwhile.
pub(crate) async fn free_compacted(member: &Member) -> Result<(), Status> {
    while member.summary.borrow().has_garbage {
        member.ask(Freshness::Serializable, Query::Sweep).await?;
    }
    Ok(())
}

/// Proposes compactions while this member leads. Followers keep the schedule too, so that a leader
/// change does not restart the period.
async fn auto_compact(member: &Member, retention: Retention) {
    let mut schedule = Schedule { retention, samples: VecDeque::new() };
    loop {
        let summary = *member.summary.borrow();
        let due = schedule.observe(Instant::now(), summary.revision);
        let leads = matches!(*member.node.leadership().borrow(), Leadership::Leads(_));
        if let Some(revision) = due.filter(|due| leads && *due > summary.trimmed) {
            // The next round retries, unless a client has compacted further.
            let error = member.execute(Command::Trim(revision)).await.err();
            tracing::debug!(revision = revision.0, ?error, "auto-compaction");
        }
        sleep(schedule.interval()).await;
    }
}

struct Schedule {
    retention: Retention,
    /// The latest revision at some times within the period, oldest first.
    samples: VecDeque<(Instant, Revision)>,
}

impl Schedule {
    fn interval(&self) -> Duration {
        match self.retention {
            Retention::Revisions(_) => REVISION_INTERVAL,
            Retention::Period(period) => {
                (period / 10).clamp(PERIODIC_INTERVAL_MIN, PERIODIC_INTERVAL_MAX)
            }
        }
    }

    /// Records the latest revision, and returns the oldest one that has to stay readable.
    fn observe(&mut self, now: Instant, latest: Revision) -> Option<Revision> {
        match self.retention {
            Retention::Revisions(count) => Some(Revision(latest.0 - count)),
            Retention::Period(period) => {
                self.samples.push_back((now, latest));
                let old = self.samples.partition_point(|(at, _)| now - *at >= period);
                self.samples.drain(..old).next_back().map(|(_, revision)| revision)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_mode_keeps_every_revision_of_the_period() {
        let retention = Retention::Period(Duration::from_secs(100));
        let mut schedule = Schedule { retention, samples: VecDeque::new() };
        let begin = Instant::now();
        assert_eq!(schedule.interval(), Duration::from_secs(10));

        // One revision a second.
        for second in (0..500).step_by(10) {
            let now = begin + Duration::from_secs(second);
            let due = schedule.observe(now, Revision(second.cast_signed()));
            assert_eq!(due, second.checked_sub(100).map(|old| Revision(old.cast_signed())));
        }
        assert_eq!(schedule.samples.len(), 10);
    }
}
