//! Former names of public items, kept so that existing programs compile and traces stay the same.

use core::fmt;
use core::time::Duration;

use super::{
    Check, Cluster, DiskFault, Fault, FaultImpact, Limits, LinkQuality, Network, Plan, Scenario,
    TriggeredFault,
};
use crate::ids::{ReplicaId, Time};

// Enums are re-exported because `use Alias::Variant` does not work through a type alias.
pub use super::{
    FaultAction as Blow, FaultImpact as Harm, HostInput as Stimulus, Scenario as Spot,
    StopReason as Ending, Trigger as Cue, Workload as Temper, WriteKind as Fact,
};

/// Former name of [`super::ClientAction`].
#[deprecated(note = "renamed to `ClientAction`")]
pub type Act = super::ClientAction;

/// Former name of [`super::TriggeredFault`].
#[deprecated(note = "renamed to `TriggeredFault`")]
pub type Ambush = TriggeredFault;

/// Former name of [`super::HostInit`].
#[deprecated(note = "renamed to `HostInit`")]
pub type Birth = super::HostInit;

/// Former name of [`super::monitor::Incarnation`].
#[deprecated(note = "renamed to `Incarnation`")]
pub type Life = super::monitor::Incarnation;

/// Former name of [`super::ClockReadings`].
#[deprecated(note = "renamed to `ClockReadings`")]
pub type Moment = super::ClockReadings;

/// Former name of [`super::RequestCounts`].
#[deprecated(note = "renamed to `RequestCounts`")]
pub type Tally = super::RequestCounts;

/// Former name of [`super::LinkQuality`].
#[deprecated(note = "renamed to `LinkQuality`")]
pub type Weather = LinkQuality;

impl Cluster {
    /// Former name of [`Cluster::inject`].
    #[deprecated(note = "renamed to `inject`")]
    pub fn suffer(&mut self, fault: &Fault) {
        self.inject(fault);
    }

    /// Former name of [`Cluster::inject_disk_fault`].
    #[deprecated(note = "renamed to `inject_disk_fault`")]
    pub fn strike(&mut self, id: ReplicaId, fault: DiskFault) {
        self.inject_disk_fault(id, fault);
    }

    /// Former name of [`Cluster::is_permanently_down`].
    #[deprecated(note = "renamed to `is_permanently_down`")]
    #[must_use]
    pub fn is_spent(&self, id: ReplicaId) -> bool {
        self.is_permanently_down(id)
    }
}

impl Network {
    /// Former name of [`Network::set_quality`].
    #[deprecated(note = "renamed to `set_quality`")]
    pub fn set_weather(&mut self, quality: LinkQuality) {
        self.set_quality(quality);
    }

    /// Former name of [`Network::set_link_quality`].
    #[deprecated(note = "renamed to `set_link_quality`")]
    pub fn set_link_weather(
        &mut self,
        from: ReplicaId,
        to: ReplicaId,
        quality: Option<LinkQuality>,
    ) {
        self.set_link_quality(from, to, quality);
    }

    /// Former name of [`Network::set_time_per_value`].
    #[deprecated(note = "renamed to `set_time_per_value`")]
    pub fn set_pace(&mut self, from: ReplicaId, to: ReplicaId, time: Option<Duration>) {
        self.set_time_per_value(from, to, time);
    }
}

impl Check {
    /// Former name of [`Check::disk_fault_injected`].
    #[deprecated(note = "renamed to `disk_fault_injected`")]
    pub fn disk_struck(&mut self, id: ReplicaId, impact: FaultImpact) {
        self.disk_fault_injected(id, impact);
    }

    /// Former name of [`Check::has_disk_fault`].
    #[deprecated(note = "renamed to `has_disk_fault`")]
    #[must_use]
    pub fn is_struck(&self, id: ReplicaId) -> bool {
        self.has_disk_fault(id)
    }

    /// Former name of [`Check::start_lease_wait`].
    #[deprecated(note = "renamed to `start_lease_wait`")]
    pub fn sits_out(&mut self, by: ReplicaId, at: Time) {
        self.start_lease_wait(by, at);
    }
}

impl Plan {
    /// Former name of [`Plan::for_scenario`].
    #[deprecated(note = "renamed to `for_scenario`")]
    #[must_use]
    pub fn at_spot(seed: u64, limits: &Limits, scenario: Scenario) -> Self {
        Self::for_scenario(seed, limits, scenario)
    }
}

/// Prints the former name, `Weather`, because this output is part of traces and their hashes.
impl fmt::Debug for LinkQuality {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { loss, duplication, delay_min, delay_max, stragglers, tail_max } = self;
        f.debug_struct("Weather")
            .field("loss", loss)
            .field("duplication", duplication)
            .field("delay_min", delay_min)
            .field("delay_max", delay_max)
            .field("stragglers", stragglers)
            .field("tail_max", tail_max)
            .finish()
    }
}

/// Prints the former name, `Ambush`, because this output is part of traces and their hashes.
impl fmt::Debug for TriggeredFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { whom, cue, after, times, blow } = self;
        f.debug_struct("Ambush")
            .field("whom", whom)
            .field("cue", cue)
            .field("after", after)
            .field("times", times)
            .field("blow", blow)
            .finish()
    }
}
