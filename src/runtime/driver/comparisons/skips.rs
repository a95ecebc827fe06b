//! Connects the rules on panics to a node: passes them the log and the peers' frames, and carries
//! out their decisions.

use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::codec::BATCH_HEADER_LEN;
use paxos_core::ids::{Incarnation, LogClock, ReplicaId, Slot, Time};
use paxos_core::output::LoadTicket;
use paxos_core::port::{DiskSpace, Loaded};
use paxos_core::replica::LogPage;
use paxos_core::value::Value;

use super::{Comparisons, Deps};
use crate::base::problem::Problem;
use crate::equal_states::audit::{AuditFrame, AuditStatus, Group};
use crate::equal_states::skips::{Entry, Members, Remedy, SharedSkips, SkipFrame, Skips};
use crate::equal_states::visibility::Use;
use crate::runtime::driver::links::upgrade::SKIPS;
use crate::runtime::driver::{Env, client_id};
use crate::runtime::mailbox::ApplyMsg;

const PROBLEM: &str = "stuck_at_panic";

/// The timers and the work in progress.
#[derive(Debug, Default)]
pub(super) struct Skipping {
    /// Whether the apply task waits for [`ApplyMsg::Resume`].
    is_paused: bool,
    /// The slot of the panic before which the replica waits, and since when.
    stuck: Option<(Slot, Time)>,
    ask_at: Option<Time>,
    proposed: Option<(Ballot, Slot)>,
    /// A read of the log beyond the apply window, and its first slot.
    load: Option<(LoadTicket, Slot)>,
}

impl Comparisons {
    pub(crate) fn on_paused(&mut self) {
        self.skipping.is_paused = true;
        self.skipping.ask_at = None;
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.skipping.is_paused
    }

    pub(crate) fn is_stuck(&self) -> bool {
        self.skipping.stuck.is_some()
    }

    pub(crate) fn skips_wake_at(&self) -> Option<Time> {
        self.skipping.ask_at
    }

    pub(crate) fn read_for_skips(&self, deps: &Deps<'_>, first: Slot, values: &[Value]) {
        let Some(skips) = deps.env.shared.skips() else { return };
        let mut rules = skips.rules();
        if !deps.replica.membership().contains(deps.env.id) {
            rules.left_at = deps.replica.memberships().last().and_then(|(first, _)| *first);
        }

        for (number, value) in (first.number()..).zip(values) {
            let entry = Entry::decode(value);
            if entry.is_some() || self.skipping.is_paused {
                deps.env.shared.wake();
            }
            if let Some(slot) = rules.on_chosen(Slot::new(number), entry) {
                let cause =
                    format!("the log skips a command in {slot} that this replica has applied");
                deps.env.withdraw_state(&cause, AuditStatus::on_overruled);
            }
        }
    }

    /// Reads on beyond the apply window, where the entry may be that the apply task waits for.
    fn read_ahead(&mut self, deps: &mut Deps<'_>, from: Slot, now: Time) {
        match deps.replica.read_committed(from) {
            LogPage::Values(values) => self.read_for_skips(deps, from, &values),
            LogPage::Load(ticket, range) => {
                deps.log.load(deps.env, ticket, range, now);
                self.skipping.load = Some((ticket, from));
            }
            LogPage::NotYet | LogPage::Trimmed { .. } => {}
        }
    }

    /// Returns `loaded` if it belongs to another read.
    pub(crate) fn on_read_ahead(
        &mut self,
        deps: &Deps<'_>,
        ticket: LoadTicket,
        loaded: Loaded,
    ) -> Option<Loaded> {
        let Some((_, from)) = self.skipping.load.take_if(|(own, _)| *own == ticket) else {
            return Some(loaded);
        };
        self.read_for_skips(deps, from, &loaded.values);
        None
    }

    /// Returns whether leadership must go to the sender.
    pub(crate) fn on_skip_frame(
        &self,
        deps: &mut Deps<'_>,
        from: ReplicaId,
        origin: Incarnation,
        bytes: &[u8],
    ) -> bool {
        let Some(frame) = SkipFrame::decode(bytes) else {
            deps.env.shared.meters.dropped_undecodable.add(1);
            return false;
        };
        let Some(skips) = deps.env.shared.skips() else { return false };
        let is_panic = frame.is_panic();

        let response =
            skips.rules().on_frame(&self.view(deps), client_id(from, origin).number(), frame);
        // Incomplete tables no longer are what the rules have judged.
        if !deps.env.shared.is_incomplete() {
            if response.suspends {
                let cause = format!(
                    "{from} waits at a panic, and these tables may lack writes that it has answered; they \
                     are compared once that command is skipped, or {from} runs a corrected release"
                );
                deps.env
                    .withdraw_state(&cause, |own, cause| own.on_contested(cause, response.differs));
            }
            if let Some(answer) = response.answer {
                if let Some((slot, audit)) = answer.denied().zip(deps.env.shared.audit()) {
                    audit.change(|status| status.on_denied(slot));
                }
                Self::send_skip_frame(deps, from, &answer);
            }
        }

        // Only a leader that has panicked itself can propose a skip, and this one sends no copy.
        is_panic
            && deps.env.leads
            && deps.env.shared.visibility.refuses(Use::Witness)
            && (!self.is_stuck() || deps.env.shared.is_incomplete())
    }

    fn send_skip_frame(deps: &mut Deps<'_>, to: ReplicaId, frame: &SkipFrame) {
        if deps.links.releases().knows(to, SKIPS) {
            deps.links.send_audit_frame(deps.env, to, Slot::ZERO, AuditFrame::Skip(frame.encode()));
        }
    }

    fn entry_items_max(env: &Env) -> usize {
        Entry::items_in(env.config.batch_bytes_max.saturating_sub(BATCH_HEADER_LEN))
    }

    /// Returns the slot of a panic that the replica has waited at for too long.
    pub(crate) fn advance_skips(&mut self, deps: &mut Deps<'_>, now: Time) -> Option<Slot> {
        let skips = Arc::clone(deps.env.shared.skips()?);
        let is_behind =
            self.skipping.is_paused || deps.env.leads && deps.env.shared.is_incomplete();
        if is_behind && self.skipping.load.is_none() {
            let from = skips.rules().last_read().next();
            self.read_ahead(deps, from, now);
        }

        let mut rules = skips.rules();
        let peers = deps.replica.peers();
        // Only the replicas that have heard a dead member know its release, so they would disagree.
        // But before the first build list, a skip would wait for that member.
        let has_list = rules.has_list_before(deps.env.shared.applied().next());
        let cannot_skip = |id: &ReplicaId| {
            deps.links.releases().omits(*id, SKIPS) && (deps.replica.hears(*id) || !has_list)
        };
        rules.undoes_panics =
            peers.iter().any(cannot_skip) || peers.len() >= Self::entry_items_max(deps.env);
        rules.epoch = deps.replica.epochs().0.number().into();
        rules.forget_through(deps.env.shared.applied());
        self.skipping.is_paused &= rules.waits_at().is_some();
        rules.forget_named(&self.view(deps));

        self.note_panic(deps.env, &skips, &rules, now);
        self.resume_if_decided(deps, &rules);
        self.propose_entry(deps, &mut rules, now);
        self.note_needed_members(deps, &skips, &rules);
        if self.ask_peers(deps, &rules, now) {
            self.report_if_overdue(deps, &skips, &mut rules, now)
        } else {
            None
        }
    }

    /// Stands in for the leader while the only member of a group replays its initial slots. The
    /// skips need no place in the log, because a snapshot replaces it before any peer joins. Rule B13.
    pub(crate) fn replay_alone(&mut self, deps: &Deps<'_>) {
        let Some(skips) = deps.env.shared.skips() else { return };
        let mut rules = skips.rules();
        let last = deps.replica.committed();
        rules.recover_through(last);

        if rules.last_read() >= last
            && let Some(entry @ Entry::Skip { slot, .. }) = rules.proposal(&self.view(deps))
        {
            tracing::warn!(
                replica = deps.env.id.number(),
                "skipped the commands that panic in {slot}"
            );
            let unused = rules.last_read().next();
            rules.on_chosen(unused, Some(entry));
        }
        self.resume_if_decided(deps, &rules);
    }

    fn resume_if_decided(&mut self, deps: &Deps<'_>, rules: &Skips) {
        if self.skipping.is_paused
            && !deps.snapshots.is_replacing_state(deps.env)
            && let Some(next) = rules.next(&self.view(deps))
        {
            self.skipping.is_paused = false;
            deps.env.apply_tx.send(ApplyMsg::Resume(next));
        }
    }

    /// Paces the next attempt, and lets it choose another source.
    pub(crate) fn on_copy_abandoned(&mut self, env: &Env, source: ReplicaId) {
        self.skipping.is_paused = true;
        if let Some(skips) = env.shared.skips() {
            skips.rules().forget_source(source);
        }
    }

    /// Unlike a command, an entry does not wait for rule H5, whose check may wait for the entry.
    fn propose_entry(&mut self, deps: &mut Deps<'_>, rules: &mut Skips, now: Time) {
        let is_open = |(ballot, slot)| Some(ballot) == deps.env.leader && slot > rules.last_read();
        // A replay has not read the entries in the log yet, and would propose them again.
        let is_replaying = rules.last_read() < deps.env.shared.committed_at_start;
        if deps.replica.next_slot().is_none()
            || self.skipping.proposed.is_some_and(is_open)
            || deps.log.disk_space() == DiskSpace::Full
            || is_replaying
        {
            return;
        }

        let Some(mut entry) = rules.proposal(&self.view(deps)) else { return };
        if let Entry::Skip { positions, .. } = &mut entry {
            positions.truncate(Self::entry_items_max(deps.env));
        }

        let Ok(proposed) = deps.clocks.propose_stamped(
            deps.env,
            deps.replica,
            entry.encode(),
            LogClock::default(),
            now,
        ) else {
            return;
        };
        if let Entry::Skip { slot, .. } = entry {
            tracing::warn!(
                replica = deps.env.id.number(),
                "proposed to skip the commands that panic in {slot}"
            );
        }

        self.skipping.proposed = Some((proposed.ballot, proposed.slot));
    }

    fn note_needed_members(&self, deps: &Deps<'_>, skips: &SharedSkips, rules: &Skips) {
        let mut needed = skips.needed();
        needed.clear();
        if deps.env.leads && !rules.undoes_panics {
            let peers = deps.replica.peers().iter().copied();
            // A build list that is not read yet may name any of them.
            let proposed = self.skipping.proposed.map_or(Slot::ZERO, |(_, slot)| slot);
            let is_behind = rules.last_read() < proposed.max(deps.replica.committed());
            needed.extend(peers.filter(|id| {
                is_behind && self.view(deps).heard(*id).is_none()
                    || rules.needs(&self.view(deps), *id, deps.env.shared.applied())
            }));
        }
    }

    /// Sends the frames that are due, and returns whether there were any.
    fn ask_peers(&mut self, deps: &mut Deps<'_>, rules: &Skips, now: Time) -> bool {
        let is_waiting = rules.waits_at().is_some();
        // A listed replica may be waited for, so one that is far behind stays unlisted.
        let lag = self
            .view(deps)
            .committed_by_leader()
            .number()
            .saturating_sub(deps.env.shared.applied().number());
        let is_near = lag <= u64::from(deps.env.config.apply_slots_max)
            && rules.last_read() >= self.view(deps).committed_by_leader()
            && !deps.snapshots.is_replacing_state(deps.env);
        let leader = deps
            .env
            .leader
            .map(Ballot::leader)
            .filter(|id| deps.links.releases().knows(*id, SKIPS));
        let request = leader.zip(rules.request()).filter(|_| is_near || is_waiting);

        if request.is_none() && !is_waiting {
            self.skipping.ask_at = None;
            return false;
        }
        if self.skipping.ask_at.is_some_and(|at| now < at) {
            return false;
        }

        // A peer that is ahead may answer the first question.
        let is_repeated =
            self.skipping.ask_at.replace(now.after(deps.env.config.heartbeat_interval)).is_some();
        if let Some((leader, request)) = request.filter(|_| is_near || is_repeated) {
            Self::send_skip_frame(deps, leader, &request);
        }
        if let Some(question) = rules
            .question(&self.view(deps))
            .filter(|_| !deps.snapshots.is_replacing_state(deps.env))
        {
            let peers: Vec<_> = deps.links.connected().collect();
            for peer in peers {
                Self::send_skip_frame(deps, peer, &question);
            }
        }
        true
    }

    fn note_panic(&mut self, env: &Env, skips: &SharedSkips, rules: &Skips, now: Time) {
        let slot = rules.panic().map(|(slot, _)| slot);
        if slot != self.skipping.stuck.map(|(slot, _)| slot) {
            self.skipping.stuck = slot.map(|slot| (slot, now));
            skips.set_refusal(None);
            env.shared.visibility.change(|facts| facts.is_stuck = false);
            env.shared.problems.clear(PROBLEM);
            // Commands have been held.
            env.shared.wake();
        }
    }

    fn report_if_overdue(
        &self,
        deps: &Deps<'_>,
        skips: &SharedSkips,
        rules: &mut Skips,
        now: Time,
    ) -> Option<Slot> {
        let is_overdue = |(_, since): &_| now.since(*since) >= deps.env.config.election_timeout * 2;
        let (slot, _) = self.skipping.stuck.filter(is_overdue)?;
        let remedy = rules.on_overdue(&self.view(deps))?;

        let cause =
            format!("this replica waits before {slot}, where a command {}", skips.message());
        let problem =
            Problem::unready(PROBLEM, cause, remedy.describe(deps.env.group)).quoting_data();
        let is_refusal = matches!(remedy, Remedy::Upgraded(_));
        skips.set_refusal(is_refusal.then(|| problem.clone()));
        deps.env.shared.visibility.change(|facts| facts.is_stuck = self.skipping.is_paused);
        deps.env.shared.problems.report(problem);
        Some(slot)
    }
}
