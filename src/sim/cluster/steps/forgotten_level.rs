//! Rolls out a build that refuses some commands, without the level that such a change needs.
//!
//! The replicas then differ again and again. Whichever state the audits keep, it must include all
//! that any node has shown: its replies, its reads of every consistency and its events.

use core::cell::Cell;
use core::time::Duration;
use std::sync::Arc;

use futures::future::{join, join_all};
use parking_lot::Mutex;
use paxos_core::ids::Slot;
use tokio::time::{sleep, timeout};

use super::faulty_release::release;
use super::{Done, PATIENCE, becomes_ready};
use crate::runtime::status::Leadership;
use crate::service::HostService;
use crate::sim::Rng;
use crate::sim::cluster::app::{Build, Followed, MAIN, MALFORMED};
use crate::sim::cluster::checks::recorder::{FOUNDING, Head};
use crate::sim::cluster::checks::timers;
use crate::sim::cluster::clients::send;
use crate::sim::cluster::node::Node;
use crate::sim::cluster::operator::settle::settle;
use crate::sim::cluster::outcome::Check;
use crate::sim::cluster::site::Site;
use crate::types::request::Consistency;

/// Shorter than the time from a command to its audit, in which only the digests protect an answer.
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// What the nodes have shown, apart from their replies, which the history checks.
#[derive(Clone, Default)]
struct Shown {
    reads: Vec<(Consistency, Head)>,
    /// The slots and ids of each feed's events.
    feeds: Vec<Vec<(Slot, String)>>,
}

/// Is complete if the nodes have shown reads and events, and the cluster serves at the end.
pub(super) async fn roll_out(site: &Site, rng: &mut Rng) -> Done {
    // Only the voters' builds count, so they differ from the first restart to the last.
    let (mut nodes, observers): (Vec<_>, Vec<_>) =
        site.shuffled(rng).into_iter().partition(|node| votes(node));
    if nodes.len() < 3 {
        return None;
    }
    for observer in observers {
        let between = rng.between(1, nodes.len() as u64 - 1);
        nodes.insert(between as usize, observer);
    }
    let disturbance = site.disturb();
    timers::expect_wrong_tables(true);

    let shown = Arc::<Mutex<Shown>>::default();
    let do_builds_differ = Cell::new(false);
    let use_node = |node| {
        let reading = keep_looking(site, node, &shown, rng.fork());
        join(reading, keep_sending(site, node, &do_builds_differ, rng.fork()))
    };
    let clients = join_all(nodes.iter().copied().map(use_node));
    tokio::select! {
        biased;
        () = upgrade(site, &nodes, &do_builds_differ, rng) => {}
        _ = clients => {}
    }

    drop(disturbance);
    settle(site, rng).await;
    timers::expect_wrong_tables(false);
    // The nodes go on looking, and may soon show a later state than the one that is read here.
    let shown = shown.lock().clone();
    let kept = send(site, site.contact(rng), MAIN, None).await.ok()?.head;
    check(site, &shown, kept);
    Some(!shown.reads.is_empty() && shown.feeds.iter().any(|events| !events.is_empty()))
}

fn votes(node: &Node) -> bool {
    node.seen()
        .is_some_and(|seen| seen.membership.voters().iter().any(|voter| voter.id == seen.replica))
}

async fn upgrade(site: &Site, nodes: &[&Node], do_builds_differ: &Cell<bool>, rng: &mut Rng) {
    let mut rest = nodes;
    while !rest.is_empty() {
        // The last nodes may restart together, while replies wait for their digests.
        let count = if rest.len() < nodes.len() && rng.chance(400) { rest.len() } else { 1 };
        let next;
        (next, rest) = rest.split_at(count);
        do_builds_differ.set(do_builds_differ.get() && !rest.is_empty());
        restart(site, next, Build::Strict, rng).await;
        do_builds_differ.set(!rest.is_empty());
        sleep(rng.duration(PAUSE_MAX, PAUSE_MAX * 5)).await;

        // That is often the leader.
        if rng.chance(500) {
            let node = *rng.pick(nodes);
            restart(site, &[node], node.build(), rng).await;
            sleep(rng.duration(PAUSE_MAX, PAUSE_MAX * 5)).await;
        }
    }
    release(site, Build::Strict);
}

async fn restart(site: &Site, nodes: &[&Node], build: Build, rng: &mut Rng) {
    if rng.chance(300) {
        join_all(nodes.iter().map(|node| site.stop(node))).await;
    }
    for node in nodes {
        site.kill(node);
    }
    sleep(rng.duration(Duration::ZERO, PAUSE_MAX * 3)).await;

    release(site, build);
    for node in nodes {
        site.start(node);
    }
    join_all(nodes.iter().map(|node| becomes_ready(site, node))).await;
}

/// Sends commands that only the new build refuses, each with another that shows the difference.
async fn keep_sending(site: &Site, node: &Node, do_builds_differ: &Cell<bool>, mut rng: Rng) {
    loop {
        sleep(rng.duration(PAUSE_MAX, PAUSE_MAX * 8)).await;
        let mut draw =
            |mark| site.history.borrow_mut().draw_marked(&*site.program, MAIN, mark, &mut rng);
        let commands = [draw(MALFORMED), draw("")].into_iter().flatten();
        let commands = commands.filter(|_| do_builds_differ.get());
        let sending = commands.map(|command| send(site, node, MAIN, Some(command)));
        let _answered = timeout(PATIENCE, join_all(sending)).await;
    }
}

async fn keep_looking(site: &Site, node: &Node, shown: &Arc<Mutex<Shown>>, mut rng: Rng) {
    let kind = site.setup.layout.kind_of(MAIN).expect("the step needs a main group");
    loop {
        sleep(PAUSE_MAX / 8).await;
        let program = Arc::clone(&site.program);
        let shown = Arc::clone(shown);
        let rng = rng.fork();
        let look = move |host: Arc<HostService>| async move {
            let client = program.local(&host, MAIN, kind).await.ok()?;
            let group = client.followed()?;
            let looking = join(keep_reading(&host, group, &shown, rng), follow(group, &shown));
            timeout(PATIENCE, looking).await.ok()
        };
        node.call(look).await;
    }
}

async fn keep_reading(
    host: &HostService,
    group: &dyn Followed,
    shown: &Mutex<Shown>,
    mut rng: Rng,
) {
    let stale = [Consistency::Stale { lag_max: PATIENCE }, Consistency::AtLeast(Slot::ZERO)];
    let all = [&stale[..], &[Consistency::Linearizable, Consistency::Quorum]].concat();
    let has_leader =
        || host.parts.state.node().is_some_and(|node| node.leadership() != Leadership::Unknown);
    loop {
        sleep(rng.duration(Duration::ZERO, PAUSE_MAX / 4)).await;
        let consistency = *rng.pick(&all);
        let was_led = has_leader();
        // A stale read is not meant to wait for peers that have merely fallen silent.
        if let Ok(Ok(sample)) = timeout(PAUSE_MAX, group.look_with(consistency)).await
            && (!stale.contains(&consistency) || was_led && has_leader())
        {
            shown.lock().reads.push((consistency, sample.head));
        }
    }
}

async fn follow(group: &dyn Followed, shown: &Mutex<Shown>) {
    while let Ok((_, position)) = group.look().await {
        let mut feed = group.follow(position);
        let index = shown.lock().feeds.len();
        shown.lock().feeds.push(Vec::new());
        while let Ok(event) = feed.next().await {
            shown.lock().feeds[index].push((event.slot, event.command));
        }
        sleep(PAUSE_MAX / 8).await;
    }
}

fn check(site: &Site, shown: &Shown, kept: Head) {
    let undone = shown.reads.iter().find(|(_, head)| !kept.extends(*head));
    if let Some((consistency, head)) = undone {
        let detail = format!("{consistency:?} has shown {head}, which {kept} lacks");
        site.check(Err(Check::Writes.broken("a repair has undone a read", detail)));
    }

    let mut applied: Vec<_> =
        kept.entries().map(|entry| (entry.cx.slot(), entry.id.clone())).collect();
    applied.retain(|(_, id)| id != FOUNDING);
    applied.reverse();
    let is_undone = |events: &&Vec<_>| {
        !events.is_empty() && !applied.windows(events.len()).any(|part| part == &events[..])
    };
    if let Some(events) = shown.feeds.iter().find(is_undone) {
        let detail = format!("{events:?} are not what {kept} has applied");
        site.check(Err(Check::Feeds.broken("a repair has undone an event", detail)));
    }
}
