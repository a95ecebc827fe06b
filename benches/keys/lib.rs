//! Chooses the key of each request from its number, so that every run uses the same keys.

#![allow(
    clippy::cast_precision_loss,
    clippy::cast_sign_loss,
    reason = "ranks are small and positive"
)]

use std::f64::consts::LN_2;

/// A prime above the largest `--entries`. Multiplying by it therefore permutes the keys.
const STRIDE: u64 = 2_654_435_761;

/// The distribution of the keys.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub enum Keys {
    /// Each key in turn
    Sequential,
    /// At random, all equally often
    Uniform,
    /// At random, the Nth most popular 1/N as often as the first
    Zipf,
}

impl Keys {
    /// Returns a key below `entries`, for the command at `position` in call `number`.
    pub fn key(self, number: u64, position: usize, entries: u64) -> u64 {
        let seed = hash(hash(number) ^ position as u64);
        match self {
            Self::Sequential => number % entries,
            Self::Uniform => seed % entries,
            // Popular keys would otherwise share a few pages.
            Self::Zipf => zipf_rank(seed, entries) * STRIDE % entries,
        }
    }
}

/// One step of the generator `SplitMix64`.
pub fn hash(number: u64) -> u64 {
    let bits = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Draws a rank from 1 to `entries` with the weight `1 / rank`, by rejection sampling.
fn zipf_rank(mut seed: u64, entries: u64) -> u64 {
    let mut fraction = || {
        seed = hash(seed);
        (seed >> 11) as f64 / (1_u64 << 53) as f64
    };
    loop {
        // A candidate has the weight `ln(1 + 1 / rank)`. More than two in three are accepted.
        let rank = ((entries + 1) as f64).powf(fraction()).floor();
        if fraction() * rank * rank.recip().ln_1p() <= LN_2 {
            return rank as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the count and the key of 100 keys in 100,000 calls, the most popular first.
    fn popularity(keys: Keys) -> Vec<(u32, u64)> {
        let mut counts: Vec<_> = (0..100).map(|key| (0, key)).collect();
        for number in 0..100_000 {
            counts[keys.key(number, 0, 100) as usize].0 += 1;
        }
        counts.sort_unstable();
        counts.reverse();
        counts
    }

    #[test]
    fn sequential_keys_wrap_around() {
        assert_eq!([0, 1, 2, 3].map(|number| Keys::Sequential.key(number, 0, 3)), [0, 1, 2, 0]);
    }

    #[test]
    fn uniform_keys_are_equally_popular_and_in_no_order() {
        assert!(popularity(Keys::Uniform).iter().all(|(count, _)| count.abs_diff(1000) < 130));

        let key = |number| Keys::Uniform.key(number, 0, 1_000_000);
        assert!((0..1000).filter(|&at| key(at).abs_diff(key(at + 1)) < 1000).count() < 10);
    }

    #[test]
    fn zipf_keys_are_popular_by_rank_and_scattered() {
        let counts = popularity(Keys::Zipf);
        for rank in [2, 3, 10, 50] {
            let ratio = f64::from(counts[0].0) / f64::from(counts[rank - 1].0);
            assert!((ratio / rank as f64 - 1.0).abs() < 0.06, "{rank}: {ratio}");
        }
        assert!(counts[99].0 > 0 && counts[0].1.abs_diff(counts[1].1) > 10, "{counts:?}");
    }

    #[test]
    fn commands_of_one_call_share_their_key_only_if_it_is_sequential() {
        let distinct = |keys: Keys| {
            (0..20).map(|at| keys.key(7, at, 100_000_000)).collect::<BTreeSet<_>>().len()
        };
        assert_eq!(distinct(Keys::Sequential), 1);
        assert!(distinct(Keys::Uniform) > 15 && distinct(Keys::Zipf) > 15);
    }
}
