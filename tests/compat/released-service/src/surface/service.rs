//! The released items of the high-level API.

use std::error::Error;
use std::fmt::Debug;
use std::hash::Hash;
use std::path::Path;
use std::time::{Duration, SystemTime};

use paxos::app::{Answer, Read, Replicated, Reply};
use paxos::backup::Backup;
use paxos::service::{LeaderTask, Leading, OperationError, connect_machine, open_machine, restore};
use paxos::settings::{AdminSocket, Codec};
use paxos::{
    AppClient, AppNode, Applied, AppliedCommand, Ballot, Change, Changed, Client, ClientError,
    ClusterId, CommandStream, Context, Credentials, Health, MakeSnapshotError, Membership, Node,
    NodeStatus, RaiseError, ReconfigureError, Rejection, RemoteClient, ReplicaId, Secret, Service,
    ServiceError, SessionId, SessionRequest, Settings, SettingsError, Slot, StartError, StreamEnd,
    TransferError, TrimLogError, connect, open,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Machine, Minimal};

shapes! {
    AppliedCommand<Minimal> => AppliedCommand { slot: _, index: _, clock: _, command: _, .. },
    ServiceError => ServiceError::Settings(_) | ServiceError::Directory { path: _, reason: _ }
        | ServiceError::Codec { holder: _, found: _, configured: _ } | ServiceError::Credentials(_)
        | ServiceError::Network(_) | ServiceError::Admin(_) | ServiceError::Start(_)
        | ServiceError::Host(_) | ServiceError::Stopped(_) | ServiceError::Unreachable(_) | _,
    OperationError => OperationError::Unavailable(_) | OperationError::Refused(_)
        | OperationError::Unknown(_) | _,
    Health => Health::Waiting(_) | Health::NoLeader | Health::CatchingUp | Health::Ready
        | Health::Stopping | Health::Stopped(_) | _,
    Settings => Settings { dir: _, peers: _, credentials: _, previous_secret: _, listen: _,
        advertise: _, codec: _, admin: _, commit_delay: _, config: _, node: _, wal: _, network: _,
        remote: _, host: _, group_replicas: _, .. },
    Credentials => Credentials::Secret(_)
        | Credentials::Certificates { authority: _, certificate: _, key: _ } | _,
    Codec => Codec::Cbor | Codec::Postcard | _,
    AdminSocket => AdminSocket::InDir | AdminSocket::Off | AdminSocket::At(_) | _,
}

implements! {
    [Copy + Debug + Eq]: Context, Leading;
    [Clone + Debug]: Read<Minimal>;
    [Clone + Debug + DeserializeOwned + Serialize]: Answer;
    [Debug]: Replicated<Minimal>, CommandStream<Minimal>, LeaderTask;
    [Clone + Debug + Send + Sync]: AppClient<Minimal>, AppNode<Minimal>, Service<Machine>;
    [Clone + Debug + Error + Send + Sync]: ServiceError;
    [Clone + Debug + DeserializeOwned + Eq + Error + Serialize]: OperationError;
    [Clone + Debug + Eq]: Health, Credentials, Secret;
    [Clone + Debug + Eq + Error]: SettingsError;
    [Clone + Debug + Default + Send + Sync]: Settings;
    [Copy + Debug + Default + Eq + Hash]: Codec;
    [Clone + Debug + Default + Eq]: AdminSocket;
}

functions! {
    Context::new => fn(Slot, SystemTime) -> Context;
    Context::with_level => fn(Context, u32) -> Context;
    Context::slot => fn(&Context) -> Slot;
    Context::now => fn(&Context) -> SystemTime;
    Context::level => fn(&Context) -> u32;
    Replicated::<Minimal>::new => fn(Minimal) -> Replicated<Minimal>;
    Reply::<Minimal>::new => fn(Minimal) -> Reply<Minimal>;
    Reply::<Minimal>::into_inner => fn(Reply<Minimal>) -> Minimal;
    ClientError::is_retryable => fn(&ClientError) -> bool;
    Rejection::is_retryable => fn(&Rejection) -> bool;
    TransferError::is_retryable => fn(&TransferError) -> bool;
    ReconfigureError::is_retryable => fn(&ReconfigureError) -> bool;
    MakeSnapshotError::is_retryable => fn(&MakeSnapshotError) -> bool;
    TrimLogError::is_retryable => fn(&TrimLogError) -> bool;
    RaiseError::is_retryable => fn(&RaiseError) -> bool;
    StartError::is_retryable => fn(&StartError) -> bool;
    StreamEnd::is_retryable => fn(&StreamEnd) -> bool;
    Node::<Machine>::commands => fn(&Node<Machine>) -> CommandStream<Minimal>;
    Node::<Machine>::commands_from => fn(&Node<Machine>, Slot) -> CommandStream<Minimal>;
    RemoteClient::<Machine>::new_session_id => fn(&RemoteClient<Machine>) -> SessionId;
    AppClient::<Minimal>::with_timeout => fn(AppClient<Minimal>, Duration) -> AppClient<Minimal>;
    ServiceError::is_retryable => fn(&ServiceError) -> bool;
    OperationError::is_retryable => fn(&OperationError) -> bool;
    Service::<Machine>::health => fn(&Service<Machine>) -> Health;
    Service::<Machine>::node => fn(&Service<Machine>) -> Option<&Node<Machine>>;
    Service::<Machine>::id => fn(&Service<Machine>) -> Option<ReplicaId>;
    Service::<Machine>::cluster => fn(&Service<Machine>) -> Option<ClusterId>;
    Service::<Machine>::leader => fn(&Service<Machine>) -> Option<ReplicaId>;
    Service::<Machine>::membership => fn(&Service<Machine>) -> Option<Membership>;
    Service::<Machine>::status => fn(&Service<Machine>) -> Option<NodeStatus>;
    Service::<Machine>::prometheus => fn(&Service<Machine>) -> String;
    Service::<Machine>::serve_clients => fn(&Service<Machine>);
    Health::is_ready => fn(&Health) -> bool;
    Health::is_live => fn(&Health) -> bool;
    Leading::token => fn(Leading) -> u64;
    Leading::ballot => fn(Leading) -> Ballot;
    LeaderTask::cancel => fn(&LeaderTask);
    restore => fn(&Backup, &Path, &str) -> Result<ClusterId, ServiceError>;
    Settings::check => fn(&Settings) -> Result<(), SettingsError>;
    SettingsError::missing => fn(&str) -> SettingsError;
    Codec::name => fn(Codec) -> &'static str;
    Settings::from_env => fn() -> Result<Settings, SettingsError>;
    Settings::from_toml => fn(&str) -> Result<Settings, SettingsError>;
    Settings::with_env => fn(Settings) -> Result<Settings, SettingsError>;
    Secret::generate => fn() -> Secret;
    Secret::generate_text => fn() -> String;
}

async_functions! {
    CommandStream::<Minimal>::next => fn(&mut CommandStream<Minimal>)
        -> Result<AppliedCommand<Minimal>, StreamEnd>;
    RemoteClient::<Machine>::open_session => fn(&RemoteClient<Machine>, SessionId, Duration)
        -> Result<Slot, ClientError>;
    RemoteClient::<Machine>::close_session => fn(&RemoteClient<Machine>, SessionId)
        -> Result<Slot, ClientError>;
    RemoteClient::<Machine>::execute_in_session
        => fn(&RemoteClient<Machine>, SessionRequest, Minimal)
        -> Result<Applied<Reply<Minimal>>, ClientError>;
    RemoteClient::<Machine>::execute_all_in_session
        => fn(&RemoteClient<Machine>, SessionRequest, Vec<Minimal>)
        -> Result<Applied<Vec<Reply<Minimal>>>, ClientError>;
    AppClient::<Minimal>::execute => fn(&AppClient<Minimal>, Minimal)
        -> Result<Minimal, ClientError>;
    AppClient::<Minimal>::execute_at => fn(&AppClient<Minimal>, Minimal)
        -> Result<Applied<Minimal>, ClientError>;
    AppClient::<Minimal>::execute_all => fn(&AppClient<Minimal>, Vec<Minimal>)
        -> Result<Vec<Minimal>, ClientError>;
    AppClient::<Minimal>::open_session => fn(&AppClient<Minimal>, Duration)
        -> Result<SessionId, ClientError>;
    AppClient::<Minimal>::execute_in_session => fn(&AppClient<Minimal>, SessionRequest, Minimal)
        -> Result<Applied<Minimal>, ClientError>;
    AppClient::<Minimal>::close_session => fn(&AppClient<Minimal>, SessionId)
        -> Result<(), ClientError>;
    AppNode::<Minimal>::execute => fn(&AppNode<Minimal>, Minimal) -> Result<Minimal, ClientError>;
    AppNode::<Minimal>::execute_at => fn(&AppNode<Minimal>, Minimal)
        -> Result<Applied<Minimal>, ClientError>;
    AppNode::<Minimal>::execute_all => fn(&AppNode<Minimal>, Vec<Minimal>)
        -> Result<Vec<Minimal>, ClientError>;
    AppNode::<Minimal>::commands => fn(&AppNode<Minimal>)
        -> Result<CommandStream<Minimal>, ServiceError>;
    AppNode::<Minimal>::commands_from => fn(&AppNode<Minimal>, Slot)
        -> Result<CommandStream<Minimal>, ServiceError>;
    AppNode::<Minimal>::open_session => fn(&AppNode<Minimal>, Duration)
        -> Result<SessionId, ClientError>;
    AppNode::<Minimal>::execute_in_session => fn(&AppNode<Minimal>, SessionRequest, Minimal)
        -> Result<Applied<Minimal>, ClientError>;
    AppNode::<Minimal>::close_session => fn(&AppNode<Minimal>, SessionId)
        -> Result<(), ClientError>;
    Service::<Machine>::ready => fn(&Service<Machine>) -> Result<(), ServiceError>;
    Service::<Machine>::client => fn(&Service<Machine>) -> Result<&Client<Machine>, ClientError>;
    Service::<Machine>::reconfigure => fn(&Service<Machine>, Change)
        -> Result<Changed, OperationError>;
    Service::<Machine>::transfer => fn(&Service<Machine>, Option<ReplicaId>)
        -> Result<Ballot, OperationError>;
    Service::<Machine>::shutdown => fn(&Service<Machine>) -> Result<(), ServiceError>;
    Service::<Machine>::stopped => fn(&Service<Machine>) -> ServiceError;
    open => fn(Settings, Minimal) -> Result<AppNode<Minimal>, ServiceError>;
    open_machine => fn(Settings, Machine) -> Result<Service<Machine>, ServiceError>;
    connect => fn(Settings) -> Result<AppClient<Minimal>, ServiceError>;
    connect_machine => fn(Settings) -> Result<RemoteClient<Machine>, ServiceError>;
}
