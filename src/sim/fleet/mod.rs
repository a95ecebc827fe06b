//! The nodes and simulated clients of one seed.
//!
//! Each client calls the real [`Client`], one request at a time, and [`SimFleet`] records the
//! history. Unknown outcomes stay unknown. Commands are sent at most once, in the node's session
//! with automatic retries, or in a client's own session with retries on other nodes.
//!
//! # Invariants
//!
//! 1. A client's behaviour depends only on the seed and on the responses it received.
//! 2. A response is recorded with the time of the turn that produced it.

mod order;
mod sessions;
mod tally;

use core::fmt;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::sim::linear::{History, OperationId, Outcome};
use paxos_core::sim::{ClientAction, Fleet, Host, HostInit, Options, RequestCounts, Rng, Workload};
use paxos_core::value::Command;

use self::tally::{ENDINGS, GROUP_ANSWERED, count_met, empty_tally, ending};
use crate::low_level::node::client::Client;
use crate::runtime::shared::{Closing, Shared};
use crate::sim::host::{Common, SimHost};
use crate::sim::ledger::Ledger;
use crate::sim::raiser::Raiser;
use crate::sim::session_client::SessionClient;
use crate::sim::settings::{Deployment, draw_bounds, draw_options};
use crate::sim::simulation::{QuestionOf, Setting, Workflow};
use crate::sim::state_disks::StateDisks;
use crate::sim::turn::Flag;
use crate::sim::watched::Watched;
use crate::sim::{Answer, HistoryOf, Previous, Question};
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::StateMachine;
use crate::types::options::NodeOptions;
use crate::types::request::{Consistency, Delivery};

/// Maximum request timeout, in election timeouts.
const PATIENCE_MAX: u64 = 10;
/// Chance per thousand client actions of shutting a node down during the fault phase.
const SHUTDOWN: u32 = 30;
/// Latest time for a shutdown, so that the node is back before the liveness check.
const CLOSE_BEFORE: Time = Time::from_nanos(800_000_000);
/// Chance per thousand that a client has its own session.
const SESSION_CLIENTS: u32 = 250;
/// Chance per thousand that a seed uses command groups; chance that a command in such a seed starts
/// a group; maximum number of additional commands in a group.
const GROUPS: u32 = 300;
const GROUPED: u32 = 250;
const GROUP_MAX: u64 = 3;
/// Id of the client that checks whether the cluster is available again.
const PROBE: u64 = 1_000_000;
/// Id of the client that the history shows for the commands of timers.
const TIMERS: u64 = PROBE + 1;

/// Maximum attempts to draw a command for a probe, in case the workload only yields queries.
const DRAWS_MAX: u32 = 1000;

/// The reason for a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Purpose {
    /// Part of the workload.
    Work,
    /// A command whose reply shows that the cluster is available.
    Probe,
}

type AnswerOf<M> = Answer<<M as StateMachine>::Reply, <M as StateMachine>::Answer>;

/// The result of a request, with one answer per operation.
type Told<M> = Result<Vec<AnswerOf<M>>, ClientError>;

/// A running node.
struct Place<M: StateMachine> {
    client: Client<Watched<M>>,
    shared: Arc<Shared>,
}

/// A request in flight.
struct Pending<M: StateMachine> {
    future: Pin<Box<dyn Future<Output = Told<M>> + Send>>,
    flag: Arc<Flag>,
    /// The request's operations in the history: several for a command group.
    operations: Vec<OperationId>,
    purpose: Purpose,
    /// Ledger number of the first command, or `None` for a query.
    number: Option<u64>,
    /// The node that received the request.
    at: ReplicaId,
    /// Time at which the request was sent.
    asked: Time,
    /// Whether this is an attempt in a session client's session.
    is_in_session: bool,
}

struct SimClient<M: StateMachine> {
    left: u64,
    pending: Option<Pending<M>>,
    /// Set if the client has its own session.
    session_client: Option<SessionClient<M::Command>>,
}

impl<M: StateMachine> SimClient<M> {
    fn is_open(&self) -> bool {
        let busy = self.session_client.as_ref().is_some_and(SessionClient::is_busy);
        self.left > 0 || self.pending.is_some() || busy
    }
}

fn draw_deployment(options: &Options, is_usual: bool) -> Deployment {
    if is_usual {
        return Deployment::default();
    }
    let mut rng = Rng::new(options.seed ^ 0xde91_0eed);
    Deployment::draw(&mut rng, options.replicas, options.election_timeout())
}

/// Starts the nodes of one seed and runs their clients.
pub(super) struct SimFleet<M: StateMachine> {
    setting: Arc<Setting<M>>,
    common: Common<M>,
    election_timeout: Duration,
    temper: Workload,
    /// Whether work that calls [`super::spend`] takes that time. It does until the faults end.
    is_work_slow: Arc<AtomicBool>,
    /// Nodes that clients may contact.
    reached: Vec<ReplicaId>,
    /// Draws the requests. Their timing comes from the simulator's generator.
    rng: Rng,
    /// Draws command groups, in seeds that use them.
    groups: Option<Rng>,
    places: Vec<Option<Place<M>>>,
    clients: Vec<SimClient<M>>,
    /// One for each client, or none if the workload draws their requests.
    workflows: Vec<Workflow<M>>,
    probes: Vec<Pending<M>>,
    raiser: Raiser,
    /// Maximum pause between requests during the fault phase, in milliseconds.
    pause_max: u64,
    /// Send time of the latest successful probe.
    newest_served: Option<Time>,
    history: HistoryOf<M>,
    /// Ledger number of each operation in the history, or `None` for a query.
    numbers: Vec<Option<u64>>,
    tally: RequestCounts,
}

impl<M: StateMachine> fmt::Debug for SimFleet<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimFleet").field("tally", &self.tally).finish_non_exhaustive()
    }
}

impl<M> SimFleet<M>
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    /// Creates the fleet. With `usual`, nodes have default options and lanes never reject frames.
    pub(super) fn new(
        setting: Arc<Setting<M>>,
        options: &Options,
        commands: u64,
        usual: bool,
    ) -> Self {
        let mut rng = Rng::new(options.seed ^ 0x00f1_ee70);
        let full = if rng.chance(300) { rng.between(1, 100) as u32 } else { 0 };
        let full = Arc::new(AtomicU32::new(if usual { 0 } else { full }));
        let mut drawn = draw_options(&mut rng);
        if options.temper == Workload::Hurried && rng.chance(600) {
            drawn.session_ttl = rng.duration(Duration::from_millis(40), Duration::from_millis(200));
        }

        let node_options = if usual { NodeOptions::default() } else { drawn };
        // Few clients never contend; many clients fill the queues and windows.
        let count = setting.limits.clients.max(1) * *rng.pick(&[1, 1, 2, 4, 8]);
        let pause_max = *rng.pick(&[10, 50, 250]);

        let clients: Vec<_> = (0..count)
            .map(|number| {
                let first = if number == 0 { commands % count } else { 0 };
                let session_client = rng.chance(SESSION_CLIENTS).then(|| {
                    let hour = Duration::from_secs(3600);
                    let brief = Duration::from_millis(rng.between(50, 500));
                    SessionClient::new(number + 1, if rng.chance(200) { brief } else { hour })
                });
                SimClient { left: commands / count + first, pending: None, session_client }
            })
            .collect();

        let session_clients =
            clients.iter().filter(|client| client.session_client.is_some()).count();
        let sessions = draw_bounds(&mut rng, options.replicas, session_clients);
        let ledger = Ledger::new(
            Arc::clone(&setting.codec),
            setting.digest.clone(),
            (setting.make)(),
            sessions.sessions_max,
        );
        let ledger = ledger.with_checks(&setting);
        let workflows: Vec<_> =
            (1..=count).filter_map(|id| setting.workflow.as_ref().map(|make| make(id))).collect();

        Self {
            common: Common {
                codec: Arc::clone(&setting.codec),
                options: node_options,
                deployment: draw_deployment(options, usual),
                sessions,
                ledger: Arc::new(ledger),
                full,
                disks: setting.is_on_disk.then(|| StateDisks::new(options.seed)),
            },
            raiser: Raiser::new(setting.level, options.seed, commands),
            setting,
            election_timeout: options.election_timeout(),
            temper: options.temper,
            is_work_slow: Arc::new(AtomicBool::new(!usual)),
            reached: (1..=options.replicas).map(ReplicaId::new).collect(),
            rng,
            // A group would add commands that the client did not choose.
            groups: Some(Rng::new(options.seed ^ 0x0600_9605))
                .filter(|rng| workflows.is_empty() && rng.clone().chance(GROUPS)),
            places: (0..options.replicas).map(|_| None).collect(),
            clients,
            workflows,
            probes: Vec::new(),
            pause_max,
            newest_served: None,
            history: History::new(),
            numbers: Vec::new(),
            tally: empty_tally(),
        }
    }

    pub(super) fn ledger(&self) -> Arc<Ledger<M>> {
        Arc::clone(&self.common.ledger)
    }

    /// Starts the node of one group of a host.
    #[cfg(feature = "wal")]
    pub(super) fn start_on(&mut self, init: HostInit, on: super::host::Endpoint) -> SimHost<M> {
        let id = init.recovered.format.replica;
        let (host, client, shared) =
            SimHost::start_on(init, on, (self.setting.make)(), &self.common);
        host.clock.slow_work_while(Arc::clone(&self.is_work_slow));
        self.places[usize::from(id.number()) - 1] = Some(Place { client, shared });
        host
    }

    /// Returns whether the nodes run as the main group of their hosts.
    #[cfg(feature = "wal")]
    pub(super) fn is_main(&self) -> bool {
        self.common.deployment.is_main
    }

    /// Returns the chance per thousand that a lane rejects a frame as full.
    #[cfg(feature = "wal")]
    pub(super) fn full(&self) -> Arc<AtomicU32> {
        Arc::clone(&self.common.full)
    }

    /// Returns a client with a random timeout for node `at`, if the node is running.
    fn node_client(&mut self, at: ReplicaId) -> Option<Client<Watched<M>>> {
        let place = self.places[usize::from(at.number()) - 1].as_ref()?;
        let most = if self.temper == Workload::Hurried { 2 } else { PATIENCE_MAX };
        let patience = self.election_timeout * self.rng.between(1, most) as u32;
        let client = place.client.clone().with_timeout(patience);
        self.raiser.before_request(at, &client, &self.common.ledger);
        Some(client)
    }

    /// Returns the next request of client `by`. The caller must add it to the history.
    fn draw(&mut self, by: u64) -> QuestionOf<M> {
        let Some(workflow) = self.workflows.get_mut(by as usize - 1) else {
            return (self.setting.workload)(&mut self.rng);
        };

        let last = self.history.operations().iter().rfind(|operation| operation.client == by);
        let previous = match last.map(|operation| &operation.outcome) {
            None => Previous::Nothing,
            Some(Outcome::Returned { reply: Answer::Reply(reply), .. }) => Previous::Reply(reply),
            Some(Outcome::Returned { reply: Answer::Answer(answer), .. }) => {
                Previous::Answer(answer)
            }
            Some(Outcome::Rejected) => Previous::Rejected,
            Some(Outcome::Pending) => Previous::Unknown,
        };
        workflow(&mut self.rng, previous)
    }

    /// Draws a request and sends it to node `at`, if the node is running.
    fn ask(&mut self, by: u64, at: ReplicaId, now: Time, purpose: Purpose) -> Option<Pending<M>> {
        let client = self.node_client(at)?;
        let mut question = self.draw(by);
        if purpose == Purpose::Probe {
            let is_command = |question: &_| matches!(question, Question::Command(_));
            let mut draws = 0..DRAWS_MAX;
            while !is_command(&question) && draws.next().is_some() {
                question = (self.setting.workload)(&mut self.rng);
            }
        }
        self.put(question, by, client, at, now, purpose)
    }

    /// Sends `question` through `client`. Returns the request unless it completed at once.
    fn put(
        &mut self,
        question: QuestionOf<M>,
        by: u64,
        client: Client<Watched<M>>,
        at: ReplicaId,
        now: Time,
        purpose: Purpose,
    ) -> Option<Pending<M>> {
        let mut operations = vec![self.history.invoke(by, question.clone(), now.nanos())];
        let mut number = None;
        let future: Pin<Box<dyn Future<Output = Told<M>> + Send>> = match question {
            Question::Command(command) => {
                let mut commands = vec![command];
                self.join_others(&mut commands, &mut operations, by, now);
                number = Some(self.common.ledger.next(commands.len()));

                let once = self.rng.chance(700);
                let delivery = if once { Delivery::ExactlyOnce } else { Delivery::AtMostOnce };
                Box::pin(async move {
                    if commands.len() > 1 {
                        let replies = client.execute_all(commands).await?;
                        return Ok(replies.into_iter().map(Answer::Reply).collect());
                    }
                    let command = commands.remove(0);
                    let applied = client.execute_with(delivery, command).await?;
                    Ok(vec![Answer::Reply(applied.reply)])
                })
            }
            Question::Query(query) => {
                let led = self.rng.chance(650);
                let consistency = if led { Consistency::Linearizable } else { Consistency::Quorum };
                Box::pin(async move {
                    client.read(consistency, query).await.map(|answer| vec![Answer::Answer(answer)])
                })
            }
        };

        let count = operations.len() as u64;
        self.numbers.extend((0..count).map(|place| number.map(|first| first + place)));

        let flag = Flag::raised();
        let mut pending = Pending {
            future,
            flag,
            operations,
            purpose,
            number,
            at,
            asked: now,
            is_in_session: false,
        };

        // The command gets its number in the first poll.
        if let Some(told) = Self::poll(&mut pending) {
            self.on_outcome(&pending, told, now);
            return None;
        }
        Some(pending)
    }

    /// Occasionally extends a single command into a group.
    fn join_others(
        &mut self,
        commands: &mut Vec<M::Command>,
        operations: &mut Vec<OperationId>,
        by: u64,
        now: Time,
    ) {
        let Some(rng) = &mut self.groups else { return };
        if !rng.chance(GROUPED) {
            return;
        }

        for _ in 0..rng.between(1, GROUP_MAX) {
            let question = (self.setting.workload)(rng);
            if let Question::Command(command) = &question {
                commands.push(command.clone());
                operations.push(self.history.invoke(by, question, now.nanos()));
            }
        }
    }

    /// Polls the request if it was woken, and returns its result once complete.
    fn poll(pending: &mut Pending<M>) -> Option<Told<M>> {
        if !pending.flag.lower() {
            return None;
        }

        let waker = Arc::clone(&pending.flag).into();
        let mut cx = Context::from_waker(&waker);
        match pending.future.as_mut().poll(&mut cx) {
            Poll::Ready(told) => Some(told),
            Poll::Pending => None,
        }
    }

    fn on_outcome(&mut self, pending: &Pending<M>, told: Told<M>, now: Time) {
        let count = u64::from(pending.purpose == Purpose::Work);
        if pending.purpose == Purpose::Probe && told.is_ok() {
            self.newest_served = self.newest_served.max(Some(pending.asked));
        }

        self.raiser.on_outcome(&told);
        let ending = ending(&told);
        *self.tally.endings.entry(ending).or_default() += 1;

        let numbers = (0..).map(|place| pending.number.map(|first| first + place));
        let ledger = &self.common.ledger;
        let error = match told {
            Ok(answers) => {
                self.tally.answered += count;
                let is_group = answers.len() > 1;
                *self.tally.met.entry(GROUP_ANSWERED).or_default() += u64::from(is_group);
                assert_eq!(answers.len(), pending.operations.len(), "each command has a reply");

                for ((answer, operation), number) in
                    answers.into_iter().zip(&pending.operations).zip(numbers)
                {
                    if let (Answer::Reply(reply), Some(number)) = (&answer, number) {
                        ledger.answered(number, reply);
                    }
                    self.history.complete(*operation, answer, now.nanos());
                }
                return;
            }
            Err(error) => error,
        };

        if let ClientError::Rejected(Rejection::Answer(what)) = &error {
            ledger.unanswerable(what);
        }
        let is_invalid = matches!(
            error,
            ClientError::Rejected(Rejection::TooLarge { .. } | Rejection::Level { .. })
        );
        // No state diverges here, but a copy may be replacing it. Rule N13.
        let is_copying = matches!(error, ClientError::Rejected(Rejection::Diverged))
            && self.common.disks.as_ref().is_some_and(|disks| disks.is_marked(pending.at));
        if !is_invalid && !is_copying && !ENDINGS.contains(&ending) {
            ledger.unexpected(ending);
        }

        // A query has no effect, whatever its outcome.
        let is_void = pending.number.is_none() || matches!(error, ClientError::Rejected(_));
        let is_rejected = matches!(error, ClientError::Rejected(_));
        *(if is_rejected { &mut self.tally.rejected } else { &mut self.tally.unknown }) += count;

        for (operation, number) in pending.operations.iter().zip(numbers) {
            match (&error, number) {
                (ClientError::Rejected(_), Some(number)) => ledger.rejected(number),
                (ClientError::ReplyNotKept { slot }, Some(number)) => {
                    ledger.is_applied(number, *slot);
                }
                _ => {}
            }
            if is_void {
                self.history.reject(*operation);
            }
        }
    }

    fn any_place(&mut self) -> ReplicaId {
        *self.rng.pick(&self.reached)
    }
}

impl<M> Fleet for SimFleet<M>
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    fn start(&mut self, birth: HostInit) -> Box<dyn Host> {
        let id = birth.recovered.format.replica;
        let (host, client, shared) = SimHost::start(birth, (self.setting.make)(), &self.common);
        host.clock.slow_work_while(Arc::clone(&self.is_work_slow));
        self.places[usize::from(id.number()) - 1] = Some(Place { client, shared });
        Box::new(host)
    }

    fn stopped(&mut self, id: ReplicaId, _now: Time) {
        if let Some(place) = self.places[usize::from(id.number()) - 1].take() {
            count_met(&mut self.tally, &place.shared.meters);
        }
    }

    fn compares_images(&self) -> bool {
        self.setting.is_on_disk
    }

    fn clients(&self) -> usize {
        self.clients.len()
    }

    fn act(&mut self, client: usize, now: Time, under_faults: bool, rng: &mut Rng) -> ClientAction {
        let pause = rng.between(1, if under_faults { self.pause_max } else { 40 });
        let mut act = ClientAction { asked: None, again: Some(Duration::from_millis(pause)) };
        if self.clients[client].pending.is_some() {
            return act;
        }
        if !self.clients[client].is_open() {
            return ClientAction::default();
        }

        let at = self.any_place();
        if under_faults && now < CLOSE_BEFORE && self.rng.chance(SHUTDOWN) {
            let place = self.places[usize::from(at.number()) - 1].as_ref();
            let closing = if self.rng.chance(500) { Closing::Graceful } else { Closing::AtOnce };
            place.inspect(|place| place.shared.close(closing));
        }

        if self.clients[client].session_client.is_some() {
            act.asked = self.step_session_client(client, at, now, under_faults);
            return act;
        }

        let asked = self.history.operations().len();
        let pending = self.ask(client as u64 + 1, at, now, Purpose::Work);
        if self.history.operations().len() > asked {
            act.asked = Some(at);
            self.tally.asked += 1;
            self.tally.asked_under_faults += u64::from(under_faults);
            self.clients[client].left -= 1;
            self.clients[client].pending = pending;
            // Commands that arrive together share a run.
            if under_faults && self.groups.as_mut().is_some_and(|rng| rng.chance(GROUPED)) {
                (0..GROUP_MAX).for_each(|_| _ = self.probe(at, now));
            }
        }
        act
    }

    fn reach(&mut self, ids: &[ReplicaId]) {
        self.reached = ids.to_vec();
        self.raiser.reach(ids);
        // Randomly full lanes are a fault, so they end with the fault phase. Otherwise each lost
        // catch-up page would cost a replica a fetch timeout.
        self.common.full.store(0, Ordering::Relaxed);
        self.is_work_slow.store(false, Ordering::Relaxed);

        // Finish shutdowns in progress before the liveness check.
        for place in self.places.iter().flatten() {
            if place.shared.closing() != Closing::No {
                place.shared.close(Closing::AtOnce);
            }
        }

        self.probes.retain(|probe| ids.contains(&probe.at));
        for client in &mut self.clients {
            if let Some(session_client) = &mut client.session_client {
                session_client.give_up_opening();
            }

            let Some(pending) = client.pending.take_if(|pending| !ids.contains(&pending.at)) else {
                continue;
            };
            if let Some(session_client) =
                client.session_client.as_mut().filter(|_| pending.is_in_session)
            {
                session_client.mark_uncertain();
                continue;
            }

            self.tally.unknown += 1;
            if pending.number.is_none() {
                // A query has no effect, whatever its outcome.
                pending.operations.iter().for_each(|operation| self.history.reject(*operation));
            }
        }
    }

    fn settle(&mut self, now: Time) {
        self.raiser.poll();
        for index in 0..self.clients.len() {
            if let Some(session_client) = &mut self.clients[index].session_client {
                session_client.poll();
            }

            let Some(pending) = &mut self.clients[index].pending else {
                continue;
            };
            let Some(told) = Self::poll(pending) else { continue };
            let Some(pending) = self.clients[index].pending.take() else { continue };

            if pending.is_in_session {
                self.attempt_is_told(index, &pending, told, now);
            } else {
                self.on_outcome(&pending, told, now);
            }
        }

        let mut probes = core::mem::take(&mut self.probes);
        probes.retain_mut(|probe| match Self::poll(probe) {
            Some(told) => {
                self.on_outcome(probe, told, now);
                false
            }
            None => true,
        });
        self.probes = probes;
    }

    fn probe(&mut self, at: ReplicaId, now: Time) -> bool {
        let pending = self.ask(PROBE, at, now, Purpose::Probe);
        let asked = pending.is_some();
        self.probes.extend(pending);
        asked
    }

    fn newest_served(&self) -> Option<Time> {
        self.newest_served
    }

    fn left(&self) -> u64 {
        self.clients.iter().map(|client| client.left).max().unwrap_or_default()
    }

    fn open(&self) -> usize {
        let clients = self.clients.iter().filter(|client| client.is_open()).count();
        clients + self.probes.len() + self.raiser.in_flight()
    }

    fn is_submitted(&self, command: &Command) -> bool {
        self.common.ledger.is_submitted(command)
    }

    fn tally(&self) -> RequestCounts {
        let mut tally = self.tally.clone();
        tally.met.extend(self.common.ledger.runs());
        for place in self.places.iter().flatten() {
            count_met(&mut tally, &place.shared.meters);
        }
        tally
    }

    fn verdict(&mut self, at_end: bool) -> Result<(), String> {
        if let Some(wrong) = self.common.ledger.wrong() {
            return Err(wrong);
        }

        let mut up = self.places.iter().flatten();
        if let Some(place) = up.find(|place| place.shared.meters.digests_differing.get() > 0) {
            let differing = place.shared.status().comparison;
            return Err(format!("two nodes hold different states: {differing:?}"));
        }
        if !at_end {
            return Ok(());
        }

        self.check_order()?;
        for (number, command) in self.common.ledger.take_timers() {
            self.history.invoke(TIMERS, Question::Command(command), 0);
            self.numbers.push(Some(number));
        }

        let log = self.log();
        let moments = self.common.ledger.moments();
        self.common.ledger.fire_remaining_timers()?;
        let setting = &*self.setting;
        setting.checks.iter().try_for_each(|check| check(setting, &self.history, &log, &moments))
    }
}
