//! Tests of partition shapes, episode generation and fault selection.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use testkit::Rng;
use testkit::proxy::Edge;

use crate::episode::{DrawInput, Episode, Step, draw};
use crate::fault::{self, Fault};
use crate::shape::{Shape, cuts};

/// Returns the replicas that `node` reaches in both directions.
fn neighbours(nodes: usize, cut: &[Edge], node: usize) -> Vec<usize> {
    let lives = |edge: Edge| !cut.contains(&edge);
    let others = (0..nodes).filter(|other| *other != node);
    others.filter(|other| lives((node, *other)) && lives((*other, node))).collect()
}

fn reachable(nodes: usize, cut: &[Edge], from: usize) -> BTreeSet<usize> {
    let mut seen = BTreeSet::from([from]);
    let mut queue = VecDeque::from([from]);
    while let Some(node) = queue.pop_front() {
        for next in neighbours(nodes, cut, node) {
            if seen.insert(next) {
                queue.push_back(next);
            }
        }
    }
    seen
}

fn every_case(shape: Shape, check: impl Fn(usize, usize, &[Edge])) {
    for nodes in [3, 5] {
        for focus in 0..nodes {
            for seed in 0..50 {
                let cut = cuts(shape, nodes, focus, &mut Rng::new(seed, 1));
                let valid = |edge: &Edge| edge.0 != edge.1 && edge.0 < nodes && edge.1 < nodes;
                assert!(cut.iter().all(valid), "{shape:?} {cut:?}");
                check(nodes, focus, &cut);
            }
        }
    }
}

#[test]
fn isolate_cuts_off_only_the_focus() {
    every_case(Shape::Isolate, |nodes, focus, cut| {
        assert!(neighbours(nodes, cut, focus).is_empty());
        assert_eq!(reachable(nodes, cut, (focus + 1) % nodes).len(), nodes - 1);
    });
}

#[test]
fn split_leaves_a_majority_without_the_focus() {
    every_case(Shape::Split, |nodes, focus, cut| {
        let part = reachable(nodes, cut, focus).len();
        assert!(part <= nodes / 2, "{part} of {nodes}");
        let rest = (0..nodes).find(|node| !reachable(nodes, cut, *node).contains(&focus));
        assert_eq!(reachable(nodes, cut, rest.unwrap()).len(), nodes - part);
    });
}

#[test]
fn bridge_joins_parts_that_do_not_reach_each_other() {
    every_case(Shape::Bridge, |nodes, focus, cut| {
        let bridges: Vec<_> =
            (0..nodes).filter(|node| neighbours(nodes, cut, *node).len() == nodes - 1).collect();
        assert_eq!(bridges.len(), 1);
        assert_ne!(bridges[0], focus);
        assert!(neighbours(nodes, cut, focus).len() < nodes - 1);
    });
}

#[test]
fn quorum_loss_leaves_only_the_hub_with_a_quorum() {
    every_case(Shape::QuorumLoss, |nodes, focus, cut| {
        let hub = neighbours(nodes, cut, focus);
        assert_eq!(hub.len(), 1);
        assert_eq!(neighbours(nodes, cut, hub[0]).len(), nodes - 1);
        for node in (0..nodes).filter(|node| *node != hub[0]) {
            assert_eq!(neighbours(nodes, cut, node), hub);
        }
    });
}

#[test]
fn chain_connects_only_neighbours() {
    every_case(Shape::Chain, |nodes, _, cut| {
        let degrees: Vec<_> = (0..nodes).map(|node| neighbours(nodes, cut, node).len()).collect();
        assert_eq!(degrees.iter().filter(|degree| **degree == 1).count(), 2, "{degrees:?}");
        assert_eq!(degrees.iter().filter(|degree| **degree == 2).count(), nodes - 2);
        assert_eq!(reachable(nodes, cut, 0).len(), nodes);
    });
}

#[test]
fn one_way_cuts_spare_the_reverse_direction() {
    let mut seen = 0;
    for seed in 0..50 {
        let cut = cuts(Shape::OneWay, 5, 2, &mut Rng::new(seed, 1));
        let both = cut.iter().any(|(from, to)| cut.contains(&(*to, *from)));
        assert!(!both, "{cut:?}");
        seen += usize::from(!cut.is_empty());
    }
    assert!(seen > 40, "most of them cut something: {seen}");
}

fn episodes(seed: u64, count: usize) -> Vec<Episode> {
    let mut rng = Rng::new(seed, 0);
    let input = DrawInput { menu: &Fault::ALL, nodes: 5, leader: Some(3) };
    (0..count).map(|_| draw(&input, &mut rng)).collect()
}

#[test]
fn seed_determines_the_episodes() {
    assert_eq!(episodes(7, 100), episodes(7, 100));
    assert_ne!(episodes(7, 100), episodes(8, 100));
}

#[test]
fn every_fault_is_drawn_alone_and_with_others() {
    let drawn = episodes(1, 2_000);
    for fault in Fault::ALL {
        let with = |alone: bool| {
            let mut these = drawn.iter().filter(|episode| episode.faults.contains(&fault));
            these.any(|episode| (episode.faults.len() == 1) == alone)
        };
        assert!(with(true) && with(false), "{}", fault.name());
    }
}

/// Steps are ordered and fit in the episode. A paused replica resumes within 10 s, and a killed one
/// restarts.
#[test]
fn steps_are_within_bounds() {
    for episode in episodes(2, 2_000) {
        assert!(episode.steps.is_sorted_by_key(|(at, _)| *at), "{episode:?}");
        assert!(episode.length <= Duration::from_secs(25), "{episode:?}");
        for (place, (at, step)) in episode.steps.iter().enumerate() {
            assert!(*at <= episode.length, "{episode:?}");
            let later = &episode.steps[place..];
            match step {
                Step::Pause(node) => {
                    let resumed = later.iter().find(|(_, other)| *other == Step::Resume(*node));
                    let pause = resumed.unwrap().0.checked_sub(*at).unwrap();
                    assert!(pause <= Duration::from_secs(10), "{pause:?}");
                }
                Step::Kill(nodes) => {
                    for node in nodes {
                        let starts = |step: &Step| matches!(step, Step::Start(at, _) if at == node);
                        assert!(later.iter().any(|(_, step)| starts(step)), "{episode:?}");
                    }
                }
                Step::Cut(_)
                | Step::Restore(_)
                | Step::Worsen(..)
                | Step::Start(..)
                | Step::Resume(_)
                | Step::Fill => {}
            }
        }
    }
}

#[test]
fn faults_are_chosen_by_name_and_by_group() {
    assert_eq!(fault::parse("all").unwrap().len(), Fault::ALL.len());
    assert_eq!(fault::parse("kill,pause,kill").unwrap(), [Fault::Kill, Fault::Pause]);
    let groups: usize =
        ["network", "process", "disk"].map(|name| fault::parse(name).unwrap().len()).iter().sum();
    assert_eq!(groups, Fault::ALL.len());
    for fault in Fault::ALL {
        assert_eq!(fault::parse(fault.name()).unwrap(), [fault]);
    }
    assert!(fault::parse("kill,flood").unwrap_err().contains("flood"));
}
