//! The log: one line per `tracing` event, with UTC time, level, message and fields.

use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::registry::{LookupSpan, Scope};

use crate::process::error::ProcessError;
use crate::process::line::Line;
use crate::process::{console, filter};
use crate::settings::LogFormat;

/// Starts the [`console`], and logs all events of at least `level` to it. Call [`console::finish`]
/// before the process exits.
pub fn start(level: Level, format: LogFormat) -> Result<(), ProcessError> {
    start_filtered(level, "", format)
}

/// Like [`start`], with the levels of single targets in the syntax of `RUST_LOG`, such as
/// `paxos::requests=debug,my_service=warn`. A level without a target replaces `level`.
#[doc(hidden)]
pub fn start_filtered(level: Level, filter: &str, format: LogFormat) -> Result<(), ProcessError> {
    let targets = filter::targets(level, filter)?;
    console::start_streams(format)?;

    let subscriber = tracing_subscriber::registry().with(targets).with(Lines(format));
    tracing::subscriber::set_global_default(subscriber)
        .map_err(|_| ProcessError::SubscriberExists)?;
    // A program that has its own subscriber may also have a hook that logs panics there.
    console::replace_panic_hook();
    Ok(())
}

/// Writes each event with the fields of the spans around it.
struct Lines(LogFormat);

impl<S: Subscriber + for<'span> LookupSpan<'span>> Layer<S> for Lines {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        let mut line = Line::default();
        attributes.record(&mut line);
        span.extensions_mut().insert(line);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        if let Some(line) = span.extensions_mut().get_mut::<Line>() {
            values.record(line);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut line = Line::default();
        for span in context.event_scope(event).into_iter().flat_map(Scope::from_root) {
            let extensions = span.extensions();
            let Some(of_span) = extensions.get::<Line>() else { continue };
            for (name, value) in &of_span.fields {
                // The `id` of the span `group` is written as `group=7`.
                line.set(if *name == "id" { span.name() } else { name }, value.clone());
            }
        }

        event.record(&mut line);
        console::log(line.render(*event.metadata().level(), self.0));
    }
}
