//! `--check`: validates the catalogues against the sources without building anything.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::catalogue::{Kind, Mutant};
use crate::layer::Layer;

/// The fewest mutants that the catalogues must hold, and the most of the kind `compile`.
const MUTANTS_MIN: usize = 64;
const COMPILE_MAX: usize = 10;

/// Prints every fault, and returns whether there is none.
pub(crate) fn run(root: &Path, files: &[PathBuf], mutants: &[Mutant]) -> bool {
    let mut faults = Vec::new();
    let mut numbers = BTreeMap::new();
    for mutant in mutants {
        let mut fault = |why: &str| {
            faults.push(format!("catalogue/{}.toml: {}: {why}", mutant.package, mutant.name));
        };
        if let Err(why) = &mutant.changes {
            fault(&format!("stale: {why}"));
        }
        if mutant.layers.is_empty() {
            fault("it names no layer");
        }
        if mutant.kind == Kind::Safety && mutant.layers.len() < 2 {
            fault("a safety mutant needs at least two layers");
        }
        if (mutant.kind == Kind::Compile) != (mutant.layers == [Layer::Compile]) {
            fault("the kind `compile` and the layer `compile` go only with each other");
        }
        if let Some(other) = numbers.insert(mutant.name.split('-').next(), &mutant.name) {
            fault(&format!("{other} has the same number"));
        }
    }
    let pending = mutants.iter().filter(|mutant| mutant.pending).count();
    let total = mutants.len() - pending;
    let compiled = mutants.iter().filter(|mutant| mutant.kind == Kind::Compile).count();
    if compiled > COMPILE_MAX {
        faults
            .push(format!("{compiled} mutants of the kind `compile`; the limit is {COMPILE_MAX}"));
    }
    if total < MUTANTS_MIN {
        faults.push(format!("{total} mutants; at least {MUTANTS_MIN} are required"));
    }
    warn_of_missing_tests(root, files, mutants);
    for fault in &faults {
        println!("{fault}");
    }
    println!("total {total} pending {pending} faults {}", faults.len());
    faults.is_empty()
}

/// A missing test is not a fault: the runner falls back to the whole layer, which is only slower.
fn warn_of_missing_tests(root: &Path, files: &[PathBuf], mutants: &[Mutant]) {
    let mut functions = BTreeSet::new();
    for file in files.iter().filter(|file| file.extension().is_some_and(|kind| kind == "rs")) {
        let text = fs::read_to_string(root.join(file)).unwrap_or_default();
        let names = text.split("fn ").filter_map(|rest| rest.split_once('('));
        functions.extend(names.map(|(name, _)| name.to_owned()));
    }
    for mutant in mutants {
        for test in mutant.killed_by.values() {
            if test.rsplit_once("::").is_some_and(|(_, name)| !functions.contains(name)) {
                println!("warning: {}: its killing test {test} does not exist", mutant.name);
            }
        }
    }
}
