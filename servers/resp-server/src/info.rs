//! The format of the reply to `INFO`.

use std::fmt::Write as _;

/// Builder for a section: a heading and its fields.
#[derive(Debug)]
pub struct Section(pub String);

impl Section {
    /// Starts a section with this heading.
    pub fn new(name: &str) -> Self {
        Self(format!("# {name}\r\n"))
    }

    /// Adds a field.
    #[must_use]
    pub fn line(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        write!(self.0, "{name}:{value}\r\n").expect("writing to a string does not fail");
        self
    }
}
