//! What a node asks of a state machine that has migrations.

use core::fmt;
use std::io;

use paxos_core::ids::Slot;
use serde::{Deserialize, Serialize};

use crate::equal_states::migration_step::{Build, MigrationStep, Results, ScheduledStep};

/// A migration that has not ended.
#[derive(Debug)]
#[doc(hidden)]
pub struct MigrationStatus {
    pub(crate) progress: String,
    pub(crate) step: ScheduledStep,
    /// Why a step has stopped at a row that it has not passed since.
    pub(crate) obstacle: Option<String>,
}

impl MigrationStatus {
    /// Returns the step over this many rows that a leader of this build would propose, for tests.
    pub fn step(&self, rows: u16) -> MigrationStep {
        MigrationStep { rows, ..self.step.step }
    }
}

/// The result of trying the pending migrations on a copy of a node's rows.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct TrialReport {
    /// The migrations of the node's release that have not ended.
    pub migrations: Vec<String>,
    /// The number of rows at which one of them would fail.
    pub failed: u64,
    /// The first 100 of those, each with its migration, its key and the cause.
    pub failures: Vec<String>,
    /// Why the migrations would refuse a raise to the release's level.
    pub refusal: Option<String>,
    /// What would not stop the raise: duplicates in an index that becomes unique, and unique indexes that a move leaves behind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Is told what a trial is doing. An error ends the trial.
pub(crate) type OnProgress<'a> = &'a dyn Fn(&str) -> io::Result<()>;

/// Gives a node's other tasks access to the migrations. It keeps no file open.
pub trait Migrations: fmt::Debug + Send + Sync {
    /// Identifies the executable.
    fn build(&self) -> Build;

    /// Fails if a raise would skip a migration, or take another for it. Blocks on the disk.
    fn check_raise(&self) -> io::Result<()>;

    /// Also refuses a raise that only an operator can know to be right. Blocks on the disk.
    fn check_automatic_raise(&self) -> io::Result<()>;

    /// Begins to hash what the current migration gives for the current rows, in the background.
    fn begin_results(&self, slot: Slot);

    /// Returns the outcome of that, or `None` while it is running.
    fn results(&self, slot: Slot) -> Option<Results>;

    /// Runs the migrations that have not ended on a copy of the rows. Blocks on the disk.
    fn try_pending(&self, on_progress: OnProgress<'_>) -> io::Result<TrialReport>;
}
