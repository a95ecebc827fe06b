//! The result of a suite that passed.

use core::fmt;

/// Lists what a suite could not check. The adapter passed everything else.
#[derive(Clone, Debug, Default)]
pub struct Report {
    unchecked: Vec<&'static str>,
}

impl Report {
    /// Returns each rule that was not checked, with the reason.
    pub fn unchecked(&self) -> &[&'static str] {
        &self.unchecked
    }

    pub(super) fn skip(&mut self, rule: &'static str) {
        if !self.unchecked.contains(&rule) {
            self.unchecked.push(rule);
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the suite passed")?;
        self.unchecked.iter().try_for_each(|rule| write!(f, "\n  not checked: {rule}"))
    }
}
