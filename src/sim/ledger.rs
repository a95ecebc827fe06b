//! Checks nodes and clients against a reference state machine that never crashes.
//!
//! The [`Ledger`] records the submitted and chosen commands of one seed. The [`Numbered`] codec
//! gives each command a unique number, which retries keep.
//!
//! # Invariants
//!
//! These are checked as the simulation runs.
//!
//! 1. Every applied command was submitted, byte for byte.
//! 2. A command is applied at most once, however often it is retried.
//! 3. A rejected command is never applied, before or after the rejection.
//! 4. After each slot, every replica's replies and digest equal the reference's, and all session
//!    tables are equal.
//! 5. A client receives the reference's reply.
//! 6. A timer's command is applied only while the reference has a timer that is due.
//! 7. A replica keeps the user's invariants, after each slot with commands and after a restore.
//! 8. No timer is [stuck](super::timer_watch).

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{LogClock, ReplicaId, SessionId, Slot};
use paxos_core::session::SessionTable;
use paxos_core::value::{Command, CommandKind, Level, Value};

use crate::runtime::wire::payload;
use crate::sim::failure::show;
use crate::sim::session_model::SessionModel;
use crate::sim::simulation::Setting;
use crate::sim::timer_watch::{self, Timer, TimerWatch};
use crate::sim::turn::poll_to_end;
use crate::sim::{Digest, StateCheck, digest_of};
use crate::types::codec::{CodecError, CommandCodec, Encoded};
use crate::types::machine::{Batch, SnapshotError, StateMachine};

/// Length of the number that prefixes each command.
const NUMBER_LEN: usize = 8;

/// Reduces a reply to bytes that are equal for equal replies.
pub(super) type ReplyDigest<M> = fn(&<M as StateMachine>::Reply) -> Vec<u8>;

/// The point in the log at which a command was applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub(super) slot: Slot,
    /// The highest clock of any batch with commands so far.
    pub(super) clock: LogClock,
    #[cfg_attr(not(feature = "service"), expect(dead_code, reason = "only apps are replayed"))]
    pub(super) level: u32,
}

/// The record of one command.
#[derive(Debug, Default)]
struct Entry {
    payload: Bytes,
    slot: Option<Slot>,
    /// Position among all applied commands.
    place: usize,
    rejected: bool,
    is_timer: bool,
    /// The reference's reply, encoded.
    reply: Option<Vec<u8>>,
}

/// The expected results of a slot.
#[derive(Debug)]
struct Truth {
    replies: Vec<Vec<u8>>,
    digest: Option<u64>,
    /// Digest of the session table, without replies, of the first replica to apply the slot.
    table: Option<u64>,
    /// The same digest with replies, from the first replica that was not restored from a snapshot.
    replies_kept: Option<u64>,
}

/// The record of one seed, shared by its nodes and clients.
pub(super) struct Ledger<M: StateMachine> {
    state: Mutex<State<M>>,
}

struct State<M: StateMachine> {
    codec: Arc<dyn CommandCodec<M::Command>>,
    digest: Option<Digest<M>>,
    /// Set if equal states and replies may serialize in different orders.
    unordered: Option<ReplyDigest<M>>,
    invariants: Vec<StateCheck<M>>,
    is_error: fn(&M::Reply) -> bool,
    show_reply: fn(&M::Reply) -> String,
    timer_watch: TimerWatch,
    /// The first image of each state, by its last slot with commands and its digest.
    images: BTreeMap<(Slot, Option<u64>), Vec<Bytes>>,
    /// The last slot that a replica's machine applied or restored.
    included: BTreeMap<ReplicaId, Slot>,
    /// The moment of each applied command, in log order.
    moments: Vec<Moment>,
    /// The reference's replies, in the same order.
    replies: Vec<M::Reply>,
    reference: M,
    session_model: SessionModel,
    /// The last slot whose commands a replica's machine applied.
    applied: BTreeMap<ReplicaId, Slot>,
    /// Replicas restored in their current incarnation. Snapshots hold no cached replies.
    restored: BTreeSet<ReplicaId>,
    /// The slot through which a replica's machine had its state on disk at its start.
    resumed: BTreeMap<ReplicaId, Slot>,
    /// The log's level, and the slot that first raised it.
    level: Level,
    first_raise: Option<Slot>,
    /// Restored machines that have not been told their snapshot's level yet, with its slot.
    restoring: BTreeMap<ReplicaId, Slot>,
    entries: BTreeMap<u64, Entry>,
    /// The commands that were submitted by themselves. A group of these is a run.
    singles: BTreeSet<u64>,
    /// The commands that timers have named.
    timers: BTreeSet<u64>,
    /// The runs in the log that were applied, and those that were skipped as duplicates.
    runs: [u64; 2],
    /// Every session opened so far.
    opened: BTreeSet<SessionId>,
    /// The highest command number assigned, and the number of the next command to be encoded.
    last: u64,
    current: u64,
    reached: Slot,
    /// Number of commands applied.
    count: usize,
    truths: BTreeMap<Slot, Truth>,
    wrong: Option<String>,
    /// The slot after which a replica was found wrong. The reference may be ahead of it.
    wrong_after: Option<Slot>,
}

impl<M: StateMachine> fmt::Debug for Ledger<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ledger").field("reached", &self.state().reached).finish_non_exhaustive()
    }
}

impl<M: StateMachine> State<M> {
    fn fail(&mut self, wrong: impl FnOnce() -> String) {
        if self.wrong.is_none() {
            self.wrong = Some(wrong());
        }
    }

    fn fail_after(&mut self, slot: Slot, wrong: String) {
        if self.wrong.is_none() {
            self.wrong = Some(wrong);
            self.wrong_after = Some(slot);
        }
    }

    fn check_invariants(&mut self, by: ReplicaId, slot: Slot, machine: &M) {
        if let Err(why) = self.invariants.iter().try_for_each(|check| check(machine)) {
            self.fail_after(
                slot,
                format!("after {slot} the state of {by} breaks an invariant: {why}"),
            );
        }
    }

    fn encoded(&self, reply: &M::Reply) -> Vec<u8> {
        self.unordered.unwrap_or(encoded)(reply)
    }

    fn find(&mut self, payload: &Bytes) -> Option<(u64, &mut Entry)> {
        let number = number_of(payload)?;
        let entry = self.entries.get_mut(&number)?;
        (entry.payload == *payload).then_some((number, entry))
    }

    /// Records that a command is applied in `slot`. Returns its number and the decoded command.
    fn take(&mut self, slot: Slot, payload: &Bytes) -> Result<(u64, M::Command), String> {
        let found =
            self.find(payload).ok_or("the slot holds a command that no client submitted")?;
        let (number, entry) = found;
        if let Some(before) = entry.slot.replace(slot) {
            return Err(format!("command {number} was already applied in {before}"));
        }
        if entry.rejected {
            return Err(format!("command {number} was rejected"));
        }

        let command = self.codec.decode(Encoded::new(payload).slice(NUMBER_LEN..));
        Ok((number, command.map_err(|error| format!("cannot decode a command: {error}"))?))
    }

    /// Tells the reference if this batch raises the log, before its commands, as a node does.
    fn raise(&mut self, slot: Slot, batch: &paxos_core::value::Batch) {
        let before = self.level;
        for command in batch.commands() {
            if let CommandKind::Raise { level } = command.kind {
                self.level = self.level.join(level);
            }
        }

        if self.level != before {
            self.first_raise.get_or_insert(slot);
            self.reference.raised(self.level.machine);
        }
    }

    /// Counts `command` if it is a run that is applied now or was applied before.
    fn count_run(&mut self, command: &Command, applies: bool) {
        let first = payload::parts(&command.payload, command.is_group).flatten().next();
        let number = first.and_then(|part| number_of(&part.share()));
        let Some(number) = number.filter(|n| command.is_group && self.singles.contains(n)) else {
            return;
        };

        let was_applied = self.entries.get(&number).is_some_and(|entry| entry.slot.is_some());
        self.runs[0] += u64::from(applies);
        self.runs[1] += u64::from(was_applied);
    }

    /// Returns the reference's timer, and its command as a failure shows it.
    fn timer(&self) -> Option<(Timer, String)> {
        let (due, command) = self.reference.next_timer()?;
        Some((Timer::new(due, &self.codec.encode(&command).unwrap_or_default()), show(&command)))
    }

    /// Checks the reference after it has applied a timer's command.
    fn watch_timer(&mut self, fired: &(Timer, String), reply: &M::Reply, now: LogClock) {
        let (timer, command) = fired;
        let left = self.timer().map(|(left, _)| left);
        if self.timer_watch.is_stuck_after(timer, left, (self.is_error)(reply), now) {
            let wrong = timer_watch::stuck(command, &(self.show_reply)(reply));
            self.fail(|| wrong);
        }
    }

    /// Applies the reference's next timer, after the log has ended at `now`. Returns its time.
    fn fire_next_timer(&mut self, slot: Slot, now: LogClock) -> Option<LogClock> {
        let next = self.reference.next_timer();
        let (due, command) =
            next.filter(|(_, command)| M::level_of(command) <= self.level.machine)?;
        let clock = self.timer_watch.firing_time(due, now)?;
        let fired = self.timer()?;

        let batch = Batch { slot, clock, commands: vec![command] };
        let replies = poll_to_end(self.reference.apply(batch))?;
        self.watch_timer(&fired, replies.first()?, clock);
        Some(clock)
    }

    /// Applies the next batch to the reference.
    fn follow(&mut self, slot: Slot, batch: &paxos_core::value::Batch) {
        let mut numbers = Vec::new();
        let mut commands = Vec::new();
        self.raise(slot, batch);
        self.session_model.begin(batch.clock());

        for command in batch.commands() {
            if let CommandKind::OpenSession { session, .. } = command.kind
                && !self.opened.insert(session)
            {
                return self.fail(|| format!("{slot} opens {session:?} a second time (S6)"));
            }

            let applies = self.session_model.applies(command);
            self.count_run(command, applies);
            if !applies {
                continue;
            }

            for part in payload::parts(&command.payload, command.is_group) {
                match part
                    .map_err(|error| error.to_string())
                    .and_then(|part| self.take(slot, &part.share()))
                {
                    Ok((number, command)) => {
                        numbers.push(number);
                        commands.push(command);
                    }
                    Err(wrong) => return self.fail(|| format!("{slot}: {wrong}")),
                }
            }
        }

        let has_timer = numbers.iter().any(|number| self.timers.contains(number));
        if has_timer && self.reference.next_timer().is_none_or(|(due, _)| due > batch.clock()) {
            return self
                .fail(|| format!("{slot} holds the command of a timer that is not due (W1)"));
        }

        let clock = self.moments.last().map_or(batch.clock(), |last| last.clock.max(batch.clock()));
        for number in &numbers {
            self.moments.push(Moment { slot, clock, level: self.level.machine });
            self.count += 1;
            if let Some(entry) = self.entries.get_mut(number) {
                entry.place = self.count;
            }
        }

        let mut replies = Vec::new();
        if !commands.is_empty() {
            let fired = has_timer.then(|| self.timer()).flatten();
            let batch = Batch { slot, clock: batch.clock(), commands };
            let Some(given) = poll_to_end(self.reference.apply(batch)) else {
                return self.fail(|| "`apply` waits for an external event".to_owned());
            };
            if let Some((fired, reply)) = fired.zip(given.first()) {
                self.watch_timer(&fired, reply, clock);
            }
            replies = given.iter().map(|reply| self.encoded(reply)).collect();
            self.replies.extend(given);
        }

        for (number, reply) in numbers.iter().zip(&replies) {
            if let Some(entry) = self.entries.get_mut(number) {
                entry.reply = Some(reply.clone());
            }
        }

        let digest = self.digest.as_ref().map(|digest| digest(&self.reference));
        let truth = Truth { replies, digest, table: None, replies_kept: None };
        self.truths.insert(slot, truth);
    }
}

impl<M: StateMachine> Ledger<M> {
    pub(super) fn new(
        codec: Arc<dyn CommandCodec<M::Command>>,
        digest: Option<Digest<M>>,
        reference: M,
        sessions_max: usize,
    ) -> Self {
        let state = State {
            codec,
            digest,
            unordered: None,
            invariants: Vec::new(),
            is_error: |_| false,
            show_reply: show,
            timer_watch: TimerWatch::default(),
            images: BTreeMap::new(),
            included: BTreeMap::new(),
            moments: Vec::new(),
            replies: Vec::new(),
            reference,
            session_model: SessionModel::new(sessions_max),
            applied: BTreeMap::new(),
            restored: BTreeSet::new(),
            resumed: BTreeMap::new(),
            level: Level::default(),
            first_raise: None,
            restoring: BTreeMap::new(),
            entries: BTreeMap::new(),
            singles: BTreeSet::new(),
            timers: BTreeSet::new(),
            runs: [0; 2],
            opened: BTreeSet::new(),
            last: 0,
            current: 0,
            reached: Slot::ZERO,
            count: 0,
            truths: BTreeMap::new(),
            wrong: None,
            wrong_after: None,
        };
        Self { state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State<M>> {
        self.state.lock()
    }

    /// Adds the user's invariants, and what the setting knows about replies. If they are `unordered`,
    /// it compares them by that digest, and lets images differ in order.
    pub(super) fn with_checks(self, setting: &Setting<M>) -> Self {
        let mut state = self.state();
        state.unordered = setting.unordered;
        state.invariants.clone_from(&setting.invariants);
        state.is_error = setting.is_error;
        state.show_reply = setting.show_reply;
        drop(state);
        self
    }

    pub(super) fn is_unordered(&self) -> bool {
        self.state().unordered.is_some()
    }

    /// Returns the first image that any replica made of this state, and fails the seed if `image`
    /// is an error. The order of a hash map thus neither violates N2 nor makes a seed's transfers
    /// differ from run to run, while a different state still has a different image.
    pub(super) fn share_image(
        &self,
        by: ReplicaId,
        machine: &M,
        image: Result<Vec<Bytes>, SnapshotError>,
    ) -> Result<Vec<Bytes>, SnapshotError> {
        let mut state = self.state();
        let image = image
            .inspect_err(|error| state.fail(|| format!("{by} cannot make a snapshot: {error}")))?;
        let included = state.included.get(&by).copied().unwrap_or_default();
        let last = state.moments.iter().rfind(|moment| moment.slot <= included);
        let slot = last.map_or(Slot::ZERO, |moment| moment.slot);
        let digest = state.digest.as_ref().map(|digest| digest(machine));
        Ok(state.images.entry((slot, digest)).or_insert(image).clone())
    }

    /// Returns the moment of each applied command, in log order.
    pub(super) fn moments(&self) -> Vec<Moment> {
        self.state().moments.clone()
    }

    /// Fires the timers that the reference has at the end of a seed, and fails if one is stuck. The
    /// reference then follows the log no more.
    pub(super) fn fire_remaining_timers(&self) -> Result<(), String> {
        let mut state = self.state();
        let mut slot = state.reached;
        let mut now = state.moments.last().map_or_default(|last| last.clock);
        for _ in 0..timer_watch::REMAINING_MAX {
            slot = slot.next();
            let Some(fired_at) = state.fire_next_timer(slot, now) else { break };
            now = fired_at;
            if let Some(wrong) = &state.wrong {
                return Err(format!("after the last step, {wrong}"));
            }

            let kept = state.invariants.iter().try_for_each(|check| check(&state.reference));
            kept.map_err(|why| format!("after the last step, a timer breaks an invariant: {why}"))?;
        }
        Ok(())
    }

    /// Returns the first violation found.
    pub(super) fn wrong(&self) -> Option<String> {
        self.state().wrong.clone()
    }

    /// Describes the commands that were applied up to the violation, in log order.
    pub(super) fn steps(&self) -> Vec<String> {
        let state = self.state();
        let is_relevant = |entry: &Entry| {
            entry.place > 0 && state.wrong_after.is_none_or(|last| entry.slot <= Some(last))
        };
        let mut applied: Vec<_> =
            state.entries.values().filter(|entry| is_relevant(entry)).collect();
        applied.sort_by_key(|entry| entry.place);

        let describe = |entry: &Entry| {
            let Moment { slot, clock, .. } = state.moments[entry.place - 1];
            let millis = clock.millis() - state.moments[0].clock.millis();
            let origin = if entry.is_timer { ", by a timer" } else { "" };
            let command = state.codec.decode(Encoded::new(&entry.payload).slice(NUMBER_LEN..));
            let command = command.map_or_else(|error| error.0, |command| show(&command));
            let reply =
                state.replies.get(entry.place - 1).map_or("no reply".into(), state.show_reply);
            format!("{slot}, at {millis} ms{origin}: {command} -> {reply}")
        };
        applied.into_iter().map(describe).collect()
    }

    /// Fails the seed because no node can answer a query.
    pub(super) fn unanswerable(&self, what: &str) {
        self.state().fail(|| format!("in a query: {what}"));
    }

    /// Fails the seed because a request had an outcome that is impossible within one release.
    pub(super) fn unexpected(&self, ending: &str) {
        self.state().fail(|| format!("unexpected request outcome \"{ending}\""));
    }

    /// Returns whether the state machine knows `level`. Fails the seed if it does not.
    pub(super) fn require_level(&self, level: u32) -> bool {
        let mut state = self.state();
        let known = state.reference.level();
        if level > known {
            state.fail(|| format!("level {level} is needed, but `StateMachine::level` is {known}"));
        }
        level <= known
    }

    /// Reserves numbers for the next `count` commands to be encoded and returns the first.
    pub(super) fn next(&self, count: usize) -> u64 {
        let mut state = self.state();
        state.current = state.last + 1;
        state.last += count as u64;
        let first = state.current;
        state.singles.extend((count == 1).then_some(first));
        first
    }

    /// Returns the number and the command of each applied timer, once.
    pub(super) fn take_timers(&self) -> Vec<(u64, M::Command)> {
        let mut state = self.state();
        let applied = |number| {
            let entry = state.entries.get(&number).filter(|entry| entry.slot.is_some())?;
            let command = state.codec.decode(Encoded::new(&entry.payload).slice(NUMBER_LEN..));
            Some((number, command.ok()?))
        };
        let timers = state.timers.iter().copied().filter_map(applied).collect();
        state.timers.clear();
        timers
    }

    /// Returns how often runs were applied and repeated, for the coverage report.
    pub(super) fn runs(&self) -> [(&'static str, u64); 2] {
        let [applied, repeated] = self.state().runs;
        [("run of several callers applied", applied), ("run repeated in the log", repeated)]
    }

    /// Marks the next command to be encoded as a retry of command `number`.
    pub(super) fn again(&self, number: u64) {
        self.state().current = number;
    }

    /// Returns whether a client submitted exactly this command.
    pub(super) fn is_submitted(&self, command: &Command) -> bool {
        match command.kind {
            CommandKind::Apply | CommandKind::InSession { .. } => {
                let mut state = self.state();
                let mut parts = payload::parts(&command.payload, command.is_group);
                parts.all(|part| part.is_ok_and(|part| state.find(&part.share()).is_some()))
            }
            CommandKind::OpenSession { .. }
            | CommandKind::CloseSession { .. }
            | CommandKind::Raise { .. } => command.payload.is_empty(),
            _ => false,
        }
    }

    /// Records a value that a replica delivers to its state machine.
    pub(super) fn chosen(&self, slot: Slot, value: &Value) {
        let mut state = self.state();
        if slot <= state.reached {
            return;
        }

        state.reached = slot;
        if let Value::Batch(batch) = value {
            state.follow(slot, batch);
        }
    }

    /// Checks a replica's replies and digest after it applied `slot`.
    pub(super) fn applied(&self, by: ReplicaId, slot: Slot, replies: &[M::Reply], machine: &M) {
        let mut state = self.state();
        state.applied.insert(by, slot);
        state.included.insert(by, slot);

        let digest = state.digest.as_ref().map(|digest| digest(machine));
        let Some(truth) = state.truths.get(&slot) else {
            return state.fail(|| format!("{by} applied {slot}, which was never delivered"));
        };

        let same = truth.replies.len() == replies.len()
            && truth
                .replies
                .iter()
                .zip(replies)
                .all(|(truth, reply)| *truth == state.encoded(reply));

        let expected = truth.digest;
        if !same {
            let wrong = format!("the replies of {by} in {slot} differ from the reference");
            state.fail_after(slot, wrong);
        } else if digest != expected {
            let wrong =
                format!("after {slot} the state of {by} has digest {digest:?}, not {expected:?}");
            state.fail_after(slot, wrong);
        }
        state.check_invariants(by, slot, machine);
    }

    /// Records the start of a replica's new incarnation.
    pub(super) fn begins(&self, id: ReplicaId) {
        let mut state = self.state();
        state.restored.remove(&id);
        state.restoring.remove(&id);
        state.applied.remove(&id);
        state.included.remove(&id);
        state.resumed.remove(&id);
    }

    /// Records that a replica starts with a state that includes `slot`.
    pub(super) fn resumes(&self, id: ReplicaId, slot: Slot) {
        let mut state = self.state();
        state.restored.insert(id);
        state.included.insert(id, slot);
        state.resumed.insert(id, slot);
    }

    /// Checks a replica's state after it restored a snapshot of `slot`.
    pub(super) fn restored(&self, by: ReplicaId, slot: Slot, machine: &M) {
        let is_raised = self.state().first_raise.is_some_and(|first| first <= slot);
        if is_raised {
            // Its state is complete only after `StateMachine::raised`.
            self.state().restoring.insert(by, slot);
        } else {
            self.check_restored(by, slot, machine);
        }
    }

    /// A replica's state machine was told the log's level.
    pub(super) fn raised(&self, by: ReplicaId, machine: &M) {
        let restored = self.state().restoring.remove(&by);
        if let Some(slot) = restored {
            self.check_restored(by, slot, machine);
        }
    }

    fn check_restored(&self, by: ReplicaId, slot: Slot, machine: &M) {
        let mut state = self.state();
        state.restored.insert(by);
        state.included.insert(by, slot);

        let digest = state.digest.as_ref().map(|digest| digest(machine));
        // Slots without a batch change nothing.
        let truth = state.truths.range(..=slot).next_back();
        let last = truth.map(|(last, truth)| (*last, truth.digest, truth.replies.is_empty()));
        if let Some((last, expected, nothing)) = last {
            if digest != expected {
                let wrong =
                    format!("restored at {slot}, {by} has digest {digest:?}, not {expected:?}");
                state.fail_after(slot, wrong);
            }
            state.check_invariants(by, slot, machine);
            if last == slot && !nothing {
                state.applied.insert(by, slot);
            }
        }
    }

    /// Checks a replica's session table after it finished `slot`.
    pub(super) fn passed(&self, by: ReplicaId, slot: Slot, table: &SessionTable) {
        let mut state = self.state();
        // Cached replies are bytes, which are comparable only if their order is fixed.
        let whole =
            (state.unordered.is_none() && !state.restored.contains(&by)).then(|| digest_of(table));
        let table = digest_of(&table.encode_without_replies());
        let applied = state.applied.get(&by) == Some(&slot);
        let is_included = state.resumed.get(&by) >= Some(&slot);
        // A slot without a batch changes no table.
        let Some(truth) = state.truths.get_mut(&slot) else { return };

        let known = *truth.table.get_or_insert(table);
        let kept = whole.is_none_or(|whole| *truth.replies_kept.get_or_insert(whole) == whole);
        let to_apply = if is_included { 0 } else { truth.replies.len() };
        if applied != (to_apply > 0) {
            state.fail(|| {
                format!("{by} in {slot}: applied={applied}, expected {to_apply} commands")
            });
        } else if known != table {
            state.fail(|| format!("the session table of {by} diverged after {slot}"));
        } else if !kept {
            state.fail(|| format!("the cached replies of {by} diverged after {slot}"));
        }
    }

    /// Records that a client's command was rejected.
    pub(super) fn rejected(&self, number: u64) {
        let mut state = self.state();
        let entry = state.entries.entry(number).or_default();
        entry.rejected = true;
        if let Some(slot) = entry.slot {
            state.fail(|| format!("command {number} was rejected but applied in {slot}"));
        }
    }

    /// Checks the reply that a client received.
    pub(super) fn answered(&self, number: u64, reply: &M::Reply) {
        let mut state = self.state();
        let known = state.entries.get(&number).and_then(|entry| entry.reply.as_ref());
        match known.map(|known| *known == state.encoded(reply)) {
            Some(true) => {}
            Some(false) => state.fail(|| format!("command {number} got the wrong reply")),
            None => state.fail(|| format!("command {number} was answered but never applied")),
        }
    }

    /// Checks a node's claim that a command was applied at or before slot `by`.
    pub(super) fn is_applied(&self, number: u64, by: Slot) {
        let mut state = self.state();
        let slot = state.entries.get(&number).and_then(|entry| entry.slot);
        if slot.is_none_or(|slot| slot > by) {
            state.fail(|| format!("command {number} reported applied by {by}, but is in {slot:?}"));
        }
    }

    /// Returns a command's slot and its position among all applied commands.
    pub(super) fn place_of(&self, number: u64) -> Option<(Slot, usize)> {
        let state = self.state();
        let entry = state.entries.get(&number)?;
        Some((entry.slot?, entry.place))
    }
}

fn number_of(payload: &Bytes) -> Option<u64> {
    Some(u64::from_le_bytes(*payload.first_chunk::<NUMBER_LEN>()?))
}

/// Serializes a reply for comparison.
fn encoded<T: serde::Serialize>(reply: &T) -> Vec<u8> {
    postcard::to_vec(reply).unwrap_or_else(|error| error.to_string().into_bytes())
}

/// A codec that prefixes the user's encoding with the command's number.
pub(super) struct Numbered<M: StateMachine> {
    pub(super) codec: Arc<dyn CommandCodec<M::Command>>,
    pub(super) ledger: Arc<Ledger<M>>,
    /// Whether it is the apply task's, which encodes only the commands of timers.
    pub(super) is_for_timers: bool,
}

impl<M: StateMachine> CommandCodec<M::Command> for Numbered<M> {
    fn encode(&self, command: &M::Command) -> Result<Bytes, CodecError> {
        let inner = self.codec.encode(command)?;
        let mut state = self.ledger.state();
        let number = if self.is_for_timers {
            state.last += 1;
            let number = state.last;
            state.timers.insert(number);
            number
        } else {
            // The commands of a group are numbered consecutively.
            state.current += 1;
            state.current - 1
        };

        let mut payload = BytesMut::with_capacity(NUMBER_LEN + inner.len());
        payload.put_u64_le(number);
        payload.put_slice(&inner);

        let payload = payload.freeze();
        // A retry keeps the existing entry, since the command may already be applied.
        let entry = state.entries.entry(number).or_default();
        entry.payload = payload.clone();
        entry.is_timer = self.is_for_timers;
        Ok(payload)
    }

    fn decode(&self, bytes: Encoded<'_>) -> Result<M::Command, CodecError> {
        if bytes.len() < NUMBER_LEN {
            return Err(CodecError("command is missing its ledger number".to_owned()));
        }
        self.codec.decode(bytes.slice(NUMBER_LEN..))
    }

    fn check(&self, encoded: Encoded<'_>) -> Result<(), CodecError> {
        self.codec.check(encoded.slice(NUMBER_LEN..))
    }

    fn encode_includes_check(&self) -> bool {
        self.codec.encode_includes_check()
    }

    fn nesting_max(&self) -> usize {
        self.codec.nesting_max()
    }
}
