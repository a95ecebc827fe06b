//! Records what the replicas apply, as a tree whose paths are the histories of all their states.
//!
//! A state cannot hold a handle, because snapshots replace it. Each run therefore has a thread of
//! its own, and the record is local to that.

use core::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use paxos_core::ids::ClusterId;
use serde::{Deserialize, Serialize};

use crate::app::Context;
use crate::sim::digest_of;

/// Identifies a sequence of applied commands. The default is the empty one.
#[derive(
    Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize,
)]
pub(crate) struct Head(u64);

/// Begins the id of each command of the workload.
pub(crate) const WRITE: &str = "write-";
/// The id of every timer's command.
pub(crate) const TIMER: &str = "timer";
/// Begins the id of a migration's step, which ends with its number of rows.
pub(crate) const STEP: &str = "step-";
pub(crate) const FOUNDING: &str = "founding";

/// One applied command.
pub(crate) struct Entry {
    pub(crate) head: Head,
    pub(crate) id: String,
    pub(crate) cx: Context,
    parent: Option<Rc<Self>>,
}

thread_local! {
    static ENTRIES: RefCell<BTreeMap<Head, Rc<Entry>>> = RefCell::default();
    static TOKENS: RefCell<Vec<(ClusterId, u64)>> = RefCell::default();
}

pub(crate) fn extend(parent: Head, id: String, cx: Context) -> Head {
    let head = Head(digest_of(&(parent, &id, cx.slot(), cx.now(), cx.level())));
    let entry = Entry { head, id, cx, parent: parent.last() };
    ENTRIES.with_borrow_mut(|entries| {
        entries.entry(head).or_insert_with(|| Rc::new(entry));
    });
    head
}

impl Head {
    pub(crate) fn last(self) -> Option<Rc<Entry>> {
        ENTRIES.with_borrow(|entries| entries.get(&self).cloned())
    }

    /// Returns the commands, newest first.
    pub(crate) fn entries(self) -> impl Iterator<Item = Rc<Entry>> {
        core::iter::successors(self.last(), |entry| entry.parent.clone())
    }

    pub(crate) fn extends(self, prefix: Self) -> bool {
        prefix == Self::default() || self.entries().any(|entry| entry.head == prefix)
    }

    /// Returns the longest prefix of commands that all `match`.
    pub(crate) fn prefix_while(self, matches: impl Fn(&Entry) -> bool) -> Self {
        let entries: Vec<_> = self.entries().collect();
        let kept = entries.iter().rev().take_while(|entry| matches(entry));
        kept.last().map_or_default(|entry| entry.head)
    }
}

impl core::fmt::Display for Head {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self.last() {
            Some(entry) => write!(f, "{} in {}", entry.id, entry.cx.slot()),
            None => f.write_str("the initial state"),
        }
    }
}

pub(crate) fn record_token(cluster: ClusterId, token: u64) {
    TOKENS.with_borrow_mut(|tokens| tokens.push((cluster, token)));
}

pub(crate) fn take_tokens() -> Vec<(ClusterId, u64)> {
    TOKENS.take()
}
