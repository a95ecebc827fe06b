//! The level of each target in the log.
//!
//! [`Targets`] can parse a filter too, but takes almost any mistake for the name of a target, and a
//! trailing comma for the level `error`.

use tracing::Level;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;

use crate::process::error::ProcessError;

/// The libraries of which only errors are of use to an operator.
const QUIET: [&str; 8] =
    ["h2::", "hyper::", "hyper_util", "object_store", "quinn", "reqwest", "rustls", "tonic"];

/// Combines a default level with a filter. Of two directives for one target, the later one holds.
pub(super) fn targets(level: Level, filter: &str) -> Result<Targets, ProcessError> {
    let mut default = LevelFilter::from_level(level);
    let mut named = Vec::new();
    for directive in filter.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        match parse(directive) {
            Some((None, level)) => default = level,
            Some((Some(target), level)) => named.push((target, level)),
            None => return Err(ProcessError::LogFilter { directive: directive.to_owned() }),
        }
    }

    // The longest prefix decides, so `h2::` would override the filter's `h2`.
    let is_unnamed = |quiet: &&str| !named.iter().any(|(target, _)| quiet.starts_with(target));
    let quiet = QUIET.into_iter().filter(is_unnamed);
    let quiet = quiet.map(|target| (target, default.min(LevelFilter::ERROR)));
    Ok(Targets::new().with_default(default).with_targets(quiet).with_targets(named))
}

fn parse(directive: &str) -> Option<(Option<&str>, LevelFilter)> {
    let (target, level) = match (directive.split_once('='), directive.parse()) {
        (Some((_, "")), _) => return None,
        (Some((target, level)), _) => (target.trim_end(), level.trim_start().parse().ok()?),
        (None, Ok(level)) => return Some((None, level)),
        (None, Err(_)) => (directive, LevelFilter::TRACE),
    };

    let is_in_name = |char: char| char.is_alphanumeric() || "_-.".contains(char);
    let is_path = !target.is_empty() && target.split("::").all(|name| name.chars().all(is_in_name));
    is_path.then_some((Some(target), level))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    #[test]
    fn filter_sets_the_levels_of_its_targets_and_leaves_the_others() {
        let cases = [
            ("", "paxos::requests", Some(Level::INFO)),
            ("paxos::requests=debug", "paxos::requests", Some(Level::DEBUG)),
            ("paxos::requests=debug", "paxos::service", Some(Level::INFO)),
            (" app = WARN , paxos=debug, ", "app::orders", Some(Level::WARN)),
            ("paxos=debug,", "app", Some(Level::INFO)),
            ("paxos::requests=off,paxos=debug", "paxos::requests", None),
            ("app=debug,app=error", "app", Some(Level::ERROR)),
            ("app", "app::orders", Some(Level::TRACE)),
            ("debug,app=info,warn", "paxos", Some(Level::WARN)),
            ("debug", "h2::codec", Some(Level::ERROR)),
            ("h2=debug", "h2::codec", Some(Level::DEBUG)),
            ("off", "quinn", None),
        ];

        for (filter, target, expected) in cases {
            let targets = targets(Level::INFO, filter).unwrap();
            let levels = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
            let lowest = levels.into_iter().find(|level| targets.would_enable(target, level));
            assert_eq!(lowest, expected, "{target} under {filter:?}");
        }
    }

    #[test]
    fn error_names_the_malformed_directive() {
        let mistakes =
            ["paxos=loud", "paxos=", "=debug", "a=b=debug", "paxos:debug", "paxos debug"];
        let unsupported = ["[span]=debug", "paxos[{slot}]=debug", "paxos/pattern"];

        for mistake in mistakes.into_iter().chain(unsupported) {
            let error = targets(Level::INFO, &format!("warn,{mistake},app=info")).unwrap_err();
            assert!(error.to_string().contains(&format!("{mistake:?} in its filter")), "{error}");
        }
    }
}
