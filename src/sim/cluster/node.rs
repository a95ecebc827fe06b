//! One machine of the operator, with its settings, its directory and its process.

use core::cell::{Cell, RefCell};
use core::fmt;
use core::time::Duration;
use std::sync::{Arc, OnceLock, Weak};

use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::membership::Membership;
use paxos_storage::sim::SimFs;

use super::app::{Build, Release};
use super::checks::lineage::Attempt;
use super::world::{Machine, Process, Task};
use crate::operations::admin::HealthReport;
use crate::service::{HostService, ServiceError};

pub(crate) const DIR: &str = "/srv/node";
pub(crate) const LOG: &str = "/srv/node/replica/data";

/// Small, so that a restore makes small segments.
pub(crate) const DISK_BYTES: u64 = 32 << 20;

/// A part of the error with which a removed node exits.
pub(crate) const REMOVED: &str = "was removed from the cluster";

/// What the operator wants a machine to be.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Role {
    Unused,
    /// A member that is among the peers.
    Listed,
    Unlisted,
    /// Not meant to be a member. The step that starts it also stops it, or keeps it as a member.
    Stray,
    Retired,
}

/// The settings in which nodes may differ.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Config {
    pub(crate) peers: Vec<String>,
    pub(crate) has_new_secret: bool,
    pub(crate) release: Release,
    pub(crate) build: Build,
    pub(crate) is_observer: bool,
    pub(crate) accepts_changed_replay: bool,
}

/// What the checks know of the directory.
#[derive(Default)]
pub(crate) struct Data {
    /// When it was put in place.
    pub(crate) since: Duration,
    /// How many directories the machine has had before. Two may be put in place at the same time.
    pub(crate) generation: u64,
    /// The started cluster that it belongs to, and since when.
    pub(crate) member_since: Option<(ClusterId, Duration)>,
    pub(crate) empty_starts: Vec<Attempt>,
    pub(crate) has_unfinished_restore: bool,
}

/// What the checks last saw of a running member.
#[derive(Clone)]
pub(crate) struct Seen {
    pub(crate) cluster: ClusterId,
    pub(crate) replica: ReplicaId,
    pub(crate) membership: Membership,
    /// Since when this process has run the replica.
    pub(crate) since: Duration,
    /// The same if this process has created the replica, and otherwise zero.
    pub(crate) joined_at: Duration,
    /// Since when it has led with this membership.
    pub(crate) leads_since: Option<Duration>,
}

/// One start of the node.
pub(crate) struct Run {
    pub(crate) task: Task<ServiceError>,
    /// Set once `open` has returned. The process owns the handle.
    pub(crate) host: Arc<OnceLock<Weak<HostService>>>,
    /// Set by the process when its replica starts, because it may end before the checks look.
    pub(crate) started: Arc<OnceLock<(ClusterId, Membership)>>,
    /// The cluster that the directory had at the start.
    pub(crate) stored: Option<ClusterId>,
    pub(crate) seen: Option<Seen>,
}

pub(crate) struct Node {
    pub(crate) index: usize,
    pub(crate) machine: Machine,
    pub(crate) role: Cell<Role>,
    /// Whether it is kept down, so that no step picks or starts it.
    pub(crate) is_absent: Cell<bool>,
    /// Whether the operator has ordered its removal. That may take effect after the step has ended.
    pub(crate) may_leave: Cell<bool>,
    /// Whether the machine was provided for a drill.
    pub(crate) is_drill: Cell<bool>,
    pub(crate) address: RefCell<String>,
    /// The settings and the time of the last start.
    pub(crate) config: RefCell<Config>,
    pub(crate) started_at: Cell<Duration>,
    pub(crate) run: RefCell<Option<Run>>,
    /// The error with which the last run ended.
    pub(crate) exit: RefCell<Option<String>>,
    /// A command that is working on the directory.
    pub(crate) tool: RefCell<Option<Process>>,
    pub(crate) data: RefCell<Data>,
    /// A disk with the last replica that was moved away.
    pub(crate) moved_away: RefCell<Option<SimFs>>,
    pub(crate) clock_error: Cell<i64>,
}

impl Node {
    pub(crate) fn new(index: usize, machine: Machine) -> Self {
        Self {
            index,
            machine,
            role: Cell::new(Role::Unused),
            is_absent: Cell::default(),
            may_leave: Cell::default(),
            is_drill: Cell::default(),
            address: RefCell::default(),
            config: RefCell::default(),
            started_at: Cell::default(),
            run: RefCell::default(),
            exit: RefCell::default(),
            tool: RefCell::default(),
            data: RefCell::default(),
            moved_away: RefCell::default(),
            clock_error: Cell::default(),
        }
    }

    pub(crate) fn address(&self) -> String {
        self.address.borrow().clone()
    }

    pub(crate) fn is_wanted(&self) -> bool {
        matches!(self.role.get(), Role::Listed | Role::Unlisted)
    }

    /// Returns whether it has exited because a removal that the operator ordered took effect.
    pub(crate) fn has_left(&self) -> bool {
        let exit = self.exit.borrow();
        self.may_leave.get() && exit.as_ref().is_some_and(|text| text.contains(REMOVED))
    }

    /// Returns the build of its last start.
    pub(crate) fn build(&self) -> Build {
        self.config.borrow().build
    }

    pub(crate) fn release(&self) -> Release {
        self.config.borrow().release
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.process().is_some() || self.tool.borrow().as_ref().is_some_and(Process::is_running)
    }

    pub(crate) fn process(&self) -> Option<Process> {
        Some(self.run.borrow().as_ref()?.task.process()).filter(Process::is_running)
    }

    /// Calls `read` in the node's process, if that has opened its directory.
    pub(crate) fn with_host<T>(&self, read: impl FnOnce(&Arc<HostService>) -> T) -> Option<T> {
        let host = self.run.borrow().as_ref()?.host.get()?.clone();
        self.process()?.enter(|| host.upgrade().as_ref().map(read))
    }

    /// Runs a future in the node's process. Returns `None` if that is down, or ends first.
    pub(crate) async fn call<F>(
        &self,
        call: impl FnOnce(Arc<HostService>) -> F,
    ) -> Option<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let process = self.process()?;
        self.with_host(|host| process.spawn(call(Arc::clone(host))))?.await
    }

    pub(crate) fn health(&self) -> Option<HealthReport> {
        self.process().filter(|process| !process.is_frozen())?;
        self.with_host(|host| host.probes().0.health_report())
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.health().is_some_and(|health| health.ready)
    }

    pub(crate) fn seen(&self) -> Option<Seen> {
        self.process()?;
        self.run.borrow().as_ref()?.seen.clone()
    }

    /// Returns the running node's cluster, as its status or the command that restored it shows.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.process()?;
        let run = self.run.borrow();
        let run = run.as_ref()?;
        run.seen.as_ref().map(|seen| seen.cluster).or(run.stored)
    }

    pub(crate) fn id(&self) -> Option<ReplicaId> {
        self.with_host(|host| host.id())?
    }

    /// Describes its replica and membership, for a failure.
    pub(crate) fn summary(&self) -> String {
        let address = self.address();
        let Some(Seen { cluster, replica, membership, .. }) = self.seen() else {
            return format!("\n  {self} at {address}: no replica runs");
        };

        let members: Vec<_> = membership
            .members()
            .map(|member| format!("{}={}", member.id.number(), member.addresses[0]))
            .collect();
        format!(
            "\n  {self} at {address}: {replica} of {cluster}, {} with {} voters: {}",
            membership.epoch(),
            membership.voters().len(),
            members.join(" ")
        )
    }

    /// Returns whether this node lists `other` as a peer, and has its secret.
    pub(crate) fn reaches(&self, other: &Self) -> bool {
        let config = self.config.borrow();
        config.peers.contains(&other.address())
            && other.role.get() == Role::Listed
            && config.has_new_secret == other.config.borrow().has_new_secret
    }
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        self.index == other.index
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.machine.fmt(f)
    }
}
