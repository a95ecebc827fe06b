//! The kinds of fault, their names and their requirements.

use crate::capabilities::Capabilities;
use crate::shape::Shape;

/// A kind of fault.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Fault {
    /// `kill -9` of one replica after another.
    Kill,
    /// `kill -9` of a majority, or of all at once.
    KillMany,
    /// SIGSTOP for 0.1 to 10 s.
    Pause,
    Partition(Shape),
    /// The links of some replicas are cut one by one, then restored in a different order.
    Swizzle,
    Loss,
    Delay,
    Duplicate,
    Reorder,
    /// One fsync fails.
    SyncError,
    /// Fsyncs report success without doing anything. No power loss is simulated.
    SyncLie,
    /// Every fsync takes 20 to 300 ms.
    SyncSlow,
    /// One fsync takes longer than a leader's disk may stall.
    SyncHang,
    /// One write fails.
    WriteError,
    /// The file system of one replica is full.
    DiskFull,
}

/// The resource that a fault affects.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Class {
    /// Link connectivity.
    Partition,
    /// Link quality.
    Quality,
    Process,
    Disk,
}

impl Fault {
    pub(crate) const ALL: [Self; 20] = [
        Self::Kill,
        Self::KillMany,
        Self::Pause,
        Self::Partition(Shape::Isolate),
        Self::Partition(Shape::Split),
        Self::Partition(Shape::Bridge),
        Self::Partition(Shape::QuorumLoss),
        Self::Partition(Shape::Chain),
        Self::Partition(Shape::OneWay),
        Self::Swizzle,
        Self::Loss,
        Self::Delay,
        Self::Duplicate,
        Self::Reorder,
        Self::SyncError,
        Self::SyncLie,
        Self::SyncSlow,
        Self::SyncHang,
        Self::WriteError,
        Self::DiskFull,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::KillMany => "kill-many",
            Self::Pause => "pause",
            Self::Partition(Shape::Isolate) => "isolate",
            Self::Partition(Shape::Split) => "split",
            Self::Partition(Shape::Bridge) => "bridge",
            Self::Partition(Shape::QuorumLoss) => "quorum-loss",
            Self::Partition(Shape::Chain) => "chain",
            Self::Partition(Shape::OneWay) => "one-way",
            Self::Swizzle => "swizzle",
            Self::Loss => "loss",
            Self::Delay => "delay",
            Self::Duplicate => "duplicate",
            Self::Reorder => "reorder",
            Self::SyncError => "sync-error",
            Self::SyncLie => "sync-lie",
            Self::SyncSlow => "sync-slow",
            Self::SyncHang => "sync-hang",
            Self::WriteError => "write-error",
            Self::DiskFull => "disk-full",
        }
    }

    pub(crate) fn class(self) -> Class {
        match self {
            Self::Kill | Self::KillMany | Self::Pause => Class::Process,
            Self::Partition(_) | Self::Swizzle => Class::Partition,
            Self::Loss | Self::Delay | Self::Duplicate | Self::Reorder => Class::Quality,
            Self::SyncError
            | Self::SyncLie
            | Self::SyncSlow
            | Self::SyncHang
            | Self::WriteError
            | Self::DiskFull => Class::Disk,
        }
    }

    /// Returns whether this machine supports the fault.
    pub(crate) fn is_possible(self, capabilities: &Capabilities) -> bool {
        match self {
            Self::SyncError
            | Self::SyncLie
            | Self::SyncSlow
            | Self::SyncHang
            | Self::WriteError => capabilities.strace,
            Self::DiskFull => capabilities.small_disks,
            Self::Kill
            | Self::KillMany
            | Self::Pause
            | Self::Partition(_)
            | Self::Swizzle
            | Self::Loss
            | Self::Delay
            | Self::Duplicate
            | Self::Reorder => true,
        }
    }
}

/// Parses a comma-separated list of fault names and groups.
pub(crate) fn parse(list: &str) -> Result<Vec<Fault>, String> {
    let mut chosen = Vec::new();
    for word in list.split(',') {
        let before = chosen.len();
        chosen.extend(Fault::ALL.into_iter().filter(|fault| match word {
            "all" => true,
            "network" => matches!(fault.class(), Class::Partition | Class::Quality),
            "process" => fault.class() == Class::Process,
            "disk" => fault.class() == Class::Disk,
            name => fault.name() == name,
        }));
        if chosen.len() == before {
            return Err(format!("unknown fault {word}; see --help"));
        }
    }
    chosen.sort_unstable();
    chosen.dedup();
    Ok(chosen)
}
