//! Prints what simulated processes log, with the world's time and the process's name.

use core::fmt::{Debug, Write as _};

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

use super::{Process, trace};

pub(super) fn dispatch(level: Level) -> Dispatch {
    Dispatch::new(Printer { level })
}

#[expect(clippy::print_stderr, reason = "the caller asked for the log")]
pub(super) fn print(now: u64, text: &str) {
    eprintln!("{}", trace::line(now, text));
}

/// Prints events, and ignores spans.
struct Printer {
    level: Level,
}

impl Subscriber for Printer {
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        // Worlds on other threads have other levels.
        Interest::sometimes()
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= self.level
    }

    fn event(&self, event: &Event<'_>) {
        let Some(process) = Process::current().filter(Process::is_running) else { return };

        let mut text = format!("{process} {}", event.metadata().level());
        event.record(&mut |field: &Field, value: &dyn Debug| {
            let _ = match field.name() {
                "message" => write!(text, " {value:?}"),
                name => write!(text, " {name}={value:?}"),
            };
        });
        print(process.world().now_millis(), &text);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
