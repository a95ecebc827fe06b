//! Checks the diagrams of docs/how-it-works.md, and its links to functions.
//!
//! `REGENERATE=1 cargo test -p paxos-core --lib diagram::tests::manual` draws the diagrams again.
//! Look at each, and compare it with the page, which names its replicas, slots and ballots.
//!
//! A change to the protocol or the simulator may move a scene, or remove it from its run. Find it
//! again, if need be with another seed, in the output of
//! `simulate --replicas-max 4 --commands 6 --leases 0 --seed N --trace`.

use core::ops::RangeInclusive;
use std::fs;
use std::path::PathBuf;

use super::is_quiet;
use crate::sim::report::trace::{Record, Trace};
use crate::sim::{Diagram, Limits, run_seed};
use crate::trace::Event;

/// The part of a run that one diagram shows.
struct Scene {
    file: &'static str,
    title: &'static str,
    seed: u64,
    replicas: u16,
    /// The scene's lines in the output of `--trace`, counted from 1.
    lines: RangeInclusive<usize>,
    /// Events that the page explains. A diagram without them fails, even when it is drawn again.
    events: &'static [&'static str],
}

const SCENES: [Scene; 4] = [
    Scene {
        file: "write.svg",
        title: "A write",
        seed: 1000,
        replicas: 3,
        lines: 254..=282,
        events: &["r3  proposes commands in 2 at 1.3", "r2  chosen: 2 = ", "r1  applied 2"],
    },
    Scene {
        file: "election.svg",
        title: "An election that recovers a value",
        seed: 1467,
        replicas: 3,
        lines: 355..=416,
        events: &["Reject 4.1", "Promise 5.3 for 5..: 5 = c3#1 at 4.1", "r3  committed 5"],
    },
    Scene {
        file: "read.svg",
        title: "A read",
        seed: 53,
        replicas: 3,
        lines: 277..=294,
        events: &["r2  takes read 1", "r2  reads up to 1 at point 2"],
    },
    Scene {
        file: "members.svg",
        title: "r4 replaces r3 as a voter",
        seed: 318,
        replicas: 4,
        lines: 1301..=1364,
        events: &["epoch 3 governs from 11", "Promise 2.3 for 8..", "r3  committed 10"],
    },
];

fn docs() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

/// Moves each change of role or prefix before the outputs that it causes. The simulator records
/// such a change only at the end of the replica's step.
fn put_causes_first(records: &mut [&Record]) {
    let is_change = |event: &Event| matches!(event, Event::Role { .. } | Event::Committed { .. });
    let is_output = |event: &Event| {
        matches!(event, Event::Sent { .. } | Event::Persist { .. } | Event::Apply { .. })
    };

    let steps = records.chunk_by_mut(|first, second| {
        (first.at, first.replica) == (second.at, second.replica)
            && (is_output(&second.event) || is_change(&second.event))
    });
    for step in steps {
        step.sort_by_key(|record| is_output(&record.event));
    }
}

/// Draws a scene without heartbeats, timers and the simulator's notes.
fn draw(scene: &Scene) -> String {
    let limits = Limits {
        replicas_max: 4,
        commands: 6,
        leases: 0,
        trace_capacity: Some(usize::MAX),
        ..Limits::default()
    };
    let run = run_seed(scene.seed, &limits).trace;

    // The events before the scene are kept, because they determine who leads when it starts.
    let mut records = Vec::new();
    let mut shown = 0;
    for (line, record) in (1..=*scene.lines.end()).zip(run.records()) {
        if record.replica.is_some() && !is_quiet(record) {
            records.push(record);
            shown += usize::from(scene.lines.contains(&line));
        }
    }

    let before = records.len() - shown;
    put_causes_first(&mut records[before..]);
    let mut trace = Trace::new(Some(usize::MAX));
    for record in records {
        trace.push(record.at, record.replica, &record.event);
    }

    let title = format!("{} (seed {})", scene.title, scene.seed);
    Diagram::new(&trace, scene.replicas, &title).last(shown).svg()
}

#[test]
fn diagrams_are_current() {
    for scene in &SCENES {
        let file = scene.file;
        let svg = draw(scene);
        for event in scene.events {
            assert!(svg.contains(event), "{file} lacks `{event}`: find the scene again");
        }
        assert!(!svg.contains('\u{2026}'), "{file} has a truncated label");

        let path = docs().join("how-it-works").join(file);
        if testkit::should_regenerate() {
            fs::write(&path, &svg).unwrap();
        }
        let is_current = fs::read_to_string(&path).unwrap() == svg;
        assert!(is_current, "{file} is out of date: run this test with REGENERATE=1");
    }
}

#[test]
fn linked_functions_exist() {
    let page = fs::read_to_string(docs().join("how-it-works.md")).unwrap();
    for link in page.split("[`").skip(1) {
        let (name, rest) = link.split_once("`](").unwrap();
        let (path, _) = rest.split_once(')').unwrap();
        let code = fs::read_to_string(docs().join(path)).unwrap();
        assert!(code.contains(&format!("fn {name}(")), "{path} has no function `{name}`");
    }
}
