//! The budgets that a host's groups share.

use paxos_core::config::Config;

use crate::runtime::switch::SwitchOptions;
use crate::types::error::StartError;
use crate::types::options::NodeOptions;
use crate::types::options::timeouts::Fixed;

/// The busy groups of a host together send about as many heartbeats as this many would on time.
const GROUPS_PER_STRETCH: usize = 32;

/// The budgets that a host's groups share. Start from [`HostOptions::default`].
///
/// The snapshot rates in the host's [`crate::NodeOptions`] are shared by all groups too.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "service", serde(default, deny_unknown_fields))]
#[non_exhaustive]
pub struct HostOptions {
    /// Memory for cached log values and for proposals in flight, divided equally among the groups
    /// that are not quiescent. A group may exceed its share by one batch. State machines and
    /// queued requests are not counted. It is lowered to a 16th of the memory limit. Default 512 MiB.
    pub memory_bytes: usize,
    /// The estimated memory of this host's states at which it rejects commands that
    /// [add data](crate::StateMachine::adds_data). With the default, 0, all nodes of the process share
    /// about a third of its [memory limit](crate::types::capacity::memory_limit).
    pub memory_quota_bytes: u64,
    /// The size of the log above which the groups that hold its oldest part make a snapshot and
    /// trim. Default 1 GiB.
    pub log_bytes: u64,
    /// The number of groups that may be starting, or reacting to a host that came or went, at once.
    /// The host uses fewer while the heartbeats between hosts are delayed. A group with a request
    /// never waits. Default 512.
    pub waking_max: usize,
    /// Spreads leaders evenly over each group's voters, among hosts of the same
    /// [`Config::priority`]. A manual leadership transfer is then undone after four election
    /// timeouts. Default `true`.
    pub balance_leaders: bool,
    /// Gives the state machines a thread of their own if the runtime has only one worker, so that a
    /// slow call cannot delay heartbeats. It costs two context switches per batch. Default `true`.
    pub apply_thread: bool,
}

impl Default for HostOptions {
    fn default() -> Self {
        Self {
            memory_bytes: 512 << 20,
            memory_quota_bytes: 0,
            log_bytes: 1 << 30,
            waking_max: 512,
            balance_leaders: true,
            apply_thread: true,
        }
    }
}

impl HostOptions {
    pub(crate) fn check_budgets(&self) -> Result<(), StartError> {
        let rules = [
            (self.memory_bytes > 0, "memory_bytes"),
            (self.log_bytes > 0, "log_bytes"),
            (self.waking_max > 0, "waking_max"),
        ];
        let broken = rules.into_iter().find(|(holds, _)| !holds);
        broken.map_or(Ok(()), |(_, field)| Err(StartError::Options(field)))
    }

    pub(crate) fn check(&self, config: &Config) -> Result<(), StartError> {
        self.check_budgets()?;
        if config.election_timeout < config.heartbeat_interval.saturating_mul(4) {
            let why =
                "a host's election_timeout must be at least four times its heartbeat_interval";
            return Err(StartError::Unfit(why));
        }
        Ok(())
    }

    /// Lowers the buffers that grow with the number of groups to fit the process's memory limit.
    pub(crate) fn fit_buffers(&mut self, config: &mut Config, limit_bytes: usize) {
        self.memory_bytes = self.memory_bytes.min(limit_bytes / 16).max(1);
        // All groups fill their apply queues at once when they replay the log.
        config.apply_bytes_max = config.apply_bytes_max.min(limit_bytes / 256).max(1);
    }

    pub(crate) fn for_switch(&self, config: &Config, fixed: Fixed) -> SwitchOptions {
        let fixed = fixed.and_changed(config, &NodeOptions::default());
        SwitchOptions {
            heartbeat_interval: config.heartbeat_interval,
            election_timeout: config.election_timeout,
            is_timeout_fixed: fixed.election_timeout,
            waking_max: self.waking_max,
            groups_per_stretch: GROUPS_PER_STRETCH,
            memory_bytes: self.memory_bytes,
        }
    }
}
