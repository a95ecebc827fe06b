//! The failures that stop a world.

use std::panic;
use std::sync::Once;

use super::Process;
use crate::service::StateDir;
use crate::types::error::panic_message;

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum WorldFailure {
    #[error("{process} panicked at {location}: {message}")]
    Panic { process: String, location: String, message: String },
    #[error("{process} is in a livelock: its tasks keep running, and never wait")]
    Livelock { process: String },
    #[error("in {process}, {violation}")]
    FileRule { process: String, violation: String },
}

/// Reports each panic in a simulated process to its world, and then to the previous panic hook.
///
/// Only a hook sees them all: tokio and the node both catch panics.
pub(super) fn watch_panics() {
    static INSTALLED: Once = Once::new();

    INSTALLED.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if let Some(process) = Process::current() {
                // A real process would not have got this far.
                if !process.is_running() {
                    return;
                }

                // The node reports this as a failure of its files, whose cause is checked.
                let message = panic_message(info.payload());
                if message.starts_with(StateDir::STOP_MESSAGE) {
                    return;
                }

                if !process.world().shared.options.tolerates_panics {
                    process.world().fail(WorldFailure::Panic {
                        process: process.to_string(),
                        location: info.location().map_or_default(ToString::to_string),
                        message,
                    });
                }
            }
            previous_hook(info);
        }));
    });
}
