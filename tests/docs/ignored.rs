//! Checks that a part of the gate runs each ignored test.

use crate::source::{all, assert_none, read};

/// Functions that use the test harness only as an entry point.
const NOT_TESTS: [&str; 5] = [
    "node_process",
    "write_app_fixture",
    "write_fixture",
    "write_groups_fixture",
    "write_hosts_fixture",
];

/// Returns whether `./gate full` has a part of this name, which runs the tests with this mark.
fn runs_mark(gate: &str, mark: &str) -> bool {
    let between = |start: &str, end: &str| Some(gate.split_once(start)?.1.split_once(end)?.0);
    let parts = between("\nparts=(", ")").unwrap();
    let body = between(&format!("\npart_{mark}() {{"), "\n}").unwrap_or_default();

    parts.split_whitespace().any(|part| part == mark)
        && body.contains(&format!("run_marked {mark}"))
}

#[test]
fn the_gate_runs_every_ignored_test() {
    let gate = read("gate");
    let mut orphans = Vec::new();

    for source in all() {
        let lines: Vec<_> = source.text.lines().map(str::trim).collect();
        for (index, line) in lines.iter().enumerate() {
            let is_conditional = line.starts_with("#[cfg_attr(") && line.contains(", ignore");
            if !line.starts_with("#[ignore") && !line.starts_with("ignore = ") && !is_conditional {
                continue;
            }

            let (_, rest) = lines[index..].iter().find_map(|line| line.split_once("fn ")).unwrap();
            let name = rest.split('(').next().unwrap();
            let reason = line.strip_prefix("#[ignore = \"").unwrap_or_default();
            let mark = reason.split([':', '"']).next().unwrap();
            if !runs_mark(&gate, mark) && !NOT_TESTS.contains(&name) {
                orphans.push(format!("{}:{}: {name}", source.path, index + 1));
            }
        }
    }
    assert_none(&orphans, "nothing runs these tests; give each a mark of CONTRIBUTING.md#checks");
}
