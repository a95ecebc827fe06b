//! Values, and how operations change them.
//!
//! Operations run on a [`Draft`], which leaves the stored value alone and yields a [`Patch`].
//! Applying a patch returns the patch that undoes it. So a version of a list costs only what changed.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;

use bytes::Bytes;
use paxos::sharding::clocks::Timestamp;
use resp_server::expiry::{Expiry, Requirement};
use resp_server::resp::parse_integer;
use serde::{Deserialize, Serialize};

use crate::op::{Action, Condition, End, Kind, OVERHEAD, Outcome, STRING_BYTES_MAX, weight};

/// The size up to which [`Action::Load`] returns a list. All replicas must agree on it.
const SHORT_LIST_BYTES: usize = 2 << 10;

/// The value of a key.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Value {
    #[default]
    Absent,
    String(Bytes),
    /// Never empty.
    List(VecDeque<Bytes>),
    /// A string or a list, with its deadline in milliseconds since 1970.
    Expiring(u64, Box<Value>),
}

/// A change of a value.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Patch {
    Replace(Value),
    /// Leaves the list without a deadline.
    Splice(Box<Splice>),
    /// Leaves the list with this deadline.
    Timed(u64, Box<Splice>),
}

/// Keeps one range of a list, and puts new items before and after it.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Splice {
    front: VecDeque<Bytes>,
    kept: Range<usize>,
    back: VecDeque<Bytes>,
}

impl Value {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Absent => 0,
            Self::String(string) => string.len(),
            Self::List(items) => weight(items),
            Self::Expiring(_, value) => value.bytes(),
        }
    }

    pub(crate) fn item_count(&self) -> usize {
        match self {
            Self::Absent | Self::String(_) => 0,
            Self::List(items) => items.len(),
            Self::Expiring(_, value) => value.item_count(),
        }
    }

    pub(crate) fn deadline(&self) -> Option<u64> {
        if let Self::Expiring(deadline, _) = self { Some(*deadline) } else { None }
    }

    pub(crate) fn with_deadline(self, deadline: Option<u64>) -> Self {
        let value = if let Self::Expiring(_, value) = self { *value } else { self };
        match deadline {
            Some(deadline) => Self::Expiring(deadline, Box::new(value)),
            None => value,
        }
    }

    /// Applies a patch that was made from this value, and returns its inverse.
    pub(crate) fn apply(&mut self, patch: Patch) -> Patch {
        let old_deadline = self.deadline();
        let new_deadline = patch.deadline();
        let Splice { front, kept, back } = match patch {
            Patch::Replace(new) => return Patch::Replace(mem::replace(self, new)),
            Patch::Splice(splice) | Patch::Timed(_, splice) => *splice,
        };
        let Self::List(mut items) = mem::take(self).with_deadline(None) else {
            unreachable!("only a list is spliced");
        };

        let undo = Splice {
            back: items.drain(kept.end..).collect(),
            front: items.drain(..kept.start).collect(),
            kept: front.len()..front.len() + kept.len(),
        };
        front.into_iter().rev().for_each(|item| items.push_front(item));
        items.extend(back);

        *self = Self::List(items).with_deadline(new_deadline);
        Patch::splice(undo, old_deadline)
    }
}

impl Patch {
    fn splice(splice: Splice, deadline: Option<u64>) -> Self {
        match deadline {
            Some(deadline) => Self::Timed(deadline, Box::new(splice)),
            None => Self::Splice(Box::new(splice)),
        }
    }

    /// Returns the deadline of the value that it leads to.
    fn deadline(&self) -> Option<u64> {
        match self {
            Self::Replace(value) => value.deadline(),
            Self::Splice(_) => None,
            Self::Timed(deadline, _) => Some(*deadline),
        }
    }

    /// Returns the size of the data that it adds.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Replace(value) => value.bytes(),
            Self::Splice(splice) | Self::Timed(_, splice) => {
                weight(splice.front.iter().chain(&splice.back))
            }
        }
    }
}

/// A list that is a splice of a stored one, or of none.
#[derive(Clone, Debug, Default)]
struct List<'a> {
    base: Option<&'a VecDeque<Bytes>>,
    splice: Splice,
}

impl List<'_> {
    fn len(&self) -> usize {
        self.splice.front.len() + self.splice.kept.len() + self.splice.back.len()
    }

    fn get(&self, index: usize) -> Option<&Bytes> {
        let Splice { front, kept, back } = &self.splice;
        match index.checked_sub(front.len()) {
            None => front.get(index),
            Some(index) if index < kept.len() => self.base?.get(kept.start + index),
            Some(index) => back.get(index - kept.len()),
        }
    }

    fn push(&mut self, end: End, item: Bytes) {
        match end {
            End::Front => self.splice.front.push_front(item),
            End::Back => self.splice.back.push_back(item),
        }
    }

    fn pop(&mut self, end: End) -> Option<Bytes> {
        let Splice { front, kept, back } = &mut self.splice;
        let stored = |index| self.base?.get(index).cloned();
        match end {
            End::Front => {
                front.pop_front().or_else(|| stored(kept.next()?)).or_else(|| back.pop_front())
            }
            End::Back => {
                back.pop_back().or_else(|| stored(kept.next_back()?)).or_else(|| front.pop_back())
            }
        }
    }

    /// Returns the positions from one index of Redis to another.
    fn positions(&self, first: i64, last: i64) -> Range<usize> {
        let len = i64::try_from(self.len()).unwrap_or(i64::MAX);
        let place = |index: i64| if index < 0 { index + len } else { index };
        let clamp = |index: i64| usize::try_from(index.min(len)).unwrap_or(0);
        let start = clamp(place(first));
        start..clamp(place(last).saturating_add(1)).max(start)
    }

    fn range(&self, first: i64, last: i64) -> Vec<Bytes> {
        self.positions(first, last).filter_map(|index| self.get(index).cloned()).collect()
    }

    fn keep(&mut self, kept: Range<usize>) {
        (kept.end..self.len()).for_each(|_| drop(self.pop(End::Back)));
        (0..kept.start).for_each(|_| drop(self.pop(End::Front)));
    }

    /// Runs [`Action::Remove`]. Only the items between the removed ones and the nearer end move.
    fn remove(&mut self, count: i64, item: &Bytes) -> usize {
        let len = self.len();
        let limit = if count == 0 { len } else { count.unsigned_abs() as usize };
        let order = (0..len).map(|step| if count < 0 { len - 1 - step } else { step });
        let mut found: Vec<_> =
            order.filter(|at| self.get(*at) == Some(item)).take(limit).collect();
        found.sort_unstable();
        let (Some(&first), Some(&last)) = (found.first(), found.last()) else { return 0 };

        let survivors = |positions: Range<usize>| -> Vec<Bytes> {
            let others = positions.filter(|at| found.binary_search(at).is_err());
            others.filter_map(|at| self.get(at).cloned()).collect()
        };
        if last < len - first {
            let moved = survivors(0..last);
            self.keep(last + 1..len);
            moved.into_iter().rev().for_each(|item| self.push(End::Front, item));
        } else {
            let moved = survivors(first..len);
            self.keep(0..first);
            self.splice.back.extend(moved);
        }
        found.len()
    }

    fn load(&self) -> Outcome {
        let items = (self.len() * OVERHEAD <= SHORT_LIST_BYTES).then(|| self.range(0, -1));
        let short = items.filter(|items| weight(items) <= SHORT_LIST_BYTES);
        short.map_or(Outcome::Kind(Kind::List), Outcome::List)
    }
}

#[derive(Clone, Debug)]
enum View<'a> {
    Absent,
    String(Bytes),
    List(List<'a>),
}

impl<'a> View<'a> {
    fn of(value: &'a Value) -> Self {
        match value {
            Value::Absent => Self::Absent,
            Value::String(string) => Self::String(string.clone()),
            Value::List(items) => {
                let splice = Splice { kept: 0..items.len(), ..Splice::default() };
                Self::List(List { base: Some(items), splice })
            }
            Value::Expiring(_, value) => Self::of(value),
        }
    }
}

/// A value as a transaction sees it, with its own changes.
#[derive(Clone, Debug)]
pub(crate) struct Draft<'a> {
    view: View<'a>,
    deadline: Option<u64>,
    /// The transaction's time in milliseconds. A query has none.
    now: Option<u64>,
    is_changed: bool,
}

fn found(string: Option<Bytes>) -> Outcome {
    string.map_or(Outcome::Nil, Outcome::String)
}

fn integer(number: impl TryInto<i64>) -> Outcome {
    Outcome::Integer(number.try_into().unwrap_or(i64::MAX))
}

impl<'a> Draft<'a> {
    pub(crate) fn of(value: &'a Value) -> Self {
        Self { view: View::of(value), deadline: value.deadline(), now: None, is_changed: false }
    }

    /// Makes this the draft of a transaction that commits after `now`, and deletes the key if its
    /// deadline has passed. Returns whether it did.
    pub(crate) fn set_time(&mut self, now: Timestamp) -> bool {
        let now = now.micros() / 1000;
        self.now = Some(now);
        self.deadline.is_some_and(|deadline| deadline < now) && self.delete()
    }

    /// Goes back one version, by the inverse that [`Value::apply`] returned.
    pub(crate) fn undo(&mut self, patch: &'a Patch) {
        self.deadline = patch.deadline();
        match (patch, &mut self.view) {
            (Patch::Replace(value), view) => *view = View::of(value),
            (Patch::Splice(splice) | Patch::Timed(_, splice), View::List(list)) => {
                list.keep(splice.kept.clone());
                splice.front.iter().rev().for_each(|item| list.push(End::Front, item.clone()));
                splice.back.iter().for_each(|item| list.push(End::Back, item.clone()));
            }
            (Patch::Splice(_) | Patch::Timed(..), _) => unreachable!("only a list is spliced"),
        }
    }

    /// Returns the changes, if any operation has written.
    pub(crate) fn into_patch(self) -> Option<Patch> {
        let replace = |value: Value| Patch::Replace(value.with_deadline(self.deadline));
        self.is_changed.then(|| match self.view {
            View::Absent => Patch::Replace(Value::Absent),
            View::String(string) => replace(Value::String(string)),
            View::List(List { base: Some(_), splice }) => Patch::splice(splice, self.deadline),
            View::List(List { base: None, splice }) => {
                replace(Value::List(splice.front.into_iter().chain(splice.back).collect()))
            }
        })
    }

    /// Runs an action. A query cannot delete an overdue key, so its outcome includes the deadline.
    pub(crate) fn run(&mut self, action: &Action) -> Outcome {
        let outcome = self.outcome(action);
        match (self.now, self.deadline) {
            (None, Some(deadline)) => Outcome::Expiring(deadline, Box::new(outcome)),
            _ => outcome,
        }
    }

    fn outcome(&mut self, action: &Action) -> Outcome {
        self.try_run(action).unwrap_or_else(|failure| failure)
    }

    fn try_run(&mut self, action: &Action) -> Result<Outcome, Outcome> {
        Ok(match action {
            Action::Get => found(self.string()?),
            Action::StringLength => integer(self.string()?.map_or(0, |string| string.len())),
            Action::Kind => match self.view {
                View::Absent => Outcome::Nil,
                View::String(_) => Outcome::Kind(Kind::String),
                View::List(_) => Outcome::Kind(Kind::List),
            },
            Action::ListLength => integer(self.list()?.map_or(0, |list| list.len())),
            Action::Range(first, last) => {
                Outcome::List(self.list()?.map_or_default(|list| list.range(*first, *last)))
            }
            Action::Set(value, when) => integer(self.set(value, *when, Expiry::Never)),
            Action::SetExpiring(value, when, expiry) => integer(self.set(value, *when, *expiry)),
            Action::GetSet(value, when) => self.swap(value, *when, Expiry::Never)?,
            Action::GetSetExpiring(value, when, expiry) => self.swap(value, *when, *expiry)?,
            Action::GetDelete => {
                let old = self.string()?;
                self.delete();
                found(old)
            }
            Action::Delete => integer(self.delete()),
            Action::Increment(amount) => {
                let old = self.string()?.map_or(Some(0), |string| parse_integer(&string));
                let new = old.ok_or(Outcome::NotAnInteger)?.checked_add(*amount);
                let new = new.ok_or(Outcome::Overflow)?;
                self.write(View::String(new.to_string().into()));
                Outcome::Integer(new)
            }
            Action::Append(more) => {
                let old = self.string()?.unwrap_or_default();
                if old.len() + more.len() > STRING_BYTES_MAX {
                    return Err(Outcome::TooLong);
                }
                self.write(View::String([&old[..], more].concat().into()));
                integer(old.len() + more.len())
            }
            Action::Push(end, items) => self.push(*end, items)?,
            Action::Pop(end, count) => self.pop(*end, *count)?,
            Action::Deadline if self.is_absent() => Outcome::Integer(-2),
            Action::Deadline => self.deadline.map_or(Outcome::Integer(-1), integer),
            Action::Expire(expiry, requirement) => integer(self.expire(*expiry, *requirement)),
            Action::GetExpire(expiry) => {
                let string = self.string()?;
                self.expire(*expiry, Requirement::default());
                found(string)
            }
            Action::Remove(count, item) => self.remove(*count, item)?,
            Action::Trim(first, last) => self.trim(*first, *last)?,
            Action::Load => match &self.view {
                View::List(list) => list.load(),
                View::Absent | View::String(_) => found(self.string()?),
            },
            Action::Preview(actions) => {
                let mut copy = self.clone();
                actions.iter().fold(Outcome::Nil, |_, action| copy.outcome(action))
            }
            Action::Expect(action, fingerprint) => {
                let is_expected = self.outcome(action).fingerprint() == *fingerprint;
                if is_expected { Outcome::Nil } else { Outcome::Unexpected }
            }
        })
    }

    fn string(&self) -> Result<Option<Bytes>, Outcome> {
        match &self.view {
            View::Absent => Ok(None),
            View::String(string) => Ok(Some(string.clone())),
            View::List(_) => Err(Outcome::WrongType),
        }
    }

    fn list(&mut self) -> Result<Option<&mut List<'a>>, Outcome> {
        match &mut self.view {
            View::Absent => Ok(None),
            View::String(_) => Err(Outcome::WrongType),
            View::List(list) => Ok(Some(list)),
        }
    }

    fn is_absent(&self) -> bool {
        matches!(self.view, View::Absent)
    }

    fn write(&mut self, view: View<'a>) {
        self.view = view;
        self.is_changed = true;
        if self.is_absent() {
            self.deadline = None;
        }
    }

    fn set(&mut self, value: &Bytes, condition: Condition, expiry: Expiry) -> bool {
        let holds = condition == Condition::Always
            || self.is_absent() == (condition == Condition::IfAbsent);
        if holds {
            self.write(View::String(value.clone()));
            self.expire(expiry, Requirement::default());
        }
        holds
    }

    fn swap(
        &mut self,
        value: &Bytes,
        condition: Condition,
        expiry: Expiry,
    ) -> Result<Outcome, Outcome> {
        let old = self.string()?;
        self.set(value, condition, expiry);
        Ok(found(old))
    }

    fn expire(&mut self, expiry: Expiry, requirement: Requirement) -> bool {
        let now = self.now.unwrap_or(0);
        let deadline = expiry.deadline(self.deadline, now);
        if self.is_absent() || !requirement.allows(self.deadline, deadline) {
            return false;
        }

        self.is_changed |= self.deadline.or(deadline).is_some();
        self.deadline = deadline;
        if expiry.is_past(now) {
            self.delete();
        }
        true
    }

    fn delete(&mut self) -> bool {
        let exists = !self.is_absent();
        if exists {
            self.write(View::Absent);
        }
        exists
    }

    fn push(&mut self, end: End, items: &[Bytes]) -> Result<Outcome, Outcome> {
        let mut list = self.list()?.map_or_default(mem::take);
        for item in items {
            list.push(end, item.clone());
        }
        let len = list.len();
        self.write(if len == 0 { View::Absent } else { View::List(list) });
        Ok(integer(len))
    }

    fn pop(&mut self, end: End, count: u64) -> Result<Outcome, Outcome> {
        let Some(list) = self.list()? else { return Ok(Outcome::Nil) };
        let items: Vec<_> = (0..count).map_while(|_| list.pop(end)).collect();
        self.finish_removal(!items.is_empty());
        Ok(Outcome::List(items))
    }

    fn remove(&mut self, count: i64, item: &Bytes) -> Result<Outcome, Outcome> {
        let removed = self.list()?.map_or(0, |list| list.remove(count, item));
        self.finish_removal(removed > 0);
        Ok(integer(removed))
    }

    fn trim(&mut self, first: i64, last: i64) -> Result<Outcome, Outcome> {
        if let Some(list) = self.list()? {
            list.keep(list.positions(first, last));
            self.finish_removal(true);
        }
        Ok(Outcome::Integer(1))
    }

    /// Records a change of the list, and deletes it if it is empty.
    fn finish_removal(&mut self, is_changed: bool) {
        self.is_changed |= is_changed;
        if matches!(&self.view, View::List(list) if list.len() == 0) {
            self.delete();
        }
    }
}

#[cfg(test)]
mod tests {
    use paxos::core::sim::Rng;

    use super::*;

    #[test]
    fn every_version_of_a_list_can_be_read_back() {
        let mut rng = Rng::new(1);
        let all = Action::Range(0, -1);
        let mut value = Value::Absent;
        let mut model = VecDeque::new();
        let mut history = Vec::new();

        for step in 0..500 {
            let before = Vec::from(model.clone());
            let mut draft = Draft::of(&value);
            for part in 0..3 {
                let item = Bytes::from(format!("{step}.{part}"));
                let action = match rng.below(21) {
                    0..5 => {
                        (model.push_front(item.clone()), Action::Push(End::Front, vec![item])).1
                    }
                    5..12 => (model.push_back(item.clone()), Action::Push(End::Back, vec![item])).1,
                    12..16 => (model.pop_front(), Action::Pop(End::Front, 1)).1,
                    16..20 => (model.pop_back(), Action::Pop(End::Back, 1)).1,
                    _ => (model.clear(), Action::Delete).1,
                };
                draft.run(&action);
                assert_eq!(draft.run(&all), Outcome::List(model.clone().into()));
            }

            if let Some(patch) = draft.into_patch() {
                history.push((before, value.apply(patch)));
            }
        }

        let mut draft = Draft::of(&value);
        for (before, undo) in history.iter().rev() {
            draft.undo(undo);
            assert_eq!(draft.run(&all), Outcome::List(before.clone()));
        }
    }
}
