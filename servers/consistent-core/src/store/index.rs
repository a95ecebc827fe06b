//! The retained versions of every key, in a copy-on-write B+ tree that counts its keys.
//!
//! Every range response has the number of keys in the whole range, however small its limit. Each
//! subtree therefore records how many of its keys exist, and when that set last changed. A count
//! visits only the two edges of the range and the subtrees in which a key was created or deleted
//! after the requested revision.
//!
//! # Invariants
//!
//! - Every key in the tree has at least one version.
//! - Cloning is cheap. A change copies only the nodes on its path that a clone still shares.

use std::collections::VecDeque;
use std::ops::{Bound, RangeBounds};
use std::slice;
use std::sync::Arc;

use bytes::Bytes;

use crate::store::entry::{Change, KeyValue, Revision};

/// Maximum number of keys in a leaf, or of children in a branch. Tests use deeper trees.
const FANOUT: usize = if cfg!(test) { 8 } else { 32 };

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// One key and its retained changes.
#[derive(Clone, Debug)]
pub(super) struct Versions {
    pub(super) key: Bytes,
    /// Oldest first.
    pub(super) changes: VecDeque<Arc<Change>>,
}

impl Versions {
    /// Returns the last change at or before a revision.
    pub(super) fn change_at(&self, at: Revision) -> Option<&Arc<Change>> {
        let last = self.changes.back()?;
        if last.revision() <= at {
            return Some(last);
        }
        let known = self.changes.partition_point(|change| change.revision() <= at);
        self.changes.get(known.checked_sub(1)?)
    }

    pub(super) fn entry_at(&self, at: Revision) -> Option<&KeyValue> {
        self.change_at(at)?.entry()
    }

    fn census(&self) -> Census {
        match self.changes.back().map(|change| &**change) {
            Some(Change::Put(entry)) => Census { keys: 1, since: entry.created },
            Some(Change::Delete { at, .. }) => Census { keys: 0, since: *at },
            None => Census::default(),
        }
    }
}

/// The number of keys that exist in a subtree at every revision from `since` on.
#[derive(Clone, Copy, Debug, Default)]
struct Census {
    keys: usize,
    since: Revision,
}

impl Census {
    fn plus(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, since: self.since.max(other.since) }
    }

    fn keys_at(self, at: Revision) -> Option<usize> {
        (self.since <= at).then_some(self.keys)
    }
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Vec<Versions>),
    Branch(Vec<Child>),
}

#[derive(Clone, Debug)]
struct Child {
    /// No key of this child is lower, and every key of the preceding child is.
    first: Bytes,
    census: Census,
    node: Arc<Node>,
}

impl Child {
    fn new(first: Bytes, node: Node) -> Self {
        let census = match &node {
            Node::Leaf(keys) => keys.iter().map(Versions::census).reduce(Census::plus),
            Node::Branch(children) => children.iter().map(|one| one.census).reduce(Census::plus),
        };
        Self { first, census: census.unwrap_or_default(), node: Arc::new(node) }
    }

    /// Splits a node in half if it is too large.
    fn fitted(first: Bytes, mut node: Node) -> Vec<Self> {
        fn upper_half<T>(items: &mut Vec<T>) -> Vec<T> {
            let upper = items.split_off(items.len() / 2);
            items.shrink_to_fit();
            upper
        }

        let upper = (node.len() > FANOUT).then(|| match &mut node {
            Node::Leaf(keys) => {
                let upper = upper_half(keys);
                Self::new(upper[0].key.clone(), Node::Leaf(upper))
            }
            Node::Branch(children) => {
                let upper = upper_half(children);
                Self::new(upper[0].first.clone(), Node::Branch(upper))
            }
        });
        [Self::new(first, node)].into_iter().chain(upper).collect()
    }
}

/// Returns the index of the child that covers `key`.
fn position(children: &[Child], key: &[u8]) -> usize {
    children[1..].partition_point(|child| child.first[..] <= *key)
}

fn bound_position(children: &[Child], bound: Bound<&[u8]>) -> Option<usize> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) => Some(position(children, key)),
        Bound::Unbounded => None,
    }
}

/// Splits the child at `at` if it is too large, or merges it with a sibling if it is too small.
fn rebalance(children: &mut Vec<Child>, at: usize) {
    let len = children[at].node.len();
    let merges = len < FANOUT / 4 && children.len() > 1;
    if len <= FANOUT && !merges {
        return;
    }

    let at = if merges { at.saturating_sub(1) } else { at };
    let Child { first, node, .. } = children.remove(at);
    let mut node = Arc::unwrap_or_clone(node);
    if merges {
        match (&mut node, Arc::unwrap_or_clone(children.remove(at).node)) {
            (Node::Leaf(keys), Node::Leaf(more)) => keys.extend(more),
            (Node::Branch(children), Node::Branch(more)) => children.extend(more),
            _ => unreachable!("all leaves are at the same depth"),
        }
    }
    children.splice(at..at, Child::fitted(first, node));
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(keys) => keys.len(),
            Self::Branch(children) => children.len(),
        }
    }

    /// Returns the result of `edit`, and the key's census before and after it.
    fn update<T>(
        &mut self,
        key: &Bytes,
        edit: impl FnOnce(&mut Versions) -> T,
    ) -> (T, Census, Census) {
        match self {
            Self::Leaf(keys) => {
                let at = keys.binary_search_by(|one| one.key.cmp(key)).unwrap_or_else(|at| {
                    let changes = VecDeque::with_capacity(1);
                    keys.insert(at, Versions { key: key.clone(), changes });
                    at
                });
                let before = keys[at].census();
                let result = edit(&mut keys[at]);
                let after = keys[at].census();
                if keys[at].changes.is_empty() {
                    keys.remove(at);
                }
                (result, before, after)
            }
            Self::Branch(children) => {
                let at = position(children, key);
                let child = &mut children[at];
                let (result, before, after) = Arc::make_mut(&mut child.node).update(key, edit);
                child.census.keys -= before.keys;
                child.census = child.census.plus(after);
                rebalance(children, at);
                (result, before, after)
            }
        }
    }

    fn count(&self, bounds: Bounds<'_>, at: Revision) -> usize {
        let children = match self {
            Self::Leaf(keys) => {
                let within = keys.iter().filter(|one| within(bounds, &one.key));
                return within.filter(|one| one.entry_at(at).is_some()).count();
            }
            Self::Branch(children) => children,
        };

        let first = bound_position(children, bounds.0);
        let last = bound_position(children, bounds.1);
        let count = |index: usize| {
            let edge = |edge, bound| if edge == Some(index) { bound } else { Bound::Unbounded };
            let child = &children[index];
            let bounds = (edge(first, bounds.0), edge(last, bounds.1));
            let is_inside = bounds == (Bound::Unbounded, Bound::Unbounded);
            let known = child.census.keys_at(at).filter(|_| is_inside);
            known.unwrap_or_else(|| child.node.count(bounds, at))
        };
        (first.unwrap_or(0)..=last.unwrap_or(children.len() - 1)).map(count).sum()
    }
}

fn within(bounds: Bounds<'_>, key: &[u8]) -> bool {
    RangeBounds::<[u8]>::contains(&bounds, key)
}

#[derive(Clone, Debug)]
pub(super) struct Index {
    root: Arc<Node>,
}

impl Default for Index {
    fn default() -> Self {
        Self { root: Arc::new(Node::Leaf(Vec::new())) }
    }
}

impl Index {
    pub(super) fn get(&self, key: &[u8]) -> Option<&Versions> {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(keys) => {
                    return keys.get(keys.binary_search_by(|one| one.key[..].cmp(key)).ok()?);
                }
                Node::Branch(children) => node = &children[position(children, key)].node,
            }
        }
    }

    /// Edits a key's versions, which are empty for a new key. A key left without any is removed.
    pub(super) fn update<T>(&mut self, key: &Bytes, edit: impl FnOnce(&mut Versions) -> T) -> T {
        let root = Arc::make_mut(&mut self.root);
        let (result, ..) = root.update(key, edit);
        if root.len() > FANOUT {
            let full = std::mem::replace(root, Node::Leaf(Vec::new()));
            *root = Node::Branch(Child::fitted(Bytes::new(), full));
        } else if let Node::Branch(children) = root
            && let [only] = &children[..]
        {
            self.root = Arc::clone(&only.node);
        }
        result
    }

    /// Returns the number of keys that exist within `bounds` at a revision.
    pub(super) fn count(&self, bounds: Bounds<'_>, at: Revision) -> usize {
        self.root.count(bounds, at)
    }

    /// Returns the entries that exist within `bounds` at a revision, in key order.
    pub(super) fn entries<'a, 'b>(&'a self, bounds: Bounds<'b>, at: Revision) -> Entries<'a, 'b> {
        let mut entries = Entries { branches: Vec::new(), leaf: [].iter(), end: bounds.1, at };
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(keys) => {
                    let from = (bounds.0, Bound::Unbounded);
                    entries.leaf =
                        keys[keys.partition_point(|one| !within(from, &one.key))..].iter();
                    return entries;
                }
                Node::Branch(children) => {
                    let first = bound_position(children, bounds.0).unwrap_or(0);
                    entries.branches.push(children[first + 1..].iter());
                    node = &children[first].node;
                }
            }
        }
    }
}

/// The iterator of [`Index::entries`].
#[derive(Debug)]
pub(super) struct Entries<'a, 'b> {
    /// The children still to visit, for each level from the root down.
    branches: Vec<slice::Iter<'a, Child>>,
    leaf: slice::Iter<'a, Versions>,
    end: Bound<&'b [u8]>,
    at: Revision,
}

impl<'a> Iterator for Entries<'a, '_> {
    type Item = &'a KeyValue;

    fn next(&mut self) -> Option<&'a KeyValue> {
        let bounds = (Bound::Unbounded, self.end);
        loop {
            for versions in &mut self.leaf {
                if !within(bounds, &versions.key) {
                    return None;
                }
                if let Some(entry) = versions.entry_at(self.at) {
                    return Some(entry);
                }
            }

            match self.branches.last_mut()?.next() {
                None => drop(self.branches.pop()),
                Some(child) if !within(bounds, &child.first) => return None,
                // The subtree holds only deleted keys.
                Some(child) if child.census.keys_at(self.at) == Some(0) => {}
                Some(child) => match &*child.node {
                    Node::Leaf(keys) => self.leaf = keys.iter(),
                    Node::Branch(children) => self.branches.push(children.iter()),
                },
            }
        }
    }
}
