//! A setting's value as written, and its conversion to durations, sizes, paths and the like.
//!
//! Every conversion accepts text, because that is all an environment variable can hold.

use core::time::Duration;
use std::path::{Path, PathBuf};

use bytesize::ByteSize;
use paxos_transport_quic::Carrier;

use super::error::quoted;
use super::{AdminSocket, Codec};

/// Ten years, which any clock can add without overflow.
const DURATION_MAX: Duration = Duration::from_hours(3653 * 24);

/// A value from any source. It has no `Debug`, because it may hold a secret.
pub(super) enum Value {
    Text(String),
    Integer(i128),
    Boolean(bool),
    List(Vec<Value>),
    /// A type that no setting takes, described as "a date", for example.
    Other(&'static str),
}

impl Value {
    pub(super) fn expected(&self, what: &str) -> String {
        let found = match self {
            Self::Text(text) => quoted(text),
            Self::Integer(number) if i64::try_from(*number).is_ok() => number.to_string(),
            Self::Integer(_) => "a huge number".to_owned(),
            Self::Boolean(flag) => flag.to_string(),
            Self::List(_) => "a list".to_owned(),
            Self::Other(kind) => (*kind).to_owned(),
        };
        format!("expected {what}, found {found}")
    }

    pub(super) fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text.trim()) } else { None }
    }

    fn integer(&self) -> Option<i128> {
        if let Self::Integer(number) = self {
            return Some(*number);
        }
        self.text()?.replace('_', "").parse().ok()
    }

    pub(super) fn is_one_of(&self, words: &[&str]) -> bool {
        self.text().is_some_and(|text| words.iter().any(|word| text.eq_ignore_ascii_case(word)))
    }

    pub(super) fn count(&self, max: u64) -> Result<u64, String> {
        let count = self.integer().and_then(|number| u64::try_from(number).ok());
        count.filter(|count| *count <= max).ok_or_else(|| match max {
            u64::MAX => self.expected("a whole number, 0 or above"),
            _ => self.expected(&format!("a whole number from 0 to {max}")),
        })
    }

    pub(super) fn size(&self, max: u64) -> Result<u64, String> {
        let bytes = match self.integer() {
            Some(number) => u64::try_from(number).ok(),
            // `ByteSize` saturates instead of failing.
            None => self
                .text()
                .and_then(|text| text.parse::<ByteSize>().ok())
                .map(|size| size.as_u64())
                .filter(|bytes| *bytes < u64::MAX),
        };

        match bytes {
            Some(bytes) if bytes <= max => Ok(bytes),
            Some(_) => Err(self.expected(&format!("at most {max} bytes"))),
            None => Err(self.expected("a size such as \"64MiB\" or \"256KiB\"")),
        }
    }

    pub(super) fn duration(&self) -> Result<Duration, String> {
        if let Some(number) = self.integer().and_then(|number| u32::try_from(number).ok()) {
            return Err(format!("{number} has no unit: write \"{number}ms\" or \"{number}s\""));
        }

        // `humantime` reads 5M as five months, where five minutes are more likely meant.
        let text = self.text().filter(|text| !text.contains('M'));
        match text.and_then(|text| humantime::parse_duration(text).ok()) {
            Some(duration) if duration <= DURATION_MAX => Ok(duration),
            Some(_) => Err(self.expected("at most ten years")),
            None => Err(self.expected("a duration such as \"500ms\", \"5s\" or \"10m\"")),
        }
    }

    pub(super) fn flag(&self) -> Result<bool, String> {
        match self {
            Self::Boolean(flag) => Ok(*flag),
            _ if self.is_one_of(&["true", "on", "yes", "1"]) => Ok(true),
            _ if self.is_one_of(&["false", "off", "no", "0"]) => Ok(false),
            Self::Text(_) | Self::Integer(_) | Self::List(_) | Self::Other(_) => {
                Err(self.expected("true or false"))
            }
        }
    }

    pub(super) fn path(&self, base: &Path) -> Result<PathBuf, String> {
        match self.text() {
            Some(text) if text.starts_with('~') => {
                Err("~ is not expanded: write the full path".to_owned())
            }
            Some(text) if text.contains(char::is_control) => {
                Err("the path contains a control character; in TOML, write \\ as \\\\".to_owned())
            }
            Some(text) if !text.is_empty() => Ok(base.join(text)),
            _ => Err(self.expected("a path")),
        }
    }

    pub(super) fn name(&self) -> Result<String, String> {
        // Two clusters would share a variable's name if it was not expanded.
        let name = self.text().filter(|text| !text.contains(['$', '"', '\'']));
        name.map(str::to_owned).ok_or_else(|| self.expected("a name without $ or quotes"))
    }

    pub(super) fn address(&self) -> Result<String, String> {
        self.text().map(str::to_owned).ok_or_else(|| self.expected("\"HOST:PORT\""))
    }

    /// Converts a list, or text with commas.
    pub(super) fn addresses(&self) -> Result<Vec<String>, String> {
        if let Self::List(items) = self {
            return items.iter().map(Self::address).collect();
        }
        let text = self.text().ok_or_else(|| self.expected("a list of \"HOST:PORT\""))?;
        Ok(text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(Into::into).collect())
    }

    pub(super) fn codec(&self) -> Result<Codec, String> {
        let mut codecs = [Codec::Cbor, Codec::Postcard].into_iter();
        codecs
            .find(|codec| self.is_one_of(&[codec.name()]))
            .ok_or_else(|| self.expected("\"cbor\" or \"postcard\""))
    }

    /// Converts a list, or text with commas.
    pub(super) fn carriers(&self) -> Result<Vec<Carrier>, String> {
        let parse = |name: &String| {
            name.to_ascii_lowercase().parse().ok().filter(|carrier| *carrier != Carrier::TcpPlain)
        };
        let names = self.addresses().ok().filter(|names| !names.is_empty());
        let carriers = names.and_then(|names| names.iter().map(parse).collect());
        carriers.ok_or_else(|| self.expected("\"quic\", \"tcp\" or \"quic,tcp\""))
    }

    pub(super) fn field_names(&self) -> Result<Vec<String>, String> {
        self.addresses().map_err(|_| self.expected("a list of field names"))
    }

    /// Returns whether the value names the preset `wan` rather than `lan`.
    pub(super) fn is_wan(&self) -> Result<bool, String> {
        if !self.is_one_of(&["lan", "wan"]) {
            return Err(self.expected("\"lan\" or \"wan\""));
        }
        Ok(self.is_one_of(&["wan"]))
    }

    pub(super) fn admin(&self, base: &Path) -> Result<AdminSocket, String> {
        match self.flag() {
            Ok(true) => Ok(AdminSocket::InDir),
            Ok(false) => Ok(AdminSocket::Off),
            // A word such as "disabled" must not become the name of a socket.
            Err(_)
                if self
                    .text()
                    .is_some_and(|text| text.contains(['/', std::path::MAIN_SEPARATOR, '.'])) =>
            {
                self.path(base).map(AdminSocket::At)
            }
            Err(_) => Err(self.expected("\"on\", \"off\" or a path such as \"./admin.sock\"")),
        }
    }
}
