//! Reads and updates the catalogues, `catalogue/<package>.toml`. `verify/mutants/README.md` describes them.

use std::collections::BTreeMap;
use std::fs;
use std::iter;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::layer::Layer;
use crate::source::{Change, Sources};

/// The packages that have a catalogue.
const PACKAGES: [&str; 5] =
    ["paxos-core", "paxos-storage", "paxos-transport-quic", "multi-paxos", "shard-store"];

/// The kind of rule that a mutant breaks.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// Something that must never happen can happen. At least two layers must catch it.
    Safety,
    /// Transactions can show an anomaly, which the checker of their histories must find.
    Isolation,
    /// Something that must happen may not.
    Liveness,
    /// A limit, or a check of input from a peer, a user or a file.
    Edge,
    /// A guarantee of the log about corruption, device failures or restarts.
    Storage,
    /// A rule that the types enforce.
    Compile,
}

/// One find-and-replace.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Edit {
    /// Limits the search to functions called `name` or `Type::name`.
    pub(crate) function: Option<String>,
    pub(crate) find: String,
    pub(crate) replace: String,
}

/// One `[[mutant]]` table.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Entry {
    name: String,
    rule: String,
    kind: Kind,
    layers: Vec<Layer>,
    #[serde(default)]
    killed_by: BTreeMap<Layer, String>,
    seeds: Option<u64>,
    #[serde(default)]
    pending: bool,
    function: Option<String>,
    find: String,
    replace: String,
    #[serde(default)]
    also: Vec<Edit>,
}

impl Entry {
    pub(crate) fn edits(&self) -> impl Iterator<Item = Edit> {
        let (find, replace) = (self.find.clone(), self.replace.clone());
        iter::once(Edit { function: self.function.clone(), find, replace }).chain(self.also.clone())
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Catalogue {
    mutant: Vec<Entry>,
}

/// One broken rule, located in the sources.
#[derive(Debug)]
pub(crate) struct Mutant {
    pub(crate) name: String,
    pub(crate) package: String,
    pub(crate) rule: String,
    pub(crate) kind: Kind,
    /// All of them must fail.
    pub(crate) layers: Vec<Layer>,
    /// The test, or `seed N`, that each layer tries first.
    pub(crate) killed_by: BTreeMap<Layer, String>,
    /// The number of seeds to run, if it needs more than the default.
    pub(crate) seeds: Option<u64>,
    /// Checked by `--check`, but run only with `--pending`.
    pub(crate) pending: bool,
    /// Its changes, or the reason why it is stale.
    pub(crate) changes: Result<Vec<Change>, String>,
}

fn path(root: &Path, package: &str) -> PathBuf {
    root.join(format!("verify/mutants/catalogue/{package}.toml"))
}

fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

/// Reads all catalogues and locates each mutant.
pub(crate) fn read_all(root: &Path, sources: &Sources) -> Result<Vec<Mutant>, String> {
    let mut mutants = Vec::new();
    for package in PACKAGES {
        let path = path(root, package);
        let catalogue: Catalogue = toml::from_str(&read(&path)?)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        mutants.extend(catalogue.mutant.into_iter().map(|entry| Mutant {
            changes: sources.locate(package, &entry),
            name: entry.name,
            package: package.to_owned(),
            rule: entry.rule,
            kind: entry.kind,
            layers: entry.layers,
            killed_by: entry.killed_by,
            seeds: entry.seeds,
            pending: entry.pending,
        }));
    }
    Ok(mutants)
}

/// Stores the killing tests of a caught mutant, and clears its `pending` flag.
pub(crate) fn record(
    root: &Path,
    mutant: &Mutant,
    killed_by: &[(Layer, &str)],
) -> Result<(), String> {
    let path = path(root, &mutant.package);
    let text = with_killers(&read(&path)?, &mutant.name, killed_by);
    fs::write(&path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Edits lines instead of serializing the catalogue, which keeps its comments and layout.
fn with_killers(catalogue: &str, name: &str, killed_by: &[(Layer, &str)]) -> String {
    let own_name = format!("name = \"{name}\"");
    let mut lines = Vec::new();
    let mut is_own = false;
    for line in catalogue.lines() {
        is_own = line == own_name || is_own && line != "[[mutant]]";
        if is_own && (line.starts_with("killed_by.") || line == "pending = true") {
            continue;
        }
        lines.push(line.to_owned());
        if is_own && line.starts_with("layers = ") {
            let entry = |(layer, test): &(Layer, &str)| format!("killed_by.{layer} = \"{test}\"");
            lines.extend(killed_by.iter().map(entry));
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recording_changes_only_the_named_entry() {
        let entry = |name, rest| format!("[[mutant]]\nname = \"{name}\"\nlayers = []\n{rest}\n");
        let old = "pending = true\nkilled_by.rules = \"a::old\"";
        let before = entry("1-a", old) + &entry("2-b", old);
        let after = entry("1-a", "killed_by.rules = \"a::new\"") + &entry("2-b", old);
        assert_eq!(with_killers(&before, "1-a", &[(Layer::Rules, "a::new")]), after);
    }
}
