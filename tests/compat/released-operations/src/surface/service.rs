//! The released items of groups, hosts, on-disk state and settings.

use std::fmt::Debug;
use std::future::Ready;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use paxos::app::Replicated;
use paxos::cluster::{
    Ballot, Change, GroupId, KeyPin, Level, Member, Membership, QuorumRule, ReplicaId,
};
use paxos::error::{
    ClientError, Halt, Incompatibility, RecoverError, Rejection, StopReason, StorageError,
};
use paxos::host::HostOptions;
use paxos::node::{
    AppliedCommand, AppliedStream, Builder, Client, CommandStream, Config, Format, Node,
    NodeOptions, TraceSink,
};
use paxos::remote::{
    ConnectError, RemoteClient, RemoteOptions, ServeOptions, Serving, ServingStatus,
};
use paxos::request::{Applied, Consistency, Delivery, RequestNumber, SessionId, SessionRequest};
use paxos::service::{GroupType, LeaderTask, Leading, Machine, OperationError, open_machine_with};
use paxos::{
    AppClient, AppNode, Group, GroupError, HostClient, HostService, Kinds, Secret, Service,
    ServiceError, Settings, StateDir, connect_host, open_on_disk, open_with,
};

use super::Minimal;
use crate::journal::Journal;

shapes! {
    Incompatibility => Incompatibility { what: _, members: _, .. },
    Rejection => Rejection::ClusterReplaced | Rejection::Unsupported(_) | Rejection::Diverged
        | Rejection::UnknownGroup | Rejection::RetiredGroup | Rejection::GroupRefused(_)
        | Rejection::NotLocal | Rejection::NotRouted | _,
    StopReason => StopReason::SyncState { slot: _, error: _ }
        | StopReason::StateFiles { dir: _, what: _, is_damaged: _ } | _,
    ServiceError => ServiceError::Conflict(_) | _,
    HostOptions => HostOptions { apply_thread: _, .. },
    Settings => Settings { member_names: _, client_names: _, transport: _, cluster_name: _,
        application: _, expected_peers: _, founding: _, auto_raise: _, observer: _, voters_max: _,
        remove_after: _, drop_fields: _, backup: _, zone: _, dead_after: _, .. },
}

implements! {
    [Clone + Debug + Eq]: Incompatibility;
    [Clone + Debug + Send + Sync]: Group<Minimal>, Group<Machine<Journal>>, HostClient, StateDir;
    [AsRef<Path> + Deref<Target = Path>]: StateDir;
    [GroupType<Machine = Replicated<Minimal>, Request = u8, Response = u16>]: Minimal;
}

functions! {
    AppNode::group => fn(&AppNode<Minimal>) -> Group<Minimal>;
    AppClient::group => fn(&AppClient<Minimal>) -> Group<Minimal>;
    Service::serve_clients => fn(&Service<Journal>);
    Group::leader => fn(&Group<Minimal>) -> Option<ReplicaId>;
    Group::while_leading => fn(&Group<Minimal>, fn(Leading) -> Ready<()>)
        -> Result<LeaderTask, GroupError>;
    HostService::leads => fn(&HostService, GroupId) -> bool;
    HostService::leader_of => fn(&HostService, GroupId) -> Option<ReplicaId>;
    HostService::gossip_leaders => fn(&HostService);
    HostService::host_of => fn(&HostService, ReplicaId) -> ReplicaId;
    HostService::level => fn(&HostService) -> u32;
    HostService::running_node => fn(&HostService, GroupId) -> Option<Arc<Node<Journal>>>;
    StateDir::unmanaged => fn(PathBuf) -> StateDir;
    StateDir::report => fn(&StateDir, &io::Error);
    StateDir::or_stop => fn(&StateDir, io::Result<u8>) -> u8;
    StateDir::require => fn(&StateDir, &Path);
    StateDir::release => fn(&StateDir, &Path);
    Secret::for_clients => fn(&Secret) -> Secret;
    Secret::text_for_clients => fn(&Secret) -> String;
    Replicated::drop_fields => fn(Replicated<Minimal>, &[String]) -> Replicated<Minimal>;
}

async_functions! {
    open_with => fn(Settings, Minimal, Kinds) -> Result<AppNode<Minimal>, ServiceError>;
    open_machine_with => fn(Settings, Journal, Kinds) -> Result<Service<Journal>, ServiceError>;
    open_on_disk => fn(Settings, fn(&StateDir) -> io::Result<Journal>)
        -> Result<Service<Journal>, ServiceError>;
    connect_host => fn(Settings) -> Result<HostClient, ServiceError>;
    HostClient::group => fn(&HostClient, GroupId) -> Result<Group<Minimal>, GroupError>;
    HostClient::group_of_kind => fn(&HostClient, GroupId, &str)
        -> Result<Group<Minimal>, GroupError>;
    HostService::group => fn(&HostService, GroupId) -> Result<Group<Minimal>, GroupError>;
    HostService::decommission => fn(&HostService, &[ReplicaId]) -> Result<(), OperationError>;
    Group::execute => fn(&Group<Minimal>, u8) -> Result<u16, ClientError>;
    Group::execute_at => fn(&Group<Minimal>, u8) -> Result<Applied<u16>, ClientError>;
    Group::execute_with => fn(&Group<Minimal>, Delivery, u8) -> Result<Applied<u16>, ClientError>;
    Group::execute_all => fn(&Group<Minimal>, Vec<u8>) -> Result<Vec<u16>, ClientError>;
    Group::open_session => fn(&Group<Minimal>, Duration) -> Result<SessionId, ClientError>;
    Group::execute_in_session => fn(&Group<Minimal>, SessionRequest, u8)
        -> Result<Applied<u16>, ClientError>;
    Group::close_session => fn(&Group<Minimal>, SessionId) -> Result<(), ClientError>;
    Group::<Minimal>::query => fn(&Group<Minimal>, Minimal) -> Result<u32, ClientError>;
    Group::<Minimal>::query_with => fn(&Group<Minimal>, Consistency, Minimal)
        -> Result<u32, ClientError>;
    Group::read => fn(&Group<Minimal>, fn(&Minimal) -> u8) -> Result<u8, ClientError>;
    Group::read_with => fn(&Group<Minimal>, Consistency, fn(&Minimal) -> u8)
        -> Result<u8, ClientError>;
    Group::<Machine<Journal>>::query_with => fn(&Group<Machine<Journal>>, Consistency, ())
        -> Result<String, ClientError>;
    Group::query_local => fn(&Group<Machine<Journal>>, Consistency, ())
        -> Result<String, ClientError>;
}

const _: fn() -> Kinds = || {
    Kinds::new()
        .level(1)
        .dumped()
        .on_disk_with(
            "journal",
            |_, dir| Journal::open(dir),
            |builder| builder.adjust_options(|_: &mut NodeOptions| ()),
        )
        .queries::<Minimal, Minimal>()
        .internal("journal")
};
