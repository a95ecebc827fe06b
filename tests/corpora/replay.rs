//! Runs every corpus input, both unchanged and with a few mutations.

use std::collections::BTreeSet;
use std::fs;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use fuzz_targets::Target;
use paxos_core::sim::Rng;

/// Keeps each corpus small enough to review.
const CORPUS_BYTES_MAX: u64 = 24 << 10;

pub(crate) fn fuzz_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../verify/fuzz")
}

/// Returns a target's inputs, sorted by name.
pub(crate) fn corpus(target: &str) -> Vec<(String, Vec<u8>)> {
    let dir = fuzz_dir().join("corpus").join(target);
    names(&dir)
        .into_iter()
        .map(|name| {
            let input = fs::read(dir.join(&name)).expect("a corpus holds files that can be read");
            (format!("{target}/{name}"), input)
        })
        .collect()
}

fn names(dir: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let name = |entry: fs::DirEntry| entry.file_name().into_string().expect("names are text");
    entries.map(|entry| name(entry.expect("a directory is read to its end"))).collect()
}

/// Runs a target and includes the input in the panic message on failure.
fn run(target: Target, name: &str, input: &[u8]) {
    let outcome = catch_unwind(|| target(input));
    let shown = input.escape_ascii();
    assert!(outcome.is_ok(), "{name} fails, for the reason above; its bytes: {shown}");
}

/// Returns whether `CORPUS` is unset or selects this input.
fn is_wanted(name: &str) -> bool {
    std::env::var("CORPUS").map_or(true, |wanted| name.starts_with(&wanted))
}

#[test]
fn every_input_of_every_corpus_passes() {
    let mut ran = 0;
    for (target_name, target) in fuzz_targets::ALL {
        for (name, input) in corpus(target_name) {
            if is_wanted(&name) {
                run(target, &name, &input);
                ran += 1;
            }
        }
    }
    assert!(ran > 0, "no input matches CORPUS");
}

/// A cheap substitute for fuzzing.
#[test]
fn every_mutated_input_passes() {
    for (target_name, target) in fuzz_targets::ALL {
        let inputs = corpus(target_name);
        // A recovery of a log takes much longer than a decoder.
        let changes = if target_name == "log_recovery" { 10 } else { 100 };
        for (name, input) in inputs.iter().filter(|(name, _)| is_wanted(name)) {
            let mut rng = Rng::new(input.len() as u64);
            for change in 0..changes {
                let (_, other) = rng.pick(&inputs);
                let mutant = changed(input, other, &mut rng);
                run(target, &format!("change {change} of {name}"), &mutant);
            }
        }
    }
}

fn changed(input: &[u8], other: &[u8], rng: &mut Rng) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for _ in 0..rng.between(1, 3) {
        let at = rng.below(bytes.len() as u64) as usize;
        match rng.below(5) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, rng.bits() as u8),
            2 => bytes.splice(at.., other.iter().skip(at).copied()).for_each(drop),
            3 if at < bytes.len() => bytes[at] ^= 1 << rng.below(8),
            _ if at < bytes.len() => bytes[at] = rng.bits() as u8,
            _ => {}
        }
    }
    bytes
}

/// A target missing from any of the three lists would silently not run there.
#[test]
fn targets_binaries_and_corpora_are_the_same() {
    let known: BTreeSet<_> = fuzz_targets::ALL.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(names(&fuzz_dir().join("corpus")), known, "a corpus for each target");
    let binaries = names(&fuzz_dir().join("fuzz_targets"));
    let expected: BTreeSet<_> = known.iter().map(|name| format!("{name}.rs")).collect();
    assert_eq!(binaries, expected, "a binary for each target");
    let manifest = fs::read_to_string(fuzz_dir().join("Cargo.toml")).expect("the file exists");
    for name in &known {
        assert!(manifest.contains(&format!("\nname = \"{name}\"\n")), "{name} is a binary");
        let path = fuzz_dir().join("fuzz_targets").join(format!("{name}.rs"));
        let text = fs::read_to_string(path).expect("the file exists");
        assert!(text.contains(&format!("run(\"{name}\", data)")), "{name} runs its target");
        assert!(fuzz_targets::named(name).is_some(), "the target can be found by name");
    }
}

#[test]
fn corpora_are_small() {
    for (target, _) in fuzz_targets::ALL {
        let bytes: usize = corpus(target).iter().map(|(_, input)| input.len()).sum();
        assert!(bytes as u64 <= CORPUS_BYTES_MAX, "{target} has {bytes} bytes of inputs");
    }
}
