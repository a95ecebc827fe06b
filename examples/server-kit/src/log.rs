//! The log on standard error: one line per event, with UTC time, level, message and fields.

use std::fmt::{self, Write as _};

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::console::{self, LogWriter};

/// Starts logging the library and the crate `program`, at the level in the environment variable
/// `variable`: `error`, `warn`, `info` or `debug`. Otherwise the level is `default`.
pub fn start(program: &str, variable: &str, default: Level) -> Result<(), String> {
    console::start()?;
    let level = match std::env::var(variable).as_deref() {
        Ok("error") => Level::ERROR,
        Ok("warn") => Level::WARN,
        Ok("debug") => Level::DEBUG,
        Ok("info") => Level::INFO,
        _ => default,
    };

    // Of the QUIC and TLS libraries, only errors are of use to an operator.
    let targets = Targets::new()
        .with_default(Level::ERROR)
        .with_targets(["paxos", "resp_server", "server_kit", program].map(|it| (it, level)));
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .event_format(Format)
        .with_writer(|| LogWriter);
    tracing_subscriber::registry().with(targets).with(lines).init();
    Ok(())
}

/// The line format that scripts match on.
#[derive(Debug)]
struct Format;

impl<S, N> FormatEvent<S, N> for Format
where
    S: Subscriber + for<'span> LookupSpan<'span>,
    N: for<'writer> FormatFields<'writer> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = Line::default();
        if let Some(span) = context.lookup_current().filter(|span| span.name() == "group")
            && let Some(fields) = span.extensions().get::<FormattedFields<N>>()
        {
            write!(line.fields, " group={}", fields.trim_start_matches("id="))?;
        }

        event.record(&mut line);
        let time = console::timestamp();
        let level = event.metadata().level();
        writeln!(writer, "{time} {level:5} {}{}", line.message, line.fields)
    }
}

#[derive(Debug, Default)]
struct Line {
    message: String,
    fields: String,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let written = if field.name() == "message" {
            write!(self.message, "{value:?}")
        } else {
            write!(self.fields, " {}={value:?}", field.name())
        };
        written.expect("writing to a string does not fail");
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }
}
