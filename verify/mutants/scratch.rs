//! The scratch copy of the repository, in which mutants are applied and built.
//!
//! It lives in `target/mutants`, or `target/mutants/LANE`. An unchanged file keeps its modification
//! time, so each build does only the work that a mutant requires.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::layer::Layer;

/// A copy of all files that git tracks or would track.
pub(crate) struct Scratch {
    root: PathBuf,
    tree: PathBuf,
    target: PathBuf,
    /// The original text of each mutated file. The real tree may change during a run.
    originals: Vec<(PathBuf, String)>,
    /// A hash of every file that a layer may read.
    hash: u64,
}

impl Scratch {
    /// Updates the copy from the tree at `root`. Each lane has its own copy.
    pub(crate) fn open(root: &Path, files: &[PathBuf], lane: Option<&str>) -> Result<Self, String> {
        let base = root.join("target/mutants");
        let base = lane.map_or(base.clone(), |lane| base.join(lane));
        let mut scratch = Self {
            root: root.to_owned(),
            tree: base.join("tree"),
            target: base.join("build"),
            originals: Vec::new(),
            hash: 0,
        };
        for file in files {
            let bytes = scratch.copy(file)?;
            if !file.starts_with("verify/mutants/catalogue") && !file.starts_with("docs") {
                let name = file.as_os_str().as_encoded_bytes();
                scratch.hash = hash(&[&scratch.hash.to_le_bytes(), name, &bytes]);
            }
        }
        scratch.remove_others(&scratch.tree, files)?;
        Ok(scratch)
    }

    pub(crate) fn tree(&self) -> &Path {
        &self.tree
    }

    pub(crate) fn target(&self) -> &Path {
        &self.target
    }

    fn copy(&self, file: &Path) -> Result<Vec<u8>, String> {
        let (from, to) = (self.root.join(file), self.tree.join(file));
        let failed = |error| format!("cannot copy {}: {error}", file.display());
        let bytes = fs::read(&from).map_err(failed)?;
        if fs::read(&to).is_ok_and(|old| old == bytes) {
            return Ok(bytes);
        }
        if let Some(parent) = to.parent() {
            fs::create_dir_all(parent).map_err(failed)?;
        }
        fs::write(&to, &bytes).map_err(failed)?;
        Ok(bytes)
    }

    /// Returns whether `layer` has passed on identical sources with the same shared build.
    pub(crate) fn has_passed(&self, layer: Layer, built: u64) -> bool {
        fs::read_to_string(self.passed(layer)).is_ok_and(|text| text == self.mark(built))
    }

    pub(crate) fn remember(&self, layer: Layer, built: u64) -> Result<(), String> {
        let path = self.passed(layer);
        let mark = self.mark(built);
        fs::write(&path, mark).map_err(|error| format!("{}: {error}", path.display()))
    }

    fn mark(&self, built: u64) -> String {
        format!("{:x} {built:x}", self.hash)
    }

    fn passed(&self, layer: Layer) -> PathBuf {
        self.target.join(format!("passed-{layer}"))
    }

    /// Deletes files that no longer exist in the real tree.
    fn remove_others(&self, dir: &Path, files: &[PathBuf]) -> Result<(), String> {
        let failed = |error| format!("cannot remove stale files from {}: {error}", dir.display());
        for entry in fs::read_dir(dir).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            if path.is_dir() {
                self.remove_others(&path, files)?;
            } else if path
                .strip_prefix(&self.tree)
                .is_ok_and(|file| !files.iter().any(|kept| kept == file))
            {
                fs::remove_file(&path).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Writes the files of one mutant, to be built on its own.
    pub(crate) fn apply(&mut self, texts: &BTreeMap<PathBuf, String>) -> Result<(), String> {
        // This build invalidates the cached texts of the shared build.
        let woven = self.target.join("woven");
        if woven.exists() {
            fs::remove_dir_all(&woven).map_err(|error| format!("{}: {error}", woven.display()))?;
        }
        texts.iter().try_for_each(|(file, text)| {
            self.keep(file)?;
            let path = self.tree.join(file);
            fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))
        })
    }

    fn read(&self, file: &Path) -> Result<String, String> {
        let path = self.tree.join(file);
        fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Replaces a file until `restore`. If the text equals the previous replacement, the previous
    /// modification time is reused, so an interrupted run keeps its build.
    pub(crate) fn replace(&mut self, file: &Path, text: &str) -> Result<(), String> {
        self.keep(file)?;
        let (path, last) = (self.tree.join(file), self.target.join("woven").join(file));
        let failed = |error| format!("{}: {error}", path.display());
        fs::write(&path, text).map_err(failed)?;
        if fs::read(&last).is_ok_and(|old| old == text.as_bytes()) {
            let time = fs::metadata(&last).and_then(|data| data.modified()).map_err(failed)?;
            let open = fs::File::options().append(true).open(&path);
            return open.and_then(|file| file.set_modified(time)).map_err(failed);
        }
        last.parent().map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
        // Written after the file itself, so its time never makes a stale build look current.
        fs::write(&last, text).map_err(failed)
    }

    fn keep(&mut self, file: &Path) -> Result<(), String> {
        let path = self.tree.join(file);
        if self.originals.iter().all(|(kept, _)| *kept != path) {
            self.originals.push((path, self.read(file)?));
        }
        Ok(())
    }

    /// Reverts all changes.
    pub(crate) fn restore(&mut self) -> Result<(), String> {
        self.originals.drain(..).try_for_each(|(path, text)| {
            fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))
        })
    }
}

/// Returns the files below `root` that git tracks or would track.
pub(crate) fn list_files(root: &Path) -> Result<Vec<PathBuf>, String> {
    let listed = Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .current_dir(root)
        .output()
        .map_err(|error| format!("cannot run git: {error}"))?;
    if !listed.status.success() {
        return Err(String::from_utf8_lossy(&listed.stderr).into_owned());
    }
    let names = String::from_utf8_lossy(&listed.stdout);
    let files = names.split('\0').filter(|name| !name.is_empty()).map(PathBuf::from);
    // A tracked file may have been deleted.
    Ok(files.filter(|file| root.join(file).is_file()).collect())
}

/// FNV-1a over all parts: the same sample for the same salt on every machine.
pub(crate) fn hash(parts: &[&[u8]]) -> u64 {
    let bytes = parts.iter().flat_map(|part| part.iter());
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
