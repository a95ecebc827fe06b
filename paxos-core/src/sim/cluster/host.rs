//! The interface for simulating whole nodes and their clients instead of bare replicas.
//!
//! The cluster feeds a [`Host`] its messages, durability proofs and time, and passes its effects
//! through the same checkers as those of a bare replica.
//!
//! # Invariants
//!
//! - A host acts only within a turn.
//! - A host uses no clock, disk or network other than the simulated ones.

use core::fmt::{self, Debug};
use core::time::Duration;
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::ballot::Ballot;
use crate::config::Config;
use crate::durable::{Durable, WriteBatch};
use crate::ids::{Incarnation, LogClock, ReplicaId, Slot, Time};
use crate::message::{Connectivity, Message};
use crate::output::{Counters, Halt, LoadTicket, Status, StatusSummary};
use crate::port::{
    Channel, DiskSpace, Frame, LoadRange, Loaded, Recovered, SnapshotStore, StorageError,
};
use crate::replica::Replica;
use crate::sim::env::rng::Rng;
use crate::snapshot::SnapshotMeta;
use crate::value::{Command, Value};

/// The clocks at the time of a turn.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ClockReadings {
    /// True simulation time. It is for timestamping client replies; the node itself must not use
    /// it.
    pub now: Time,
    /// The host's monotonic clock.
    pub local: Time,
    /// The host's wall clock.
    pub wall: LogClock,
}

/// The input that starts a host's turn.
#[derive(Debug)]
pub enum HostInput {
    /// The host has just started.
    Start,
    /// A frame arrived.
    Frame {
        /// The sender.
        from: ReplicaId,
        /// The channel it arrived on.
        channel: Channel,
        /// The encoded frame.
        bytes: Bytes,
    },
    /// The link to this incarnation of a peer is up.
    Up(ReplicaId, Incarnation),
    /// The link to a peer is down.
    Down(ReplicaId),
    /// Writes are durable. Also carries the state of the disk space.
    Durable(Vec<Durable>, DiskSpace),
    /// A log read completed.
    Loaded(LoadTicket, Loaded),
    /// The storage failed and cannot be used any more.
    Failed(StorageError),
    /// The time requested with [`Effect::WakeAt`] has come.
    Timer,
    /// The component scheduled with [`Effect::Later`] may run.
    Part(u32),
    /// A client submitted a request to this host.
    Asked,
    /// An operator requests a leadership transfer to this replica.
    Transfer(ReplicaId),
    /// An operator reports a new address for this member.
    Moved(ReplicaId),
    /// The replica must campaign immediately, see [`Replica::campaign_now`].
    Campaign,
}

/// An action that a host took during its turn.
#[derive(Debug)]
pub enum Effect {
    /// Sends a frame.
    Send {
        /// The receiver.
        to: ReplicaId,
        /// The frame to send.
        frame: Frame,
    },
    /// Asks the storage to persist a batch.
    Persist(WriteBatch),
    /// Asks the storage to check whether it has disk space again.
    Look,
    /// Asks the storage to read a range of the log.
    Load(LoadTicket, LoadRange),
    /// A chosen value was delivered to the state machine.
    Apply(Slot, Value),
    /// The state machine has applied every slot up to this one.
    Applied(Slot),
    /// The host started writing a snapshot of its applied state.
    SnapshotMade(SnapshotMeta),
    /// A local or received snapshot is complete and durable.
    SnapshotKept(SnapshotMeta),
    /// The host installed a snapshot. Must precede any effect that results from it.
    Installed(SnapshotMeta),
    /// Sets the local time of the next timer, replacing the previous one.
    WakeAt(Option<Time>),
    /// Schedules a turn for a component that has work, as if a thread became free for it.
    Later(u32),
    /// The host stopped itself and gets no more turns.
    Stopped(StopReason),
}

/// The reason why a host stopped itself.
#[derive(Clone, Debug)]
pub enum StopReason {
    /// It completed a requested shutdown.
    Shutdown,
    /// Its replica halted.
    Halt(Halt),
    /// Its storage failed.
    Storage,
    /// It could not read a snapshot, or its state machine rejected one.
    Restore(String),
    /// It failed unexpectedly.
    Failure(String),
}

/// A whole simulated node. Dropping it is a crash.
pub trait Host: Debug {
    /// Handles `input`, does all work that is ready and appends the resulting effects in order.
    fn turn(&mut self, input: HostInput, moment: ClockReadings, effects: &mut Vec<Effect>);

    /// Returns its replica's status.
    fn status(&self) -> Status;

    /// Returns the part of the status that any turn may change.
    fn glance(&self) -> StatusSummary;

    /// Returns its replica's counters.
    fn counters(&self) -> Counters;

    /// Returns whether all client request queues are empty.
    fn is_idle(&self) -> bool;

    /// Returns whether the host would drop this message instead of passing it to its replica. The
    /// checks treat such a message as lost.
    fn drops(&self, _from: ReplicaId, _message: &Message) -> bool {
        false
    }
}

/// The inputs for starting a host.
pub struct HostInit {
    /// The state recovered from storage.
    pub recovered: Recovered,
    /// The settings of its replica.
    pub config: Config,
    /// The seed for all of the host's random choices.
    pub seed: u64,
    /// The start time.
    pub moment: ClockReadings,
    /// The snapshot store, if the storage has one.
    pub snapshots: Option<Box<dyn SnapshotStore>>,
}

impl Debug for HostInit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { recovered, config, seed, moment, .. } = self;
        f.debug_struct("HostInit")
            .field("recovered", recovered)
            .field("config", config)
            .field("seed", seed)
            .field("moment", moment)
            .finish_non_exhaustive()
    }
}

/// The result of a client's turn.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ClientAction {
    /// The host that received a request, and so needs a turn.
    pub asked: Option<ReplicaId>,
    /// The delay until the client's next turn, or `None` if it is done.
    pub again: Option<Duration>,
}

/// Counts of client requests by outcome.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct RequestCounts {
    /// Requests submitted.
    pub asked: u64,
    /// Requests submitted before the faults ended.
    pub asked_under_faults: u64,
    /// Requests that got a reply.
    pub answered: u64,
    /// Requests that were definitely not executed.
    pub rejected: u64,
    /// Requests with an unknown outcome.
    pub unknown: u64,
    /// Requests by the name of their outcome, including zero counts.
    pub endings: BTreeMap<&'static str, u64>,
    /// Host-specific coverage marks that a long run must hit, by name, including zero counts.
    pub met: BTreeMap<&'static str, u64>,
}

/// A factory for a cluster's hosts that also drives their clients.
pub trait Fleet: Debug {
    /// Starts a host. Any previous host with the same id has stopped.
    fn start(&mut self, init: HostInit) -> Box<dyn Host>;

    /// Records that the process of `id` ended.
    fn stopped(&mut self, id: ReplicaId, now: Time);

    /// Returns whether the fleet itself compares the images of each slot (N2), because only it can
    /// tell shallow snapshots from full ones.
    fn compares_images(&self) -> bool {
        false
    }

    /// Returns the number of clients.
    fn clients(&self) -> usize;

    /// Runs one turn of a client.
    fn act(&mut self, client: usize, now: Time, under_faults: bool, rng: &mut Rng) -> ClientAction;

    /// Restricts clients to these hosts. Requests pending at other hosts end with an unknown
    /// outcome.
    fn reach(&mut self, ids: &[ReplicaId]);

    /// Delivers the replies that hosts have produced since the last call.
    fn settle(&mut self, now: Time);

    /// Submits a probe command for [`Fleet::newest_served`] to a host. Returns false if the host is
    /// down.
    fn probe(&mut self, at: ReplicaId, now: Time) -> bool;

    /// Returns the submission time of the newest probe that got a reply.
    fn newest_served(&self) -> Option<Time>;

    /// Returns the number of requests that the busiest client has yet to submit.
    fn left(&self) -> u64;

    /// Returns the number of clients that have unsent or unanswered requests.
    fn open(&self) -> usize;

    /// Returns whether a client submitted exactly this command.
    fn is_submitted(&self, command: &Command) -> bool;

    /// Returns the request counts so far.
    fn tally(&self) -> RequestCounts;

    /// Checks the replies so far and describes any inconsistency. `at_end` is true once no more
    /// requests will follow.
    fn verdict(&mut self, at_end: bool) -> Result<(), String>;
}

/// A running simulated process.
#[derive(Debug)]
pub(crate) enum Process {
    /// A bare replica: only the protocol.
    Replica(Box<Replica>),
    /// A whole node.
    Host(Box<dyn Host>),
}

impl Process {
    pub(crate) fn status(&self) -> Status {
        match self {
            Self::Replica(replica) => replica.status(),
            Self::Host(host) => host.status(),
        }
    }

    #[inline]
    pub(crate) fn glance(&self) -> StatusSummary {
        match self {
            Self::Replica(replica) => replica.summary(),
            Self::Host(host) => host.glance(),
        }
    }

    /// Returns the ballot and expiry time of its lease.
    pub(crate) fn lease(&self) -> Option<(Ballot, Time)> {
        match self {
            Self::Replica(replica) => replica.leader_ballot().zip(replica.lease_until()),
            Self::Host(host) => {
                let status = host.status();
                status.leader.zip(status.lease_until)
            }
        }
    }

    /// Returns the ballot of the current leader, which may be this process.
    pub(crate) fn leader(&self) -> Option<Ballot> {
        match self {
            Self::Replica(replica) => replica.leader(),
            Self::Host(host) => host.glance().leader,
        }
    }

    /// Returns its ballot if it is the leader.
    pub(crate) fn reign(&self) -> Option<Ballot> {
        match self {
            Self::Replica(replica) => replica.leader_ballot(),
            Self::Host(host) => host.glance().leader_ballot(),
        }
    }

    pub(crate) fn connectivity(&self) -> Connectivity {
        match self {
            Self::Replica(replica) => replica.connectivity(),
            Self::Host(host) => host.status().connectivity,
        }
    }

    pub(crate) fn committed(&self) -> Slot {
        match self {
            Self::Replica(replica) => replica.committed(),
            Self::Host(host) => host.glance().committed,
        }
    }

    pub(crate) fn counters(&self) -> Counters {
        match self {
            Self::Replica(replica) => replica.counters(),
            Self::Host(host) => host.counters(),
        }
    }

    /// Returns the bare replica, or `None` for a host.
    pub(crate) fn replica(&mut self) -> Option<&mut Replica> {
        match self {
            Self::Replica(replica) => Some(replica),
            Self::Host(_) => None,
        }
    }
}
