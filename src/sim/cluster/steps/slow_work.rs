//! The steps in which the app's work takes time.
//!
//! `slow-work` overlaps with other steps and faults. The others run alone on a healthy cluster, so
//! they can demand answers in time.

use core::time::Duration;
use std::collections::BTreeMap;

use futures::future::{join, join_all};
use paxos_core::ids::GroupId;
use tokio::time::{sleep, timeout};

use super::correct_service::replicas;
use super::{Done, linger, routine};
use crate::operations::admin::Request;
use crate::sim::Rng;
use crate::sim::cluster::app::costs::{self, Cost, SlowQuery, Work};
use crate::sim::cluster::app::{Call, Client, MAIN, Sample};
use crate::sim::cluster::checks::timers;
use crate::sim::cluster::clients::{self, groups_of, send_remote, send_within};
use crate::sim::cluster::node::Node;
use crate::sim::cluster::outcome::Check;
use crate::sim::cluster::plan::Action;
use crate::sim::cluster::site::{POLL, Site};
use crate::types::error::{ClientError, Rejection};

/// The longest that one command takes. It is below the nodes' `livez_stall`.
const COMMAND_MAX: Duration = Duration::from_secs(25);
/// The longest that one pass over a state takes. One call of the state machine may make several.
const PASS_MAX: Duration = Duration::from_secs(7);
/// A burst up to this size is within the limits on the number of requests.
const SMALL_BURST: u64 = 500;

/// Each kind of work, with the longest that `slow-work` makes it take.
const USUAL_MAX: [(Work, Duration); 6] = [
    (Work::Command, PASS_MAX),
    (Work::Query, PASS_MAX),
    (Work::Snapshot, PASS_MAX),
    (Work::Restore, PASS_MAX),
    (Work::IndexRow, Duration::from_millis(400)),
    (Work::MigrationStep, PASS_MAX),
];

/// Lets all kinds of work take time during a few tasks that need them, and changes the costs between.
pub(super) async fn slow_work(site: &Site, rng: &mut Rng) -> Done {
    let _disturbance = site.disturb();
    for _ in 0..rng.between(1, 3) {
        let usual = draw_usual(rng);
        site.note(format_args!("  work now takes {usual:?}"));
        costs::set_usual(usual);
        draw_speeds(site, &[100, 100, 50, 10, 0], rng);

        let task = *rng.pick(&[Action::Restart, Action::Snapshot, Action::Add, Action::Upgrade]);
        site.begun.borrow_mut().insert(task);
        super::begin(site, task, rng).await;
        linger(rng).await;
    }

    end_costs(site).await;
    Some(true)
}

fn draw_usual(rng: &mut Rng) -> BTreeMap<Work, Cost> {
    let mut usual = BTreeMap::new();
    for (work, longest) in USUAL_MAX {
        let time = rng.duration(Duration::ZERO, longest) / *rng.pick(&[1, 1, 10, 100, 10_000]);
        // Clients send several requests a second, so only a few of those can take seconds.
        let is_rare = matches!(work, Work::Command | Work::Query) && time > Duration::from_secs(1);
        let share = if is_rare { 50 } else { *rng.pick(&[100, 1000, 1000]) };
        if rng.chance(600) {
            usual.insert(work, Cost { time, share });
        }
    }
    usual
}

/// Gives each machine one of these percentages of the costs.
fn draw_speeds(site: &Site, percentages: &[u32], rng: &mut Rng) {
    for node in &site.nodes {
        costs::set_percent(&node.machine, *rng.pick(percentages));
    }
}

async fn end_costs(site: &Site) {
    sleep(costs::clear().saturating_sub(site.now())).await;
}

/// One group of a healthy cluster, and the ways to call it.
struct Target<'a> {
    site: &'a Site,
    group: GroupId,
    /// The longest request timeout that is in effect.
    timeout: Duration,
    remote: Box<dyn Client>,
}

impl<'a> Target<'a> {
    async fn pick(site: &'a Site, rng: &mut Rng) -> Option<Self> {
        let groups = groups_of(site, site.contact(rng));
        let group = *(!groups.is_empty()).then(|| rng.pick(&groups))?;
        let timeout = replicas(site).iter().map(|(.., replica)| replica.request_timeout()).max()?;
        let remote = clients::connect(site, group, site.client_settings()).await?;
        Some(Self { site, group, timeout, remote })
    }

    /// Returns every node's own handle, and `None` for the remote client.
    fn callers(&self) -> Vec<Option<&'a Node>> {
        staying(self.site).into_iter().map(Some).chain([None]).collect()
    }

    async fn call(
        &self,
        caller: Option<&Node>,
        call: Call,
        timeout: Duration,
    ) -> Result<Result<Sample, ClientError>, String> {
        let Self { site, group, .. } = *self;
        match caller {
            Some(node) => send_within(site, node, group, call, Some(timeout)).await,
            None => Ok(send_remote(site, &*self.remote, group, call, Some(timeout)).await),
        }
    }

    /// Draws a command that takes `time`. A workload may yield a read instead.
    fn draw(&self, time: Duration, rng: &mut Rng) -> Call {
        let command = self.site.history.borrow_mut().draw(&*self.site.program, self.group, rng);
        if let Some(command) = &command {
            costs::set_of_command(&command.id, time);
        }
        command.into()
    }

    /// Runs `work` until all its costs are paid, and checks that it disturbs no leader and no probe.
    async fn watch(&self, work: impl Future<Output = ()>) -> Done {
        let site = self.site;
        let _disturbance = site.disturb();
        let replicas = replicas(site);
        // A leader that is slower than its peers hands over on purpose, without a gap (rule E14).
        let elections = || {
            let counters = replicas.iter().map(|(.., replica)| replica.metrics().core);
            counters.map(|core| core.campaigns.saturating_sub(core.transfers_taken)).sum::<u64>()
        };

        let before = elections();
        let watching = async {
            while elections() <= before {
                let is_dead = |node: &&Node| node.health().is_some_and(|health| !health.live);
                if let Some(node) = staying(site).into_iter().find(is_dead) {
                    return Check::SlowWork.broken("slow work fails a liveness probe", node);
                }
                sleep(POLL).await;
            }
            Check::SlowWork.broken("slow work starts an election", self.group)
        };
        let working = async {
            work.await;
            end_costs(site).await;
        };

        tokio::select! {
            biased;
            broken = watching => site.check(Err(broken)),
            () = working => {}
        }
        Some(true)
    }
}

/// Leaves out the nodes whose removal was ordered and interrupted. They may stop at any time.
fn staying(site: &Site) -> Vec<&Node> {
    site.wanted().into_iter().filter(|node| !node.may_leave.get()).collect()
}

fn name(caller: Option<&Node>) -> String {
    caller.map_or("a remote client".to_owned(), Node::to_string)
}

/// Sends queries that fit their deadlines, one at a time. Each must run once, and be answered.
pub(super) async fn slow_query(site: &Site, rng: &mut Rng) -> Done {
    let target = Target::pick(site, rng).await?;
    draw_speeds(site, &[100, 100, 100, 50], rng);

    let queries = async {
        for _ in 0..rng.between(1, 3) {
            let timeout = Duration::from_secs(*rng.pick(&[2, 5, 5, 5, 20]));
            let time = rng.duration(timeout / 10, timeout * 3 / 4);
            let caller = if rng.chance(600) { None } else { *rng.pick(&target.callers()) };
            let what = format!(
                "{} sends {} a query of {time:?}, with a timeout of {timeout:?}",
                name(caller),
                target.group
            );
            site.note(format_args!("  {what}"));

            let query = SlowQuery::new(time);
            let outcome = target.call(caller, Call::Query(Some(query)), timeout).await;
            let detail = format!("{what}: {outcome:?} after {} runs", query.runs());
            if !matches!(outcome, Ok(Ok(_))) {
                site.check(
                    Err(Check::SlowWork.broken("a query that fits is not answered", detail)),
                );
            } else if query.runs() > 1 {
                site.check(Err(Check::SlowWork.broken("a query runs more than once", detail)));
            }
        }
    };
    target.watch(queries).await
}

/// Which commands of a burst take time.
#[derive(Clone, Copy, Debug)]
enum Mix {
    All,
    EveryFourth,
    SecondHalf,
}

impl Mix {
    /// Returns the most time that such a burst may take.
    fn total_max(self, timeout: Duration) -> Duration {
        match self {
            Self::All | Self::EveryFourth => Duration::MAX,
            // Both halves have the same variants. So the cheap one raises the limit on commands in
            // flight (rule F6), and the slow one can enter the log before any node knows its cost.
            Self::SecondHalf => PASS_MAX.min(timeout * 2),
        }
    }

    /// Returns the cost of one of `count` commands, which together take `total`.
    fn cost(self, index: u32, count: u32, total: Duration) -> Duration {
        let factor = match self {
            Self::All => 1,
            Self::EveryFourth => 4 * u32::from(index % 4 == 3),
            Self::SecondHalf => 2 * u32::from(index >= count / 2),
        };
        total * factor / count
    }
}

/// Starts many commands at once, each far shorter than the timeout.
pub(super) async fn burst(site: &Site, rng: &mut Rng) -> Done {
    let target = Target::pick(site, rng).await?;
    // The commands of tables write large rows.
    let count =
        if site.program.has_tables() { rng.between(100, 300) } else { rng.between(100, 1500) };
    let fits = rng.chance(200);
    let total = if fits { target.timeout / 5 } else { target.timeout * rng.between(2, 10) as u32 };
    let mix = *rng.pick(&[Mix::All, Mix::All, Mix::EveryFourth, Mix::SecondHalf]);
    let total = total.min(mix.total_max(target.timeout));

    let mut callers = target.callers();
    if rng.chance(600) {
        callers = vec![*rng.pick(&callers)];
    }
    draw_speeds(site, &[100, 100, 100, 50], rng);
    let laggard = if fits { None } else { draw_laggard(&target, rng) };

    let names: Vec<_> = callers.iter().copied().map(name).collect();
    let what = format!(
        "{count} commands ({mix:?}) of {total:?} in all go to {} through {}, with a timeout of {:?}",
        target.group,
        names.join(", "),
        target.timeout
    );
    site.note(format_args!("  {what}"));

    let fired_late = timers::fired_late();
    let send = |index| {
        let call = target.draw(mix.cost(index, count as u32, total), rng);
        target.call(*rng.pick(&callers), call, target.timeout)
    };
    let sending = join_all((0..count as u32).map(send));
    let work = async {
        let (outcomes, ()) = join(sending, check_serves_again(&target, laggard, &what, rng)).await;
        let is_busy =
            |outcome: &&_| matches!(outcome, Ok(Err(ClientError::Rejected(Rejection::Busy))));
        let refused = outcomes.iter().filter(is_busy).count();
        let answered = outcomes.iter().filter(|outcome| matches!(outcome, Ok(Ok(_)))).count();
        site.note(format_args!("  {answered} are answered, and {refused} refused as busy"));

        // A backlog of timers holds commands back (rule W2).
        if fits && count <= SMALL_BURST && refused > 0 && timers::fired_late() == fired_late {
            site.check(Err(Check::SlowWork.broken("a burst that fits is refused", &what)));
        }
    };
    target.watch(work).await
}

/// Sometimes makes one node three times as slow as the costs, if the others are a quorum without it.
fn draw_laggard<'a>(target: &Target<'a>, rng: &mut Rng) -> Option<&'a Node> {
    let node = target.site.shuffled(rng)[0];
    let is_spare = target.group == MAIN && node.seen()?.membership.voters().len() >= 3;
    (is_spare && rng.chance(400)).then(|| {
        target.site.note(format_args!("  {node} is three times as slow"));
        costs::set_percent(&node.machine, 300);
        node
    })
}

/// Checks that every node but the laggard serves within three timeouts after a burst has begun.
async fn check_serves_again(
    target: &Target<'_>,
    laggard: Option<&Node>,
    what: &str,
    rng: &mut Rng,
) {
    let site = target.site;
    let fired_late = timers::fired_late();
    // Until then, some of the burst may be waiting for its turn.
    sleep(target.timeout).await;

    let serve = async |node, mut rng: Rng| {
        while !matches!(target.call(node, Call::Query(None), target.timeout).await, Ok(Ok(_))) {
            sleep(POLL).await;
        }
        while timers::fired_late() == fired_late {
            let call = target.draw(Duration::ZERO, &mut rng);
            if let Ok(Ok(_)) = target.call(node, call, target.timeout).await {
                break;
            }
            sleep(POLL).await;
        }
    };
    let mut nodes = staying(site);
    nodes.retain(|node| Some(*node) != laggard);
    let serving =
        nodes.iter().map(|node| timeout(target.timeout * 2, serve(Some(node), rng.fork())));
    let outcomes = join_all(serving).await;

    if let Some((node, _)) = nodes.iter().zip(outcomes).find(|(_, outcome)| outcome.is_err()) {
        let class = "a node does not serve three timeouts after a burst";
        site.check(Err(Check::SlowWork.broken(class, format!("{node}: {what}"))));
    }
}

/// Lets one command or snapshot outlast the timeout, while every caller sends further requests.
pub(super) async fn long_work(site: &Site, rng: &mut Rng) -> Done {
    let target = Target::pick(site, rng).await?;
    let callers = target.callers();
    let time = rng.duration(target.timeout, target.timeout * 5).min(COMMAND_MAX);
    let is_snapshot = !site.program.has_tables() && rng.chance(300);
    draw_speeds(site, &[100, 100, 100, 0], rng);

    let mut own_rng = rng.fork();
    let long = async {
        if is_snapshot {
            let cost = Cost { time: time.min(PASS_MAX), share: 1000 };
            site.note(format_args!("  a pass over a state takes {:?}", cost.time));
            costs::set_usual([(Work::Snapshot, cost)].into());
            let request = routine::in_group(target.group, Request::Snapshot);
            let _made = site.ask(site.contact(&mut own_rng), request).await;
        } else {
            site.note(format_args!("  a command of {} takes {time:?}", target.group));
            let call = target.draw(time, &mut own_rng);
            let _outcome = target.call(*own_rng.pick(&callers), call, target.timeout).await;
        }
    };

    // Every call is checked against its deadline, whatever its outcome.
    let mut calls = Vec::new();
    for caller in &callers {
        for call in [Call::Query(None), target.draw(Duration::ZERO, rng)] {
            let pause = rng.duration(Duration::ZERO, target.timeout);
            let timeout = rng.duration(POLL, target.timeout);
            let target = &target;
            calls.push(async move {
                sleep(pause).await;
                target.call(*caller, call, timeout).await
            });
        }
    }
    target.watch(async { drop(join(long, join_all(calls)).await) }).await
}
