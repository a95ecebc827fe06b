//! Tells what each link to another member runs on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::ReplicaId;
use paxos_transport_quic::QuicHandle;

/// The peers whose frames the program's adapter carries.
#[derive(Clone, Default)]
pub(crate) struct AdapterPeers(Arc<Mutex<BTreeSet<ReplicaId>>>);

impl AdapterPeers {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeSet<ReplicaId>> {
        self.0.lock()
    }
}

pub(crate) struct PeerLinks {
    /// The links on the node's port.
    pub(crate) port: QuicHandle,
    pub(crate) on_adapter: AdapterPeers,
}

impl PeerLinks {
    /// Returns `quic`, `tcp`, `carrier` or `adapter` for each peer that has a link.
    pub(crate) fn transports(&self) -> BTreeMap<ReplicaId, String> {
        let on_port = self.port.links().into_iter().map(|link| (link.peer, link.path.to_string()));
        let mut transports: BTreeMap<_, _> = on_port.collect();
        transports.extend(self.on_adapter.lock().iter().map(|peer| (*peer, "adapter".to_owned())));
        transports
    }
}
