//! The released items of health, status and the admin endpoint.

use std::convert::Infallible;
use std::fmt::{Debug, Display};
use std::hash::Hash;

use paxos::admin::{
    AlarmReport, Answer, DecommissionReport, DecommissionStep, GroupsReport, HealthReport,
    HostReport, MemberReport, ProbeResponse, Probes, Request,
};
use paxos::status::{
    Connectivity, DiskSpace, HistoryConflict, ImageDigest, NodeStatus, Problem, Problems,
    Receiving, Role, Sending, Severity, SnapshotInfo, SnapshotStatus, Status,
};
use paxos::{HostService, Node};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpListener;

use crate::journal::Journal;

shapes! {
    AlarmReport => AlarmReport { replica: _, cleared: _, .. },
    DecommissionReport => DecommissionReport { remaining: _, obstacle: _, .. },
    DecommissionStep => DecommissionStep::Start | DecommissionStep::Wait | DecommissionStep::Cancel
        | _,
    HealthReport => HealthReport { replica: _, ready: _, live: _, problems: _, can_stop: _,
        needed_because: _, .. },
    HostReport => HostReport { replica: _, zone: _, groups: _, dead: _, leaving: _, .. },
    ProbeResponse => ProbeResponse { status: _, content_type: _, body: _, .. },
    Problem => Problem { name: _, severity: _, cause: _, remedy: _, .. },
    Severity => Severity::Unready | Severity::Warning | _,
    GroupsReport => GroupsReport { main: _, hosts: _, .. },
    MemberReport => MemberReport { is_standby: _, .. },
    SnapshotStatus => SnapshotStatus { full_made: _, shallow_made: _, .. },
    Request => Request::Health | Request::ClearAlarm | Request::Backup { url: _ }
        | Request::RecoverGroups(_) | Request::Decommission { hosts: _, step: _ } | _,
    Answer => Answer::Health(_) | Answer::BackedUp(_) | Answer::Progress(_) | _,
}

implements! {
    [Clone + Debug + DeserializeOwned + Eq + Serialize]: AlarmReport, DecommissionReport,
        HealthReport, HostReport, Problem;
    [Copy + Debug + DeserializeOwned + Eq + Serialize]: DecommissionStep;
    [Clone + Debug + Eq]: ProbeResponse;
    [Copy + Debug + DeserializeOwned + Hash + Ord + Serialize]: Severity;
    [Clone + Debug + Send + Sync]: Probes, Problems;
    [Display]: Problem, Severity;
}

functions! {
    Problem::warning => fn(&'static str, String, String) -> Problem;
    Problem::is_unready => fn(&Problem) -> bool;
    Problems::default => fn() -> Problems;
    Problems::list => fn(&Problems) -> Vec<Problem>;
    Node::probes => fn(&Node<Journal>) -> Probes;
    Node::problems => fn(&Node<Journal>) -> &Problems;
    Node::is_disk_low => fn(&Node<Journal>) -> bool;
    HostService::probes => fn(&HostService) -> Probes;
    HostService::problems => fn(&HostService) -> &Problems;
    HostService::is_disk_low => fn(&HostService) -> bool;
}

async_functions! {
    Probes::serve => fn(Probes, TcpListener) -> Infallible;
}

const _: [&str; 3] = Probes::PATHS;
