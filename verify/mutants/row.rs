//! The result for one mutant, printed as one line.

use std::fmt;

use crate::catalogue::{Kind, Mutant};
use crate::layer::{Layer, Verdict};

/// One mutant, and the outcome in each of its layers.
pub(crate) struct Row<'a> {
    pub(crate) mutant: &'a Mutant,
    pub(crate) found: Vec<(Layer, Verdict)>,
    /// Time spent on the mutant, including its build if it needs a separate one.
    pub(crate) seconds: f64,
}

impl Row<'_> {
    /// Returns whether every test layer caught the mutant. A timeout counts only for a liveness
    /// mutant.
    pub(crate) fn is_caught(&self) -> bool {
        self.found.iter().all(|(_, seen)| match seen {
            Verdict::Caught { .. } => true,
            Verdict::TimedOut { .. } => self.mutant.kind == Kind::Liveness,
            Verdict::Survived { .. } | Verdict::DoesNotBuild(_) | Verdict::Stale(_) => false,
        })
    }

    /// Returns the test or seed that failed in each layer, where there is one.
    pub(crate) fn killers(&self) -> Vec<(Layer, &str)> {
        let mut killers = Vec::new();
        for (layer, seen) in &self.found {
            if let Verdict::Caught { killer: Some(killer), .. } = seen {
                killers.push((*layer, killer.as_str()));
            }
        }
        killers
    }
}

impl fmt::Display for Row<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = if self.is_caught() { "caught" } else { "SURVIVED" };
        write!(f, "{:<44} {verdict:<8}", self.mutant.name)?;
        for (layer, seen) in &self.found {
            write!(f, " | {layer}: {}", seen.to_string().replace('|', "/"))?;
        }
        write!(f, " | {:.0} s", self.seconds)?;
        if !self.is_caught() {
            write!(f, " | rule: {}", self.mutant.rule)?;
        }
        Ok(())
    }
}
