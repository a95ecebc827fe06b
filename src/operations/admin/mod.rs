//! The admin endpoint: a Unix socket for inspecting and controlling a running node.
//!
//! Open it with [`crate::Node::serve_admin`]. It speaks line-delimited JSON, and `paxosctl` is its
//! client. docs/formats/admin.md describes the protocol and its compatibility rules.
//!
//! The endpoint never touches the replica, the log or the state machine. It reads the status that
//! the driver task publishes, and performs only operations that [`crate::Node`] offers.
//!
//! # Invariants
//!
//! - Only the socket file's owner and root can connect.
//! - Connection count, line length and waiting times are limited.
//! - No request can stop the node or stall its driver task.
//! - A request with any unknown part is refused.

mod alarm;
mod backups;
pub(crate) mod bottlenecks;
mod change;
mod cluster;
mod connection;
mod console;
mod copies;
mod diagnosis;
mod directory;
mod dispute;
mod export;
mod groups;
mod handler;
mod health;
mod need;
#[cfg(feature = "wal")]
mod offline;
mod opening;
mod options;
mod plain;
mod probes;
mod prometheus;
mod report;
mod rule;
mod serve;
mod socket;
mod trial;
mod wire;

pub use alarm::AlarmReport;
pub use backups::{BackupReport, LostGroupReport, RecoveryRequest, SupersedeReport};
pub use change::ChangeRequest;
pub use cluster::{
    Absence, Activity, BackupAge, ClusterEvent, ClusterReport, ClusterState, LinkReport,
    NodeReport, SurveyedMember, TroubledGroup,
};
pub use connection::LINE_BYTES_MAX;
pub use copies::AllowedCopiesReport;
#[cfg(feature = "service")]
pub(crate) use diagnosis::{Diagnosis, LeaderContact, has_quorum};
pub use directory::{has_several_groups, node_record};
pub use dispute::KeptStateReport;
pub use groups::{
    DecommissionReport, DecommissionStep, DrainReport, GroupReport, GroupsReport, HostReport,
    MoveReport, RetireReport,
};
#[cfg(feature = "service")]
pub(crate) use handler::{Forward, GroupAdmin, Handler, Target};
pub use health::HealthReport;
#[cfg(feature = "service")]
pub(crate) use need::{Mesh, Need, Network};
#[cfg(feature = "wal")]
pub use offline::{OfflineExport, RecoveryMethod};
pub use options::{AdminError, AdminOptions};
pub use probes::{ProbeResponse, Probes};
pub use report::{
    ChangeReport, ClockReport, ConflictReport, DisagreementReport, ExportReport, FlowReport,
    GovernsReport, JoiningReport, LeadershipReport, LevelReport, MemberReport, MembersReport,
    QuorumReport, RaiseReport, RepairReport, SnapshotReport, StatusReport, TransferReport,
    TransportReport, TrimReport,
};
pub use rule::{RuleRequest, RuleTextError, WeightRequest};
pub use serve::AdminServing;
#[cfg(all(feature = "service", feature = "sim"))]
pub(crate) use serve::serve_connection;
#[cfg(feature = "service")]
pub(crate) use serve::serve_request;
pub use wire::{Answer, AnswerError, Fault, FaultCode, Request, VERSION};

pub use crate::types::machine::migrations::TrialReport;
