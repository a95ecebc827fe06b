//! The dependency graph and the search for a short cycle in it.
//!
//! The first nodes are the transactions. The others are junctions, which join many transactions to
//! many others with a linear number of edges. No cycle consists only of junctions.

use std::collections::VecDeque;

use super::{Dependency, Edge};

#[derive(Clone, Copy, PartialEq)]
enum Visit {
    New,
    OnPath,
    Done,
}

pub(super) struct Graph {
    transactions: usize,
    successors: Vec<Vec<(usize, Dependency)>>,
}

impl Graph {
    pub(super) fn new(transactions: usize) -> Self {
        Self { transactions, successors: vec![Vec::new(); transactions] }
    }

    pub(super) fn add_junction(&mut self) -> usize {
        self.successors.push(Vec::new());
        self.successors.len() - 1
    }

    /// Adds an edge, unless it leads from a node to itself.
    pub(super) fn add_edge(&mut self, from: usize, to: usize, dependency: Dependency) {
        if from != to {
            self.successors[from].push((to, dependency));
        }
    }

    /// Returns a cycle, if there is one.
    pub(super) fn find_cycle(&self) -> Option<Vec<Edge>> {
        // Depth-first search can return a very long cycle. Shorten it, for a readable report.
        const ATTEMPTS: usize = 8;

        let first = self.shortest_cycle_through(self.transaction_on_cycle()?)?;
        let others = first.iter().skip(1).step_by(first.len().div_ceil(ATTEMPTS));
        let shortest = others
            .filter_map(|edge| self.shortest_cycle_through(edge.from))
            .min_by_key(Vec::len)
            .filter(|other| other.len() < first.len());
        Some(shortest.unwrap_or(first))
    }

    /// Depth-first search, without recursion because a path may span the whole history.
    fn transaction_on_cycle(&self) -> Option<usize> {
        let mut visits = vec![Visit::New; self.successors.len()];
        let mut path = Vec::new();
        for root in 0..self.transactions {
            if visits[root] == Visit::New {
                visits[root] = Visit::OnPath;
                path.push((root, self.successors[root].iter()));
            }

            while let Some((node, edges)) = path.last_mut() {
                let Some(&(next, _)) = edges.next() else {
                    visits[*node] = Visit::Done;
                    path.pop();
                    continue;
                };

                match visits[next] {
                    Visit::New => {
                        visits[next] = Visit::OnPath;
                        path.push((next, self.successors[next].iter()));
                    }
                    Visit::OnPath => {
                        let mut nodes = path.iter().rev().map(|(node, _)| *node);
                        return nodes.find(|node| *node < self.transactions);
                    }
                    Visit::Done => {}
                }
            }
        }
        None
    }

    /// Breadth-first search in which junctions add nothing to a path's length.
    fn shortest_cycle_through(&self, start: usize) -> Option<Vec<Edge>> {
        // For each node reached, the last transaction before it and the edge that led there.
        let mut reached = vec![None; self.successors.len()];
        let mut queue = VecDeque::from([(start, start)]);
        while reached[start].is_none() {
            let (node, transaction) = queue.pop_front()?;
            for &(next, dependency) in &self.successors[node] {
                if reached[next].is_none() {
                    reached[next] = Some((transaction, dependency));
                    if next < self.transactions {
                        queue.push_back((next, next));
                    } else {
                        queue.push_front((next, transaction));
                    }
                }
            }
        }

        let mut cycle = Vec::new();
        let mut to = start;
        while cycle.is_empty() || to != start {
            let (from, dependency) = reached[to]?;
            cycle.push(Edge { from, to, dependency });
            to = from;
        }

        cycle.reverse();
        Some(cycle)
    }
}
