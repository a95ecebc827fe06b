//! Multi-Paxos consensus as a library: replicate a state machine across machines.
//!
//! Commands sent to any node are applied in the same order on all replicas, as long as a majority is
//! up and connected. An acknowledged command survives the loss of any minority of replicas, disks
//! included.
//!
#![cfg_attr(feature = "service", doc = include_str!("service/overview.md"))]
//!
//! # Which handle to use
//!
//! | To | Call | And use |
//! |---|---|---|
//! | Replicate a struct in memory | [`open`] | [`AppNode`] |
//! | Replicate tables on disk | [`open_tables`] | [`AppNode`] |
//! | Use either from another program | [`connect`] | [`AppClient`] |
//! | Replicate any [`StateMachine`] | [`Opener`] | [`Service`] |
//! | Run many groups in each process | [`Opener::kinds`] | [`HostService`], and a [`Group`] for each |
//! | Use those groups from another program | [`connect_host`] | [`service::HostClient`], and a [`Group`] for each |
//! | Choose the ids, storage and transport by hand | [`Node::builder`] | [`Node`], and its [`Client`] |
//!
//! # Modules
//!
//! | To | See |
//! |---|---|
//! | Write a service | [`app`], [`tables`], [`service`], [`settings`] |
//! | Run it | [`process`], [`operations`] |
//! | Carry its traffic your own way | [`transport`] |
//! | Test and measure it | [`sim`], [`bench`](mod@bench) |
//! | Spread its keys over groups | [`sharding`] |
//! | Assemble nodes yourself | [`low_level`] |
//! | Look up an id, an error or a codec | [`types`] |
//!
//! # Features
//!
//! [`tables`], [`process`] and [`sim`] need the features of those names. [`open`] and the other
//! high-level items need `service`, which is on by default.
//!
// A name whose feature is off links to the section above.
#![cfg_attr(not(feature = "process"), doc = "[`process`]: #features")]
#![cfg_attr(not(feature = "sim"), doc = "[`sim`]: #features")]
#![cfg_attr(not(feature = "tables"), doc = "[`tables`]: #features\n[`open_tables`]: #features")]
#![cfg_attr(
    not(feature = "service"),
    allow(rustdoc::broken_intra_doc_links, reason = "most names on this page need the feature")
)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files and clocks"))]

#[cfg(feature = "service")]
pub mod app;
#[cfg(feature = "service")]
pub mod bench;
#[cfg(feature = "service")]
pub mod dump;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod low_level;
pub mod operations;
#[cfg(feature = "process")]
pub mod process;
#[cfg(feature = "service")]
pub mod service;
#[cfg(feature = "service")]
pub mod settings;
pub mod sharding;
#[cfg(feature = "sim")]
pub mod sim;
#[cfg(feature = "tables")]
pub mod tables;
pub mod transport;
pub mod types;

mod base;
mod equal_states;
mod runtime;

#[cfg(all(doctest, feature = "service"))]
mod manual;

pub use async_trait::async_trait;
pub use paxos_core as core;
#[cfg(feature = "wal")]
pub use paxos_storage as storage;
#[cfg(feature = "quic")]
pub use paxos_transport_quic as quic;

#[doc(no_inline)]
pub use bytes::Bytes;

#[cfg(feature = "service")]
#[doc(inline)]
pub use crate::app::{App, Context};
#[doc(inline)]
pub use crate::low_level::node::FeedPosition;
#[cfg(feature = "service")]
#[doc(inline)]
pub use crate::service::TestCluster;
#[cfg(feature = "service")]
#[doc(inline)]
pub use crate::service::{
    AppClient, AppNode, Group, HostService, Kinds, Opener, Service, ServiceError, SessionToken,
    StateDir, connect, connect_host, open,
};
#[cfg(feature = "service")]
#[doc(inline)]
pub use crate::settings::{Secret, Settings};
#[cfg(feature = "tables")]
#[doc(inline)]
pub use crate::tables::{TableApp, open_tables};
#[doc(inline)]
pub use crate::types::cluster::{GroupId, ReplicaId, Slot};
#[doc(inline)]
pub use crate::types::error::{ClientError, Rejection};
#[doc(inline)]
pub use crate::types::machine::StateMachine;
#[doc(inline)]
pub use crate::types::request::Consistency;

// These paths are part of the API too. Rustdoc shows the items in their modules instead.
#[doc(hidden)]
pub use crate::{
    low_level::memory_transport::{MemoryFaults, MemoryNetwork, MemoryTransport},
    low_level::node::{
        AppliedCommand, AppliedSlot, AppliedStream, Builder, Client, CommandStream, Config, Format,
        Node, NodeOptions, TraceFile, TraceSink,
    },
    low_level::remote::{
        ConnectError, RemoteClient, RemoteOptions, ServeOptions, Serving, ServingStatus,
    },
    runtime::status::{
        Changed, ClockStatus, ComparisonStatus, Connectivity, Difference, DiskSpace,
        HistoryConflict, ImageDigest, Leadership, Mismatch, NodeEventState, NodeStatus, Problem,
        Problems, Receiving, Role, Sending, Severity, SnapshotInfo, SnapshotStatus, Status,
    },
    types::cluster::{
        Ballot, Change, ClusterId, Epoch, Incarnation, KeyPin, Level, LogClock, Member, Membership,
        ParseError, Priority, QuorumRule, format_pin, parse_pin,
    },
    types::codec::{CodecError, CommandCodec, Encoded, LimitedPostcard, Postcard},
    types::error::{
        Halt, MakeSnapshotError, RaiseError, ReconfigureError, RecoverError, StartError,
        StopReason, StorageError, StreamEnd, TokenError, TransferError, TrimLogError, Uncertainty,
    },
    types::machine::{
        Batch, DamagedPart, RepairStep, Scrubbed, SnapshotError, SnapshotStream, StateDigest,
        StateFiles,
    },
    types::metrics::{Distribution, Metrics},
    types::request::{Applied, Delivery, RequestNumber, SessionId, SessionRequest},
};
#[cfg(feature = "service")]
#[doc(hidden)]
pub use crate::{
    service::{
        CALL_BYTES_MAX, CallError, Changes, GroupError, Health, HostClient, HostInfo,
        LOAD_BYTES_MAX, Placement,
    },
    settings::{Credentials, SettingsError},
    types::codec::Cbor,
};
