//! Checks that a mechanism with one home is not written again elsewhere.

use crate::source::all;

#[test]
fn only_page_writes_prometheus_text() {
    let mut writers = Vec::new();
    for source in all() {
        let is_test = source.path.split(['/', '.']).any(|part| part == "tests");
        let code = source.text.split("\nmod tests {").next().unwrap();
        if !is_test && (code.contains("# TYPE") || code.contains("# HELP")) {
            writers.push(source.path);
        }
    }

    let is_one_home = writers.len() == 1 && writers[0].ends_with("metrics/page.rs");
    assert!(is_one_home, "write Prometheus text with `paxos::types::metrics::Page`: {writers:?}");
}
