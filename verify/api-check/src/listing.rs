//! The listing of an API, its text, and its comparison with later sources.
//!
//! An entry has one line for each of its paths, and then its indented facts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use syn::Item;

use crate::facts::{self, AND, Internals, WHERE};
use crate::workspace::{Target, Workspace};

const HEADER: &str = "# The public API of the last release. See docs/compatibility.md#checks.";
const INDENT: &str = "  ";

#[derive(Default, Eq, Ord, PartialEq, PartialOrd)]
struct Entry {
    /// Each path is followed by its kind, because a module and a function may share a name.
    paths: Vec<String>,
    facts: BTreeSet<String>,
}

pub(crate) struct Listing(Vec<Entry>);

impl Listing {
    pub(crate) fn of_release(workspace: &Workspace) -> Self {
        Self::of(workspace, &Self(Vec::new()), Internals::Omit)
    }

    /// Lists the API. Its signatures call a renamed item what `earlier` does.
    fn of(workspace: &Workspace, earlier: &Self, internals: Internals) -> Self {
        let mut paths = workspace.public_paths();
        for (target, paths) in &mut paths {
            for path in paths {
                *path = format!("{path} {}", kind(workspace, target));
            }
        }

        let earlier = earlier.by_path();
        let name = |paths: &[String]| {
            let known = paths.iter().find_map(|path| earlier.get(path.as_str()));
            let path = known.map_or(&paths[0], |entries| &entries[0].paths[0]);
            path.rsplit([':', ' ']).nth(1).unwrap().to_owned()
        };
        let names = paths.iter().map(|(target, paths)| (target.clone(), name(paths))).collect();

        let facts = facts::collect(workspace, &names, internals).into_iter();
        let entries = facts.map(|(target, facts)| Entry { paths: paths[&target].clone(), facts });
        Self(Vec::from_iter(entries.collect::<BTreeSet<_>>()))
    }

    pub(crate) fn parse(text: &str) -> Self {
        let mut entries = Vec::new();
        for paragraph in text.split("\n\n").filter(|paragraph| !paragraph.starts_with('#')) {
            let mut entry = Entry::default();
            for line in paragraph.lines() {
                match line.strip_prefix(INDENT) {
                    Some(fact) => entry.facts.extend([fact.to_owned()]),
                    None => entry.paths.push(line.to_owned()),
                }
            }
            entries.push(entry);
        }
        Self(entries)
    }

    pub(crate) fn has_crate(&self, name: &str) -> bool {
        self.by_path().contains_key(format!("{name} (module)").as_str())
    }

    /// A path has several entries if `cfg` chooses between them.
    fn by_path(&self) -> BTreeMap<&str, Vec<&Entry>> {
        let mut entries = BTreeMap::<_, Vec<_>>::new();
        for entry in &self.0 {
            for path in &entry.paths {
                entries.entry(path.as_str()).or_default().push(entry);
            }
        }
        entries
    }

    /// Describes each path and fact of this listing that `workspace` lacks.
    pub(crate) fn breaks(&self, workspace: &Workspace) -> Vec<String> {
        let current = Self::of(workspace, self, Internals::Include);
        let current = current.by_path();

        let mut breaks = Vec::new();
        for entry in &self.0 {
            let mut reported = BTreeSet::new();
            for path in &entry.paths {
                let Some(entries) = current.get(path.as_str()) else {
                    breaks.push(format!("{path} is gone"));
                    continue;
                };

                let facts: Vec<_> = entries.iter().flat_map(|entry| &entry.facts).collect();
                for fact in &entry.facts {
                    if !facts.iter().any(|now| implies(now, fact)) && reported.insert(fact) {
                        breaks.push(describe(path, fact, &facts));
                    }
                }
            }
        }
        breaks
    }
}

impl fmt::Display for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADER}")?;
        for entry in &self.0 {
            writeln!(f, "\n{}", entry.paths.join("\n"))?;
            entry.facts.iter().try_for_each(|fact| writeln!(f, "{INDENT}{fact}"))?;
        }
        Ok(())
    }
}

fn kind(workspace: &Workspace, target: &Target) -> &'static str {
    match target {
        Target::Module(_) => "(module)",
        Target::Foreign(_) => "(foreign)",
        Target::Item(index) => match workspace.items[*index].1 {
            Item::Const(_) | Item::Static(_) | Item::Fn(_) => "(value)",
            _ => "(type)",
        },
    }
}

/// Returns whether `now` states the same as `released`, and demands no more.
fn implies(now: &str, released: &str) -> bool {
    let (now, demands) = now.split_once(WHERE).unwrap_or((now, ""));
    let (released, allowed) = released.split_once(WHERE).unwrap_or((released, ""));
    let is_allowed = |demand| allowed.split(AND).any(|known| known == demand);
    now == released && demands.split_terminator(AND).all(is_allowed)
}

/// Shows a lost fact beside the current ones about the same member.
fn describe(path: &str, lost: &str, facts: &[&String]) -> String {
    fn member(fact: &str) -> Option<&str> {
        fact.split(WHERE).next()?.split(['(', '<', ':', '{']).next()
    }

    let similar = facts.iter().filter(|fact| member(fact) == member(lost));
    let lines = [format!("{path}\n  was: {lost}")].into_iter();
    lines.chain(similar.map(|fact| format!("  now: {fact}"))).collect::<Vec<_>>().join("\n")
}
