//! The coordinator's background work: taking over, running the timers, and cleaning up offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use paxos::operations::status::Problem;
use paxos::service::LeaderTask;
use paxos::types::cluster::GroupId;
use paxos::{Group, HostService};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Active, Command, ConsumerGroups, GROUP, Leadership, Rewind};
use crate::broker::Broker;
use crate::kafka::ErrorCode;
use crate::metadata::Topics;
use crate::partition::timeline_end;
use crate::timeline::Timeline;

const TIMER_INTERVAL: Duration = Duration::from_millis(200);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
/// Expiry visits every group, so it runs only ten times per retention period, or this often.
const EXPIRY_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// The most requests that one task has in flight.
const REQUESTS_MAX: usize = 64;
/// The most partitions that one command names.
const PARTITIONS_MAX: usize = 4096;
const FULL: &str = "consumer_groups_full";

/// Makes the broker the coordinator whenever it leads [`GROUP`]. Runs until it is dropped.
pub async fn run(broker: Broker) {
    let _registration = loop {
        if let Some(registration) = register(&broker).await {
            break registration;
        }
        sleep(TIMER_INTERVAL).await;
    };

    loop {
        sleep(CLEANUP_INTERVAL).await;
        report_fullness(&broker).await;
    }
}

/// Cancels the leader's task when it is dropped.
struct Registration(LeaderTask);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

async fn register(broker: &Broker) -> Option<Registration> {
    let group = broker.host().group::<ConsumerGroups>(GROUP).await.ok()?;

    let broker = broker.clone();
    let task = group.clone().while_leading(move |leading| {
        let broker = broker.clone();
        let group = group.clone();
        async move {
            // A forced recovery replaces the group, and with it the timeline.
            if let Some(timeline) = Timeline::current(broker.host(), GROUP) {
                coordinate(broker, group, Leadership { timeline, token: leading.token() }).await;
            }
        }
    });
    task.ok().map(Registration)
}

async fn report_fullness(broker: &Broker) {
    let is_full = match broker.coordinator().active() {
        Ok(active) => active.read_local(ConsumerGroups::is_full).await == Ok(true),
        Err(_) => false,
    };

    let problems = broker.host().problems();
    if is_full {
        problems.report(Problem::warning(
            FULL,
            "the coordinator is at its limit, and refuses new consumer groups",
            "delete unused groups, or lower --offsets-retention",
        ));
    } else {
        problems.clear(FULL);
    }
}

/// Runs for one leadership, and is dropped at its end.
async fn coordinate(broker: Broker, group: Group<ConsumerGroups>, leadership: Leadership) {
    let (_lifetime_tx, lifetime_rx) = watch::channel(());
    let active = Arc::new(Active::new(group, leadership, lifetime_rx));
    while active.execute(Command::Lead(leadership)).await.is_err() {
        sleep(TIMER_INTERVAL).await;
    }

    let coordinator = broker.coordinator();
    *coordinator.active.lock() = Arc::downgrade(&active);
    tokio::join!(
        run_timers(&active),
        expire_offsets(&active, coordinator.offsets_retention),
        follow_partitions(&active, &broker),
    );
}

async fn run_timers(active: &Active) {
    loop {
        let started = Instant::now();
        sleep(TIMER_INTERVAL).await;

        // A timer stays expired, so a change that fails is proposed again.
        let changes = active.advance_timers(started.elapsed()).await;
        let propose = |(group, change): (String, _)| async move {
            tracing::info!(?group, ?change, "members of a consumer group have timed out");
            let _ = active.change(&group, change).await;
        };
        stream::iter(changes).for_each_concurrent(REQUESTS_MAX, propose).await;
    }
}

async fn expire_offsets(active: &Active, retention: Duration) {
    loop {
        let has_empty_group =
            active.read_local(|state| state.memberships().any(|(_, group)| group.is_empty()));
        if has_empty_group.await == Ok(true) {
            let _ = active.execute(Command::Expire(retention)).await;
        }
        sleep((retention / 10).clamp(CLEANUP_INTERVAL, EXPIRY_INTERVAL_MAX)).await;
    }
}

/// Keeps up with the partitions that are created, deleted, restored or recovered.
async fn follow_partitions(active: &Active, broker: &Broker) {
    let mut changes = broker.watch_topics();
    loop {
        // Whatever fails is found again in the next round.
        let _ = update_partitions(active, broker).await;
        let _ = timeout(CLEANUP_INTERVAL, changes.changed()).await;
    }
}

async fn update_partitions(active: &Active, broker: &Broker) -> Result<(), ErrorCode> {
    let timelines = active.read_local(|state| state.timelines().clone()).await?;
    let topics = broker.topics();
    active.add_partitions(broker, &topics).await?;

    let rewinds = find_rewinds(broker.host(), &timelines, &topics).await;
    let partitions = rewinds.len();
    if partitions > 0 {
        active.execute(Command::Rewind(rewinds)).await?;
        tracing::info!(partitions, "committed offsets were limited to the restored records");
    }

    // The current topics are read after the timelines, so a partition that they lack is not new.
    if !deleted_partitions(&timelines, &topics).is_empty()
        && let Some(topics) = broker.current_topics().await
    {
        active.execute(Command::Forget(deleted_partitions(&timelines, &topics))).await?;
    }
    Ok(())
}

/// Returns the name of each partition's topic.
fn topic_names(topics: &Topics) -> BTreeMap<GroupId, &str> {
    topics
        .iter()
        .flat_map(|(name, topic)| topic.partitions.iter().map(move |id| (*id, name)))
        .collect()
}

fn deleted_partitions(
    timelines: &BTreeMap<GroupId, Timeline>,
    topics: &Topics,
) -> BTreeSet<GroupId> {
    let live = topic_names(topics);
    timelines.keys().filter(|id| !live.contains_key(id)).take(PARTITIONS_MAX).copied().collect()
}

/// Asks each partition whose timeline has ended where it did. Those that do not answer are left out.
async fn find_rewinds(
    host: &HostService,
    timelines: &BTreeMap<GroupId, Timeline>,
    topics: &Topics,
) -> BTreeMap<GroupId, Rewind> {
    let mut requests = Vec::new();
    for (partition, topic) in topic_names(topics) {
        if let Some(stored) = timelines.get(&partition)
            && let Some(timeline) = Timeline::current(host, partition)
            && stored.precedes(timeline)
        {
            requests.push(async move {
                let offset = timeline_end(host, partition, *stored, timeline).await?;
                Some((partition, Rewind { topic: topic.to_owned(), timeline, offset }))
            });
        }
    }

    let answers = stream::iter(requests).buffer_unordered(REQUESTS_MAX);
    answers.filter_map(ready).take(PARTITIONS_MAX).collect().await
}
