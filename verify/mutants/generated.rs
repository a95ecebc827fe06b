//! Runs the mutants that `cargo mutants --list --json --diff` generates.
//!
//! There are thousands, so the fastest tests run first and only survivors advance to the next
//! stage. Results are saved after each mutant, so an interrupted run can resume.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::catalogue::{Kind, Mutant};
use crate::layer::{Layer, Verdict};
use crate::runner::{Run, Runner};
use crate::scratch::{Scratch, hash};
use crate::shared_build::SharedBuild;
use crate::source::{Change, Sources, package_of};

/// The default number of seeds in the last stage.
pub(crate) const SEEDS: u64 = 200;

/// Reads a list, skipping mutants in tests and simulators.
pub(crate) fn read(list: &Path, sources: &Sources) -> Result<Vec<Mutant>, String> {
    let failed = |error: &dyn ToString| format!("{}: {}", list.display(), error.to_string());
    let text = fs::read_to_string(list).map_err(|error| failed(&error))?;
    let entries: Vec<Value> = serde_json::from_str(&text).map_err(|error| failed(&error))?;
    let mut mutants = Vec::new();
    for entry in &entries {
        let word =
            |name: &str| entry[name].as_str().ok_or(failed(&format!("an entry has no {name}")));
        let (name, file, diff) = (word("name")?, Path::new(word("file")?), word("diff")?);
        let (Some(package), Some(source)) = (package_of(file), sources.0.get(file)) else {
            continue;
        };
        let stale = || failed(&format!("{name} does not match the sources; make a new list"));
        mutants.push(Mutant {
            name: name.to_owned(),
            package: package.to_owned(),
            rule: String::new(),
            // A timeout counts as caught.
            kind: Kind::Liveness,
            layers: match package {
                "paxos-core" => {
                    vec![Layer::Rules, Layer::Properties, Layer::Codec, Layer::SeedsCore]
                }
                "paxos-storage" => vec![Layer::Log],
                "shard-store" => vec![Layer::Store],
                _ => vec![Layer::HostUnit],
            },
            killed_by: BTreeMap::new(),
            seeds: None,
            pending: false,
            changes: Ok(changes(file, &source.text, diff).ok_or_else(stale)?),
        });
    }
    Ok(mutants)
}

/// Turns a unified diff of `text` into one change per line, or `None` if it does not apply.
fn changes(file: &Path, text: &str, diff: &str) -> Option<Vec<Change>> {
    let mut changes = Vec::new();
    let mut at = 0;
    for line in diff.split_inclusive('\n').skip_while(|line| !line.starts_with("@@")) {
        let change = |span, text: &str| Change { file: file.into(), span, text: text.into() };
        match line.split_at_checked(1)? {
            ("@", header) => {
                let first: usize = header.split(['-', ',', ' ']).nth(2)?.parse().ok()?;
                at = text.split_inclusive('\n').take(first.checked_sub(1)?).map(str::len).sum();
            }
            ("+", new) => changes.push(change(at..at, new)),
            (sign, old) => {
                let end = text[at..].starts_with(old).then_some(at + old.len())?;
                changes.extend((sign == "-").then(|| change(at..end, "")));
                at = end;
            }
        }
    }
    Some(changes)
}

/// The result of each mutant, stored in a file next to the list.
pub(crate) struct Results {
    path: PathBuf,
    /// By mutant key: a final verdict, or the tree hash and the number of stages survived.
    lines: BTreeMap<String, String>,
}

impl Results {
    pub(crate) fn open(list: &Path) -> Self {
        let path = list.with_extension("seen");
        let text = fs::read_to_string(&path).unwrap_or_default();
        let split = |line: &str| line.split_once('\t').map(|(k, v)| (k.to_owned(), v.to_owned()));
        Self { lines: text.lines().filter_map(split).collect(), path }
    }

    /// Returns the number of stages survived on this tree, or `None` if the verdict is final.
    fn stages_of(&self, mutant: &Mutant, tree: u64) -> Option<usize> {
        let Some(line) = self.lines.get(&key(mutant)) else { return Some(0) };
        let rest = line.strip_prefix("left ")?;
        let known =
            rest.strip_prefix(&format!("{tree:x} ")).and_then(|rest| rest.split('\t').next());
        Some(known.and_then(|number| number.parse().ok()).unwrap_or(0))
    }

    fn put(&mut self, mutant: &Mutant, verdict: &str, words: &str) -> Result<(), String> {
        println!("{verdict:<24} {}: {words}", mutant.name);
        self.lines.insert(key(mutant), format!("{verdict}\t{}\t{words}", mutant.name));
        let mut out = String::new();
        for (key, line) in &self.lines {
            // Writing to a string cannot fail.
            let _ = writeln!(out, "{key}\t{line}");
        }
        fs::write(&self.path, out).map_err(|error| format!("{}: {error}", self.path.display()))
    }
}

/// Identifies a mutant by name and content, regardless of its position in the list.
fn key(mutant: &Mutant) -> String {
    let text = format!("{:?}", mutant.changes);
    format!("{:016x}", hash(&[mutant.name.as_bytes(), text.as_bytes()]))
}

/// Returns the mutants not yet recorded as caught or unviable.
pub(crate) fn open<'a>(chosen: Vec<&'a Mutant>, results: &Results) -> Vec<&'a Mutant> {
    chosen.into_iter().filter(|mutant| results.stages_of(mutant, 0).is_some()).collect()
}

/// Tests all mutants in the shared build, and returns the number of survivors.
pub(crate) fn judge(
    chosen: &[&Mutant],
    results: &mut Results,
    seeds: Option<u64>,
    (runner, scratch, shared_build): (&Runner, &Scratch, &SharedBuild),
) -> Result<usize, String> {
    for (number, why) in &shared_build.unbuildable {
        results.put(chosen[*number], "unviable", why)?;
    }
    let tree = scratch.hash();
    let mut left: Vec<usize> = shared_build.numbers.iter().copied().collect();
    let layers: Vec<Layer> = shared_build.layers().collect();
    let briefly = layers.iter().map(|layer| (*layer, true));
    let stages = briefly.take(1).chain(layers.iter().map(|layer| (*layer, false)));
    for (stage, (layer, is_brief)) in stages.enumerate() {
        println!(
            "testing {} mutants in {layer}{}",
            left.len(),
            if is_brief { ", briefly" } else { "" }
        );
        let mut survivors = Vec::new();
        for number in left {
            let mutant = chosen[number];
            let done = results.stages_of(mutant, tree).unwrap_or(0);
            if done > stage || !mutant.layers.contains(&layer) {
                survivors.push(number);
                continue;
            }
            let seeds = seeds.unwrap_or(SEEDS);
            let run = Run { seeds, known: None, number: Some(number), is_brief };
            let seen = shared_build.run(runner, layer, &run);
            if let Verdict::Survived { .. } = seen {
                survivors.push(number);
                results.put(mutant, &format!("left {tree:x} {}", stage + 1), &seen.to_string())?;
            } else {
                // Any failure counts, since the program passes without the mutant.
                results.put(mutant, "caught", &seen.to_string())?;
            }
        }
        left = survivors;
    }
    Ok(left.len())
}
