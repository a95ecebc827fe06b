//! Starts a service's host on its log and transport, and group 0 on that host.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use paxos_core::ids::GroupId;
use paxos_core::port::{Storage, Transport};

use crate::app::Replicated;
use crate::low_level::host::{Host, HostError};
use crate::service::directory::opened::GroupSupport;
use crate::service::directory::state_dir::StateDir;
use crate::service::error::ServiceError;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::groups::{
    Catalog, DedicatedLog, EmbeddedCatalog, GroupZero, Groups, Kinds, MainLog, auto_raise,
    first_level,
};
use crate::settings::{Codec, Settings};
use crate::types::codec::{Cbor, Postcard};
use crate::types::machine::StateMachine;
use crate::types::machine::catalog::CatalogMachine;

/// The room in a peer's control lane for each group that is waking: its heartbeats, its offer to
/// quiesce and an election, at under 200 bytes a frame.
const CONTROL_FRAMES_PER_GROUP: usize = 16;
const CONTROL_BYTES_PER_GROUP: usize = 4 << 10;

/// The state machines that a program runs.
pub(crate) struct Launch {
    pub(crate) main: Option<Box<dyn MainMachine>>,
    pub(crate) kinds: Arc<Kinds>,
}

impl Launch {
    pub(crate) fn with_main<M: StateMachine>(main: Main<M>, kinds: Kinds) -> Self {
        Self { main: Some(Box::new(main)), kinds: Arc::new(kinds) }
    }

    pub(crate) fn without_main(kinds: Kinds) -> Self {
        Self { main: None, kinds: Arc::new(kinds) }
    }

    /// Returns a copy, if there is a main group whose state machine can be opened again.
    pub(crate) fn try_clone(&self) -> Option<Self> {
        Some(Self { main: Some(self.main.as_ref()?.try_clone()?), kinds: Arc::clone(&self.kinds) })
    }

    pub(crate) fn group_support(&self) -> GroupSupport {
        match self.main {
            None => GroupSupport::CreatedOnly,
            Some(_) if self.kinds.is_empty() => GroupSupport::MainOnly,
            Some(_) => GroupSupport::MainAndCreated,
        }
    }

    /// Returns whether the program can run groups other than the main one.
    pub(crate) fn has_catalog(&self) -> bool {
        self.group_support() != GroupSupport::MainOnly
    }

    /// Checks the settings, and fits their limits to the number of groups.
    pub(crate) fn adjust(&self, settings: &mut Settings) -> Result<(), ServiceError> {
        if !self.has_catalog() {
            settings.check()?;
            // A group that has the log to itself trims it by its own settings.
            settings.host.log_bytes = u64::MAX;
            return Ok(());
        }

        settings.check_for_host()?;
        let waking = settings.host.waking_max;
        let limits = &mut settings.network;
        limits.control_bytes_max =
            limits.control_bytes_max.max(waking.saturating_mul(CONTROL_BYTES_PER_GROUP));
        limits.lane_frames_max =
            limits.lane_frames_max.max(waking.saturating_mul(CONTROL_FRAMES_PER_GROUP));
        Ok(())
    }

    pub(crate) async fn start(
        self,
        settings: &Settings,
        storage: Box<dyn Storage>,
        transport: Box<dyn Transport>,
    ) -> Result<(AnyReplica, Groups), ServiceError> {
        let has_catalog = self.has_catalog();
        let has_main = self.main.is_some();
        // Callers of `open` match on `ServiceError::Start`.
        let failed = |error| {
            if has_main && let HostError::Start(error) = error {
                return ServiceError::from(error);
            }
            ServiceError::from(error)
        };

        let builder = Host::builder()
            .config(settings.config.clone())
            .node_options(settings.node.clone())
            .fixed_timeouts(settings.fixed_timeouts())
            .options(settings.host.clone());
        let host = builder.open_checked(storage, transport).await.map_err(failed)?;

        let started = match self.main {
            Some(main) => main.start(&host, settings, has_catalog).await,
            None => start_catalog(&host, settings, self.kinds.level).await,
        };
        match started {
            Ok((running, zero)) => {
                Ok((running, Groups::new(host, zero, self.kinds, settings.clone())))
            }
            Err(error) => {
                // The caller may open the directory again at once.
                host.shutdown().await;
                Err(failed(error))
            }
        }
    }
}

async fn start_catalog(
    host: &Host,
    settings: &Settings,
    level: u32,
) -> Result<(AnyReplica, GroupZero), HostError> {
    let machine = Replicated::new(Catalog::default()).for_host(level);
    let catalog = machine.shared_state();
    let node =
        host.group(GroupId::default()).dedicated_to_catalog().codec(Cbor).start(machine).await?;
    first_level::raise(&node, node.status().replica.incarnation.boot() == 1, None);
    if settings.auto_raise {
        auto_raise::start(&node);
    }

    let log = Box::new(DedicatedLog::new(&node));
    let dir = StateDir::of(settings, host, GroupId::default(), host.id());
    let zero = GroupZero { access: node.access(), main: None, dir, catalog, log };
    Ok((AnyReplica::new(Arc::new(node)), zero))
}

type OpenMachine<M> = Arc<dyn Fn(&StateDir) -> io::Result<M> + Send + Sync>;

/// The main group's state machine, or the function that opens it.
pub(crate) enum Main<M> {
    Given(M),
    OnDisk(OpenMachine<M>),
}

/// The main group's state machine, of any type.
#[async_trait]
pub(crate) trait MainMachine: Send {
    fn try_clone(&self) -> Option<Box<dyn MainMachine>>;

    async fn start(
        self: Box<Self>,
        host: &Host,
        settings: &Settings,
        has_catalog: bool,
    ) -> Result<(AnyReplica, GroupZero), HostError>;
}

#[async_trait]
impl<M: StateMachine> MainMachine for Main<M> {
    fn try_clone(&self) -> Option<Box<dyn MainMachine>> {
        let Self::OnDisk(open) = self else { return None };
        Some(Box::new(Self::OnDisk(Arc::clone(open))))
    }

    async fn start(
        self: Box<Self>,
        host: &Host,
        settings: &Settings,
        has_catalog: bool,
    ) -> Result<(AnyReplica, GroupZero), HostError> {
        let catalog = Arc::new(EmbeddedCatalog::new(host.cluster()));
        let builder = host
            .group(GroupId::default())
            .main(has_catalog.then(|| Arc::clone(&catalog) as Arc<dyn CatalogMachine>))
            .audit(settings.audit_options())
            .queue_delay_max(settings.queue_delay_max)
            .commit_delay(settings.commit_delay);
        let builder = match settings.codec {
            Codec::Cbor => builder.codec(Cbor),
            Codec::Postcard => builder.codec(Postcard),
        };

        let dir = StateDir::of(settings, host, GroupId::default(), host.id());
        let node = Arc::new(match *self {
            Self::Given(machine) => {
                dir.check_no_tables()?;
                builder.start(machine).await?
            }
            Self::OnDisk(open) => dir.start(builder, move |dir| open(dir)).await?,
        });
        first_level::raise(&node, node.status().replica.incarnation.boot() == 1, None);
        if settings.auto_raise {
            auto_raise::start(&node);
        }

        let zero = GroupZero {
            access: node.access(),
            main: Some(node.clone()),
            dir,
            catalog: Arc::clone(&catalog.state),
            log: Box::new(MainLog::new(&node, catalog)),
        };
        Ok((AnyReplica::new(node), zero))
    }
}
