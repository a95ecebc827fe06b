//! Keeps a node's [`Lineage`] in its directory.
//!
//! # Invariants
//!
//! - A change is durable before any peer or decision sees it.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use paxos_core::ids::ClusterId;
use paxos_core::port::Format;
use paxos_env::time;
use tokio::sync::watch;

use crate::operations::backup::recover::kept_clusters;
use crate::service::blocking::blocking;
use crate::service::directory::Directory;
use crate::service::error::ServiceError;
use crate::service::protocol::orders::{Lineage, Order};
use crate::service::protocol::profile::{Origin, Source, wall_millis};
use crate::types::error::StopReason;

/// Clones share the lineage. They do not keep the directory locked.
#[derive(Clone)]
pub(crate) struct LineageStore {
    directory: Arc<Mutex<Weak<Directory>>>,
    current: watch::Sender<Lineage>,
}

impl LineageStore {
    pub(crate) fn new(directory: &Arc<Directory>, lineage: Lineage) -> Self {
        let directory = Arc::new(Mutex::new(Arc::downgrade(directory)));
        Self { directory, current: watch::Sender::new(lineage) }
    }

    /// No change becomes visible while the result is held.
    pub(crate) fn borrow(&self) -> watch::Ref<'_, Lineage> {
        self.current.borrow()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Lineage> {
        self.current.subscribe()
    }

    /// Makes a change, and stores it. If this is cancelled, the change may still be made.
    pub(crate) async fn update(
        &self,
        change: impl FnOnce(&mut Lineage) + Send + 'static,
    ) -> Result<(), ServiceError> {
        let store = self.clone();
        let change: Box<dyn FnOnce(&mut Lineage) + Send> = Box::new(change);
        store.apply(change).await
    }

    async fn apply(self, change: Box<dyn FnOnce(&mut Lineage) + Send>) -> Result<(), ServiceError> {
        blocking(move || {
            let turn = self.directory.lock();
            let mut lineage = self.borrow().clone();
            change(&mut lineage);

            if lineage != *self.borrow() {
                let directory =
                    turn.upgrade().ok_or(ServiceError::Stopped(StopReason::Shutdown))?;
                directory.store_lineage(&lineage)?;
                self.current.send_replace(lineage);
            }
            Ok(())
        })
        .await
    }
}

/// Reads the lineage of a replica, with the orders that a recovery or an earlier release left only as
/// traces. `recorded` is the cluster that `node.json` names. Blocks on the disk.
pub(crate) fn load(
    directory: &Directory,
    format: &Format,
    recorded: Option<ClusterId>,
    origin: Option<Origin>,
) -> Result<Lineage, ServiceError> {
    let stored = directory.lineage()?;
    let is_current = stored.cluster == Some(format.cluster);
    let mut lineage = if is_current { stored.clone() } else { stored.inherited_by(format.cluster) };

    // An operator who puts the old log back has withdrawn the recovery.
    let is_withdrawn = stored.order_for(format.cluster).is_some();
    if !is_current && !is_withdrawn {
        let kept = [kept_clusters(&directory.log()), directory.kept_adapter_clusters()];
        for old in kept.into_iter().flatten().chain(recorded) {
            lineage.add(Order::recovery(old, format.replica));
        }
    }
    if lineage.orders.is_empty()
        && let Some(Origin { source: Source::Backup { cluster, .. }, .. }) = origin
    {
        lineage.add(Order::restore(cluster));
    }
    if directory.conflict()?.is_none() && lineage.superseded_by.take().is_some() {
        // The operator has gone back to this cluster, after the other may have handed out tokens.
        lineage.raise_floor(0, wall_millis(time::system_now()));
    }

    // A full disk must not keep a member from starting. The traces are still there next time.
    if lineage != stored
        && let Err(error) = directory.store_lineage(&lineage)
    {
        tracing::warn!(%error, "cannot record which clusters this one replaces");
    }
    Ok(lineage)
}
