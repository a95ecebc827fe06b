//! Faults as plain data, shared by plans and scripts.
//!
//! [`crate::sim::Plan`] draws faults and [`crate::sim::Cluster::inject`] applies them.
//!
//! # Invariants
//!
//! - A fault names its target by id or role, never by a protocol detail, so a plan means the same
//!   for every version of the protocol.

pub(super) mod atlas;
pub(super) mod disk_failure;
pub(super) mod hold;
pub(super) mod inject;

use core::fmt;
use core::time::Duration;

use crate::durable::Write;
use crate::ids::ReplicaId;
use crate::sim::env::disk::DiskFault;
use crate::sim::env::kind::Kind;
use crate::sim::env::network::{LinkQuality, Rule, Shape};

/// The replica that a fault hits, resolved when the fault occurs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Target {
    /// This replica.
    One(ReplicaId),
    /// The replica that claims leadership with the highest ballot.
    Leader,
    /// A random replica other than the leader.
    Follower,
    /// Any replica.
    Any,
}

/// The kind of a [`Write`], or `Any` to match all.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[expect(missing_docs, reason = "each is the write of the same name")]
pub enum WriteKind {
    Any,
    Promised,
    Accepted,
    Chosen,
    Committed,
    Trimmed,
    Peer,
}

impl WriteKind {
    /// Every kind, including `Any`.
    pub const ALL: [Self; 7] = [
        Self::Any,
        Self::Promised,
        Self::Accepted,
        Self::Chosen,
        Self::Committed,
        Self::Trimmed,
        Self::Peer,
    ];

    /// Returns whether `write` is of this kind.
    pub const fn is_in(self, write: &Write) -> bool {
        matches!(
            (self, write),
            (Self::Any, _)
                | (Self::Promised, Write::Promised(_))
                | (Self::Accepted, Write::Accepted { .. })
                | (Self::Chosen, Write::Chosen { .. })
                | (Self::Committed, Write::Committed(_))
                | (Self::Trimmed, Write::Trimmed(_))
                | (Self::Peer, Write::Peer { .. })
        )
    }
}

/// An event at a replica that can fire a [`TriggeredFault`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Trigger {
    /// A write of this kind is queued for the disk.
    Writing(WriteKind),
    /// A write of this kind is durable, and the replica has not been told yet.
    Written(WriteKind),
    /// A message of this kind was just sent.
    Sending(Kind),
    /// A message of this kind is about to be delivered.
    Hearing(Kind),
    /// The replica just became the leader.
    Leading,
    /// The replica just recovered its storage and has done nothing else.
    Recovering,
}

/// The directions in which a replica's links are cut.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Side {
    /// It can neither send nor receive.
    Both,
    /// It cannot receive.
    In,
    /// It cannot send.
    Out,
}

/// The action taken against a replica when a [`Trigger`] fires.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FaultAction {
    /// Crashes it and restarts it after this time.
    Crash(Duration),
    /// Pauses it for this time.
    Pause(Duration),
    /// Cuts it off from all others for this time.
    Cut(Side, Duration),
    /// Cuts it off from all but one random peer for this time.
    CutAllButOne(Duration),
}

/// A fault that waits for a [`Trigger`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct TriggeredFault {
    /// The replica to watch.
    pub whom: Target,
    /// The event to wait for.
    pub cue: Trigger,
    /// Number of matching events to skip first.
    pub after: u32,
    /// Number of times the fault fires.
    pub times: u32,
    /// The action to take.
    pub blow: FaultAction,
}

/// A fault to inject, or the end of one.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Fault {
    /// Crashes a process and restarts it after this time.
    Crash(Target, Duration),
    /// Crashes all processes and restarts each within this time.
    CrashAll(Duration),
    /// Pauses a process for this time.
    Pause(Target, Duration),
    /// Registers a fault that fires at its trigger.
    Ambush(TriggeredFault),
    /// Partitions the network, in addition to any existing cuts.
    Cut(Shape),
    /// Drops messages from the first replica to the second for this time.
    CutFor(ReplicaId, ReplicaId, Duration),
    /// Cuts a replica's links in one or both directions for this time.
    Sever(Target, Side, Duration),
    /// Removes all cuts.
    Heal,
    /// Delays messages from the first replica to the second until this time has passed.
    Clog(ReplicaId, ReplicaId, Duration),
    /// Sets the default quality of all links.
    Weather(LinkQuality),
    /// Sets the quality of the link from the first replica to the second.
    Link(ReplicaId, ReplicaId, LinkQuality),
    /// Drops matching messages.
    Drop(Rule),
    /// Adds this delay to matching messages.
    Delay(Rule, Duration),
    /// Removes all drop and delay rules.
    Pass,
    /// Sets a clock's speed in millionths of the true speed. Zero freezes the clock.
    ClockRate(ReplicaId, u32),
    /// Sets a wall clock's offset in milliseconds.
    WallClock(ReplicaId, i64),
    /// Crashes a process and restarts it with an empty directory after this time. The directory is
    /// kept if [`crate::sim::Cluster::may_lose`] forbids wiping it.
    Wipe(Target, Duration),
    /// Injects a disk fault, or ends one.
    Disk(ReplicaId, DiskFault),
    /// Asks the leader to transfer leadership to this replica.
    Transfer(ReplicaId),
    /// Asks the leader for a membership change derived from these random bits.
    Change(u64),
    /// Makes a replica abandon its role and campaign immediately, as if its timers were wrong. Only
    /// the safety rules can hold it back.
    Campaign(Target),
    /// Duplicates this many messages per thousand, with the copy arriving up to this much later.
    Echo(u32, Duration),
    /// Crashes a process, drops one of the newest values from its disk and restarts it immediately.
    /// Does nothing if its peers might be unable to repair the loss.
    LoseRecord(Target),
}

/// The kind of a [`Fault`], for counting.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[expect(missing_docs, reason = "each is the fault of the same name")]
pub enum FaultKind {
    Crash,
    CrashAll,
    Pause,
    Ambush,
    Cut,
    CutFor,
    Sever,
    Heal,
    Clog,
    Weather,
    Link,
    Drop,
    Delay,
    Pass,
    ClockRate,
    WallClock,
    Wipe,
    Disk,
    Transfer,
    Change,
    Campaign,
    Echo,
    LoseRecord,
}

impl FaultKind {
    /// Every kind.
    pub const ALL: [Self; 23] = [
        Self::Crash,
        Self::CrashAll,
        Self::Pause,
        Self::Ambush,
        Self::Cut,
        Self::CutFor,
        Self::Sever,
        Self::Heal,
        Self::Clog,
        Self::Weather,
        Self::Link,
        Self::Drop,
        Self::Delay,
        Self::Pass,
        Self::ClockRate,
        Self::WallClock,
        Self::Wipe,
        Self::Disk,
        Self::Transfer,
        Self::Change,
        Self::Campaign,
        Self::Echo,
        Self::LoseRecord,
    ];

    /// Returns the kind of a fault.
    pub const fn of(fault: &Fault) -> Self {
        match fault {
            Fault::Crash(..) => Self::Crash,
            Fault::CrashAll(_) => Self::CrashAll,
            Fault::Pause(..) => Self::Pause,
            Fault::Ambush(_) => Self::Ambush,
            Fault::Cut(_) => Self::Cut,
            Fault::CutFor(..) => Self::CutFor,
            Fault::Sever(..) => Self::Sever,
            Fault::Heal => Self::Heal,
            Fault::Clog(..) => Self::Clog,
            Fault::Weather(_) => Self::Weather,
            Fault::Link(..) => Self::Link,
            Fault::Drop(_) => Self::Drop,
            Fault::Delay(..) => Self::Delay,
            Fault::Pass => Self::Pass,
            Fault::ClockRate(..) => Self::ClockRate,
            Fault::WallClock(..) => Self::WallClock,
            Fault::Wipe(..) => Self::Wipe,
            Fault::Disk(..) => Self::Disk,
            Fault::Transfer(_) => Self::Transfer,
            Fault::Change(_) => Self::Change,
            Fault::Campaign(_) => Self::Campaign,
            Fault::Echo(..) => Self::Echo,
            Fault::LoseRecord(_) => Self::LoseRecord,
        }
    }

    /// Returns the position in [`FaultKind::ALL`].
    pub const fn index(self) -> usize {
        self as usize
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_kind_index_matches_position_in_all() {
        for (index, kind) in FaultKind::ALL.into_iter().enumerate() {
            assert_eq!(kind.index(), index);
        }
    }
}
