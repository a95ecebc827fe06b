//! Checks a history for linearizability.
//!
//! A complete search looks for a linearization of each key.
//!
//! # Invariants
//!
//! - A rejected write must never be observed.
//! - A write with an unknown outcome may or may not be observed.
//! - A search that exhausts its budget counts as a violation.

use std::collections::BTreeMap;

use paxos_core::sim::linear::{Budget, Failure, History, Specification, check};

use crate::history::{Call, Operation, Outcome};

/// The search budget per key.
const BUDGET: Budget = Budget { steps: 5_000_000, configurations: 1_000_000 };
/// The maximum number of violations reported.
const REPORTED_MAX: usize = 10;
/// The maximum number of operations printed with a violation.
const SHOWN_MAX: usize = 40;

const SHOWN_CHARS_MAX: usize = 200;

/// The results of checking a history.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Findings {
    pub(crate) violations: Vec<String>,
    pub(crate) keys: usize,
    /// The number of keys with a violation, including those not reported.
    pub(crate) wrong: usize,
    /// The number of keys whose search ran out of budget. Each is also a violation.
    pub(crate) undecided: usize,
    /// The most operations on any one key.
    pub(crate) largest: usize,
}

/// Checks every key of a history.
pub(crate) fn judge(history: &[Operation]) -> Findings {
    let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in history {
        keys.entry(&operation.key).or_default().push(operation);
    }
    let mut findings = Findings { keys: keys.len(), ..Findings::default() };
    for (key, mut operations) in keys {
        operations.sort_by_key(|operation| operation.start);
        findings.largest = findings.largest.max(operations.len());
        let mut found = Vec::new();
        found.extend(check_reply_types(&operations));
        match linearize(&operations) {
            Ok(()) => {}
            Err(Failure::Violation(witness)) => found.push(witness.to_string()),
            Err(failure @ Failure::Undecided { .. }) => {
                findings.undecided += 1;
                found.push(failure.to_string());
            }
        }
        if found.is_empty() {
            continue;
        }
        findings.wrong += 1;
        if findings.violations.len() < REPORTED_MAX {
            let last = operations.iter().rev().take(SHOWN_MAX).rev();
            let shown: Vec<_> = last.map(|operation| shortened(&operation.to_string())).collect();
            let text = format!("key {key}: {}\n{}", found.join("\n  "), shown.join("\n"));
            findings.violations.push(text);
        }
    }
    findings
}

/// Indents an operation's line and truncates it, since list values are long.
fn shortened(line: &str) -> String {
    let end = line.char_indices().nth(SHOWN_CHARS_MAX).map_or(line.len(), |(end, _)| end);
    format!("    {}{}", &line[..end], if end < line.len() { "..." } else { "" })
}

/// Checks that each reply has a type that its request allows.
fn check_reply_types(operations: &[&Operation]) -> Option<String> {
    let odd = operations.iter().find(|operation| match (&operation.call, &operation.outcome) {
        (_, Outcome::Unknown)
        | (Call::Get | Call::Take | Call::Swap(_), Outcome::Value(_))
        | (Call::SetAbsent(_), Outcome::Value(None) | Outcome::Done)
        | (Call::Set(_), Outcome::Done)
        | (Call::Increment | Call::Append(_), Outcome::Integer(_)) => false,
        (_, Outcome::Rejected(word)) => !["BUSY", "NOLEADER"].contains(&word.as_str()),
        (_, Outcome::Done | Outcome::Value(_) | Outcome::Integer(_)) => true,
    })?;
    Some(format!("wrong reply type: {odd}"))
}

/// The sequential specification of one key.
#[derive(Clone, Copy, Debug)]
struct Key;

impl Specification for Key {
    type State = Option<String>;
    type Call = Call;
    type Reply = Outcome;
    type Key = ();

    fn key(&self, _: &Call) {}

    fn initial(&self, (): &()) -> Option<String> {
        None
    }

    fn step(
        &self,
        state: &Option<String>,
        call: &Call,
        reply: Option<&Outcome>,
    ) -> Option<Option<String>> {
        let (next, given) = match call {
            Call::Get => (state.clone(), Outcome::Value(state.clone())),
            Call::SetAbsent(_) if state.is_some() => (state.clone(), Outcome::Value(None)),
            Call::Set(value) | Call::SetAbsent(value) => (Some(value.clone()), Outcome::Done),
            Call::Swap(value) => (Some(value.clone()), Outcome::Value(state.clone())),
            Call::Take => (None, Outcome::Value(state.clone())),
            Call::Increment => {
                let number = state.as_deref().unwrap_or("0").parse::<i64>().ok()? + 1;
                (Some(number.to_string()), Outcome::Integer(number))
            }
            Call::Append(value) => {
                let whole = format!("{}{value}", state.as_deref().unwrap_or_default());
                let length = i64::try_from(whole.len()).ok()?;
                (Some(whole), Outcome::Integer(length))
            }
        };
        reply.is_none_or(|reply| *reply == given).then_some(next)
    }
}

fn linearize(operations: &[&Operation]) -> Result<(), Failure> {
    let mut history = History::new();
    for operation in operations {
        let changes_nothing = operation.call == Call::Get;
        if matches!(operation.outcome, Outcome::Unknown) && changes_nothing {
            continue;
        }
        let id = history.invoke(operation.client.into(), operation.call.clone(), operation.start);
        match &operation.outcome {
            Outcome::Unknown => {}
            Outcome::Rejected(_) => history.reject(id),
            told @ (Outcome::Done | Outcome::Value(_) | Outcome::Integer(_)) => {
                history.complete(id, told.clone(), operation.end);
            }
        }
    }
    check(&Key, &history, BUDGET).into_result().map(drop)
}
