//! Options of a simulated cluster. Scripts set them by hand; random runs draw them from the seed.

use core::time::Duration;

use crate::config::Config;
use crate::membership::LeaseTerms;
use crate::quorum::QuorumRule;

/// The durability of the simulated state machine.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Machine {
    /// It loses its state in a crash.
    Volatile,
    /// It recovers an earlier state, at a slot drawn from the seed.
    Durable,
}

/// The load that clients and the operator generate during the fault phase.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Workload {
    /// A few requests per second.
    Leisurely,
    /// Several times as many requests, short-lived sessions on whole nodes, and large membership
    /// changes.
    Hurried,
}

/// The configuration of a cluster. Start from [`Options::new`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed for all random choices.
    pub seed: u64,
    /// Initial number of voters: 1 to 9.
    pub replicas: u16,
    /// Number of further replicas that may join, numbered after the initial ones. If it is not
    /// zero, an operator occasionally changes the membership.
    pub newcomers: u16,
    /// Whether an old copy of a directory runs once in isolation before contacting its peers, so
    /// that it can pass for the original's successor.
    pub lives_apart: bool,
    /// The quorum rule.
    pub quorums: QuorumRule,
    /// Maximum number of slots in flight.
    pub window: u32,
    /// The lease terms, if leases are enabled. Random runs keep clock drift within them.
    pub lease: Option<LeaseTerms>,
    /// The default settings of each replica.
    pub config: Config,
    /// Per-replica settings, starting with replica 1. Replicas beyond the list use `config`.
    pub configs: Vec<Config>,
    /// Maximum duration of a disk write or read.
    pub disk_delay_max: Duration,
    /// Maximum delay of the state machine.
    pub apply_delay_max: Duration,
    /// Maximum clock drift in parts per million. Must be below one million.
    pub clock_skew: u32,
    /// The durability of the state machine.
    pub machine: Machine,
    /// Whether bare replicas occasionally create snapshots and trim their logs.
    pub trim: bool,
    /// Maximum number of slots covered by a snapshot that a bare replica keeps in its log.
    pub tail_max: u64,
    /// Size factor for their snapshots, at least 1. An image has up to about 300 bytes times this,
    /// and travels in chunks of up to a third of that.
    pub image_scale: u64,
    /// Whether each sent message is encoded, decoded and compared with the original.
    pub codec: bool,
    /// Maximum number of commands that a client sends at once: at least 1.
    pub commands_max: u64,
    /// Maximum payload size of a command in bytes: at least 8.
    pub payload_max: u64,
    /// The load during the fault phase.
    pub temper: Workload,
    /// Number of events that the trace keeps, besides a hash of all events. `None` disables both.
    pub trace_capacity: Option<usize>,
}

impl Options {
    /// Returns options for `replicas` voters with default settings and fast disks.
    pub fn new(seed: u64, replicas: u16) -> Self {
        Self {
            seed,
            replicas,
            newcomers: 0,
            lives_apart: false,
            quorums: QuorumRule::Majority,
            window: crate::membership::WINDOW_DEFAULT,
            lease: None,
            config: Config::default(),
            configs: Vec::new(),
            disk_delay_max: Duration::from_millis(2),
            apply_delay_max: Duration::from_millis(1),
            clock_skew: 0,
            machine: Machine::Volatile,
            trim: false,
            tail_max: 11,
            image_scale: 1,
            codec: true,
            commands_max: 3,
            payload_max: 31,
            temper: Workload::Leisurely,
            trace_capacity: Some(400),
        }
    }

    /// Clamps a clock rate, in millionths of the true speed, to the drift that the lease terms
    /// allow.
    pub(crate) fn clock_rate(&self, rate: u64) -> u32 {
        let (low, high) = self.lease.map_or((0, u64::MAX), |lease| {
            let drift = u64::from(lease.drift_ppm());
            (1_000_000 - drift, 1_000_000 + drift)
        });
        u32::try_from(rate.clamp(low, high)).unwrap_or(u32::MAX)
    }

    /// Returns the longest time that any replica waits between losing its leader and campaigning,
    /// assuming accurate clocks.
    pub fn election_timeout(&self) -> Duration {
        let longest = |config: &Config| config.election_timeout + config.election_jitter;
        let configs = self.configs.iter().take(usize::from(self.replicas));
        configs.map(longest).max().unwrap_or_default().max(longest(&self.config))
    }
}
