//! The last phase of some seeds: slows single nodes and links, and times commits and a failover.

use core::time::Duration;

use futures::future::try_join_all;
use paxos_core::ids::{GroupId, ReplicaId};
use tokio::time::{sleep, timeout};

use super::app::MAIN;
use super::app::Release;
use super::checks::speed::{RoundTrips, Voters};
use super::checks::timers;
use super::clients::{groups_of, send};
use super::node::Node;
use super::operator::settle;
use super::outcome::{Broken, Check};
use super::site::{POLL, Site};
use super::surroundings;
use crate::sim::Rng;

/// The time in which the measured round trips usually settle, and the leaders move.
const SETTLE_TIME: Duration = Duration::from_secs(20);
/// The further time that a busy host may need. It also ends the wait for a failover.
const PATIENCE: Duration = Duration::from_secs(40);
/// The time in which a busy host notices that a link is slow for three quarters of the time.
const VARYING_PATIENCE: Duration = Duration::from_secs(100);
/// The time between two stages of a gradual change.
const STAGE_TIME: Duration = Duration::from_millis(500);
/// The number of commits whose median is judged.
const SAMPLES: usize = 7;

/// Call it on a healthy cluster. It leaves the links slow, and a node down.
pub(super) async fn run(site: &Site, rng: &mut Rng) -> Result<(), Broken> {
    finish_rollout(site, rng).await;
    let groups = groups_of(site, site.contact(rng));
    let Some(&first) = groups.first().filter(|_| site.wanted().len() >= 3) else { return Ok(()) };

    surroundings::make_fast(site);
    let _disturbance = site.disturb();
    for node in site.wanted() {
        // After an interrupted drain, the best voter might be unwilling to lead.
        node.with_host(|service| {
            if let Some(host) = service.host() {
                host.undrain();
            }
        });
    }

    let round_trips = draw(site, first, rng);
    let stages = *rng.pick(&[1, 1, 10, 30]);
    if stages == 1 && rng.chance(500) {
        vary(site, first, &round_trips, rng).await?;
    }
    slow_down(site, &round_trips, stages).await;
    sleep(SETTLE_TIME).await;

    let checks = groups.iter().map(|group| check_commits(site, *group, &round_trips, rng.fork()));
    try_join_all(checks).await?;
    check_failover(site, first, &round_trips, rng).await
}

/// Rule U6 makes commands wait for each member of another release, however far it is.
async fn finish_rollout(site: &Site, rng: &mut Rng) {
    let mut outdated = site.wanted();
    outdated.retain(|node| node.release() == Release::FIRST);
    if outdated.is_empty() || outdated.len() == site.wanted().len() {
        return;
    }

    surroundings::make_fast(site);
    site.release.set(Release::MOVES);
    for node in outdated {
        site.kill(node);
        site.start(node);
    }
    settle::settle(site, rng).await;
}

/// Draws slow nodes and slow links, which are often those of the group's leader.
fn draw(site: &Site, group: GroupId, rng: &mut Rng) -> RoundTrips {
    // Without slow spells, the request timeout is fixed at 2 s.
    let millis_max = if site.setup.has_slow_spells { 2000 } else { 1000 };
    let leader = leader_of(site, group);

    let mut round_trips = RoundTrips::default();
    for _ in 0..*rng.pick(&[1, 1, 1, 2, 4]) {
        let mut others = site.shuffled(rng);
        let node = leader.filter(|_| rng.chance(300)).unwrap_or(others[0]);
        others.retain(|other| *other != node);
        if rng.chance(400) {
            others.truncate(rng.between(1, 2) as usize);
        }

        let choices = [rng.between(20, 200), rng.between(200, millis_max), millis_max];
        let round_trip = Duration::from_millis(*rng.pick(&choices));
        for other in others {
            round_trips.raise(node.index, other.index, round_trip);
        }
    }
    round_trips
}

async fn slow_down(site: &Site, round_trips: &RoundTrips, stages: u32) {
    site.note(format_args!("links slow down over {:?}; {round_trips}", STAGE_TIME * (stages - 1)));
    for stage in 1..=stages {
        set_delays(site, round_trips, stage, stages);
        sleep(STAGE_TIME).await;
    }
}

/// Gives each slow link `stage` in `stages` parts of its delay.
fn set_delays(site: &Site, round_trips: &RoundTrips, stage: u32, stages: u32) {
    for from in &site.nodes {
        for to in &site.nodes {
            let delay = round_trips.between(from.index, to.index) / 2;
            if !delay.is_zero() {
                site.world.set_link_delay(&from.machine, &to.machine, delay * stage / stages);
            }
        }
    }
}

/// Gives the slow links a fast moment every few seconds, until a leader near its quorum has taken over.
async fn vary(
    site: &Site,
    group: GroupId,
    round_trips: &RoundTrips,
    rng: &mut Rng,
) -> Result<(), Broken> {
    let slow = rng.duration(Duration::from_secs(2), Duration::from_secs(4));
    let fast = slow / *rng.pick(&[3, 4]);
    let story = format!("links are slow for {slow:?}, and then fast for {fast:?}; {round_trips}");
    site.note(&story);

    let varying = async {
        let end = site.now() + VARYING_PATIENCE;
        while site.now() < end {
            for (stage, time) in [(1, slow), (0, fast)] {
                set_delays(site, round_trips, stage, 1);
                sleep(time).await;
            }
        }
    };
    let moving = async {
        loop {
            if let Some((leader, voters)) = roles_in(site, group) {
                if !round_trips.is_far(leader.index, &voters) {
                    return;
                }
                // A quiescent group does not move.
                let _outcome = time_request(site, leader, group, Requests::Reads, rng).await;
            }
            sleep(POLL).await;
        }
    };

    tokio::select! {
        biased;
        () = moving => Ok(()),
        () = varying => Err(Check::Speed.broken("a leader with a mostly slow link stays", story)),
    }
}

fn leader_of(site: &Site, group: GroupId) -> Option<&Node> {
    site.wanted().into_iter().find(|node| node.with_host(|host| host.leads(group)) == Some(true))
}

/// Returns the group's leader, and the voters that it knows of.
fn roles_in(site: &Site, group: GroupId) -> Option<(&Node, Voters)> {
    let leader = leader_of(site, group)?;
    let ids: Vec<ReplicaId> = if group == MAIN {
        leader.seen()?.membership.voters().iter().map(|voter| voter.id).collect()
    } else {
        leader.with_host(|host| host.placement(group))??.voters
    };

    let mut nodes = site.wanted();
    nodes.retain(|node| node.id().is_some_and(|id| ids.contains(&id)));
    let running = nodes.iter().map(|node| node.index).collect();
    Some((leader, Voters { running, majority: ids.len() / 2 + 1 }))
}

/// What is timed.
#[derive(Clone, Copy)]
enum Requests {
    Workload,
    Reads,
}

async fn time_request(
    site: &Site,
    node: &Node,
    group: GroupId,
    requests: Requests,
    rng: &mut Rng,
) -> Result<Duration, String> {
    let command = match requests {
        Requests::Workload => site.history.borrow_mut().draw(&*site.program, group, rng),
        Requests::Reads => None,
    };
    let began = site.now();
    send(site, node, group, command).await?;
    Ok(site.now().saturating_sub(began))
}

async fn check_commits(
    site: &Site,
    group: GroupId,
    round_trips: &RoundTrips,
    mut rng: Rng,
) -> Result<(), Broken> {
    let deadline = site.now() + PATIENCE;
    loop {
        let fired_late = timers::fired_late();
        let mut timed = time_commits(site, group, round_trips, Requests::Workload, &mut rng).await;
        // Under a backlog of timers, rule W2 holds each command back, whichever node leads.
        if timed.is_err() && timers::fired_late() > fired_late {
            timed = time_commits(site, group, round_trips, Requests::Reads, &mut rng).await;
        }

        let Err(finding) = timed else { return Ok(()) };
        if site.now() >= deadline {
            let detail = format!("{group}: {finding}; {round_trips}");
            return Err(Check::Speed.broken("commits are slower than the best leader's", detail));
        }
        sleep(POLL).await;
    }
}

/// Fails unless the group keeps its leader for some commits, whose median is within the limit.
async fn time_commits(
    site: &Site,
    group: GroupId,
    round_trips: &RoundTrips,
    requests: Requests,
    rng: &mut Rng,
) -> Result<(), String> {
    let (leader, voters) = roles_in(site, group).ok_or("no node leads")?;
    let limit = match requests {
        Requests::Workload => round_trips.commit_limit(&voters),
        Requests::Reads => round_trips.read_limit(leader.index, &voters),
    };
    let limit = limit.ok_or("no quorum runs")?;

    let mut times = Vec::new();
    for _ in 0..SAMPLES {
        times.push(time_request(site, leader, group, requests, rng).await);
        sleep(POLL * 4).await;
        if leader_of(site, group) != Some(leader) {
            return Err(format!("{leader} did not keep the lead"));
        }
    }

    // Errors sort last.
    times.sort_unstable();
    let median = times.swap_remove(SAMPLES / 2)?;
    let finding = format!("{leader} commits in {median:?}, of {limit:?} allowed with {voters:?}");
    if median > limit {
        return Err(finding);
    }
    site.note(format_args!("  {group}: {finding}"));
    Ok(())
}

async fn check_failover(
    site: &Site,
    group: GroupId,
    round_trips: &RoundTrips,
    rng: &mut Rng,
) -> Result<(), Broken> {
    site.wait(PATIENCE, || roles_in(site, group).is_some()).await;
    let Some((leader, voters)) = roles_in(site, group) else {
        let detail = format!("{group}; {round_trips}");
        return Err(Check::Speed.broken("slow links leave a group without a leader", detail));
    };
    let Some(limit) = round_trips.failover_limit(leader.index, &voters) else { return Ok(()) };

    site.cut_power(leader);
    let began = site.now();
    let serving = async {
        loop {
            sleep(POLL / 4).await;
            if let Some(successor) = leader_of(site, group)
                && time_request(site, successor, group, Requests::Workload, rng).await.is_ok()
            {
                return successor.to_string();
            }
        }
    };
    let successor = timeout(PATIENCE, serving).await.unwrap_or_else(|_| "no node".to_owned());

    let took = site.now().saturating_sub(began);
    let finding = format!(
        "{group}: {successor} serves {took:?} after {leader} failed, of {limit:?} allowed with {voters:?}"
    );
    if took > limit {
        let detail = format!("{finding}; {round_trips}");
        return Err(Check::Speed.broken("a failover is slower than the nearest quorum's", detail));
    }
    site.note(format_args!("  {finding}"));
    Ok(())
}
