//! The coordinator of consumer groups, which is the leader of one Paxos group.
//!
//! Every step of a rebalance is a command, so a new coordinator continues where the last one
//! stopped. Only the timers are its own. docs/consumer-groups.md in this package has the rules.

mod active;
mod additions;
pub mod limits;
mod member;
mod membership;
mod state;
mod tasks;
mod timers;

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use paxos::types::cluster::GroupId;
use paxos::{HostService, Kinds};

pub(crate) use self::active::Active;
pub use self::member::{Caller, Profile};
pub use self::membership::{Join, Membership, Phase, Stage};
pub use self::state::{
    Addition, Change, Command, ConsumerGroups, Leadership, Origin, Position, Rewind,
};
pub use self::tasks::run;
pub use self::timers::Timers;
use crate::kafka::ErrorCode;

/// The Paxos group that stores all consumer groups.
pub const GROUP: GroupId = GroupId::new(1);
/// The kind of [`GROUP`].
pub const KIND: &str = "coordinator";
/// How long the offsets of a group without members are kept by default.
pub const OFFSETS_RETENTION: Duration = Duration::from_hours(7 * 24);

/// Registers [`KIND`].
pub fn register(kinds: Kinds) -> Kinds {
    kinds.app(KIND, |_| ConsumerGroups::default()).internal(KIND)
}

/// One broker's part in coordinating consumer groups. [`run`] activates it while the broker leads.
#[derive(Debug)]
pub struct Coordinator {
    host: HostService,
    offsets_retention: Duration,
    active: Mutex<Weak<Active>>,
}

impl Coordinator {
    /// Creates an inactive coordinator.
    pub fn new(host: HostService, offsets_retention: Duration) -> Self {
        Self { host, offsets_retention, active: Mutex::default() }
    }

    /// Returns the latest leadership's coordinator, whose calls fail once that leadership has ended.
    pub(crate) fn active(&self) -> Result<Arc<Active>, ErrorCode> {
        self.active.lock().upgrade().ok_or(ErrorCode::NOT_COORDINATOR)
    }

    /// Returns whether this broker knows that another one is the coordinator.
    pub(crate) fn is_elsewhere(&self) -> bool {
        self.host.leader_of(GROUP).is_some_and(|leader| Some(leader) != self.host.id())
    }
}
