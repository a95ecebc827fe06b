//! Problems that an operator should know of, each with its cause and its remedy.

use core::fmt;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The most characters of a cause or a remedy.
const TEXT_CHARS_MAX: usize = 1000;

/// The effect of a [`Problem`] on readiness.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Severity {
    /// The node is not ready: it should get no requests, and a rollout should wait.
    Unready,
    /// The node stays ready.
    #[serde(other)]
    Warning,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unready => "unready",
            Self::Warning => "warning",
        })
    }
}

pub(crate) const WITHHELD: &str =
    "the cause may quote data, so only `paxosctl health --cluster` shows it";

/// Something that is wrong with a node. [`fmt::Display`] gives the cause and the remedy on one line.
///
/// The constructors cut each text at 1,000 characters and replace control characters with spaces.
#[derive(Clone, Debug, Deserialize, Eq, Serialize)]
#[non_exhaustive]
pub struct Problem {
    /// A stable name for scripts and alerts, such as `disk_full`.
    pub name: String,
    /// Whether it makes the node unready.
    pub severity: Severity,
    /// What is wrong.
    pub cause: String,
    /// What the operator should do.
    pub remedy: String,
    /// Whether the cause is known to quote no data. Programs send problems in positional formats, so
    /// this is not serialized, and a decoded problem counts as private.
    #[serde(skip)]
    pub(crate) is_public: bool,
}

impl Problem {
    /// Creates a problem that makes the node unready.
    pub fn unready(
        name: &'static str,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            name: one_line(name),
            severity: Severity::Unready,
            cause: one_line(&cause.into()),
            remedy: one_line(&remedy.into()),
            is_public: true,
        }
    }

    /// Creates a problem that leaves the node ready.
    pub fn warning(
        name: &'static str,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { severity: Severity::Warning, ..Self::unready(name, cause, remedy) }
    }

    /// Declares that the cause may quote data, such as a panic, a codec's error, a key or a setting.
    pub(crate) fn quoting_data(self) -> Self {
        Self { is_public: false, ..self }
    }

    #[cfg(feature = "service")]
    pub(crate) fn stopping() -> Self {
        Self::unready("stopping", "this node is shutting down", "use another node")
    }

    /// Returns it without a cause that may quote the application's data, for a page that needs no
    /// authentication. The causes of your own problems are kept.
    ///
    /// Call it before you serialize a problem: a deserialized one always loses its cause.
    #[must_use]
    pub fn without_data(&self) -> Self {
        let cause =
            if self.is_public { self.cause.clone() } else { format!("{}: {WITHHELD}", self.name) };
        Self { cause, ..self.clone() }
    }

    /// Returns whether it makes the node unready.
    pub fn is_unready(&self) -> bool {
        self.severity == Severity::Unready
    }
}

/// A problem equals its deserialized copy.
impl PartialEq for Problem {
    fn eq(&self, other: &Self) -> bool {
        let Self { name, severity, cause, remedy, is_public: _ } = self;
        (name, severity, cause, remedy)
            == (&other.name, &other.severity, &other.cause, &other.remedy)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.cause, self.remedy)
    }
}

fn one_line(text: &str) -> String {
    let printable = |character: char| if character.is_control() { ' ' } else { character };
    text.chars().take(TEXT_CHARS_MAX).map(printable).collect()
}

/// The problems that were reported for a node, one per name. Clones share them.
///
/// They appear in the node's health, in its metrics and in `paxosctl health`. Reporting one refuses
/// no request.
///
/// ```
/// # use paxos::operations::status::{Problem, Problems};
/// # fn check(problems: &Problems, is_mounted: bool) {
/// if is_mounted {
///     problems.clear("archive");
/// } else {
///     problems.report(Problem::unready("archive", "the archive is missing", "mount it"));
/// }
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Problems(Arc<Mutex<BTreeMap<String, Reported>>>);

#[derive(Clone, Debug)]
struct Reported {
    problem: Problem,
    is_logged: bool,
}

impl Problems {
    /// Reports a problem, in place of any with its name. Logs it if it is new or has another
    /// severity.
    #[expect(clippy::needless_pass_by_value, reason = "callers build the problem for this call")]
    pub fn report(&self, problem: Problem) {
        let reported = Reported { problem: problem.clone(), is_logged: true };
        let previous = self.0.lock().insert(problem.name.clone(), reported);
        let previous = previous.filter(|previous| previous.is_logged);
        if previous.is_none_or(|previous| previous.problem.severity != problem.severity) {
            tracing::warn!(problem = problem.name, severity = %problem.severity, "{problem}");
        }
    }

    /// Like [`Problems::report`], but logs nothing. Use it for a condition that every start goes
    /// through, and call `report` once it has lasted too long.
    pub fn report_expected(&self, problem: Problem) {
        self.0.lock().insert(problem.name.clone(), Reported { problem, is_logged: false });
    }

    /// Makes the node unready for a planned stop, which deserves no warning.
    #[cfg(feature = "process")]
    pub(crate) fn report_stopping(&self) {
        self.report_expected(Problem::stopping());
    }

    /// Withdraws the problem with this name, if there is one.
    pub fn clear(&self, name: &str) {
        let removed = self.0.lock().remove(name);
        if removed.is_some_and(|removed| removed.is_logged) {
            tracing::info!(problem = name, "the problem has ended");
        }
    }

    /// Returns the reported problems, ordered by name.
    pub fn list(&self) -> Vec<Problem> {
        self.0.lock().values().map(|reported| reported.problem.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_replaces_by_name_and_keeps_text_to_one_short_line() {
        let problems = Problems::default();
        problems.report(Problem::warning("a", "old", "wait"));
        problems.report(Problem::unready("a", "two\nlines", "é".repeat(2 * TEXT_CHARS_MAX)));
        let [problem] = &problems.list()[..] else { panic!("{problems:?}") };
        assert_eq!(problem.to_string(), format!("two lines; {}", "é".repeat(TEXT_CHARS_MAX)));

        problems.clear("a");
        assert_eq!(problems.list(), []);
    }

    #[test]
    fn cause_is_withheld_if_it_quotes_data_or_comes_without_a_declaration() {
        let problem = Problem::warning("a", "secret", "wait");
        assert_eq!(problem.without_data().cause, "secret");

        let bytes = postcard::to_vec(&problem).expect("it encodes");
        assert_eq!(bytes, b"\x01a\x01\x06secret\x04wait");
        let decoded: Problem = postcard::from_bytes(&bytes).expect("it decodes");
        for private in [decoded, problem.quoting_data()] {
            assert_eq!(private.without_data().cause, format!("a: {WITHHELD}"));
        }
    }
}
