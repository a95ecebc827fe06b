//! Holds a command until the reachable members have said that they read it without loss. Rule U6.
//!
//! # Invariants
//!
//! - Commands leave in the order in which they arrived. Admission control limits their number.
//! - An answer counts only until its sender reconnects.
//! - A command passes unasked only if every reachable member runs this executable, or runs this
//!   release and has approved each of its shapes.

use core::num::NonZeroU32;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use paxos_core::ids::{Incarnation, ReplicaId, Time};
use paxos_core::port::Lane;
use paxos_core::replica::Replica;

use crate::equal_states::visibility::Visible;
use crate::runtime::compat::{Checker, ReleaseId, without_defaults};
use crate::runtime::driver::env::ELSEWHERE;
use crate::runtime::driver::links::upgrade::COMMAND_CHECKS;
use crate::runtime::driver::{Env, Links, Snapshots, Timing};
use crate::runtime::history::HistoryCheck;
use crate::runtime::pipeline::queue::{Request, RequestKind, SessionTag};
use crate::runtime::pipeline::waiters::Limit;
use crate::runtime::wire::compat_frame::CompatFrame;
use crate::runtime::wire::frame::HostFrame;
use crate::runtime::wire::in_transit::{LARGE_BYTES, Numbered, slowest_transfer};
use crate::runtime::wire::payload::Payload;
use crate::types::error::{ClientError, Incompatibility, Rejection};

/// Limits on the commands that the members are asked about at one time. One is always allowed.
const QUESTIONS_MAX: usize = 64;
const QUESTION_BYTES_MAX: usize = 256 << 10;
/// A member counts as down after leaving a question unanswered for this many election timeouts.
const ANSWER_TIMEOUTS: u32 = 3;

/// A member's part in one question.
enum Response {
    Pending { since: Time, repeat_at: Time },
    Approved(ReleaseId),
    Objected(String),
}

struct Question {
    number: u64,
    shapes: BTreeSet<u64>,
    responses: BTreeMap<ReplicaId, Response>,
}

struct Held {
    request: Request,
    question: Option<Question>,
}

enum Verdict {
    Wait,
    Pass,
    Reject(Rejection),
}

/// The commands that wait for approval, and the members whose approvals are remembered.
pub(super) struct Approvals {
    held: VecDeque<Held>,
    /// The question about the command of a timer, which passes no queue.
    timer: Option<Question>,
    /// The members that approved all remembered shapes. `None` if none are remembered.
    approvers: Option<Vec<ReplicaId>>,
    generation: NonZeroU32,
    unresponsive: BTreeSet<ReplicaId>,
    /// The members that run this executable, and so read a command as this node does.
    identical: BTreeSet<ReplicaId>,
    last_number: u64,
    started_at: Time,
    /// When a peer last connected.
    connected_at: Time,
}

/// What this part borrows for a call.
pub(super) struct Deps<'a> {
    pub(super) env: &'a Env,
    pub(super) replica: &'a Replica,
    pub(super) links: &'a mut Links,
    pub(super) timing: &'a Timing,
    /// The lineage of releases is stored with the history's digests, beside the snapshots.
    pub(super) history: &'a mut HistoryCheck,
    pub(super) snapshots: &'a Snapshots,
    /// Whether this group goes first on a link that groups share.
    pub(super) has_precedence: bool,
}

impl Approvals {
    pub(super) fn new(incarnation: Incarnation, now: Time) -> Self {
        Self {
            held: VecDeque::new(),
            timer: None,
            approvers: None,
            generation: NonZeroU32::MIN,
            unresponsive: BTreeSet::new(),
            identical: BTreeSet::new(),
            // An answer to an earlier incarnation must match no question.
            last_number: u64::from(incarnation.boot()) << 44,
            started_at: now,
            connected_at: now,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = Request> {
        self.held.drain(..).map(|held| held.request)
    }

    /// Forgets the answers of a peer that has connected, as it may run another release.
    pub(super) fn forget(&mut self, peer: ReplicaId, now: Time) {
        self.connected_at = now;
        self.unresponsive.remove(&peer);
        self.identical.remove(&peer);
        self.approvers.iter_mut().for_each(|approvers| approvers.retain(|id| *id != peer));
        for question in self.questions() {
            question.responses.remove(&peer);
        }
    }

    pub(super) fn forget_timer(&mut self) {
        self.timer = None;
    }

    fn questions(&mut self) -> impl Iterator<Item = &mut Question> {
        let held = self.held.iter_mut().take(QUESTIONS_MAX);
        held.filter_map(|held| held.question.as_mut()).chain(&mut self.timer)
    }
}

/// Returns the state machine's commands in a request. A retried run was approved before.
fn commands(request: &mut Request) -> Option<&mut Payload> {
    match &mut request.kind {
        RequestKind::Command(SessionTag::Run(_), _) | RequestKind::Read(_) => None,
        RequestKind::Command(tag, payload) => {
            Some(payload).filter(|payload| tag.is_for_machine() && !payload.bytes.is_empty())
        }
    }
}

impl Approvals {
    /// Takes the commands that need approval out of `arrived`, and puts back those that have it.
    pub(super) fn screen_requests(
        &mut self,
        deps: &mut Deps<'_>,
        arrived: &mut Vec<Request>,
        visible: Visible,
        now: Time,
    ) {
        // No reply could leave while the state is in doubt (H18, H22, H25). A command that is held
        // here is not in the log yet, so it can still be rejected, and tried on another node.
        if visible == Visible::Wait {
            return self.hold_arrived(arrived);
        }
        // A command that is about to be refused needs no approval.
        let checker = deps.env.shared.checker().filter(|_| visible == Visible::ALL).cloned();
        let Some(checker) = checker else {
            if !self.is_empty() {
                arrived.splice(..0, self.drain());
            }
            return;
        };
        self.forget_outdated_approvals(deps, &checker, now);

        let approval = Some(self.generation);
        let passes = |request| commands(request).is_none_or(|payload| payload.approval == approval);
        if self.is_empty() && arrived.iter_mut().all(passes) {
            return;
        }

        self.hold_arrived(arrived);
        self.advance_held(deps, &checker, arrived, now);
    }

    /// Returns whether the members have approved the command of a timer, and asks them otherwise.
    pub(super) fn judge_timer(
        &mut self,
        deps: &mut Deps<'_>,
        payload: &mut Payload,
        now: Time,
    ) -> Result<bool, Rejection> {
        let Some(checker) = deps.env.shared.checker().cloned() else { return Ok(true) };
        self.forget_outdated_approvals(deps, &checker, now);

        let mut question = self.timer.take();
        let verdict = self.judge_held(deps, &checker, payload, &mut question, now);
        self.timer = question;
        match verdict {
            Verdict::Wait => Ok(false),
            Verdict::Pass => Ok(true),
            Verdict::Reject(rejection) => Err(rejection),
        }
    }

    #[inline]
    fn forget_outdated_approvals(&mut self, deps: &Deps<'_>, checker: &Checker, now: Time) {
        if self.approvers.as_ref().is_some_and(|ids| !self.includes_awaited(deps, ids, now)) {
            self.approvers = None;
            self.generation = checker.forget_approvals();
        }
    }

    fn hold_arrived(&mut self, arrived: &mut Vec<Request>) {
        let arrived = arrived.extract_if(.., |request| commands(request).is_some());
        self.held.extend(arrived.map(|request| Held { request, question: None }));
    }

    fn includes_awaited(&self, deps: &Deps<'_>, ids: &[ReplicaId], now: Time) -> bool {
        deps.replica
            .peers()
            .iter()
            .all(|peer| ids.contains(peer) || !self.is_awaited(deps, *peer, now))
    }

    /// Returns whether commands wait for the peer. It has an election timeout to connect after this
    /// node starts, and another to be heard.
    fn is_awaited(&self, deps: &Deps<'_>, peer: ReplicaId, now: Time) -> bool {
        let is_recent = |time| now.since(time) < deps.env.config.election_timeout;
        if !deps.links.is_up(peer) {
            return is_recent(self.started_at);
        }

        // A near member's answer costs little, and shows that it has recorded the command's fields.
        let is_exempt = self.identical.contains(&peer)
            && deps.timing.round_trip_to(peer) > deps.timing.configured().heartbeat_interval;
        !is_exempt
            && !self.unresponsive.contains(&peer)
            && (deps.replica.hears(peer) || is_recent(self.connected_at))
    }

    fn advance_held(
        &mut self,
        deps: &mut Deps<'_>,
        checker: &Checker,
        passed: &mut Vec<Request>,
        now: Time,
    ) {
        let mut queue = core::mem::take(&mut self.held);
        let mut index = 0;
        let mut bytes = 0;
        while index < QUESTIONS_MAX
            && bytes < QUESTION_BYTES_MAX
            && let Some(Held { request, question }) = queue.get_mut(index)
        {
            let payload = commands(request).expect("only commands are held");
            match self.judge_held(deps, checker, payload, question, now) {
                // Only the first may leave, or a client's commands could overtake each other.
                Verdict::Pass if index == 0 => {
                    passed.extend(queue.pop_front().map(|held| held.request));
                }
                Verdict::Pass | Verdict::Wait => {
                    index += 1;
                    bytes += payload.bytes.len();
                }
                Verdict::Reject(rejection) => {
                    let held = queue.remove(index).expect("the index is in the queue");
                    Self::reject_held(deps.env, held, rejection);
                }
            }
        }
        self.held = queue;
    }

    fn reject_held(env: &Env, held: Held, rejection: Rejection) {
        env.shared.reject(held.request.into_waiting().1, ClientError::Rejected(rejection));
    }

    /// Rejects the held commands that have timed out.
    pub(super) fn expire_held(
        &mut self,
        env: &Env,
        rejection: &Rejection,
        limit: Limit,
        now: Time,
    ) {
        for held in core::mem::take(&mut self.held) {
            if held.request.deadline <= now {
                Self::reject_held(env, held, rejection.clone());
            } else if limit == Limit::Patience && held.request.patience <= now {
                Self::reject_held(env, held, ELSEWHERE);
            } else {
                self.held.push_back(held);
            }
        }
    }

    fn judge_held(
        &mut self,
        deps: &mut Deps<'_>,
        checker: &Checker,
        payload: &mut Payload,
        question: &mut Option<Question>,
        now: Time,
    ) -> Verdict {
        if payload.approval == Some(self.generation) {
            return Verdict::Pass;
        }
        let question = match question {
            Some(question) => question,
            None => match checker.shapes(payload) {
                Ok(shapes) => {
                    Self::share_lineage(deps, checker);
                    question.insert(self.new_question(shapes))
                }
                Err(error) => return Verdict::Reject(Rejection::Codec(error.0)),
            },
        };
        let covers_shapes =
            |known: &[u64]| question.shapes.iter().all(|shape| known.binary_search(shape).is_ok());
        let is_unasked = question.responses.is_empty() && !question.shapes.is_empty();
        if is_unasked && checker.approval(covers_shapes).is_some() {
            return Verdict::Pass;
        }

        self.ask_members(deps, checker, payload, question, now);
        let answered = Self::peers_where(deps, question, |response| {
            !matches!(response, Response::Pending { .. })
        });
        if !self.includes_awaited(deps, &answered, now) {
            return Verdict::Wait;
        }

        if let Some(incompatibility) = objections(question) {
            let Some(stripped) = without_defaults(checker.schema, payload, &incompatibility.what)
            else {
                return Verdict::Reject(Rejection::Unsupported(Box::new(incompatibility)));
            };
            *payload = stripped;
            // The answers will say nothing about other values in the fields that were removed.
            *question = self.new_question(BTreeSet::new());
            self.ask_members(deps, checker, payload, question, now);
            return Verdict::Wait;
        }

        // A node that reaches only its leader must still be able to forward commands.
        let has_leader = deps.env.leader.is_some_and(|ballot| answered.contains(&ballot.leader()));
        if !has_leader && !deps.env.is_quorum_with(deps.replica, |peer| answered.contains(&peer)) {
            return Verdict::Wait;
        }
        self.remember_approval(deps, checker, question, now);
        Verdict::Pass
    }

    fn new_question(&mut self, shapes: BTreeSet<u64>) -> Question {
        self.last_number += 1;
        Question { number: self.last_number, shapes, responses: BTreeMap::new() }
    }

    /// Returns the peers whose response matches, and those whose library cannot be asked.
    fn peers_where(
        deps: &Deps<'_>,
        question: &Question,
        matches: impl Fn(&Response) -> bool,
    ) -> Vec<ReplicaId> {
        let is_selected = |peer: &ReplicaId| {
            question.responses.get(peer).is_some_and(&matches)
                || deps.links.releases().omits(*peer, COMMAND_CHECKS)
        };
        deps.replica.peers().iter().copied().filter(is_selected).collect()
    }

    fn remember_approval(
        &mut self,
        deps: &Deps<'_>,
        checker: &Checker,
        question: &Question,
        now: Time,
    ) {
        let is_same_release = |response: &Response| matches!(response, Response::Approved(id) if *id == checker.release);
        let mut approvers = Self::peers_where(deps, question, is_same_release);
        if let Some(earlier) = &self.approvers {
            // The remembered shapes pass unasked, so a member counts only if it has approved all of
            // them.
            approvers.retain(|peer| earlier.contains(peer));
        }

        if self.includes_awaited(deps, &approvers, now) {
            self.approvers = Some(approvers);
            checker.approve(&question.shapes);
        }
    }

    /// Sends the question to each connected member that has not answered, with exponential backoff.
    fn ask_members(
        &mut self,
        deps: &mut Deps<'_>,
        checker: &Checker,
        payload: &Payload,
        question: &mut Question,
        now: Time,
    ) {
        let bytes = payload.bytes.len();
        let is_large = bytes >= LARGE_BYTES;
        let transfer = if is_large { slowest_transfer(bytes) } else { Duration::ZERO };

        for index in 0..deps.replica.peers().len() {
            let peer = deps.replica.peers()[index];
            if !deps.links.is_up(peer) || deps.links.releases().omits(peer, COMMAND_CHECKS) {
                continue;
            }
            // A member's time to answer starts when it is asked, so a full link must not use it up
            // (F9).
            let has_room = !is_large
                || deps
                    .links
                    .room_to(deps.env, deps.replica, peer, deps.has_precedence, now)
                    .is_none_or(|room| room.bytes > 0);
            if !has_room && !question.responses.contains_key(&peer) {
                continue;
            }

            let unasked = Response::Pending { since: now, repeat_at: now };
            let Response::Pending { since, repeat_at } =
                question.responses.entry(peer).or_insert(unasked)
            else {
                continue;
            };

            let waited = now.since(*since);
            if waited >= deps.env.config.election_timeout * ANSWER_TIMEOUTS + transfer {
                self.unresponsive.insert(peer);
            }
            // The question is sent once the peer's announcement has arrived.
            if *repeat_at <= now
                && deps.links.releases().knows(peer, COMMAND_CHECKS)
                && !deps.links.is_blocked(peer)
                && has_room
            {
                let pause = if is_large { waited.max(transfer * 2) } else { waited / 4 };
                *repeat_at = now.after(deps.env.config.heartbeat_interval.max(pause));
                if is_large {
                    deps.links.on_large_frame(
                        deps.env,
                        deps.replica,
                        peer,
                        Numbered::Question(question.number),
                        bytes,
                        now,
                    );
                }

                let frame =
                    CompatFrame::Question { number: question.number, payload: payload.clone() };
                Self::send_compat(deps.env, deps.links, checker, peer, Lane::Log, frame);
            }
        }
    }

    fn send_compat(
        env: &Env,
        links: &mut Links,
        checker: &Checker,
        to: ReplicaId,
        lane: Lane,
        frame: CompatFrame,
    ) {
        if links.releases().knows(to, COMMAND_CHECKS) {
            let frame =
                HostFrame::Compat { origin: env.incarnation, release: checker.release.0, frame };
            // A question is repeated, and the lineage is sent again on the next connection.
            let _ = links.send_frame(env, to, lane, &frame);
        }
    }

    /// Saves the lineage and sends it to the peers, if it has changed.
    fn share_lineage(deps: &mut Deps<'_>, checker: &Checker) {
        if deps.snapshots.save_lineage(deps.history, &checker.lineage()) {
            for index in 0..deps.replica.peers().len() {
                Self::send_lineage(deps.env, deps.links, deps.replica.peers()[index]);
            }
        }
    }

    pub(super) fn send_lineage(env: &Env, links: &mut Links, to: ReplicaId) {
        if let Some(checker) = env.shared.checker().cloned() {
            let frame = CompatFrame::Lineage(checker.lineage_and_program());
            Self::send_compat(env, links, &checker, to, Lane::Control, frame);
        }
    }

    /// Handles a frame from a peer's current incarnation.
    pub(super) fn on_compat_frame(
        &mut self,
        deps: &mut Deps<'_>,
        from: ReplicaId,
        release: u32,
        frame: CompatFrame,
        now: Time,
    ) {
        let Some(checker) = deps.env.shared.checker().cloned() else { return };

        let release = ReleaseId(release);
        self.unresponsive.remove(&from);

        match frame {
            CompatFrame::Question { number, payload } => {
                let objection = checker.check_proposed(&payload, release).err().unwrap_or_default();
                Self::share_lineage(deps, &checker);

                let frame = CompatFrame::Answer { number, objection };
                deps.links.reply(
                    deps.env,
                    from,
                    &HostFrame::Compat {
                        origin: deps.env.incarnation,
                        release: checker.release.0,
                        frame,
                    },
                );
            }
            CompatFrame::Answer { number, objection } => {
                deps.links.on_link_answer(deps.timing, from, Numbered::Question(number), now);
                let response = if objection.is_empty() {
                    Response::Approved(release)
                } else {
                    Response::Objected(objection)
                };
                if let Some(question) = self.questions().find(|question| question.number == number)
                {
                    question.responses.insert(from, response);
                }
            }
            CompatFrame::Lineage(lineage) => {
                if checker.is_own_program(release, &lineage) {
                    self.identical.insert(from);
                }
                checker.merge(from, release, &lineage);
                deps.snapshots.save_lineage(deps.history, &checker.lineage());
            }
        }
    }
}

/// Combines the members' objections, if there are any.
fn objections(question: &Question) -> Option<Incompatibility> {
    let mut members = Vec::new();
    let mut objections = BTreeSet::new();
    for (peer, response) in &question.responses {
        if let Response::Objected(objection) = response {
            members.push(*peer);
            objections.insert(objection.as_str());
        }
    }

    let what = Vec::from_iter(objections).join("; ");
    (!members.is_empty()).then_some(Incompatibility { what, members })
}

#[cfg(test)]
mod tests;
