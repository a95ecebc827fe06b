//! Takes three replicas of an [`App`] or a `TableApp` through a rolling upgrade and a rollback.
//!
//! The replicas apply a log that the simulated cluster chose, and use the real codec and snapshot
//! images. Nothing repairs them, so any difference between them is a fault of the app.

use core::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::ids::{LogClock, Slot};
use paxos_core::sim::Rng;
use serde::{Serialize, de::DeserializeOwned};

use super::state_digest;
use crate::app::{App, Context, due_clock, image, record};
use crate::sim::timer_watch::{self, Timer, TimerWatch};
use crate::types::codec::{DEFAULT_NESTING_MAX, cbor};
use crate::types::error::panic_message;
use crate::types::machine::StateDigest;

const REPLICAS: usize = 3;
/// The chances per thousand, for each command, that a replica takes a snapshot, and that the new
/// release sends a command of its own.
const SNAPSHOT_CHANCE: u32 = 250;
const NEW_COMMAND_CHANCE: u32 = 500;
/// The number of commands before each restart once the upgrade is final.
const FINAL_COMMANDS: usize = 8;

/// An encoded command with its context.
pub(in crate::sim) type Logged = (Context, Vec<u8>);

/// A stored state, which either release may restore.
pub(in crate::sim) type Image = Box<dyn Any>;

type Invariant = Arc<dyn Fn(&dyn AnyApp) -> Result<(), String> + Send + Sync>;

/// The user's invariants for each release.
#[derive(Clone, Default)]
pub(in crate::sim) struct Invariants {
    /// They take the state of either release, and pass one that the old release cannot read.
    pub(in crate::sim) old: Vec<Invariant>,
    pub(in crate::sim) new: Vec<Invariant>,
}

/// A timer's time, the level that its command needs, and that command's encoding.
pub(in crate::sim) type NextTimer = (LogClock, u32, Vec<u8>);

/// The state of an [`App`] or a `TableApp` of any type.
pub(in crate::sim) trait AnyApp {
    /// Returns the app itself, or the view of its tables.
    fn as_any(&self) -> &dyn Any;
    fn timer(&self) -> Option<NextTimer>;
    /// Returns whether an encoded reply says that its command was undone.
    fn is_error(&self, _reply: &[u8]) -> bool {
        false
    }
    /// Returns the encoded reply.
    fn execute(&mut self, logged: &Logged) -> Result<Vec<u8>, String>;
    /// Returns whether this release reads all of a command.
    fn accepts(&self, command: &[u8]) -> bool;
    /// Returns the digest of a reply as this release reads it.
    fn read_reply(&self, reply: &[u8]) -> Result<u128, String>;
    fn snapshot(&self) -> Result<Image, String>;
    fn restore(&mut self, image: &Image) -> Result<(), String>;
    fn encode(&self) -> Vec<u8>;
    fn record(&self) -> Result<Vec<u8>, String>;
    /// Fails if the state differs from a record, as a node finds after its replay.
    fn check_replay(&self, record: &[u8]) -> Result<(), String>;
    fn state_digest(&self) -> u128;
    fn own_digest(&self) -> Option<StateDigest>;
    fn highest_level(&self) -> u32;
    /// Returns whether the state is in tables. Their digests are the same in all releases, and they
    /// replay only recent commands, because a node that replays older ones is compared and rebuilt.
    fn has_tables(&self) -> bool {
        false
    }
}

/// Applies an encoded command, and returns the encoded reply.
pub(in crate::sim) fn execute<C: DeserializeOwned, R: Serialize>(
    command: &[u8],
    apply: impl FnOnce(C) -> R,
) -> Result<Vec<u8>, String> {
    let command = cbor::decode(command, DEFAULT_NESTING_MAX).map_err(|error| error.0)?;
    let reply = catch_unwind(AssertUnwindSafe(|| apply(command)))
        .map_err(|panic| format!("`apply` panicked: {}", panic_message(panic.as_ref())))?;
    cbor::encode_one_way(&reply).map_err(|error| error.0)
}

pub(in crate::sim) fn accepts<C: Serialize + DeserializeOwned>(command: &[u8]) -> bool {
    cbor::decode::<C>(command, DEFAULT_NESTING_MAX)
        .and_then(|copy| cbor::loss::dropped(command, &copy, &[], DEFAULT_NESTING_MAX))
        .is_ok_and(|losses| losses.is_empty())
}

pub(in crate::sim) fn read_reply<R: Serialize + DeserializeOwned>(
    reply: &[u8],
) -> Result<u128, String> {
    let reply = cbor::decode::<R>(reply, DEFAULT_NESTING_MAX);
    reply.and_then(|reply| cbor::digest::of(&reply)).map_err(|error| error.0)
}

/// Fails if a replay has changed a field or a table.
pub(in crate::sim) fn require_unchanged(changed: Option<String>) -> Result<(), String> {
    changed.map_or(Ok(()), |name| {
        Err(format!(
            "replaying the log changes `{name}`; keep the initial state and the effect of old \
             commands, and put the change behind a level"
        ))
    })
}

impl<A: App> AnyApp for A {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn timer(&self) -> Option<NextTimer> {
        let (due, command) = self.next_timer()?;
        Some((due_clock(due), A::level_of(&command), cbor::encode(&command).ok()?))
    }

    fn execute(&mut self, (cx, command): &Logged) -> Result<Vec<u8>, String> {
        execute(command, |command| self.apply(cx, command))
    }

    fn accepts(&self, command: &[u8]) -> bool {
        accepts::<A::Command>(command)
    }

    fn read_reply(&self, reply: &[u8]) -> Result<u128, String> {
        read_reply::<A::Reply>(reply)
    }

    fn snapshot(&self) -> Result<Image, String> {
        image::encode(self, LogClock::default())
            .and_then(image::finish::<A>)
            .map(|bytes| Box::new(bytes) as Image)
            .map_err(|error| format!("cannot make a snapshot: {error}"))
    }

    fn restore(&mut self, image: &Image) -> Result<(), String> {
        let image: &Bytes = image.downcast_ref().expect("both releases are apps");
        let restored = image::decode(image, &[]);
        (*self, _) = restored.map_err(|error| format!("cannot restore a snapshot: {error}"))?;
        Ok(())
    }

    fn encode(&self) -> Vec<u8> {
        cbor::encode_one_way(self).unwrap_or_default()
    }

    fn record(&self) -> Result<Vec<u8>, String> {
        record::of(self).map_err(|error| error.0)
    }

    fn check_replay(&self, record: &[u8]) -> Result<(), String> {
        require_unchanged(record::changed_field(record, self, &[]).map_err(|error| error.0)?)
    }

    fn state_digest(&self) -> u128 {
        state_digest(self)
    }

    fn own_digest(&self) -> Option<StateDigest> {
        self.digest()
    }

    fn highest_level(&self) -> u32 {
        self.level()
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::sim) enum Release {
    Old,
    New,
}

/// Draws a command of the new release, and returns the level that it needs and its encoding.
type Draw<'a> = &'a dyn Fn(&mut Rng) -> Result<(u32, Vec<u8>), String>;

struct Replica {
    release: Release,
    state: Box<dyn AnyApp>,
    /// The newest image, and the number of commands that it includes.
    snapshot: Option<(Image, usize)>,
}

pub(super) struct Rollout<'a> {
    make: &'a dyn Fn(Release) -> Box<dyn AnyApp>,
    draw: Draw<'a>,
    invariants: &'a Invariants,
    /// Whether the upgrade can no longer be rolled back.
    is_final: bool,
    rng: Rng,
    /// Reads commands and replies as the old release does.
    old: Box<dyn AnyApp>,
    replicas: Vec<Replica>,
    log: Vec<Logged>,
}

impl<'a> Rollout<'a> {
    pub(super) fn new(
        make: &'a dyn Fn(Release) -> Box<dyn AnyApp>,
        draw: Draw<'a>,
        invariants: &'a Invariants,
        rng: Rng,
    ) -> Self {
        let release = Release::Old;
        let replica = |_| Replica { release, state: make(release), snapshot: None };
        let replicas = (0..REPLICAS).map(replica).collect();
        let old = make(release);
        Self { make, draw, invariants, is_final: false, rng, old, replicas, log: Vec::new() }
    }

    /// Rolls out each release of `plan` in turn, spread over the old release's `commands`. The last
    /// one must be the new release.
    pub(super) fn run(mut self, plan: &[Release], commands: &[Logged]) -> Result<(), String> {
        let commands = self.reach_old_level(commands)?;
        let restarts = plan.len() * REPLICAS;
        let mut stages = commands.chunks((commands.len() / (restarts + 1)).max(1));
        self.serve(stages.next().unwrap_or_default())?;
        for release in plan {
            let verb = if *release == Release::New { "upgrading" } else { "rolling back" };
            for index in 0..REPLICAS {
                self.restart(index, *release)
                    .and_then(|()| self.serve(stages.next().unwrap_or_default()))
                    .map_err(|why| format!("after {verb} replica {}: {why}", index + 1))?;
            }
        }

        let rest = stages.try_for_each(|stage| self.serve(stage));
        rest.and_then(|()| self.finish()).map_err(|why| format!("after the upgrade: {why}"))
    }

    /// Lets tables store the commands below the old release's level, which the new one need not know
    /// any more. Returns the remaining commands.
    fn reach_old_level<'b>(&mut self, commands: &'b [Logged]) -> Result<&'b [Logged], String> {
        let level = self.old.highest_level();
        let count = commands.partition_point(|(cx, _)| cx.level() < level);
        if count == 0 || !self.old.has_tables() {
            return Ok(commands);
        }

        self.serve(&commands[..count])?;
        for replica in &mut self.replicas {
            replica.snapshot = Some((replica.state.snapshot()?, self.log.len()));
        }
        Ok(&commands[count..])
    }

    /// Applies the old release's commands, and those of the new one that a mixed cluster accepts.
    fn serve(&mut self, commands: &[Logged]) -> Result<(), String> {
        let has_new = self.replicas.iter().any(|replica| replica.release == Release::New);
        for (cx, command) in commands {
            self.apply((*cx, command.clone()))?;
            if has_new && self.rng.chance(NEW_COMMAND_CHANCE) {
                let (level, command) = (self.draw)(&mut self.rng)?;
                if level <= cx.level() && self.old.accepts(&command) {
                    self.apply((*cx, command))?;
                }
            }
        }
        Ok(())
    }

    /// Raises the level, and applies all kinds of new commands between further restarts.
    fn finish(&mut self) -> Result<(), String> {
        self.is_final = true;
        let level = self.replicas[0].state.highest_level();
        let first = Context::at_millis(Slot::ZERO, 0);
        let mut cx = self.log.last().map_or(first, |(cx, _)| *cx);
        for index in 0..REPLICAS {
            for _ in 0..FINAL_COMMANDS {
                let (needed, command) = (self.draw)(&mut self.rng)?;
                if needed > level {
                    return Err(format!(
                        "level {needed} is needed, but the release has level {level}"
                    ));
                }
                cx = Context::new(cx.slot().next(), cx.now()).with_level(level);
                self.apply((cx, command))?;
            }
            self.restart(index, Release::New)?;
        }
        self.fire_timers(cx)
    }

    /// Fires the new release's timers, after its last command in `cx`.
    fn fire_timers(&mut self, mut cx: Context) -> Result<(), String> {
        let mut watch = TimerWatch::default();
        for _ in 0..timer_watch::REMAINING_MAX {
            let next = self.replicas[0].state.timer().filter(|(_, level, _)| *level <= cx.level());
            let Some((due, _, command)) = next else { break };
            let Some(now) = watch.firing_time(due, due_clock(cx.now())) else { break };
            cx = Context::at_millis(cx.slot().next(), now.millis()).with_level(cx.level());
            let reply = self.apply((cx, command.clone()))?;

            let state = &self.replicas[0].state;
            let left = state.timer().map(|(due, _, command)| Timer::new(due, &command));
            if watch.is_stuck_after(&Timer::new(due, &command), left, state.is_error(&reply), now) {
                return Err(timer_watch::stuck(&show(&command), &show(&reply)));
            }
        }
        Ok(())
    }

    /// Returns the encoded reply.
    fn apply(&mut self, logged: Logged) -> Result<Vec<u8>, String> {
        let mut replies = Vec::new();
        for replica in &mut self.replicas {
            replies.push(replica.state.execute(&logged)?);
            if self.rng.chance(SNAPSHOT_CHANCE) {
                replica.snapshot = Some((replica.state.snapshot()?, self.log.len() + 1));
            }
        }
        self.compare_states()?;

        let is_mixed = self.replicas.iter().any(|replica| replica.release == Release::Old);
        let reader = if is_mixed { &self.old } else { &self.replicas[0].state };
        for reply in &replies[1..] {
            if reader.read_reply(reply)? != reader.read_reply(&replies[0])? {
                let [command, first, other] = [&logged.1, &replies[0], reply].map(|it| show(it));
                return Err(format!("the replies to {command} differ: {first} and {other}"));
            }
        }

        // The replicas of a release are equal, and the ends of the row have both releases.
        let checked = if is_mixed { &[0, REPLICAS - 1][..] } else { &[0] };
        let kept = checked.iter().try_for_each(|index| self.check_invariants(*index));
        kept.map_err(|why| format!("at {}, {why}", show(&logged.1)))?;
        self.log.push(logged);
        Ok(replies.swap_remove(0))
    }

    fn check_invariants(&self, index: usize) -> Result<(), String> {
        let Replica { release, state, .. } = &self.replicas[index];
        let Invariants { old, new } = self.invariants;
        let (invariants, remedy) = match release {
            Release::Old => (old, ""),
            Release::New if new.is_empty() => {
                (old, "; if the new release has other invariants, add `invariant_after_upgrade`")
            }
            Release::New if self.is_final => (new, ""),
            Release::New => return Ok(()),
        };

        let kept = invariants.iter().try_for_each(|check| check(&**state));
        kept.map_err(|why| format!("replica {} breaks an invariant: {why}{remedy}", index + 1))
    }

    /// Starts a release from the replica's snapshot, and replays the log after it.
    fn restart(&mut self, index: usize, release: Release) -> Result<(), String> {
        let replica = &mut self.replicas[index];
        let record = replica.state.record()?;
        replica.release = release;
        replica.state = (self.make)(release);
        let mut included = 0;
        if let Some((image, commands)) = &replica.snapshot {
            replica.state.restore(image)?;
            included = *commands;
        }

        for logged in &self.log[included..] {
            replica.state.execute(logged)?;
        }
        replica.state.check_replay(&record)?;
        self.compare_states()?;
        self.check_invariants(index)?;
        if self.old.has_tables() {
            return Ok(());
        }

        // A real node may have no snapshot yet.
        let mut state = (self.make)(release);
        self.log.iter().try_for_each(|logged| state.execute(logged).map(drop))?;
        state.check_replay(&record)
    }

    /// Compares tables, or the apps of one release. A difference between releases of an app shows at
    /// the next restart.
    fn compare_states(&self) -> Result<(), String> {
        for (index, replica) in self.replicas.iter().enumerate() {
            let other = &self.replicas[(index + 1) % REPLICAS];
            let is_comparable = replica.release == other.release || self.old.has_tables();
            if is_comparable && replica.state.state_digest() != other.state.state_digest() {
                let path = cbor::diff::first_path(&replica.state.encode(), &other.state.encode());
                let place = path.map_or("the order of a sequence".into(), |at| format!("`{at}`"));
                return Err(format!("the replicas' states differ in {place}"));
            }

            let digests = replica.state.own_digest().zip(other.state.own_digest());
            if digests.is_some_and(|(own, other)| own != other) {
                return Err("`App::digest` differs between the replicas".to_owned());
            }
        }
        Ok(())
    }
}

fn show(bytes: &[u8]) -> String {
    let value = cbor::decode::<ciborium::Value>(bytes, DEFAULT_NESTING_MAX);
    value.map_or_else(
        |error| error.0,
        |value| serde_json::to_string(&value).unwrap_or_else(|_| format!("{value:?}")),
    )
}

#[cfg(test)]
mod tests;
