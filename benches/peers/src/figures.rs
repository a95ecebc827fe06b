//! Measures contenders in interleaved rounds and prints their medians and ratios.

/// An implementation under comparison.
pub(crate) struct Contender<W> {
    pub(crate) name: &'static str,
    /// `false` for a baseline or a variant of ours, which is left out of the ratio.
    pub(crate) is_peer: bool,
    /// The storage that a command must reach to count as done.
    pub(crate) durability: &'static str,
    /// Runs the workload on a fresh instance and returns commands per second.
    pub(crate) rate: fn(&W) -> f64,
}

/// Runs every workload on every contender. Prints a row per contender, then the ratio of the first
/// to the fastest other in the same round.
pub(crate) fn compare<W>(what: &str, contenders: &[Contender<W>], works: &[W], rounds: usize) {
    let mut rows: Vec<String> = contenders
        .iter()
        .map(|contender| format!("| {what} | {} | {} |", contender.name, contender.durability))
        .collect();
    let mut ratios = format!("| {what} | ours / fastest other, per round | |");
    for work in works {
        let mut rates = vec![Vec::new(); contenders.len()];
        let mut factors = Vec::new();
        for round in 0..rounds {
            // Rotate the order in each round.
            for place in 0..contenders.len() {
                let at = (round + place) % contenders.len();
                rates[at].push((contenders[at].rate)(work));
            }
            let peers = contenders.iter().zip(&rates).skip(1).filter(|(peer, _)| peer.is_peer);
            let others = peers.map(|(_, rates)| rates[round]).fold(0.0, f64::max);
            factors.push(rates[0][round] / others);
        }
        for (row, rates) in rows.iter_mut().zip(&rates) {
            row.extend([" ", &short(median(rates)), " |"]);
        }
        let least = factors.iter().copied().fold(f64::INFINITY, f64::min);
        let most = factors.iter().copied().fold(0.0, f64::max);
        let ratio = format!(" {:.1} ({least:.1} to {most:.1}) |", median(&factors));
        ratios.push_str(&ratio);
    }
    for row in rows {
        println!("{row}");
    }
    println!("{ratios}");
}

/// Returns the median, or the upper of the two middle values.
fn median(figures: &[f64]) -> f64 {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

/// Formats a rate compactly.
fn short(rate: f64) -> String {
    if rate >= 1e7 {
        format!("{:.1} M", rate / 1e6)
    } else if rate >= 1e6 {
        format!("{:.2} M", rate / 1e6)
    } else if rate >= 1e5 {
        format!("{:.0} k", rate / 1e3)
    } else {
        format!("{:.2} k", rate / 1e3)
    }
}
