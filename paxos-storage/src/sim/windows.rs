//! The rules by which Windows refuses calls that Linux allows (docs/adr/platforms.md).
//!
//! Invariant: a refused call changes nothing, and no other call is affected by the rules.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::SimFs;
use super::device::Disk;
use super::process::LockOwner;

/// A call that was refused.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Violation {
    path: PathBuf,
    rule: Rule,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Rule {
    OpenBelow,
    Locked,
    ReadOnly,
    ReservedName,
    Case,
}

impl Violation {
    fn describe(&self) -> String {
        let (action, reason) = match self.rule {
            Rule::OpenBelow => ("rename", "a file below it is open"),
            Rule::Locked => ("read or write", "another handle has locked it"),
            Rule::ReadOnly => ("fsync", "it is not open for writing"),
            Rule::ReservedName => ("create", "its name or a character in it is reserved"),
            Rule::Case => ("create", "another name differs only in case"),
        };
        format!("Windows cannot {action} {}: {reason}", self.path.display())
    }
}

impl SimFs {
    /// Makes these calls of [attached](SimFs::attach) processes fail with
    /// [`ErrorKind::PermissionDenied`], and records them for [`SimFs::take_violation`]:
    ///
    /// - renaming a directory while anything below it is open;
    /// - reading or writing a file that another handle has locked;
    /// - fsyncing a file that is not open for writing;
    /// - creating a name that Windows reserves, or that differs from another only in case.
    pub fn enforce_windows_rules(&self) {
        self.disk().has_windows_rules = true;
    }

    /// Returns the first refusal under [`SimFs::enforce_windows_rules`] since the last call. A rename
    /// does not count if it has meanwhile been repeated with the files closed.
    pub fn take_violation(&self) -> Option<String> {
        std::mem::take(&mut self.disk().violations).first().map(Violation::describe)
    }
}

impl Disk {
    fn check_rule(
        &mut self,
        rule: Rule,
        path: &Path,
        is_broken: impl FnOnce(&Self) -> bool,
    ) -> io::Result<()> {
        if !self.has_windows_rules || !is_broken(self) {
            return Ok(());
        }

        let violation = Violation { path: path.to_owned(), rule };
        let error = io::Error::new(ErrorKind::PermissionDenied, violation.describe());
        if !self.violations.contains(&violation) {
            self.violations.push(violation);
        }
        Err(error)
    }

    pub(super) fn check_closed_below(&mut self, path: &Path) -> io::Result<()> {
        self.check_rule(Rule::OpenBelow, path, |disk| {
            let below = disk.names.descendants(path);
            disk.handles.values().any(|open| below.iter().any(|(_, inode)| inode == open))
        })?;

        self.violations.retain(|earlier| earlier.rule != Rule::OpenBelow || earlier.path != path);
        Ok(())
    }

    pub(super) fn check_unlocked(
        &mut self,
        inode: usize,
        path: &Path,
        caller: LockOwner,
    ) -> io::Result<()> {
        self.check_rule(Rule::Locked, path, |disk| {
            disk.inode_locks.get(&inode).is_some_and(|owner| *owner != caller)
        })
    }

    pub(super) fn check_syncable(&mut self, path: &Path, is_writable: bool) -> io::Result<()> {
        self.check_rule(Rule::ReadOnly, path, |_| !is_writable)
    }

    /// Checks a new name. `old` is the path that a rename gives up for it.
    pub(super) fn check_name(&mut self, path: &Path, old: Option<&Path>) -> io::Result<()> {
        let Some((dir, name)) = path.parent().zip(path.file_name()) else { return Ok(()) };
        self.check_rule(Rule::ReservedName, path, |_| is_reserved(&name.to_string_lossy()))?;
        self.check_rule(Rule::Case, path, |disk| {
            disk.names.list(dir).iter().any(|other| {
                other != name && other.eq_ignore_ascii_case(name) && old != Some(&dir.join(other))
            })
        })
    }
}

fn is_reserved(name: &str) -> bool {
    let stem = name.split_once('.').map_or(name, |(stem, _)| stem).to_ascii_uppercase();
    let port = stem.strip_suffix(|last| matches!(last, '1'..='9'));

    matches!(&*stem, "CON" | "PRN" | "AUX" | "NUL")
        || matches!(port, Some("COM" | "LPT"))
        || name.ends_with([' ', '.'])
        || name.contains(|character| character < ' ' || "<>:\"\\|?*".contains(character))
}
