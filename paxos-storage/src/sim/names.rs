//! The directory tree of a simulated disk: as processes see it, and as it is on the device.
//!
//! # Invariants
//!
//! - A change reaches the device whole, so a rename is atomic. It is certain once a directory that
//!   it touches has been fsynced.
//! - A change reaches the device only together with its prerequisites.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Inodes by path. Keyed by `OsString`, which compares faster than `Path`.
type Paths = BTreeMap<OsString, usize>;

/// A directory's inode, and a name in it.
type Entry = (usize, OsString);

/// Stands for the directory that holds `/` and the first components of relative paths.
const TOP: usize = usize::MAX;

#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    pub(super) files: Paths,
    dirs: Paths,
    durable: BTreeMap<Entry, usize>,
    /// In write order.
    pending: Vec<Pending>,
}

/// A change to the tree. The parents of its paths must exist, and so must a path that it removes.
#[derive(Clone, Copy, Debug)]
pub(super) enum NameChange<'a> {
    Link(&'a Path, usize),
    MakeDir(&'a Path, usize),
    Rename(&'a Path, &'a Path),
    Unlink(&'a Path),
}

/// Which earlier changes must survive a crash if this one does.
#[derive(Clone, Copy, Debug)]
pub(super) enum Survival {
    /// None, which is all that [`crate::fs::FileSystem`] promises.
    Independent,
    /// Those without which the call would have had another effect. Otherwise a crash could give a
    /// directory two names, or drop one that was only moved.
    Causal,
}

/// A change that has not been fsynced.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) order: u64,
    inode: usize,
    from: Option<Entry>,
    to: Option<Entry>,
    /// The order numbers of earlier changes.
    prerequisites: Vec<u64>,
}

impl Pending {
    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.from.iter().chain(&self.to)
    }

    pub(super) fn is_in(&self, dir: usize) -> bool {
        self.entries().any(|(parent, _)| *parent == dir)
    }

    fn apply(self, durable: &mut BTreeMap<Entry, usize>) {
        // A crash may have left another file under the old name of a renamed one.
        if let Some(from) = &self.from
            && (self.to.is_none() || durable.get(from) == Some(&self.inode))
        {
            durable.remove(from);
        }
        durable.extend(self.to.map(|to| (to, self.inode)));
    }
}

/// Removes redundant separators.
fn key(path: &Path) -> OsString {
    path.components().collect::<PathBuf>().into()
}

fn lookup(paths: &Paths, path: &Path) -> Option<usize> {
    paths.get(path.as_os_str()).or_else(|| paths.get(&key(path))).copied()
}

/// Returns what lies below `dir` at any depth, relative to it.
fn below(paths: &Paths, dir: &Path) -> Vec<(PathBuf, usize)> {
    let first = Path::new(&key(dir)).join("").into_os_string();
    paths
        .range(first..)
        .map_while(|(path, inode)| {
            Some((Path::new(path).strip_prefix(dir).ok()?.to_owned(), *inode))
        })
        .filter(|(path, _)| !path.as_os_str().is_empty())
        .collect()
}

impl Names {
    pub(super) fn file(&self, path: &Path) -> Option<usize> {
        lookup(&self.files, path)
    }

    pub(super) fn dir(&self, path: &Path) -> Option<usize> {
        lookup(&self.dirs, path)
    }

    pub(super) fn find(&self, path: &Path) -> Option<usize> {
        self.file(path).or_else(|| self.dir(path))
    }

    /// Returns the relative paths and the inodes below `dir`, sorted, so parents come first.
    pub(super) fn descendants(&self, dir: &Path) -> Vec<(PathBuf, usize)> {
        let mut found = below(&self.dirs, dir);
        found.append(&mut below(&self.files, dir));
        found.sort_unstable_by(|(left, _), (right, _)| left.as_os_str().cmp(right.as_os_str()));
        found
    }

    /// Returns the names in a directory, sorted.
    pub(super) fn list(&self, dir: &Path) -> Vec<OsString> {
        let paths = self.descendants(dir).into_iter().map(|(path, _)| path.into_os_string());
        paths.filter(|path| Path::new(path).iter().nth(1).is_none()).collect()
    }

    pub(super) fn pending(&self) -> &[Pending] {
        &self.pending
    }

    fn entry(&self, path: &Path) -> Entry {
        let parent = path.parent().and_then(|parent| self.dir(parent));
        (parent.unwrap_or(TOP), path.iter().next_back().unwrap_or_default().to_owned())
    }

    /// Makes a change visible, but not durable.
    pub(super) fn change(&mut self, change: NameChange<'_>, survival: Survival, order: u64) {
        let existing = |path| self.find(path).expect("the caller has looked the path up");
        let (inode, from, to) = match change {
            NameChange::Link(to, inode) | NameChange::MakeDir(to, inode) => (inode, None, Some(to)),
            NameChange::Rename(from, to) => (existing(from), Some(from), Some(to)),
            NameChange::Unlink(from) => (existing(from), Some(from), None),
        };

        self.pending.push(Pending {
            order,
            inode,
            from: from.map(|path| self.entry(path)),
            to: to.map(|path| self.entry(path)),
            prerequisites: match survival {
                Survival::Independent => Vec::new(),
                Survival::Causal => self.prerequisites(from, to),
            },
        });

        let is_dir = matches!(change, NameChange::MakeDir(..))
            || from.is_some_and(|from| self.dir(from).is_some());
        let paths = if is_dir { &mut self.dirs } else { &mut self.files };
        if let Some(from) = from {
            paths.remove(&key(from));
        }
        paths.extend(to.map(|to| (key(to), inode)));

        if is_dir && let Some(from) = from {
            self.move_descendants(from, to);
        }
    }

    fn move_descendants(&mut self, from: &Path, to: Option<&Path>) {
        for paths in [&mut self.files, &mut self.dirs] {
            for (relative, inode) in below(paths, from) {
                paths.remove(&key(&from.join(&relative)));
                paths.extend(to.map(|to| (key(&to.join(&relative)), inode)));
            }
        }
    }

    fn prerequisites(&self, from: Option<&Path>, to: Option<&Path>) -> Vec<u64> {
        let mut paths: Vec<_> = from.into_iter().chain(to).collect();
        // What moves to another directory must be reachable there.
        if let Some((from, to)) = from.zip(to) {
            paths.extend(to.ancestors().skip(1).take_while(|dir| !from.starts_with(dir)));
        }
        let mut orders: Vec<_> = paths.iter().filter_map(|path| self.last_change(path)).collect();

        // A directory is removed or replaced only after it was emptied.
        if let Some(emptied) = to.or(from).and_then(|path| self.dir(path)) {
            let inside = self.pending.iter().filter(|change| change.is_in(emptied));
            orders.extend(inside.map(|change| change.order));
        }
        orders
    }

    fn last_change(&self, path: &Path) -> Option<u64> {
        let entry = self.entry(path);
        let last = self.pending.iter().rfind(|change| change.entries().any(|own| *own == entry));
        last.map(|change| change.order)
    }

    /// Makes the selected changes and their prerequisites durable.
    pub(super) fn commit(&mut self, is_selected: impl Fn(&Pending) -> bool) {
        let mut orders = BTreeSet::new();
        for change in self.pending.iter().rev() {
            if is_selected(change) || orders.contains(&change.order) {
                orders.insert(change.order);
                orders.extend(&change.prerequisites);
            }
        }

        for change in self.pending.extract_if(.., |change| orders.contains(&change.order)) {
            change.apply(&mut self.durable);
        }
    }

    /// Makes the presence or absence of a path and of its ancestors durable.
    pub(super) fn commit_path(&mut self, path: &Path) {
        let orders: Vec<_> = path.ancestors().filter_map(|path| self.last_change(path)).collect();
        self.commit(|change| orders.contains(&change.order));
    }

    /// Writes a file's entry directly to the device.
    pub(super) fn insert_durably(&mut self, path: &Path, inode: usize) {
        self.durable.insert(self.entry(path), inode);
        self.files.insert(key(path), inode);
    }

    /// Forgets all that is not on the device, and returns the inodes that still have a path.
    pub(super) fn reload(&mut self, is_dir: impl Fn(usize) -> bool) -> BTreeSet<usize> {
        let durable = std::mem::take(self).durable;
        let mut unvisited = vec![(TOP, PathBuf::new())];
        while let Some((dir, dir_path)) = unvisited.pop() {
            let entries = durable.range((dir, OsString::new())..);
            for ((_, name), &inode) in entries.take_while(|((parent, _), _)| *parent == dir) {
                let path = dir_path.join(name);
                self.durable.insert((dir, name.clone()), inode);
                if is_dir(inode) {
                    self.dirs.insert(path.clone().into(), inode);
                    unvisited.push((inode, path));
                } else {
                    self.files.insert(path.into(), inode);
                }
            }
        }

        self.durable.values().copied().collect()
    }
}
