//! The shapes of random partitions, taken from the literature on partial partitions.

use testkit::Rng;
use testkit::proxy::Edge;

/// The topology of a partition.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Shape {
    /// One replica is cut off in both directions.
    Isolate,
    /// Two groups that do not reach each other.
    Split,
    /// Two groups, and one replica that reaches both.
    Bridge,
    /// Every replica reaches only one hub replica, which is never the targeted replica.
    QuorumLoss,
    /// The replicas form a line, and each reaches only its neighbours.
    Chain,
    /// Some links are dead in one direction.
    OneWay,
}

/// Returns the links that `shape` cuts. `focus` is the targeted replica.
pub(crate) fn cuts(shape: Shape, nodes: usize, focus: usize, rng: &mut Rng) -> Vec<Edge> {
    let others: Vec<usize> = (0..nodes).filter(|&node| node != focus).collect();
    let row = rng.shuffled(&others);
    match shape {
        Shape::Isolate => cut_where(nodes, |from, to| from == focus || to == focus),
        Shape::Split => {
            // The targeted replica is in the smaller group.
            let size = 1 + rng.below(((nodes - 1) / 2).max(1) as u64) as usize;
            let mut part = vec![focus];
            part.extend(&row[..size - 1]);
            cut_where(nodes, |from, to| part.contains(&from) != part.contains(&to))
        }
        Shape::Bridge => {
            let bridge = row[0];
            let mut part = vec![focus];
            part.extend(&row[1..nodes / 2]);
            cut_where(nodes, |from, to| {
                let between = part.contains(&from) != part.contains(&to);
                between && from != bridge && to != bridge
            })
        }
        Shape::QuorumLoss => {
            let hub = row[0];
            cut_where(nodes, |from, to| from != hub && to != hub)
        }
        Shape::Chain => {
            let mut chain = row;
            chain.insert(rng.below(nodes as u64) as usize, focus);
            let place = |node| chain.iter().position(|&other| other == node).unwrap_or_default();
            cut_where(nodes, |from, to| place(from).abs_diff(place(to)) > 1)
        }
        Shape::OneWay => match rng.below(4) {
            // Cut its outgoing links.
            0 => cut_where(nodes, |from, _| from == focus),
            // Cut its incoming links.
            1 => cut_where(nodes, |_, to| to == focus),
            // A single link.
            2 => vec![if rng.permille(500) { (focus, row[0]) } else { (row[0], focus) }],
            // Cut random links, each in at most one direction.
            _ => {
                let mut cuts = Vec::new();
                for low in 0..nodes {
                    for high in low + 1..nodes {
                        match rng.below(3) {
                            0 => cuts.push((low, high)),
                            1 => cuts.push((high, low)),
                            _ => {}
                        }
                    }
                }
                cuts
            }
        },
    }
}

fn cut_where(nodes: usize, dead: impl Fn(usize, usize) -> bool) -> Vec<Edge> {
    let edges = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
    edges.filter(|&(from, to)| from != to && dead(from, to)).collect()
}
