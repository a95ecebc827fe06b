//! One line of the log, as text or as JSON.

use core::fmt::{self, Write as _};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;
use tracing::Level;
use tracing::field::{Field, Visit};

use crate::settings::LogFormat;

/// The keys that every JSON line has.
const RESERVED: [&str; 3] = ["time", "level", "message"];

/// The message and the fields of an event or a span.
#[derive(Debug, Default)]
pub(super) struct Line {
    message: String,
    pub(super) fields: Vec<(&'static str, Value)>,
}

impl Line {
    pub(super) fn new(message: &str) -> Self {
        Self { message: message.to_owned(), fields: Vec::new() }
    }

    /// Adds a field, in place of any with its name.
    pub(super) fn set(&mut self, name: &'static str, value: impl Into<Value>) {
        self.fields.retain(|(other, _)| *other != name);
        self.fields.push((name, value.into()));
    }

    /// Returns the line with the current time, and its only newline at the end.
    pub(super) fn render(&self, level: Level, format: LogFormat) -> String {
        match format {
            LogFormat::Text => self.text(level),
            LogFormat::Json => self.json(level),
        }
        .expect("writing to a string does not fail")
    }

    fn text(&self, level: Level) -> Result<String, fmt::Error> {
        let mut text = format!("{} {level:5} {}", timestamp(), self.message);
        for (name, value) in &self.fields {
            match value.as_str() {
                Some(unquoted) => write!(text, " {name}={unquoted}")?,
                None => write!(text, " {name}={value}")?,
            }
        }
        Ok(escaped_line(&text))
    }

    fn json(&self, level: Level) -> Result<String, fmt::Error> {
        let time = timestamp();
        let message = Value::from(self.message.as_str());

        let mut json = format!(r#"{{"time":"{time}","level":"{level}","message":{message}"#);
        for (name, value) in &self.fields {
            let prefix = if RESERVED.contains(name) { "field_" } else { "" };
            write!(json, ",{}:{value}", Value::from(format!("{prefix}{name}")))?;
        }
        Ok(json + "}\n")
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.message.push_str(value),
            name => self.set(name, value),
        }
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.set(field.name(), value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.set(field.name(), value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.set(field.name(), value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.set(field.name(), value);
    }
}

/// Returns the UTC time in RFC 3339 format, to the millisecond.
#[doc(hidden)]
pub fn timestamp() -> String {
    humantime::format_rfc3339_millis(SystemTime::now().max(UNIX_EPOCH)).to_string()
}

/// Escapes control characters, and appends a newline.
pub(super) fn escaped_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len() + 1);
    for char in text.chars() {
        if char.is_control() {
            line.extend(char.escape_default());
        } else {
            line.push(char);
        }
    }

    line.push('\n');
    line
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    #[test]
    fn message_and_fields_cannot_forge_a_line_or_a_level() {
        let mut line = Line::new("a\n\"b\"");
        line.set("level", 2);
        line.set("path", "c\u{7f}");

        let text = line.render(Level::INFO, LogFormat::Text);
        assert!(text.ends_with("Z INFO  a\\n\"b\" level=2 path=c\\u{7f}\n"), "{text}");

        let json = line.render(Level::INFO, LogFormat::Json);
        assert_eq!(json.lines().count(), 1);
        let json: Value = serde_json::from_str(&json).unwrap();
        assert_eq!(json["message"], "a\n\"b\"");
        assert_eq!(json["level"], "INFO");
        assert_eq!(json["field_level"], 2);
    }
}
