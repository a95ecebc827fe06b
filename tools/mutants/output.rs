//! What programs say, and what that means.

use std::path::PathBuf;

/// The test programs that cargo says it built.
pub(crate) fn executables(said: &str) -> Vec<PathBuf> {
    let named = said.lines().filter(|line| line.trim_start().starts_with("Executable "));
    named.filter_map(|line| Some(line.rsplit_once('(')?.1.trim_end_matches(')').into())).collect()
}

pub(crate) fn first_error(said: &str) -> String {
    let mut errors = said.lines().filter(|line| line.starts_with("error"));
    errors.next().or(said.lines().last()).unwrap_or("cargo said nothing").to_owned()
}

/// The names of the tests that failed.
pub(crate) fn failed_tests(said: &str) -> Vec<&str> {
    let failed = |line| str::strip_suffix(str::strip_prefix(line, "test ")?, " ... FAILED");
    said.lines().filter_map(failed).collect()
}

/// What the first check that failed is called, or says: the words of a seed, which say most, or
/// the names of the tests that failed, or a panic's words.
pub(crate) fn failure(said: &str) -> Option<String> {
    if let Some((seed, words)) = said.lines().filter_map(failed_seed).min() {
        return Some(format!("seed {seed}: {words}"));
    }
    let mut failed = failed_tests(said);
    // The tests that quote a rule say most.
    failed.sort_unstable_by_key(|name| (!name.starts_with("paper::"), *name));
    if let Some(first) = failed.first() {
        let first = first.split(" (line").next().unwrap_or(first);
        let more = failed.len() - 1;
        return Some(if more == 0 { first.to_owned() } else { format!("{first} and {more} more") });
    }
    // A small world that breaks says how before it shows the steps.
    if let Some(fault) = said.lines().find_map(|line| line.strip_prefix("BROKEN: ")) {
        return Some(format!("broken: {fault}"));
    }
    // An allocation that cannot be had ends the program at once, before any test is said to fail.
    if let Some(line) = said.lines().find(|line| line.starts_with("memory allocation of ")) {
        return Some(line.to_owned());
    }
    let mut lines = said.lines();
    lines
        .find(|line| line.contains("panicked at "))
        .map(|_| format!("panic: {}", lines.next().unwrap_or_default()))
}

/// The test that failed or, in the simulator's output, `seed N`.
pub(crate) fn killer(said: &str) -> Option<String> {
    // A documentation test has spaces in its name and cannot be selected.
    let test = failed_tests(said).into_iter().filter(|name| !name.contains(' ')).min();
    let seed = || said.lines().filter_map(failed_seed).min();
    test.map(str::to_owned).or_else(|| seed().map(|(seed, _)| format!("seed {seed}")))
}

fn failed_seed(line: &str) -> Option<(u64, &str)> {
    let (seed, words) = line.strip_prefix("seed ")?.split_once(": ")?;
    Some((seed.trim_end_matches(" FAILED").parse().ok()?, words))
}

/// Whether a program that still runs has named something that failed.
pub(crate) fn is_finding(said: &str) -> bool {
    !failed_tests(said).is_empty() || said.lines().any(|line| failed_seed(line).is_some())
}
