//! What a node's driver, apply task and handles share. It holds no protocol state.
//!
//! The mutable state is divided by who writes it. Each part has a file, and only that file sees its fields.
//!
//! | Part | Who writes it | When |
//! |---|---|---|
//! | [`setup`] | the builder, and the tasks as they are built | once, before the first request |
//! | [`requests`] | the handles, the driver and the apply task | for each request, from its admission to its reply |
//! | [`progress`] | the apply task | after each slot, before any reply from it |
//! | [`status`] | the driver, and its supervisor at the end | when the replica's status changes |
//! | [`orders`] | the handles and the service | at any time; the driver acts on them in its next turn |
//! | [`Visibility`] | one writer for each fact | when a reason to doubt the state begins or ends |
//!
//! The other fields are constant, or have their own rules for writing.

mod orders;
mod progress;
mod requests;
mod setup;
mod status;

use std::sync::Arc;

use futures::task::AtomicWaker;
use paxos_core::codec::BATCH_HEADER_LEN;
use paxos_core::config::Config;
use paxos_core::ids::Slot;
use paxos_core::value::Level;

pub(crate) use self::orders::Closing;
#[cfg(feature = "service")]
pub(crate) use self::orders::Transition;
pub(crate) use self::requests::CHECK_INTERVAL_MAX;
pub(crate) use self::status::EndGuard;
#[cfg(feature = "service")]
pub(crate) use self::status::LINKS_KEPT;
use crate::base::clock::Clock;
use crate::base::home::HomeRuntime;
use crate::base::problem::Problems;
use crate::equal_states::visibility::Visibility;
use crate::runtime::mailbox::Source;
use crate::runtime::pipeline::admission::Admission;
use crate::runtime::pipeline::hold::Hold;
use crate::runtime::pipeline::read_pass::ReadPass;
use crate::runtime::pipeline::session::Numbering;
use crate::runtime::pipeline::unapplied::Unapplied;
use crate::runtime::pipeline::wait_list::WaitList;
use crate::runtime::snapshot::shrinking::StateSize;
use crate::runtime::status::Published;
use crate::types::metrics::Meters;
#[cfg(feature = "ctl")]
use crate::types::metrics::sources::Sources;
use crate::types::options::NodeOptions;

/// The problem of a replica whose peer may not discard its state for a copy. Rule N15.
pub(crate) const COPY_NEEDS_QUORUM: &str = "copy_needs_quorum";

#[derive(Debug)]
pub(crate) struct Shared {
    setup: setup::Setup,
    requests: requests::Requests,
    progress: progress::Progress,
    status: status::Status,
    orders: orders::Orders,
    pub(crate) visibility: Arc<Visibility>,

    /// The largest command, including its header.
    pub(crate) command_bytes_max: usize,
    /// The slots up to this one are a replay.
    pub(crate) committed_at_start: Slot,
    /// The highest level that this release supports.
    pub(crate) known: Level,
    /// The interval between state digests, in slots.
    pub(in crate::runtime) digest_slots: u64,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) home: HomeRuntime,

    /// Counts every request from its acceptance to its reply, so one limit bounds the waiting list
    /// and all queues before it.
    pub(crate) admission: Arc<Admission>,
    /// The acknowledged request numbers of this incarnation's session.
    pub(in crate::runtime) numbering: Arc<Numbering>,
    pub(in crate::runtime) read_pass: ReadPass,
    pub(in crate::runtime) state_size: StateSize,
    /// The commands in the log that the state machine did not get.
    pub(crate) unapplied: Unapplied,
    /// Holds the commands of a new cluster until it has its first level.
    pub(crate) level_hold: Hold,
    /// The driver's waker, which all of its sources share.
    pub(in crate::runtime) driver: Arc<AtomicWaker>,
    /// Due when a handle or the apply task has changed something here that the driver must see.
    pub(in crate::runtime) changed: Source,
    pub(crate) meters: Arc<Meters>,
    pub(crate) problems: Problems,
    #[cfg(feature = "ctl")]
    pub(crate) metric_sources: Sources,
}

impl Shared {
    pub(crate) fn new(
        options: &NodeOptions,
        config: &Config,
        clock: Arc<dyn Clock>,
        meters: Arc<Meters>,
        published: Published,
        known: Level,
    ) -> Arc<Self> {
        let applied = published.status.applied;
        let driver = Arc::default();
        let admission = Arc::new(Admission::new(options.requests_max));
        let numbering = Numbering::new();
        let wait_list = WaitList::new(applied, Arc::clone(&numbering), Arc::clone(&admission));
        Arc::new(Self {
            committed_at_start: published.status.committed,
            setup: setup::Setup::default(),
            requests: requests::Requests::new(wait_list, options.request_timeout),
            progress: progress::Progress::new(applied),
            status: status::Status::new(published),
            orders: orders::Orders::default(),
            visibility: Arc::default(),
            command_bytes_max: config.batch_bytes_max.saturating_sub(BATCH_HEADER_LEN),
            known,
            digest_slots: options.digest_slots,
            clock,
            home: HomeRuntime::current(),
            admission,
            numbering,
            read_pass: ReadPass::default(),
            state_size: StateSize::default(),
            unapplied: Unapplied::new(applied),
            level_hold: Hold::default(),
            changed: Source::new(&driver),
            driver,
            meters,
            problems: Problems::default(),
            #[cfg(feature = "ctl")]
            metric_sources: Sources::default(),
        })
    }

    /// Wakes the driver.
    pub(crate) fn wake(&self) {
        self.changed.wake();
    }
}
