//! This broker's replica of a partition, as the request handlers use it.

use std::time::Duration;

use parking_lot::Mutex;
use paxos::low_level::node::Client;
use paxos::operations::status::Leadership;
use paxos::types::cluster::{GroupId, Slot};
use paxos::types::error::Rejection;
use paxos::{ClientError, Consistency, HostService};
use tokio::sync::watch;

use super::command::{Command, Reply};
use super::log::{Bounds, Log};
use super::machine::{Partition, View};
use super::writer::Queue;
use crate::kafka::ErrorCode;
use crate::timeline::Timeline;

/// A follower that needs longer for a read sends the client to the leader.
const FOLLOWER_READ_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) group: GroupId,
    pub(crate) timeline: Timeline,
    client: Client<Partition>,
    pub(super) view: watch::Receiver<View>,
    pub(super) queue: Mutex<Queue>,
    leadership: watch::Receiver<Leadership>,
    /// The leadership in which the last read barrier began.
    confirmed: Mutex<Option<Leadership>>,
}

impl Replica {
    /// Connects to this host's node of a group, if that runs.
    pub(super) async fn attach(host: &HostService, group: GroupId) -> Option<Self> {
        let node = host.node::<Partition>(group).await.ok()?;
        let client = node.client();
        Some(Self {
            group,
            timeline: Timeline::current(host, group)?,
            view: client.read(Consistency::AtLeast(Slot::ZERO), ()).await.ok()?,
            client,
            queue: Mutex::default(),
            leadership: node.leadership(),
            confirmed: Mutex::default(),
        })
    }

    pub(super) fn is_running(&self) -> bool {
        self.view.has_changed().is_ok()
    }

    pub(super) fn is_leader(&self) -> bool {
        matches!(*self.leadership.borrow(), Leadership::Leads(_)) && self.is_running()
    }

    /// Waits until this replica does not lead. A leader that is cut off steps down by itself.
    pub(crate) async fn deposed(&self) {
        let mut leadership = self.leadership.clone();
        drop(leadership.wait_for(|now| !matches!(now, Leadership::Leads(_))).await);
    }

    pub(crate) fn log(&self) -> Log {
        self.view.borrow().log.clone()
    }

    pub(crate) fn bounds(&self) -> Bounds {
        self.view.borrow().log.bounds
    }

    /// Returns the first offset whose record a consumer cannot have read during `old`.
    pub(crate) fn end_of(&self, old: Timeline) -> i64 {
        let view = self.view.borrow();
        view.timelines.end_of(old, self.timeline, view.log.bounds.end_offset)
    }

    /// Waits until [`Bounds::appended_bytes`] exceeds `bytes`. Returns false if the replica stops
    /// leading first.
    pub(crate) async fn grown_beyond(&self, bytes: u64) -> bool {
        let mut view = self.view.clone();
        tokio::select! {
            () = self.deposed() => false,
            grown = view.wait_for(|view| view.log.bounds.appended_bytes > bytes) => grown.is_ok(),
        }
    }

    /// Waits until this leader has applied all that was acknowledged before the call.
    pub(crate) async fn barrier(&self) -> Result<(), ErrorCode> {
        let leadership = *self.leadership.borrow();
        let has_passed = tokio::select! {
            () = self.deposed() => false,
            answer = self.client.query(()) => answer.is_ok(),
        };
        if !has_passed {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }

        *self.confirmed.lock() = Some(leadership);
        Ok(())
    }

    /// Passes one barrier per leadership, so that a new leader never reports a lower end offset.
    pub(crate) async fn catch_up(&self) -> Result<(), ErrorCode> {
        let leadership = *self.leadership.borrow();
        if *self.confirmed.lock() == Some(leadership) && self.is_leader() {
            return Ok(());
        }
        self.barrier().await
    }

    /// Replicates a command. Any error but `REQUEST_TIMED_OUT` means that it was not applied.
    pub(crate) async fn execute(&self, command: Command) -> Result<Reply, ErrorCode> {
        match self.client.execute(command).await {
            Ok(reply) => Ok(reply),
            Err(ClientError::Rejected(Rejection::TooLarge { .. })) => {
                Err(ErrorCode::MESSAGE_TOO_LARGE)
            }
            Err(ClientError::Rejected(Rejection::StorageFull)) => {
                Err(ErrorCode::KAFKA_STORAGE_ERROR)
            }
            Err(ClientError::Rejected(_)) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Err(_) => Err(ErrorCode::REQUEST_TIMED_OUT),
        }
    }
}

/// Returns the log of this host's replica after a read barrier, whether or not it leads.
pub(crate) async fn follower_log(host: &HostService, group: GroupId) -> Option<Log> {
    let read = async {
        let node = host.node::<Partition>(host.current_id(group)).await.ok()?;
        node.client().query(()).await.ok()
    };

    let view = tokio::time::timeout(FOLLOWER_READ_TIMEOUT, read).await.ok()??;
    Some(view.borrow().log.clone())
}

/// Returns the size of the records in this host's replica, unless that is absent or busy.
pub(crate) async fn local_bytes(host: &HostService, group: GroupId) -> Option<u64> {
    let client = host.running_node::<Partition>(host.current_id(group))?.client();
    let read = client.read(Consistency::AtLeast(Slot::ZERO), ());

    let view = tokio::time::timeout(FOLLOWER_READ_TIMEOUT, read).await.ok()?.ok()?;
    Some(view.borrow().log.bytes())
}
