//! The released items of hosts.

use std::error::Error;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use paxos::admin::{DrainReport, GroupReport, GroupsReport, MoveReport, RetireReport};
use paxos::app::Replicated;
use paxos::core::port::TransportCounters;
use paxos::host::{GroupBuilder, GroupStatus, Host, HostBuilder, HostError, HostOptions};
use paxos::service::OperationError;
use paxos::{
    AppGroup, Bytes, CALL_BYTES_MAX, CallError, ClientError, ClusterId, Config, GroupError,
    GroupId, Health, HostInfo, HostService, Kinds, LOAD_BYTES_MAX, Member, Membership, Node,
    NodeOptions, Placement, Priority, ReplicaId, ServiceError, Settings, StopReason, open_host,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Machine, Minimal};

shapes! {
    GroupsReport => GroupsReport { replica: _, draining: _, unreachable: _, total: _, groups: _, ..
        },
    GroupReport => GroupReport { group: _, kind: _, voters: _, replicas: _, moving_to: _, ballot: _,
        applied: _, quiescent: _, stopped: _, .. },
    DrainReport => DrainReport { replica: _, draining: _, still_leads: _, took: _, .. },
    MoveReport => MoveReport { group: _, target: _, .. },
    RetireReport => RetireReport { group: _, .. },
    HostError => HostError::Start(_) | HostError::Storage(_) | HostError::UnknownGroup(_)
        | HostError::Retired(_) | HostError::AlreadyStarted(_) | HostError::OtherMembers(_)
        | HostError::NotAMember(_) | HostError::Stopped | _,
    GroupStatus => GroupStatus { group: _, is_quiescent: _, node: _, .. },
    HostOptions => HostOptions { memory_bytes: _, log_bytes: _, waking_max: _, balance_leaders: _,
        .. },
    HostInfo => HostInfo { id: _, address: _, load: _, is_reachable: _, .. },
    Placement => Placement { group: _, kind: _, voters: _, target: _, is_moving: _, replicas: _, ..
        },
    GroupError => GroupError::Unknown(_) | GroupError::Retired(_)
        | GroupError::NotHere { group: _, hosts: _ } | GroupError::Failed { group: _, reason: _ }
        | GroupError::Refused(_) | GroupError::Unavailable(_) | _,
    CallError => CallError::Unreachable(_) | CallError::TooLarge(_) | CallError::Overloaded(_)
        | CallError::NotServed(_) | CallError::Disconnected(_) | CallError::TimedOut(_, _)
        | CallError::Failed(_) | _,
}

implements! {
    [Clone + Debug + DeserializeOwned + Eq + Serialize]: GroupsReport, GroupReport, DrainReport,
        MoveReport, RetireReport;
    [Debug + Default]: HostBuilder;
    [Debug + Error + Send + Sync]: HostError;
    [Debug]: GroupBuilder<Machine>;
    [Clone + Debug + Send + Sync]: Host, AppGroup<Minimal>, HostService;
    [Clone + Debug]: GroupStatus;
    [Clone + Debug + Default + Eq]: HostOptions;
    [Clone + Debug + Eq]: HostInfo, Placement;
    [Clone + Debug + DeserializeOwned + Eq + Error + Serialize + Send + Sync]: GroupError;
    [Debug + Default + Send + Sync]: Kinds;
    [Clone + Debug + Eq + Error]: CallError;
}

functions! {
    HostBuilder::config => fn(HostBuilder, Config) -> HostBuilder;
    HostBuilder::node_options => fn(HostBuilder, NodeOptions) -> HostBuilder;
    HostBuilder::options => fn(HostBuilder, HostOptions) -> HostBuilder;
    GroupBuilder::<Machine>::options => fn(GroupBuilder<Machine>, NodeOptions)
        -> GroupBuilder<Machine>;
    GroupBuilder::<Machine>::priority => fn(GroupBuilder<Machine>, Priority)
        -> GroupBuilder<Machine>;
    GroupBuilder::<Machine>::commit_delay => fn(GroupBuilder<Machine>, Duration)
        -> GroupBuilder<Machine>;
    Host::builder => fn() -> HostBuilder;
    Host::id => fn(&Host) -> ReplicaId;
    Host::cluster => fn(&Host) -> ClusterId;
    Host::groups => fn(&Host) -> Vec<GroupId>;
    Host::group => fn(&Host, GroupId) -> GroupBuilder<Machine>;
    Host::set_hosts => fn(&Host, &[Member]);
    Host::status => fn(&Host) -> Vec<GroupStatus>;
    Host::transport_counters => fn(&Host) -> TransportCounters;
    Host::undrain => fn(&Host);
    Host::is_draining => fn(&Host) -> bool;
    AppGroup::<Minimal>::node => fn(&AppGroup<Minimal>) -> &Node<Replicated<Minimal>>;
    GroupError::is_retryable => fn(&GroupError) -> bool;
    Kinds::new => fn() -> Kinds;
    HostService::health => fn(&HostService) -> Health;
    HostService::publish_load => fn(&HostService, Bytes);
    HostService::gossip => fn(&HostService) -> Vec<HostInfo>;
    HostService::placement => fn(&HostService, GroupId) -> Option<Placement>;
    HostService::placements => fn(&HostService) -> Vec<Placement>;
    HostService::id => fn(&HostService) -> Option<ReplicaId>;
    HostService::hosts => fn(&HostService) -> Option<Membership>;
    HostService::host => fn(&HostService) -> Option<&Host>;
    HostService::prometheus => fn(&HostService) -> String;
    CallError::is_unknown => fn(&CallError) -> bool;
}

async_functions! {
    HostBuilder::open => fn(HostBuilder) -> Result<Host, HostError>;
    GroupBuilder::<Machine>::start => fn(GroupBuilder<Machine>, Machine)
        -> Result<Node<Machine>, HostError>;
    Host::create => fn(&Host, GroupId, Membership) -> Result<(), HostError>;
    Host::retire => fn(&Host, GroupId) -> Result<(), HostError>;
    Host::drain => fn(&Host) -> Vec<GroupId>;
    Host::shutdown => fn(&Host) -> StopReason;
    Host::stopped => fn(&Host) -> StopReason;
    AppGroup::<Minimal>::execute => fn(&AppGroup<Minimal>, Minimal) -> Result<Minimal, ClientError>;
    AppGroup::<Minimal>::execute_all => fn(&AppGroup<Minimal>, Vec<Minimal>)
        -> Result<Vec<Minimal>, ClientError>;
    open_host => fn(Settings, Kinds) -> Result<HostService, ServiceError>;
    HostService::ready => fn(&HostService) -> Result<(), ServiceError>;
    HostService::create => fn(&HostService, GroupId, &str) -> Result<(), GroupError>;
    HostService::retire => fn(&HostService, GroupId) -> Result<(), GroupError>;
    HostService::move_replica => fn(&HostService, GroupId, ReplicaId, ReplicaId)
        -> Result<(), GroupError>;
    HostService::rebalance => fn(&HostService) -> Result<usize, GroupError>;
    HostService::call => fn(&HostService, ReplicaId, Bytes, Duration) -> Result<Bytes, CallError>;
    HostService::app => fn(&HostService, GroupId) -> Result<AppGroup<Minimal>, GroupError>;
    HostService::node => fn(&HostService, GroupId) -> Result<Arc<Node<Machine>>, GroupError>;
    HostService::remove_host => fn(&HostService, ReplicaId) -> Result<(), OperationError>;
    HostService::shutdown => fn(&HostService) -> Result<(), ServiceError>;
    HostService::stopped => fn(&HostService) -> ServiceError;
}
