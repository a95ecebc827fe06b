//! The carrier and the transport adapter that a node runs with.

use core::fmt;

use serde::{Deserialize, Serialize};

use crate::settings::Settings;

/// The names of their types. A rebuild may change a name, so a difference must never cut a link.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Transports {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) carrier: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) adapter: Option<String>,
}

impl Transports {
    pub(crate) fn of(settings: &Settings) -> Self {
        Self {
            carrier: settings.adapters.carrier_type.map(str::to_owned),
            adapter: settings.adapters.transport_type.map(str::to_owned),
        }
    }
}

impl fmt::Display for Transports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(adapter) = &self.adapter {
            write!(f, "the adapter {adapter} beside ")?;
        }
        match &self.carrier {
            Some(carrier) => write!(f, "the carrier {carrier}"),
            None => f.write_str("the built-in transport"),
        }
    }
}
