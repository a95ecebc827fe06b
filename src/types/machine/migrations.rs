//! What a node asks of a state machine that has migrations.

use core::fmt;
use std::io;

use crate::base::migration_step::{Build, MigrationStep, ScheduledStep};

/// A migration that has not ended.
#[derive(Debug)]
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

/// Gives a node's other tasks access to the migrations. It keeps no file open.
pub trait Migrations: fmt::Debug + Send + Sync {
    /// Identifies the executable.
    fn build(&self) -> Build;

    /// Fails if a raise could skip a migration, or take another for it. Blocks on the disk.
    fn check_raise(&self, level: u32) -> io::Result<()>;
}
