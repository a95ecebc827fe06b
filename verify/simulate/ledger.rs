//! Splits long runs into blocks and records each in a ledger file, so that a run can resume.
//!
//! Each finished block adds a line with the commit, settings, seed range, result, duration, and the
//! faults, messages or marks that never occurred. Interrupted and failed blocks run again. A long
//! run fails if some event occurred in none of its blocks.

use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::path::Path;
use std::process::{Command, ExitCode};

use paxos_core::sim::{Profile, Totals};

use clap::ValueEnum as _;

use crate::arguments::Arguments;
use crate::depth::Depth;
use crate::many::{Report, run_range, show_failure};

/// The settings that all blocks of one run share.
#[derive(Clone, Debug, Eq, PartialEq)]
struct Campaign {
    commit: String,
    depth: String,
    profile: String,
    commands: u64,
    replicas_max: u16,
    leases: u32,
}

impl fmt::Display for Campaign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { commit, depth, profile, commands, replicas_max, leases } = self;
        write!(
            f,
            "commit={commit} depth={depth} profile={profile} commands={commands} \
             replicas-max={replicas_max} leases={leases}"
        )
    }
}

impl Campaign {
    fn new(commit: String, arguments: &Arguments) -> Self {
        Self {
            commit,
            depth: arguments.depth.to_string(),
            profile: arguments.limits.profile.to_string(),
            commands: arguments.limits.commands,
            replicas_max: arguments.limits.replicas_max,
            leases: arguments.limits.leases,
        }
    }

    /// Formats the ledger line of a block.
    fn line(&self, first: u64, report: &Report) -> String {
        let result = if report.failed.is_empty() {
            "ok".to_owned()
        } else {
            let failed: Vec<String> = report.failed.iter().map(u64::to_string).collect();
            format!("FAILED:{}", failed.join(","))
        };
        let depth = Depth::from_str(&self.depth, false).unwrap_or(Depth::Core);
        let missing: Vec<String> = depth
            .required(&report.totals, report.totals.unmet())
            .iter()
            .map(|name| name.replace(',', "").replace(' ', "-"))
            .collect();
        let missing = if missing.is_empty() { "none".to_owned() } else { missing.join(",") };
        format!(
            "{self} first={first} seeds={} result={result} seconds={:.1} missing={missing} end\n",
            report.asked, report.seconds
        )
    }

    /// Returns this campaign's passed blocks, ordered by first seed.
    fn passed<'a>(&self, ledger: &'a str) -> Vec<Block<'a>> {
        let own = format!("{self} ");
        // The last line may be truncated.
        let whole = ledger.lines().filter(|line| line.starts_with(&own) && line.ends_with(" end"));
        let passed = whole.filter(|line| word(line, "result") == Some("ok"));
        let mut blocks: Vec<Block<'_>> = passed.filter_map(Block::of).collect();
        blocks.sort_by_key(|block| block.seeds.start);
        blocks
    }

    /// Returns the first seed at or after `first` that has not passed.
    fn resume(&self, ledger: &str, first: u64) -> u64 {
        let mut next = first;
        for Block { seeds, .. } in self.passed(ledger) {
            if seeds.start <= next {
                next = next.max(seeds.end);
            }
        }
        next
    }

    /// Returns the events missing from every block that overlaps `seeds`.
    fn never<'a>(&self, ledger: &'a str, seeds: &Range<u64>) -> Vec<&'a str> {
        let blocks = self.passed(ledger).into_iter();
        let blocks = blocks.filter(|of| of.seeds.start < seeds.end && seeds.start < of.seeds.end);
        let common = blocks.map(|block| block.missing).reduce(|mut common, missing| {
            common.retain(|name| missing.contains(name));
            common
        });
        common.unwrap_or_default()
    }
}

/// A parsed ledger line.
struct Block<'a> {
    seeds: Range<u64>,
    missing: Vec<&'a str>,
}

impl<'a> Block<'a> {
    fn of(line: &'a str) -> Option<Self> {
        let first = field(line, "first")?;
        let missing = word(line, "missing")?.split(',').filter(|name| *name != "none").collect();
        Some(Self { seeds: first..first.saturating_add(field(line, "seeds")?), missing })
    }
}

fn word<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
}

fn field(line: &str, name: &str) -> Option<u64> {
    word(line, name)?.parse().ok()
}

/// Returns the current commit, plus a checksum of any uncommitted changes.
fn commit() -> String {
    let git = |words: &[&str]| {
        let output = Command::new("git").args(words).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let Some(head) = git(&["rev-parse", "--short=12", "HEAD"]) else {
        return "unknown".to_owned();
    };
    match git(&["diff", "--no-ext-diff", "HEAD"]) {
        Some(changes) if changes.is_empty() => head,
        Some(changes) => format!("{head}-changed-{:08x}", crc32c::crc32c(changes.as_bytes())),
        None => "unknown".to_owned(),
    }
}

/// Runs the seeds in blocks and updates the ledger. Stops after a block with a failed seed.
pub(crate) fn run_blocks(path: &Path, arguments: &Arguments) -> io::Result<ExitCode> {
    let campaign = Campaign::new(commit(), arguments);
    let ledger = match fs::read_to_string(path) {
        Ok(ledger) => ledger,
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(error),
    };
    let end = arguments.first + arguments.seeds;
    let mut first = campaign.resume(&ledger, arguments.first);
    if first > arguments.first {
        println!("resuming at seed {first}; the ledger has the earlier ones");
    }
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    if !ledger.is_empty() && !ledger.ends_with('\n') {
        file.write_all(b"\n")?;
    }
    while first < end {
        let seeds = arguments.block.min(end - first);
        let report = run_range(first, seeds, arguments);
        if report.failed.is_empty() && report.totals.seeds < seeds {
            return Err(io::Error::other("a block ended before all its seeds had run"));
        }
        let line = campaign.line(first, &report);
        file.write_all(line.as_bytes())?;
        file.sync_data()?;
        print!("{line}");
        if !report.failed.is_empty() {
            show_failure(&report.failed, arguments);
            return Ok(ExitCode::FAILURE);
        }
        first += seeds;
    }
    println!("the ledger holds every seed up to {}", end - 1);
    let ledger = fs::read_to_string(path)?;
    let never = campaign.never(&ledger, &(arguments.first..end));
    let is_long = arguments.seeds >= Totals::LONG_RUN && arguments.limits.profile == Profile::Mixed;
    if is_long && !never.is_empty() {
        println!("no coverage, because these never happened: {}", never.join(", "));
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn campaign(commit: &str) -> Campaign {
        Campaign {
            commit: commit.to_owned(),
            depth: "core".to_owned(),
            profile: "mixed".to_owned(),
            commands: 100,
            replicas_max: 9,
            leases: 300,
        }
    }

    fn report(seeds: u64, failed: &[u64]) -> Report {
        let totals = Totals { seeds, ..Totals::default() };
        Report { totals, failed: failed.to_vec(), asked: seeds, seconds: 1.5, busy: 1.0 }
    }

    #[test]
    fn run_resumes_after_the_last_passed_block_of_its_commit() {
        let (one, other) = (campaign("aaaa"), campaign("bbbb"));
        let mut ledger = String::new();
        assert_eq!(one.resume(&ledger, 5), 5);
        ledger += &one.line(0, &report(100, &[]));
        ledger += &other.line(100, &report(100, &[]));
        assert_eq!((one.resume(&ledger, 0), other.resume(&ledger, 0)), (100, 0));
        // A gap is filled before later blocks are skipped.
        ledger += &one.line(200, &report(100, &[]));
        assert_eq!(one.resume(&ledger, 0), 100);
        ledger += &one.line(100, &report(100, &[117, 150]));
        assert!(ledger.contains("result=FAILED:117,150"));
        assert_eq!(one.resume(&ledger, 0), 100, "a failed block runs again");
        ledger += &one.line(100, &report(100, &[]));
        assert_eq!(one.resume(&ledger, 0), 300);
    }

    #[test]
    fn event_is_missing_only_if_every_block_missed_it() {
        let (one, mut crashed) = (campaign("aaaa"), report(100, &[]));
        crashed.totals.crashes = 1;
        let ledger = one.line(0, &report(100, &[])) + &one.line(100, &crashed);
        assert!(one.never(&ledger, &(0..100)).contains(&"crashes"));
        let never = one.never(&ledger, &(0..200));
        assert!(!never.contains(&"crashes"));
        assert!(never.contains(&"pauses") && never.contains(&"two-leaders-at-once"), "{never:?}");
    }

    #[test]
    fn truncated_ledger_line_is_ignored() {
        let one = campaign("aaaa");
        let line = one.line(0, &report(100, &[]));
        for length in 0..line.len() - 1 {
            assert_eq!(one.resume(&line[..length], 0), 0, "{}", &line[..length]);
        }
        assert_eq!(one.resume(&line, 0), 100);
    }

    #[test]
    fn longer_run_appends_to_the_existing_ledger() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let path = dir.path().join("ledger");
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let run = |seeds: &str| {
            let text = format!("simulate --commands 10 --replicas-max 3 --block 2 --seeds {seeds}");
            let arguments = crate::arguments::parse(words(&text).into_iter());
            let arguments = arguments.expect("the arguments are valid");
            let _status = run_blocks(&path, &arguments).expect("the ledger can be written");
            fs::read_to_string(&path).expect("the ledger file exists")
        };
        let ledger = run("3");
        let seeds: Vec<_> =
            ledger.lines().map(|line| (field(line, "first"), field(line, "seeds"))).collect();
        assert_eq!(seeds, [(Some(0), Some(2)), (Some(2), Some(1))]);
        let longer = run("5");
        assert!(longer.starts_with(&ledger));
        assert_eq!(
            longer.lines().skip(2).filter_map(|line| field(line, "first")).collect::<Vec<_>>(),
            [3]
        );
        assert_eq!(run("5"), longer);
    }
}
