//! Values, and how operations change them.
//!
//! Operations run on a [`Draft`], which leaves the stored value alone and yields a [`Patch`].
//! Applying a patch returns the patch that undoes it. So a version of a list costs only what changed.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::op::{Action, Condition, End, Kind, Outcome, STRING_BYTES_MAX, weight};

/// The value of a key.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Value {
    #[default]
    Absent,
    String(Bytes),
    /// Never empty.
    List(VecDeque<Bytes>),
}

/// A change of a value.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Patch {
    Replace(Value),
    Splice(Box<Splice>),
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
        }
    }

    /// Applies a patch that was made from this value, and returns its inverse.
    pub(crate) fn apply(&mut self, patch: Patch) -> Patch {
        match (patch, self) {
            (Patch::Replace(new), old) => Patch::Replace(mem::replace(old, new)),
            (Patch::Splice(splice), Self::List(items)) => {
                let Splice { front, kept, back } = *splice;
                let undo = Splice {
                    back: items.drain(kept.end..).collect(),
                    front: items.drain(..kept.start).collect(),
                    kept: front.len()..front.len() + kept.len(),
                };
                front.into_iter().rev().for_each(|item| items.push_front(item));
                items.extend(back);
                Patch::Splice(Box::new(undo))
            }
            (Patch::Splice(_), _) => unreachable!("only a list is spliced"),
        }
    }
}

impl Patch {
    /// Returns the size of the data that it adds.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Replace(value) => value.bytes(),
            Self::Splice(splice) => weight(splice.front.iter().chain(&splice.back)),
        }
    }
}

/// A list that is a splice of a stored one, or of none.
#[derive(Debug, Default)]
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

    fn range(&self, first: i64, last: i64) -> Vec<Bytes> {
        let len = i64::try_from(self.len()).unwrap_or(i64::MAX);
        let place = |index: i64| if index < 0 { index + len } else { index };
        let indexes = place(first).max(0)..=place(last).min(len - 1);
        indexes.filter_map(|index| self.get(usize::try_from(index).ok()?).cloned()).collect()
    }
}

#[derive(Debug)]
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
        }
    }
}

/// A value as a transaction sees it, with its own changes.
#[derive(Debug)]
pub(crate) struct Draft<'a> {
    view: View<'a>,
    is_changed: bool,
}

fn integer(number: impl TryInto<i64>) -> Outcome {
    Outcome::Integer(number.try_into().unwrap_or(i64::MAX))
}

impl<'a> Draft<'a> {
    pub(crate) fn of(value: &'a Value) -> Self {
        Self { view: View::of(value), is_changed: false }
    }

    /// Goes back one version, by the inverse that [`Value::apply`] returned.
    pub(crate) fn undo(&mut self, patch: &'a Patch) {
        match (patch, &mut self.view) {
            (Patch::Replace(value), view) => *view = View::of(value),
            (Patch::Splice(splice), View::List(list)) => {
                (splice.kept.end..list.len()).for_each(|_| drop(list.pop(End::Back)));
                (0..splice.kept.start).for_each(|_| drop(list.pop(End::Front)));
                splice.front.iter().rev().for_each(|item| list.push(End::Front, item.clone()));
                splice.back.iter().for_each(|item| list.push(End::Back, item.clone()));
            }
            (Patch::Splice(_), _) => unreachable!("only a list is spliced"),
        }
    }

    /// Returns the changes, if any operation has written.
    pub(crate) fn into_patch(self) -> Option<Patch> {
        self.is_changed.then(|| match self.view {
            View::Absent => Patch::Replace(Value::Absent),
            View::String(string) => Patch::Replace(Value::String(string)),
            View::List(List { base: Some(_), splice }) => Patch::Splice(Box::new(splice)),
            View::List(List { base: None, splice }) => {
                Patch::Replace(Value::List(splice.front.into_iter().chain(splice.back).collect()))
            }
        })
    }

    pub(crate) fn run(&mut self, action: &Action) -> Outcome {
        self.try_run(action).unwrap_or_else(|failure| failure)
    }

    fn try_run(&mut self, action: &Action) -> Result<Outcome, Outcome> {
        let found = |string: Option<Bytes>| string.map_or(Outcome::Nil, Outcome::String);
        Ok(match action {
            Action::Get => found(self.string()?),
            Action::StringLength => integer(self.string()?.map_or(0, |string| string.len())),
            Action::Kind => match self.view {
                View::Absent => Outcome::Nil,
                View::String(_) => Outcome::Kind(Kind::String),
                View::List(_) => Outcome::Kind(Kind::List),
            },
            Action::ListLength => integer(self.list()?.map_or(0, |list| list.len())),
            Action::Range(first, last) => Outcome::List(
                self.list()?.map(|list| list.range(*first, *last)).unwrap_or_default(),
            ),
            Action::Set(value, condition) => integer(self.set(value, *condition)),
            Action::GetSet(value, condition) => {
                let old = self.string()?;
                self.set(value, *condition);
                found(old)
            }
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

    fn write(&mut self, view: View<'a>) {
        *self = Self { view, is_changed: true };
    }

    fn set(&mut self, value: &Bytes, condition: Condition) -> bool {
        let is_absent = matches!(self.view, View::Absent);
        let holds =
            condition == Condition::Always || is_absent == (condition == Condition::IfAbsent);
        if holds {
            self.write(View::String(value.clone()));
        }
        holds
    }

    fn delete(&mut self) -> bool {
        let exists = !matches!(self.view, View::Absent);
        if exists {
            self.write(View::Absent);
        }
        exists
    }

    fn push(&mut self, end: End, items: &[Bytes]) -> Result<Outcome, Outcome> {
        let mut list = self.list()?.map(mem::take).unwrap_or_default();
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
        if list.len() == 0 {
            self.view = View::Absent;
        }
        self.is_changed |= !items.is_empty();
        Ok(Outcome::List(items))
    }
}

/// Accepts only the canonical form, as Redis does.
fn parse_integer(string: &[u8]) -> Option<i64> {
    let number: i64 = str::from_utf8(string).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == string).then_some(number)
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
