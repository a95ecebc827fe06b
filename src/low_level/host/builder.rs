//! Opens a host: first the storage, then the transport.

use core::fmt;
use std::sync::Arc;

use paxos_core::config::Config;
use paxos_core::output::RecoverError;
use paxos_core::port::{Storage, Transport};

use crate::base::clock::{Clock, CoarseClock};
use crate::base::home::HomeRuntime;
use crate::equal_states::audit::Budget;
use crate::low_level::host::handle::Resources;
use crate::low_level::host::scheduler::Scheduler;
use crate::low_level::host::store::Store;
use crate::low_level::host::{Host, HostError, HostOptions};
use crate::low_level::node::builder::check_transport;
use crate::runtime::switch::Switch;
use crate::types::capacity::MemoryGuard;
use crate::types::error::StartError;
use crate::types::metrics::Meters;
use crate::types::options::NodeOptions;
use crate::types::options::timeouts::Fixed;

/// Collects the parts of a [`Host`]. Created by [`Host::builder`].
#[derive(Default)]
#[must_use = "nothing runs before `open`"]
pub struct HostBuilder {
    storage: Option<Box<dyn Storage>>,
    transport: Option<Box<dyn Transport>>,
    config: Config,
    node_options: NodeOptions,
    options: HostOptions,
    fixed_timeouts: Fixed,
}

impl fmt::Debug for HostBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostBuilder")
            .field("config", &self.config)
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

impl HostBuilder {
    /// Sets the storage of all groups. Required. It must hold at least one group, as a newly
    /// formatted storage and that of a plain node do.
    pub fn storage(mut self, storage: impl Storage + 'static) -> Self {
        self.storage = Some(Box::new(storage));
        self
    }

    /// Sets the transport to the other hosts. Required.
    pub fn transport(mut self, transport: impl Transport + 'static) -> Self {
        self.transport = Some(Box::new(transport));
        self
    }

    /// Sets the protocol's settings for all groups. The election timeout must be at least four
    /// heartbeat intervals.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Sets each group's default limits and timeouts. Its snapshot rates limit all groups together.
    pub fn node_options(mut self, options: NodeOptions) -> Self {
        self.node_options = options;
        self
    }

    /// Keeps these timeouts from being stretched, even if they have their default values.
    #[cfg(feature = "service")]
    pub(crate) fn fixed_timeouts(mut self, fixed: Fixed) -> Self {
        self.fixed_timeouts = fixed;
        self
    }

    /// Sets the budgets that the groups share.
    pub fn options(mut self, options: HostOptions) -> Self {
        self.options = options;
        self
    }

    /// Recovers the storage and starts the transport, in the current tokio runtime. No group runs
    /// until it is started with [`Host::group`].
    ///
    /// # Errors
    ///
    /// Fails if a part is missing, the settings are invalid, or the storage cannot be read.
    pub async fn open(mut self) -> Result<Host, HostError> {
        self.config.check().map_err(|error| StartError::Recover(RecoverError::Config(error)))?;
        self.node_options.check(&self.config)?;
        self.options.check(&self.config)?;

        let storage = self.storage.take().ok_or(StartError::Missing("storage"))?;
        let transport = self.transport.take().ok_or(StartError::Missing("transport"))?;
        let host = self.open_checked(storage, transport).await?;
        host.resources().switch.start_transport();
        Ok(host)
    }

    /// Like [`HostBuilder::open`], for a caller that has checked the settings. Links open only when
    /// group 0 has restored its state, because earlier ones would use its first members.
    pub(crate) async fn open_checked(
        self,
        storage: Box<dyn Storage>,
        transport: Box<dyn Transport>,
    ) -> Result<Host, HostError> {
        let Self { mut config, node_options, mut options, fixed_timeouts, .. } = self;
        let memory = MemoryGuard::new(options.memory_quota_bytes);
        if let Some(limit_bytes) = memory.usage().limit_bytes {
            options.fit_buffers(&mut config, limit_bytes as usize);
        }

        let coarse_clock = CoarseClock::start();
        let clock: Arc<dyn Clock> = Arc::new(coarse_clock);
        let meters = Arc::new(Meters { memory, ..Meters::new() });
        let time = Arc::clone(&clock);
        let counted = Arc::clone(&meters);
        let store = Store::open(storage, time, counted, &node_options, options.log_bytes).await?;
        let (_, replica, incarnation) = store.identity();
        if let Err(error) = check_transport(transport.as_ref(), replica, &config) {
            store.close().await;
            return Err(error.into());
        }

        tracing::info!(
            replica = replica.number(),
            life = %incarnation,
            groups = store.groups().len(),
            "opened a host"
        );
        let time = Arc::clone(&clock);
        let switch_options = options.for_switch(&config, fixed_timeouts);
        let switch = Switch::new(transport, incarnation, time, switch_options);
        switch.watch_writes(Arc::clone(&meters.write_time));
        let scheduler = Scheduler::start(&switch, &store, &config, &options)?;
        Ok(Host::run(Resources {
            store,
            switch,
            scheduler,
            has_floor: false.into(),
            clock,
            home: HomeRuntime::current(),
            precise_clock: Arc::new(coarse_clock.precise()),
            meters,
            config,
            node_options,
            options,
            fixed_timeouts,
            audit_budget: Budget::default(),
            record_budget: Budget::default(),
        }))
    }
}
