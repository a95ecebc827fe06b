//! The builds of a release on tables: the first, one that panics on some commands, and its corrections.

use crate::sim::cluster::checks::recorder::WRITE;
use crate::sim::digest_of;

/// The faulty build panics on one of this many commands of the workload.
const COMMANDS_PER_BUG: u64 = 8;

/// Precedes the part of a process's name that stands for its executable.
pub(crate) const FILE_LABEL: &str = "file:";

/// Ends the id of a command that only the strict build refuses.
pub(crate) const MALFORMED: &str = "-malformed";

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Build {
    #[default]
    First,
    Faulty,
    Corrected,
    /// A correction that also refuses the commands that are marked as [`MALFORMED`].
    Strict,
}

impl Build {
    /// Returns what the names of its processes begin with.
    pub(crate) fn prefix(self) -> Option<&'static str> {
        match self {
            Self::First => None,
            Self::Faulty => Some("faulty-"),
            Self::Corrected => Some("corrected-"),
            Self::Strict => Some("strict-"),
        }
    }

    /// Returns the build of the process that this thread is running.
    #[cfg(feature = "tables")]
    pub(super) fn current() -> Self {
        let process = crate::sim::cluster::world::Process::current();
        let name = process.map_or_default(|process| process.to_string());
        let is_named = |build: &Self| build.prefix().is_some_and(|prefix| name.contains(prefix));
        [Self::Faulty, Self::Corrected, Self::Strict].into_iter().find(is_named).unwrap_or_default()
    }
}

/// Names the executable of the current process, unless that is the first.
#[cfg(feature = "tables")]
pub(super) fn identity() -> Option<String> {
    let name = crate::sim::cluster::world::Process::current()?.to_string();
    let file = name.split_once(FILE_LABEL).map(|(_, file)| file);
    file.or(Build::current().prefix()).map(str::to_owned)
}

/// Returns whether the faulty build panics on the command with this id. The others apply it.
pub(crate) fn triggers_bug(id: &str) -> bool {
    id.starts_with(WRITE) && digest_of(&id).is_multiple_of(COMMANDS_PER_BUG)
}
