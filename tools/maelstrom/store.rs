//! The deterministic key-value state machine for Maelstrom's `lin-kv` workload.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::wire::{Answer, Ask, Code};

/// A map of arbitrary JSON values. Keys are compared by their JSON text.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Store {
    values: BTreeMap<String, Value>,
}

impl Store {
    /// Executes one request.
    pub(crate) fn apply(&mut self, ask: Ask) -> Answer {
        let absent = |key: &Value| Answer::error(Code::NoSuchKey, &format!("key {key} is absent"));
        match ask {
            Ask::Read { key } => match self.values.get(&key.to_string()) {
                Some(value) => Answer::Read(value.clone()),
                None => absent(&key),
            },
            Ask::Write { key, value } => {
                self.values.insert(key.to_string(), value);
                Answer::Written
            }
            Ask::Cas { key, from, to } => match self.values.get_mut(&key.to_string()) {
                Some(value) if *value == from => {
                    *value = to;
                    Answer::Swapped
                }
                Some(value) => {
                    Answer::error(Code::Mismatch, &format!("key {key} holds {value}, not {from}"))
                }
                None => absent(&key),
            },
        }
    }
}
