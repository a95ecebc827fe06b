//! Checks that the clients' results are linearizable.
//!
//! The revisions in the responses give the order, so one pass checks it without a search:
//!
//! - Every acknowledged write is in the history at its revision.
//! - An operation that started after another one finished is not ordered before it.
//! - Every read and comparison saw the state at the revision that it reported.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::time::Instant;

/// A change reported by a watch.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) revision: i64,
    pub(crate) key: String,
    /// `None` for a delete.
    pub(crate) value: Option<String>,
    pub(crate) heard: Instant,
}

#[derive(Clone, Debug)]
pub(crate) enum What {
    Put {
        key: String,
        value: String,
    },
    Get {
        key: String,
        read: Option<(String, i64)>,
    },
    /// A put conditional on the key's mod revision.
    Swap {
        key: String,
        value: String,
        expected: i64,
        swapped: bool,
    },
    /// A put with a newly granted lease, which must not expire before a given time.
    Lease {
        key: String,
        value: String,
        until: Instant,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Outcome {
    /// Succeeded at this revision.
    Done(i64),
    /// Certainly not applied.
    Refused,
    Unknown,
}

#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) begun: Instant,
    pub(crate) ended: Instant,
    pub(crate) what: What,
    pub(crate) outcome: Outcome,
}

impl Operation {
    /// Returns the key and value that the operation writes, if any.
    fn writes(&self) -> Option<(&str, &str)> {
        match &self.what {
            What::Put { key, value } | What::Lease { key, value, .. } => Some((key, value)),
            What::Swap { key, value, swapped, .. } => {
                let may_write = *swapped || !matches!(self.outcome, Outcome::Done(_));
                may_write.then_some((key, value))
            }
            What::Get { .. } => None,
        }
    }
}

/// The result of the check.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) succeeded: usize,
    refused: usize,
    unknown: usize,
    /// Number of operations with an unknown outcome that were applied.
    carried_out: usize,
    revisions: usize,
    expired: usize,
    pub(crate) wrong: Vec<String>,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} operations succeeded, {} refused, {} unknown of which {} carried out; {} changes, {} by the end of leases",
            self.succeeded,
            self.refused,
            self.unknown,
            self.carried_out,
            self.revisions,
            self.expired
        )
    }
}

/// Checks the clients' operations against the events that each member's watch reported.
pub(crate) fn judge(operations: &[Operation], told: &[Vec<Event>]) -> Verdict {
    let mut verdict = Verdict::default();
    let Some((history, others)) = told.split_first() else { return verdict };
    let same = |one: &Event, other: &Event| {
        (one.revision, &one.key, &one.value) == (other.revision, &other.key, &other.value)
    };
    for (at, other) in others.iter().enumerate() {
        if history.len() != other.len() || !history.iter().zip(other).all(|(a, b)| same(a, b)) {
            let (one, two) = (history.len(), other.len());
            verdict.wrong.push(format!("watches 0 and {} differ: {one} and {two} events", at + 1));
        }
    }
    if !history.windows(2).all(|pair| pair[0].revision < pair[1].revision) {
        verdict.wrong.push("a revision came late or twice".into());
    }
    verdict.revisions = history.len();
    writes_are_there(operations, history, &mut verdict);
    time_goes_forward(operations, &mut verdict);
    reads_are_true(operations, history, &mut verdict);
    leases_end_in_time(operations, history, &mut verdict);
    verdict
}

/// Checks that each acknowledged write appears once at its revision, and that no refused or
/// unrequested write appears.
fn writes_are_there(operations: &[Operation], history: &[Event], verdict: &mut Verdict) {
    let mut written: HashMap<(&str, &str), i64> = HashMap::new();
    for event in history {
        if let Some(value) = &event.value
            && written.insert((&event.key, value), event.revision).is_some()
        {
            verdict.wrong.push(format!("written twice: {event:?}"));
        }
    }
    for operation in operations {
        let found = operation.writes().and_then(|write| written.remove(&write));
        match operation.outcome {
            Outcome::Done(revision) => {
                verdict.succeeded += 1;
                if operation.writes().is_some() && found != Some(revision) {
                    verdict.wrong.push(format!("found at {found:?}: {operation:?}"));
                }
            }
            Outcome::Refused => {
                verdict.refused += 1;
                if found.is_some() {
                    verdict.wrong.push(format!("refused, and carried out: {operation:?}"));
                }
            }
            Outcome::Unknown => {
                verdict.unknown += 1;
                verdict.carried_out += usize::from(found.is_some());
            }
        }
    }
    if !written.is_empty() {
        verdict.wrong.push(format!("no client wrote {written:?}"));
    }
}

/// Checks real-time order: an operation that starts after another finishes has a later revision, or
/// the same one if it wrote nothing.
fn time_goes_forward(operations: &[Operation], verdict: &mut Verdict) {
    let revision = |operation: &Operation| match operation.outcome {
        Outcome::Done(revision) => Some(revision),
        Outcome::Refused | Outcome::Unknown => None,
    };
    let mut ended: Vec<_> =
        operations.iter().filter_map(|of| Some((of.ended, revision(of)?))).collect();
    ended.sort_unstable();
    let mut begun: Vec<_> = operations.iter().filter(|of| revision(of).is_some()).collect();
    begun.sort_unstable_by_key(|operation| operation.begun);
    let (mut at, mut newest) = (0, 0);
    for operation in begun {
        while at < ended.len() && ended[at].0 < operation.begun {
            newest = newest.max(ended[at].1);
            at += 1;
        }
        let its = revision(operation).unwrap_or_default();
        let least = newest + i64::from(operation.writes().is_some());
        if its < least {
            verdict.wrong.push(format!("{newest} was known before: {operation:?}"));
        }
    }
}

/// Checks that each read or comparison saw the key as of the revision in its response.
fn reads_are_true(operations: &[Operation], history: &[Event], verdict: &mut Verdict) {
    let mut versions: BTreeMap<(&str, i64), Option<&str>> = BTreeMap::new();
    for event in history {
        versions.insert((&event.key, event.revision), event.value.as_deref());
    }
    // Returns a key's value at a revision, and the revision that wrote it.
    let at = |key: &str, revision: i64| {
        let mut before = versions.range((key, 0)..=(key, revision));
        let ((_, since), value) = before.next_back()?;
        value.map(|value| (value.to_owned(), *since))
    };
    for operation in operations {
        let Outcome::Done(revision) = operation.outcome else { continue };
        let fits = match &operation.what {
            What::Get { key, read } => at(key, revision) == *read,
            What::Swap { key, expected, swapped, .. } => {
                let before = revision - i64::from(*swapped);
                (at(key, before).map_or(0, |(_, since)| since) == *expected) == *swapped
            }
            What::Put { .. } | What::Lease { .. } => true,
        };
        if !fits {
            verdict.wrong.push(format!("not so at that revision: {operation:?}"));
        }
    }
}

/// Checks that every leased key is deleted, and not before its TTL has passed.
fn leases_end_in_time(operations: &[Operation], history: &[Event], verdict: &mut Verdict) {
    let deleted = history.iter().filter(|event| event.value.is_none());
    let gone: HashMap<&str, &Event> = deleted.map(|event| (event.key.as_str(), event)).collect();
    verdict.expired = gone.len();
    for operation in operations {
        let (What::Lease { key, until, .. }, Outcome::Done(_)) =
            (&operation.what, operation.outcome)
        else {
            continue;
        };
        match gone.get(key.as_str()) {
            None => verdict.wrong.push(format!("it is never over: {operation:?}")),
            Some(event) if event.heard < *until => {
                verdict.wrong.push(format!("over at {:?}, too early: {operation:?}", event.heard));
            }
            Some(_) => {}
        }
    }
}

/// Histories that a faulty store would produce.
mod tests {
    use std::time::Duration;

    use super::{Event, Operation, Outcome, What, judge};

    /// A valid history of three changes and three operations, one second apart.
    struct History {
        operations: Vec<Operation>,
        told: Vec<Event>,
    }

    fn history() -> History {
        let start = std::time::Instant::now();
        let at = |second: u64| start + Duration::from_secs(second);
        let event = |revision, key: &str, value: Option<&str>, second| Event {
            revision,
            key: key.into(),
            value: value.map(str::to_owned),
            heard: at(second),
        };
        let operation = |second, revision, what| Operation {
            begun: at(second),
            ended: at(second) + Duration::from_millis(500),
            what,
            outcome: Outcome::Done(revision),
        };
        let put = What::Put { key: "k".into(), value: "1".into() };
        let lease = What::Lease { key: "l".into(), value: "2".into(), until: at(3) };
        let get = What::Get { key: "k".into(), read: Some(("1".into(), 2)) };
        let told =
            vec![event(2, "k", Some("1"), 0), event(3, "l", Some("2"), 1), event(4, "l", None, 4)];
        let operations = vec![operation(0, 2, put), operation(1, 3, lease), operation(2, 3, get)];
        History { operations, told }
    }

    /// Applies `change` to the valid history and returns the number of violations.
    fn violations(change: impl FnOnce(&mut History)) -> usize {
        let mut history = history();
        change(&mut history);
        judge(&history.operations, &[history.told.clone(), history.told]).wrong.len()
    }

    #[test]
    fn checker_flags_exactly_the_invalid_histories() {
        assert_eq!(violations(|_| {}), 0);
        let ended_after = |history: &mut History| history.operations[2].outcome = Outcome::Done(2);
        assert_eq!(violations(ended_after), 1, "a stale read");
        let old = |history: &mut History| {
            history.operations[2].what = What::Get { key: "k".into(), read: None };
        };
        assert_eq!(violations(old), 1, "a value that was not read");
        assert_eq!(
            violations(|history| history.told[2].heard -= Duration::from_secs(2)),
            1,
            "early"
        );
        assert_eq!(violations(|history| drop(history.told.pop())), 1, "a lease without end");
        assert_eq!(
            violations(|history| history.operations[0].outcome = Outcome::Refused),
            1,
            "refused"
        );
        assert_eq!(
            violations(|history| drop(history.operations.remove(0))),
            1,
            "a write that no client made"
        );
        // The put is missing, so the read that saw it is a violation too.
        assert_eq!(violations(|history| drop(history.told.remove(0))), 2, "an acknowledged put");
        assert_eq!(violations(|history| history.told.swap(0, 1)), 1, "out of order");
    }

    #[test]
    fn checker_flags_watches_that_differ() {
        let history = history();
        let shorter = history.told[..2].to_vec();
        assert_eq!(judge(&history.operations, &[history.told, shorter]).wrong.len(), 1);
    }
}
