//! Parses the output of cargo, the test harness, the simulator and the model checker.

use std::path::PathBuf;

/// Returns the test executables that cargo reports.
pub(crate) fn executables(output: &str) -> Vec<PathBuf> {
    let named = output.lines().filter(|line| line.trim_start().starts_with("Executable "));
    named.filter_map(|line| Some(line.rsplit_once('(')?.1.trim_end_matches(')').into())).collect()
}

pub(crate) fn first_error(output: &str) -> String {
    let mut errors = output.lines().filter(|line| line.starts_with("error"));
    errors.next().or(output.lines().last()).unwrap_or("cargo printed nothing").to_owned()
}

/// Returns the names of the tests that failed.
pub(crate) fn failed_tests(output: &str) -> Vec<&str> {
    let failed = |line| str::strip_suffix(str::strip_prefix(line, "test ")?, " ... FAILED");
    output.lines().filter_map(failed).collect()
}

/// Summarizes the first failure. Prefers a seed's message, then failed test names, then a panic.
pub(crate) fn failure(output: &str) -> Option<String> {
    if let Some((seed, words)) = output.lines().filter_map(failed_seed).min() {
        return Some(format!("seed {seed}: {words}"));
    }
    let mut failed = failed_tests(output);
    // Tests that quote a rule are the most informative.
    failed.sort_unstable_by_key(|name| (!name.starts_with("protocol_rules::"), *name));
    if let Some(first) = failed.first() {
        let first = first.split(" (line").next().unwrap_or(first);
        let more = failed.len() - 1;
        return Some(if more == 0 { first.to_owned() } else { format!("{first} and {more} more") });
    }
    // The model checker prints the violation before its steps.
    if let Some(fault) = output.lines().find_map(|line| line.strip_prefix("BROKEN: ")) {
        return Some(format!("broken: {fault}"));
    }
    // An allocation failure aborts the process before any test is reported as failed.
    if let Some(line) = output.lines().find(|line| line.starts_with("memory allocation of ")) {
        return Some(line.to_owned());
    }
    let mut lines = output.lines();
    lines
        .find(|line| line.contains("panicked at "))
        .map(|_| format!("panic: {}", lines.next().unwrap_or_default()))
}

/// Returns the test that failed or, in the simulator's output, `seed N`.
pub(crate) fn killer(output: &str) -> Option<String> {
    // A documentation test has spaces in its name and cannot be selected.
    let test = failed_tests(output).into_iter().filter(|name| !name.contains(' ')).min();
    let seed = || output.lines().filter_map(failed_seed).min();
    test.map(str::to_owned).or_else(|| seed().map(|(seed, _)| format!("seed {seed}")))
}

fn failed_seed(line: &str) -> Option<(u64, &str)> {
    let (seed, words) = line.strip_prefix("seed ")?.split_once(": ")?;
    Some((seed.trim_end_matches(" FAILED").parse().ok()?, words))
}

/// Returns whether the output so far reports a failed test or seed.
pub(crate) fn is_finding(output: &str) -> bool {
    !failed_tests(output).is_empty() || output.lines().any(|line| failed_seed(line).is_some())
}
