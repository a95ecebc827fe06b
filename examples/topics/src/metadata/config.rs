//! The settings of a topic, under Kafka's names. Any other name or value is refused.

use std::collections::BTreeMap;

use super::{Refusal, refuse};
use crate::partition::{BATCH_BYTES_MAX, LogConfig};
use crate::protocol::ErrorCode;

/// The checked values of a topic's settings, by name.
pub type Overrides = BTreeMap<String, String>;

/// The values that a setting accepts.
#[derive(Debug)]
enum Values {
    /// A number within these bounds.
    Between(u64, u64),
    /// A number, or -1 for no limit.
    Limit,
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
pub fn settings(replicas: usize) -> [Setting; 10] {
    let log = LogConfig::default();
    let quorum = replicas as u64 / 2 + 1;
    let number = |name, default: u64, min, max| Setting {
        name,
        default: default.to_string(),
        values: Values::Between(min, max),
    };
    let limit = |name, default: Option<u64>| Setting {
        name,
        default: default.map_or(-1, u64::cast_signed).to_string(),
        values: Values::Limit,
    };
    let fixed = |name, default: &str, reason| Setting {
        name,
        default: default.to_owned(),
        values: Values::Default(reason),
    };

    [
        fixed("cleanup.policy", "delete", "compaction is not supported"),
        fixed("compression.type", "producer", "batches are stored as the producer sent them"),
        number("max.message.bytes", log.batch_bytes_max as u64, 0, BATCH_BYTES_MAX as u64),
        fixed("message.timestamp.type", "CreateTime", "records keep the producer's timestamps"),
        number("min.insync.replicas", quorum, 1, quorum),
        limit("retention.bytes", log.retention_bytes),
        limit("retention.ms", log.retention_ms),
        number("segment.bytes", log.segment_bytes, 1 << 10, 1 << 30),
        number("segment.ms", log.segment_ms, 1, i64::MAX.cast_unsigned()),
        fixed("unclean.leader.election.enable", "false", "a leader always needs a quorum"),
    ]
}

/// Returns the setting with this name.
pub fn find<'a>(settings: &'a [Setting], name: &str) -> Result<&'a Setting, Refusal> {
    let unknown = || {
        let names: Vec<_> = settings.iter().map(|setting| setting.name).collect();
        let message =
            format!("the setting '{name:.100}' is not supported; use {}", names.join(", "));
        refuse(ErrorCode::INVALID_CONFIG, message)
    };
    settings.iter().find(|setting| setting.name == name).map_or_else(unknown, Ok)
}

impl Setting {
    /// Checks a value, and returns its canonical form.
    pub fn check(&self, value: Option<&str>) -> Result<String, Refusal> {
        let value = value.unwrap_or_default().trim();
        let expected = match self.values {
            Values::Between(min, max) => match value.parse::<u64>() {
                Ok(number) if (min..=max).contains(&number) => return Ok(number.to_string()),
                _ => format!("a number from {min} to {max}"),
            },
            Values::Limit => match value.parse::<i64>() {
                Ok(number @ -1..) => return Ok(number.to_string()),
                _ => "a number from 0, or -1 for no limit".to_owned(),
            },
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
            ("segment.bytes", Some(bytes)) => config.segment_bytes = bytes,
            ("segment.ms", Some(millis)) => config.segment_ms = millis,
            ("max.message.bytes", Some(bytes)) => config.batch_bytes_max = bytes as usize,
            _ => {}
        }
    }
    config
}
