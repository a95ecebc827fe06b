//! Reads `--config-file`: etcd's YAML or JSON, whose keys are mostly the names of the flags.
//!
//! Values stay text, so the name `01` is not taken for a number. Aliases count toward the size
//! limit, and there are at most two levels of keys.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;

use encoding_rs::UTF_8;
use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};

use crate::config::flags::sources::Setting;

const BYTES_MAX: usize = 1 << 20;
/// The implemented flags for which a plain number in the file means nanoseconds.
const DURATIONS: [&str; 3] =
    ["watch-progress-notify-interval", "grpc-keepalive-interval", "grpc-keepalive-timeout"];

/// Returns the settings in a file.
pub(super) fn read(path: &str) -> Result<Vec<Setting>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())
        .and_then(|_| parse(&decode(&bytes)?, path))
        .map_err(|error| format!("cannot read --config-file {path}: {error}"))
}

fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    if bytes.len() > BYTES_MAX {
        return Err("it is larger than 1 MiB");
    }

    // Another encoding does no harm in comments. In a key or a value it is refused later. The parser
    // would take a zero for the end of the file.
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    if (is_malformed && encoding != UTF_8) || text.contains('\0') {
        return Err("it is not text: save it as UTF-8");
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// A value in the file. A list is joined with commas, and null is empty.
#[derive(Clone)]
enum Value {
    Text(String),
    Section(Vec<Entry>),
}

#[derive(Clone)]
struct Entry {
    line: usize,
    key: String,
    value: Value,
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    line: usize,
    /// The values that have an anchor, with their sizes.
    anchors: BTreeMap<usize, (Value, usize)>,
    /// The size of all values so far.
    bytes: usize,
}

impl<'a> Reader<'a> {
    fn error(&self, text: &str) -> String {
        format!("line {}: {text}", self.line)
    }

    fn next(&mut self) -> Result<Event<'a>, String> {
        let Some(next) = self.parser.next_event() else { return Ok(Event::StreamEnd) };
        let (event, span) = next.map_err(|error| error.to_string())?;
        self.line = span.start.line();
        Ok(event)
    }

    /// Reads a value with up to `depth` levels. Returns `None` at the end of a list or section.
    fn value(&mut self, depth: usize) -> Result<Option<Value>, String> {
        let before = self.bytes;
        let (value, anchor) = match self.next()? {
            Event::SequenceEnd | Event::MappingEnd => return Ok(None),
            Event::Scalar(text, ..)
                if text.contains(['\u{fffd}', '\u{a0}', '\u{201c}', '\u{201d}', '\u{2018}']) =>
            {
                return Err(self.error("use UTF-8, with plain spaces and straight quotes"));
            }
            Event::Scalar(text, style, anchor, _) => {
                self.bytes += text.len() + 1;
                let is_null = style == ScalarStyle::Plain
                    && matches!(&text[..], "~" | "null" | "Null" | "NULL");
                (Value::Text(if is_null { "" } else { text.trim() }.to_owned()), anchor)
            }
            Event::Alias(anchor) => {
                let found = self.anchors.get(&anchor).cloned();
                let (value, bytes) = found.ok_or(self.error("the alias refers to itself"))?;
                self.bytes += bytes;
                (value, 0)
            }
            Event::SequenceStart(anchor, _) if depth > 0 => {
                let items: Result<Vec<_>, _> =
                    std::iter::from_fn(|| self.text().transpose()).collect();
                (Value::Text(items?.join(",")), anchor)
            }
            Event::MappingStart(anchor, _) if depth > 1 => (self.section(depth - 1)?, anchor),
            _ => return Err(self.error("the value is nested too deeply")),
        };

        if self.bytes > BYTES_MAX {
            return Err(self.error("the values are larger than 1 MiB"));
        }
        if anchor != 0 {
            self.anchors.insert(anchor, (value.clone(), self.bytes - before));
        }
        Ok(Some(value))
    }

    fn text(&mut self) -> Result<Option<String>, String> {
        match self.value(0)? {
            Some(Value::Section(_)) => Err(self.error("expected a single value")),
            Some(Value::Text(text)) => Ok(Some(text)),
            None => Ok(None),
        }
    }

    fn section(&mut self, depth: usize) -> Result<Value, String> {
        let mut entries = Vec::new();
        let mut merged = Vec::new();
        while let Some(key) = self.text()? {
            let line = self.line;
            match self.value(if key == "<<" { 0 } else { depth })? {
                Some(Value::Section(defaults)) if key == "<<" => merged = defaults,
                Some(value) => entries.push(Entry { line, key, value }),
                None => return Err(self.error("the key has no value")),
            }
        }

        merged.retain(|default| entries.iter().all(|entry| entry.key != default.key));
        Ok(Value::Section([merged, entries].concat()))
    }
}

fn parse(text: &str, path: &str) -> Result<Vec<Setting>, String> {
    let parser = Parser::new_from_str(text);
    let mut reader = Reader { parser, line: 1, anchors: BTreeMap::new(), bytes: 0 };
    let mut settings = BTreeMap::new();
    loop {
        match reader.next()? {
            // A file that a template left empty would found a new cluster.
            Event::StreamEnd if settings.is_empty() => return Err("it has no settings".to_owned()),
            Event::StreamEnd => return Ok(settings.into_values().collect()),
            Event::DocumentStart(_) => match reader.value(3)? {
                Some(Value::Section(entries)) => flatten(entries, "", path, &mut settings)?,
                Some(Value::Text(text)) if text.is_empty() => {}
                _ => return Err(reader.error("expected `key: value`, as in `name: m1`")),
            },
            _ => {}
        }
    }
}

fn flatten(
    entries: Vec<Entry>,
    section: &str,
    path: &str,
    settings: &mut BTreeMap<String, Setting>,
) -> Result<(), String> {
    for Entry { line, key, value } in entries {
        let name = key.to_ascii_lowercase().replace('_', "-");
        let mut value = match value {
            Value::Text(text) => text,
            Value::Section(entries) if section.is_empty() => {
                flatten(entries, &name, path, settings)?;
                continue;
            }
            Value::Section(_) => return Err(format!("line {line}: {key} is nested too deeply")),
        };

        let flag = flag_of(section, &name);
        if DURATIONS.iter().any(|name| flag.ends_with(name)) && value.parse::<u64>().is_ok() {
            value.push_str("ns");
        }
        if settings.get(&flag).is_some_and(|earlier| earlier.value != value) {
            return Err(format!("line {line}: {key} already has another value"));
        }

        let origin = format!("{key} (line {line} of {path})");
        settings.insert(flag.clone(), Setting { flag, value, origin });
    }
    Ok(())
}

fn flag_of(section: &str, key: &str) -> String {
    const CLIENT: &str = "client-transport-security";
    const PEER: &str = "peer-transport-security";

    let prefix = match (section, key) {
        (CLIENT, "allowed-cn" | "allowed-hostname") => "client-cert-",
        (PEER, "allowed-cn" | "allowed-hostname") => "peer-cert-",
        (CLIENT, "crl-file") => "client-",
        (PEER, _) if !key.starts_with("peer-") => "peer-",
        ("" | CLIENT | PEER, _) => "",
        ("socket-options", _) => "socket-",
        ("discovery-config", _) => "discovery-",
        _ => return format!("{section}.{key}"),
    };
    format!("{prefix}{key}")
}
