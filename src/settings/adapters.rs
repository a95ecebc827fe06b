//! The choice of transport, and the parts of a node that a program supplies itself.

use core::any::{type_name, type_name_of_val};
use core::fmt;
use core::panic::AssertUnwindSafe;
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use paxos_core::port::{Format, Storage, StorageError, Transport};
use paxos_transport_quic::{Carrier, CustomCarrier, Identity, MessageCarrier, StreamCarrier};

use super::Settings;

type OpenStorage = dyn Fn(&Path, &Format) -> Result<Box<dyn Storage>, StorageError> + Send + Sync;
type OpenTransport =
    dyn Fn(Format, Identity) -> BoxFuture<'static, io::Result<Box<dyn Transport>>> + Send + Sync;

/// A shared function that leaves `Settings` unwind safe.
type Factory<F> = Arc<AssertUnwindSafe<Box<F>>>;

#[derive(Clone, Default)]
pub(crate) struct Adapters {
    pub(crate) carrier: Option<CustomCarrier>,
    pub(crate) transport: Option<Factory<OpenTransport>>,
    pub(crate) storage: Option<Factory<OpenStorage>>,
    pub(crate) carrier_type: Option<&'static str>,
    pub(crate) transport_type: Option<&'static str>,
}

impl fmt::Debug for Adapters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Adapters")
            .field("carrier", &self.carrier.is_some())
            .field("transport", &self.transport.is_some())
            .field("storage", &self.storage.is_some())
            .finish_non_exhaustive()
    }
}

impl Settings {
    /// Sets the protocols to listen on and to dial, the preferred one first.
    ///
    /// ```
    /// let settings = paxos::Settings::default().transport([paxos::quic::Carrier::Tcp]);
    /// ```
    #[must_use]
    pub fn transport(mut self, carriers: impl IntoIterator<Item = Carrier>) -> Self {
        self.transport = carriers.into_iter().collect();
        self
    }

    /// Carries all traffic over byte streams of your own, with the library's TLS, founding, joining
    /// and remote clients. See `examples/unix_sockets.rs`.
    ///
    /// The carrier takes the place of TCP, and `transport` defaults to it. A new node needs `listen`.
    #[must_use]
    pub fn carrier(mut self, carrier: impl StreamCarrier) -> Self {
        self.adapters.carrier_type = Some(type_name_of_val(&carrier));
        self.adapters.carrier = Some(CustomCarrier::new(carrier));
        self
    }

    /// Carries all traffic in messages of your own, such as unary calls, with the library's TLS,
    /// founding, joining and remote clients.
    ///
    /// It works as [`Settings::carrier`] does, and the later of the two calls wins.
    ///
    /// ```
    /// let channel = paxos::quic::ChannelCarrier::default();
    /// let settings = paxos::Settings::default().listen("node:1").message_carrier(channel.clone());
    /// ```
    #[must_use]
    pub fn message_carrier(mut self, carrier: impl MessageCarrier) -> Self {
        self.adapters.carrier_type = Some(type_name_of_val(&carrier));
        self.adapters.carrier = Some(CustomCarrier::of_messages(carrier));
        self
    }

    /// Carries the frames between replicas over a [`Transport`] of your own.
    ///
    /// `open` is called once per start, when the node has its replica id. It also gets the key that
    /// the membership pins for this node. An adapter that was written for fixed members must add
    /// [`Transport::set_members`], because ids are assigned at run time: a node that replaces
    /// another has a new id at the old address. It authenticates its peers itself.
    ///
    /// Founding, joining and remote clients still use `transport` or [`Settings::carrier`] at the
    /// `listen` address, so the adapter needs another port or protocol. Members without this
    /// adapter are linked at that address too, which lets a cluster switch one node at a time.
    #[must_use]
    pub fn transport_adapter<T, F>(
        mut self,
        open: impl Fn(Format, Identity) -> F + Send + Sync + 'static,
    ) -> Self
    where
        T: Transport + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        let open: Box<OpenTransport> = Box::new(move |format, key| {
            let opening = open(format, key);
            Box::pin(async { Ok(Box::new(opening.await?) as Box<dyn Transport>) })
        });
        self.adapters.transport_type = Some(type_name::<T>());
        self.adapters.transport = Some(Arc::new(AssertUnwindSafe(open)));
        self
    }

    /// Keeps the log in a [`Storage`] of your own, in place of the write-ahead log.
    ///
    /// `open` opens the storage of the replica that the [`Format`] names, and creates it if it does
    /// not exist. It gets a directory for its files, is called once per start, and may block.
    /// [`crate::storage::ordered`] makes a complete storage of any ordered key-value store.
    ///
    /// | To | The adapter must add |
    /// |---|---|
    /// | run one group | nothing |
    /// | trim its log, or join nodes that have trimmed theirs | [`Storage::snapshots`] |
    /// | start with kinds of groups | [`Storage::create_groups`], [`Storage::retire_groups`], [`Storage::is_retired`] |
    /// | keep to `host.log_bytes` | [`Storage::groups_to_trim`] |
    /// | trim before the disk is full | that and [`Storage::headroom`] |
    ///
    /// The node refuses a storage that is another replica's, was emptied, or is an earlier copy of
    /// its own. A directory keeps the kind of storage that it was created with, but the nodes
    /// of a cluster may differ. To restore or recover it, pass the adapter to `paxosctl::run`, or
    /// call [`crate::service::RestoreOrder::record_with`] or
    /// [`crate::service::Survivors::inspect_with`].
    #[must_use]
    pub fn storage_adapter<S: Storage + 'static>(
        mut self,
        open: impl Fn(&Path, &Format) -> Result<S, StorageError> + Send + Sync + 'static,
    ) -> Self {
        let open: Box<OpenStorage> = Box::new(move |dir, format| {
            let storage = open(dir, format)?;
            // The names of the files that `open` has created must survive a power loss.
            paxos_env::fs::sync_dir(dir).map_err(|source| StorageError::Io {
                what: format!("cannot sync {}", dir.display()),
                source,
            })?;
            Ok(Box::new(storage))
        });
        self.adapters.storage = Some(Arc::new(AssertUnwindSafe(open)));
        self
    }
}
