//! etcd's tuning flags: compaction, quota, request limits and watch progress.
//!
//! They affect only what a member proposes, never how it applies a command, so members with
//! different settings stay consistent.

use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{ArgAction, Args, ValueEnum};

use crate::config::http_options::HttpOptions;
use crate::memory::Limit;

/// etcd's default for `--max-request-bytes`.
const ETCD_REQUEST_BYTES: usize = 3 << 19;
/// The largest `--max-request-bytes` that fits in a message between members.
pub(crate) const REQUEST_BYTES_MAX: u64 = 6 << 20;
/// The size limit of a batch in the log, unless `--max-request-bytes` needs more.
const BATCH_BYTES: usize = 2 << 20;
/// By this much, as in etcd, a gRPC message may exceed `--max-request-bytes`.
const GRPC_OVERHEAD: usize = 512 << 10;
/// The size limit of a gRPC message without `--max-request-bytes`.
const MESSAGE_BYTES: usize = 4 << 20;
const TXN_OPS: usize = 128;
/// A transaction with its nested ones may have this many times `--max-txn-ops` elements.
const TXN_NESTED_FACTOR: usize = 64;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// etcd raises shorter progress intervals to this.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The settings of the store and its API.
#[derive(Args, Clone, Debug, Eq, PartialEq)]
#[command(about = None, long_about = None)]
pub(crate) struct Options {
    /// How to read --auto-compaction-retention
    #[arg(long, value_name = "MODE", value_enum, default_value_t = Mode::Periodic)]
    pub(crate) auto_compaction_mode: Mode,
    /// History to keep: hours or a duration such as 30m (periodic), or a number of revisions
    /// (revision). 0 disables auto-compaction
    #[arg(long, value_name = "AMOUNT", default_value = "0")]
    pub(crate) auto_compaction_retention: String,
    /// Raise the NOSPACE alarm when keys and history reach this size. 0 derives it from the memory
    /// limit, and a negative number means no quota
    #[arg(long, value_name = "BYTES", default_value_t = 0, allow_negative_numbers = true)]
    pub(crate) quota_backend_bytes: i64,
    /// Maximum size of a write request, up to 6 MiB [default: about 2 MiB]
    #[arg(long, value_name = "BYTES", value_parser = up_to(REQUEST_BYTES_MAX))]
    pub(crate) max_request_bytes: Option<usize>,
    /// Maximum number of comparisons, or of operations in one branch, of a transaction
    #[arg(long, value_name = "N", default_value_t = TXN_OPS, value_parser = up_to(1 << 20))]
    pub(crate) max_txn_ops: usize,
    /// Time between progress notifications to an idle watch that asks for them
    #[arg(long, value_name = "DURATION", default_value = "5s")]
    #[arg(alias = "experimental-watch-progress-notify-interval")]
    #[arg(value_parser = humantime::parse_duration)]
    pub(crate) watch_progress_notify_interval: Duration,
    /// Refuse a second learner and most calls to a learner, as etcd does
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true)]
    #[arg(default_value_t = false, default_missing_value = "true")]
    pub(crate) strict_validation: bool,
    #[arg(skip)]
    pub(crate) memory: Option<Limit>,
    // The rest comes from flags that only `run` has.
    #[arg(skip)]
    pub(crate) http: HttpOptions,
    #[arg(skip)]
    pub(crate) max_learners: Option<usize>,
    #[arg(skip)]
    pub(crate) election_timeout: Duration,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Mode {
    Periodic,
    Revision,
}

/// The history that auto-compaction keeps.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Retention {
    Period(Duration),
    Revisions(i64),
}

fn up_to(max: u64) -> RangedU64ValueParser<usize> {
    (1..=max).into()
}

impl Default for Options {
    fn default() -> Self {
        Self {
            auto_compaction_mode: Mode::Periodic,
            auto_compaction_retention: "0".to_owned(),
            quota_backend_bytes: 0,
            max_request_bytes: None,
            max_txn_ops: TXN_OPS,
            watch_progress_notify_interval: PROGRESS_INTERVAL,
            strict_validation: false,
            memory: None,
            http: HttpOptions::default(),
            max_learners: None,
            election_timeout: Duration::ZERO,
        }
    }
}

impl Options {
    /// Checks the flags that depend on each other.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.retention().map(|_| ())
    }

    /// Returns the history to keep, or `None` if auto-compaction is off.
    pub(crate) fn retention(&self) -> Result<Option<Retention>, String> {
        let text = &self.auto_compaction_retention;
        let invalid = |expected| {
            format!("invalid value {text:?} for --auto-compaction-retention: give {expected}")
        };
        let number = text.parse::<i64>().ok().filter(|number| *number >= 0);
        let period = match (self.auto_compaction_mode, number) {
            (_, Some(0)) => return Ok(None),
            (Mode::Revision, Some(count)) => return Ok(Some(Retention::Revisions(count))),
            (Mode::Revision, None) => return Err(invalid("a number of revisions")),
            (Mode::Periodic, Some(hours)) => {
                Duration::from_secs(hours.unsigned_abs().saturating_mul(3600))
            }
            (Mode::Periodic, None) => humantime::parse_duration(text)
                .map_err(|_| invalid("a number of hours, or a duration such as 30m"))?,
        };
        Ok((!period.is_zero()).then_some(Retention::Period(period)))
    }

    /// Returns the quota in bytes, if there is one.
    pub(crate) fn quota(&self) -> Option<u64> {
        let given = u64::try_from(self.quota_backend_bytes).ok().filter(|bytes| *bytes > 0);
        self.memory_quota().into_iter().chain(given).min()
    }

    /// Returns the quota that the memory limit calls for, unless the flag overrides it.
    pub(crate) fn memory_quota(&self) -> Option<u64> {
        let given = self.quota_backend_bytes;
        self.memory.filter(|limit| given == 0 || (given > 0 && limit.is_own)).map(Limit::quota)
    }

    /// Lowers the size of one of the node's queues to what the memory limit allows.
    pub(crate) fn queue_bytes(&self, default: usize) -> usize {
        let allowed = self.memory.map_or(default, |limit| limit.queue() as usize);
        allowed.max(self.batch_bytes_max()).min(default)
    }

    pub(crate) fn progress_interval(&self) -> Duration {
        const YEAR: Duration = Duration::from_hours(365 * 24);
        match self.watch_progress_notify_interval {
            Duration::ZERO => PROGRESS_INTERVAL,
            // The upper bound keeps deadlines from overflowing.
            interval => interval.clamp(PROGRESS_INTERVAL_MIN, YEAR),
        }
    }

    /// Returns the `Config::batch_bytes_max` that the largest write needs.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        self.max_request_bytes.map_or(0, |bytes| bytes + GRPC_OVERHEAD).max(BATCH_BYTES)
    }

    /// Returns the size limit of any request.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.max_request_bytes.map_or(MESSAGE_BYTES, |bytes| bytes + GRPC_OVERHEAD)
    }

    /// Returns the size from which a write gets gRPC's error for an oversized message, and not
    /// etcd's.
    pub(crate) fn write_message_bytes_max(&self) -> usize {
        self.max_request_bytes.unwrap_or(BATCH_BYTES) + GRPC_OVERHEAD
    }

    /// Returns the size at which a watch response is split, if the watch allows fragments.
    pub(crate) fn fragment_bytes(&self) -> usize {
        self.max_request_bytes.unwrap_or(ETCD_REQUEST_BYTES) + GRPC_OVERHEAD
    }

    /// Returns the limit on all comparisons and operations of a transaction, nested ones included.
    pub(crate) fn txn_elements_max(&self) -> usize {
        self.max_txn_ops * TXN_NESTED_FACTOR
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    fn parsed(line: &str) -> Result<Options, String> {
        let line = Line::try_parse_from(["core"].into_iter().chain(line.split_whitespace()));
        let options = line.map_err(|error| error.to_string())?.options;
        options.check().map(|()| options)
    }

    #[test]
    fn flags_have_the_meanings_that_etcd_gives_them() {
        assert_eq!(parsed(""), Ok(Options::default()));
        let retention = |line| parsed(line)?.retention();
        let period = |seconds| Ok(Some(Retention::Period(Duration::from_secs(seconds))));
        assert_eq!(retention(""), Ok(None));
        assert_eq!(retention("--auto-compaction-retention=2"), period(7200));
        assert_eq!(retention("--auto-compaction-retention=1h30m"), period(5400));
        assert_eq!(retention("--auto-compaction-retention=1.5h"), period(5400));
        assert_eq!(
            retention("--auto-compaction-mode=revision --auto-compaction-retention=2"),
            Ok(Some(Retention::Revisions(2)))
        );

        assert_eq!(parsed("--quota-backend-bytes -1").map(|options| options.quota()), Ok(None));
        let short = parsed("--experimental-watch-progress-notify-interval=1ms");
        assert_eq!(short.map(|options| options.progress_interval()), Ok(PROGRESS_INTERVAL_MIN));
    }

    #[test]
    fn invalid_values_are_refused_by_flag_name() {
        for line in [
            "--auto-compaction-retention=soon",
            "--auto-compaction-retention=-1",
            "--auto-compaction-retention=1h --auto-compaction-mode=revision",
            "--auto-compaction-mode=daily",
            "--max-request-bytes=10485760",
            "--max-txn-ops=0",
            "--watch-progress-notify-interval=5",
        ] {
            let (flag, _) = line.split_once('=').unwrap_or_default();
            assert!(parsed(line).is_err_and(|error| error.contains(flag)), "{line}");
        }
    }
}
