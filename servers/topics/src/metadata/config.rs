//! The settings of a topic, under Kafka's names. Any other name or value is refused.

use std::collections::BTreeMap;

use super::{Refusal, refuse};
use crate::kafka::ErrorCode;
use crate::partition::{BATCH_BYTES_MAX, LogConfig};

const INT_MAX: i64 = i32::MAX as i64;
/// A larger `segment.bytes` is met by segments of this size.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
const TEXT_BYTES_MAX: usize = 1024;

/// The checked values of a topic's settings, by name.
pub type Overrides = BTreeMap<String, String>;

/// The values that a setting accepts.
#[derive(Debug)]
enum Values {
    /// A number within these bounds.
    Between(i64, i64),
    /// A number from this one. A negative one stands for no limit.
    Limit(i64),
    /// A number from 0 to 1.
    Ratio,
    /// `true` or `false`.
    Flag,
    /// A release of Kafka that has record format 2.
    Release,
    /// Any text of a moderate length.
    Text,
    /// Only the default, for this reason.
    Default(&'static str),
}

/// One supported setting.
#[derive(Debug)]
pub struct Setting {
    /// Its name.
    pub name: &'static str,
    /// Its value in a topic that does not set it.
    pub default: String,
    values: Values,
}

/// Returns the settings of a cluster whose partitions have this many replicas.
pub fn all_settings(replicas: usize) -> Vec<Setting> {
    let mut all: Vec<_> = settings(replicas).into_iter().chain(satisfied_settings()).collect();
    all.sort_unstable_by_key(|setting| setting.name);
    all
}

/// Returns those of [`all_settings`] that describe how a partition behaves.
fn settings(replicas: usize) -> [Setting; 10] {
    let log = LogConfig::default();
    let quorum = replicas as u64 / 2 + 1;
    let number = |name, default: u64, min, max| Setting {
        name,
        default: default.to_string(),
        values: Values::Between(min, max),
    };
    let limit = |name, default: Option<u64>, min| Setting {
        name,
        default: default.map_or(-1, u64::cast_signed).to_string(),
        values: Values::Limit(min),
    };
    let fixed = |name, default: &str, reason| Setting {
        name,
        default: default.to_owned(),
        values: Values::Default(reason),
    };

    [
        fixed("cleanup.policy", "delete", "compaction is not supported"),
        fixed("compression.type", "producer", "batches are stored as the producer sent them"),
        number(
            "max.message.bytes",
            log.batch_bytes_max as u64,
            0,
            (BATCH_BYTES_MAX as u64).cast_signed(),
        ),
        fixed("message.timestamp.type", "CreateTime", "records keep the producer's timestamps"),
        number("min.insync.replicas", quorum, 1, quorum.cast_signed()),
        limit("retention.bytes", log.retention_bytes, i64::MIN),
        limit("retention.ms", log.retention_ms, -1),
        number("segment.bytes", log.segment_bytes, 1 << 10, INT_MAX),
        number("segment.ms", log.segment_ms, 1, i64::MAX),
        fixed("unclean.leader.election.enable", "false", "a leader always needs a quorum"),
    ]
}

/// Returns the settings that are only stored, because each allowed value is met or has no effect.
fn satisfied_settings() -> impl Iterator<Item = Setting> {
    const NEVER: &str = "9223372036854775807";
    let from = |min| Values::Between(min, i64::MAX);
    let any_timestamp = || Values::Default("timestamps are not compared with the broker's clock");

    [
        // Every record is fsynced before it is acknowledged.
        ("flush.messages", "1", from(1)),
        ("flush.ms", "0", from(0)),
        // These apply only to compaction, to recompression, and to tiered storage.
        ("delete.retention.ms", "86400000", from(0)),
        ("max.compaction.lag.ms", NEVER, from(1)),
        ("min.cleanable.dirty.ratio", "0.5", Values::Ratio),
        ("min.compaction.lag.ms", "0", from(0)),
        ("compression.gzip.level", "-1", Values::Between(-1, 9)),
        ("compression.lz4.level", "9", Values::Between(1, 17)),
        ("compression.zstd.level", "3", Values::Between(-131_072, 22)),
        ("local.retention.bytes", "-2", Values::Limit(-2)),
        ("local.retention.ms", "-2", Values::Limit(-2)),
        ("remote.log.copy.disable", "false", Values::Flag),
        ("remote.log.delete.on.disable", "false", Values::Flag),
        ("remote.storage.enable", "false", Values::Default("tiered storage is not supported")),
        // These tune Kafka's own files and replication, which no client can observe.
        ("file.delete.delay.ms", "60000", from(0)),
        ("follower.replication.throttled.replicas", "", Values::Text),
        ("index.interval.bytes", "4096", Values::Between(0, INT_MAX)),
        ("leader.replication.throttled.replicas", "", Values::Text),
        ("preallocate", "false", Values::Flag),
        ("segment.index.bytes", "10485760", Values::Between(4, INT_MAX)),
        ("segment.jitter.ms", "0", from(0)),
        // Every supported version of Fetch reads the stored format.
        ("message.downconversion.enable", "true", Values::Flag),
        ("message.format.version", "3.0-IV1", Values::Release),
        ("message.timestamp.after.max.ms", NEVER, any_timestamp()),
        ("message.timestamp.before.max.ms", NEVER, any_timestamp()),
        ("message.timestamp.difference.max.ms", NEVER, any_timestamp()),
    ]
    .into_iter()
    .map(|(name, default, values)| Setting { name, default: default.to_owned(), values })
}

fn has_record_format_2(release: &str) -> bool {
    let mut numbers = release.split(['.', '-']).map_while(|part| part.parse::<u8>().ok());
    release.len() <= TEXT_BYTES_MAX && numbers.next().zip(numbers.next()) >= Some((0, 11))
}

/// Returns the setting with this name.
pub fn find<'a>(settings: &'a [Setting], name: &str) -> Result<&'a Setting, Refusal> {
    let unknown = || {
        let message = format!(
            "the setting '{name:.100}' is not supported; describe a topic to list those that are"
        );
        refuse(ErrorCode::INVALID_CONFIG, message)
    };
    settings.iter().find(|setting| setting.name == name).map_or_else(unknown, Ok)
}

impl Setting {
    /// Checks a value, and returns its canonical form.
    pub fn check(&self, value: Option<&str>) -> Result<String, Refusal> {
        let value = value.unwrap_or_default().trim();
        let expected = match self.values {
            Values::Between(min, max) => match value.parse::<i64>() {
                Ok(number) if (min..=max).contains(&number) => return Ok(number.to_string()),
                _ => format!("a number from {min} to {max}"),
            },
            Values::Limit(min) => match value.parse::<i64>() {
                Ok(number) if number >= min => return Ok(number.to_string()),
                _ => "a number from 0, or -1 for no limit".to_owned(),
            },
            Values::Ratio => match value.parse::<f64>() {
                Ok(ratio @ 0.0..=1.0) => return Ok(format!("{ratio:?}")),
                _ => "a number from 0 to 1".to_owned(),
            },
            Values::Flag => match value.to_ascii_lowercase().parse::<bool>() {
                Ok(flag) => return Ok(flag.to_string()),
                Err(_) => "true or false".to_owned(),
            },
            Values::Release if has_record_format_2(value) => return Ok(value.to_owned()),
            Values::Release => "a release of Kafka from 0.11".to_owned(),
            Values::Text if value.len() <= TEXT_BYTES_MAX => return Ok(value.to_owned()),
            Values::Text => format!("at most {TEXT_BYTES_MAX} bytes long"),
            Values::Default(_) if value.eq_ignore_ascii_case(&self.default) => {
                return Ok(self.default.clone());
            }
            Values::Default(reason) => format!("'{}': {reason}", self.default),
        };
        refuse(ErrorCode::INVALID_CONFIG, format!("{} must be {expected}", self.name))
    }
}

pub(super) fn log_config(overrides: &Overrides) -> LogConfig {
    let mut config = LogConfig::default();
    for (name, value) in overrides {
        match (name.as_str(), value.parse::<u64>().ok()) {
            ("retention.bytes", limit) => config.retention_bytes = limit,
            ("retention.ms", limit) => config.retention_ms = limit,
            ("segment.bytes", Some(bytes)) => config.segment_bytes = bytes.min(SEGMENT_BYTES_MAX),
            ("segment.ms", Some(millis)) => config.segment_ms = millis,
            ("max.message.bytes", Some(bytes)) => config.batch_bytes_max = bytes as usize,
            _ => {}
        }
    }
    config
}
