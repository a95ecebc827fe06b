//! The recovery decision table for one segment (docs/formats/log.md).
//!
//! `replay` supplies the three inputs. As in `TigerBeetle`, the table is exhaustive. No combination
//! that could hide acknowledged data is read as the end of the log.

/// The way a segment's records end.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Ending {
    /// With a seal, written before the log rolled.
    Sealed,
    /// With invalid bytes, at the end of the file, or where the next segment took over.
    Open,
}

/// The next segment header's view of this segment's end.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Successor {
    /// There is no next segment.
    None,
    /// It was created by a roll, and agrees on the end.
    Follows,
    /// It was created by recovery, and agrees on the end.
    TakesOver,
    /// It records a different end, or claims to be the first segment.
    Disagrees,
}

/// Whether every record that a later record or header declares durable could be read.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Vouched {
    /// All were read.
    Present,
    /// Some are lost, and later records show which slots are affected.
    Doubtful,
    /// Some are lost, and held state that nothing else repeats.
    Missing,
}

/// The action that recovery takes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Verdict {
    /// Continue with the next segment.
    Continue,
    /// The log ends here. What follows, if anything, was never acknowledged.
    End,
    /// Continue, and report the affected slots as lost.
    Doubt,
    /// Something acknowledged may be lost. The replica must not vote.
    Corrupt(&'static str),
}

/// Applies the recovery table.
pub(crate) const fn judge(ending: Ending, successor: Successor, vouched: Vouched) -> Verdict {
    match (ending, successor, vouched) {
        (_, _, Vouched::Missing) => Verdict::Corrupt(
            "it was fsynced, and held the only copy of a peer's incarnation, a membership, or a \
             group's latest state",
        ),
        (_, Successor::Disagrees, _) => {
            Verdict::Corrupt("the next segment's header disagrees about where this one ends")
        }
        (Ending::Open, Successor::Follows, Vouched::Present) => {
            Verdict::Corrupt("the segment has a successor and no seal")
        }
        (Ending::Sealed, Successor::Follows, Vouched::Present)
        | (_, Successor::TakesOver, Vouched::Present) => Verdict::Continue,
        (_, Successor::None, Vouched::Present) => Verdict::End,
        (_, _, Vouched::Doubtful) => Verdict::Doubt,
    }
}

#[cfg(test)]
mod tests {
    use super::{Ending, Successor, Verdict, Vouched, judge};

    /// Spells out all 24 combinations.
    #[test]
    fn every_combination_has_its_verdict() {
        use {Ending as E, Successor as S, Vouched as V};
        let table = [
            (E::Sealed, S::None, V::Present, "end"),
            (E::Sealed, S::None, V::Doubtful, "doubt"),
            (E::Sealed, S::None, V::Missing, "corrupt"),
            (E::Sealed, S::Follows, V::Present, "continue"),
            (E::Sealed, S::Follows, V::Doubtful, "doubt"),
            (E::Sealed, S::Follows, V::Missing, "corrupt"),
            (E::Sealed, S::TakesOver, V::Present, "continue"),
            (E::Sealed, S::TakesOver, V::Doubtful, "doubt"),
            (E::Sealed, S::TakesOver, V::Missing, "corrupt"),
            (E::Sealed, S::Disagrees, V::Present, "corrupt"),
            (E::Sealed, S::Disagrees, V::Doubtful, "corrupt"),
            (E::Sealed, S::Disagrees, V::Missing, "corrupt"),
            (E::Open, S::None, V::Present, "end"),
            (E::Open, S::None, V::Doubtful, "doubt"),
            (E::Open, S::None, V::Missing, "corrupt"),
            (E::Open, S::Follows, V::Present, "corrupt"),
            (E::Open, S::Follows, V::Doubtful, "doubt"),
            (E::Open, S::Follows, V::Missing, "corrupt"),
            (E::Open, S::TakesOver, V::Present, "continue"),
            (E::Open, S::TakesOver, V::Doubtful, "doubt"),
            (E::Open, S::TakesOver, V::Missing, "corrupt"),
            (E::Open, S::Disagrees, V::Present, "corrupt"),
            (E::Open, S::Disagrees, V::Doubtful, "corrupt"),
            (E::Open, S::Disagrees, V::Missing, "corrupt"),
        ];

        let mut seen = Vec::new();
        for ending in [E::Sealed, E::Open] {
            for successor in [S::None, S::Follows, S::TakesOver, S::Disagrees] {
                for vouched in [V::Present, V::Doubtful, V::Missing] {
                    let found = match judge(ending, successor, vouched) {
                        Verdict::Continue => "continue",
                        Verdict::End => "end",
                        Verdict::Doubt => "doubt",
                        Verdict::Corrupt(_) => "corrupt",
                    };
                    seen.push((ending, successor, vouched, found));
                }
            }
        }
        assert_eq!(seen, table);
    }
}
