//! Renders a [`Trace`] as a space-time diagram in a self-contained SVG or HTML file.
//!
//! Time runs downwards, each replica is a vertical line, and each message is an arrow from sender
//! to receiver, as in figure 1 of Lamport, "Time, Clocks, and the Ordering of Events in a
//! Distributed System". Each ballot has its own colour, and each event has a tooltip with its full
//! text.
//!
//! # Invariants
//!
//! - Every event in the window is drawn exactly once.
//! - A later event is never drawn above an earlier one.
//! - The same trace gives the same bytes.

#![allow(
    clippy::cast_possible_wrap,
    reason = "coordinates of a picture are far below the largest i64"
)]
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an event that has no dedicated mark is drawn as text"
)]

mod draw;
mod legend;
mod lines;
mod rows;

use super::trace::Trace;
use draw::Canvas;
use lines::Lines;
use rows::Rows;

/// A space-time diagram of a trace.
#[derive(Clone, Debug)]
pub struct Diagram<'a> {
    trace: &'a Trace,
    replicas: u16,
    title: String,
    last: usize,
}

impl<'a> Diagram<'a> {
    /// Creates a diagram of a trace of `replicas` replicas.
    pub fn new(trace: &'a Trace, replicas: u16, title: &str) -> Self {
        Self { trace, replicas, title: title.to_owned(), last: usize::MAX }
    }

    /// Limits the diagram to the last `events` events. Heartbeats and timers among them are drawn
    /// faintly and not counted.
    #[must_use]
    pub fn last(mut self, events: usize) -> Self {
        self.last = events;
        self
    }

    /// Renders a standalone SVG document.
    pub fn svg(&self) -> String {
        let rows = Rows::new(self.trace, self.last);
        let lines = Lines::new(self.trace, &rows, self.replicas);
        let mut canvas = Canvas::new(&rows, &lines, self.replicas);
        canvas.heading(&self.title);
        canvas.lines();

        // Draw arrows first so that marks and labels cover them.
        for index in 0..rows.events.len() {
            canvas.ways(index);
        }
        for index in 0..rows.events.len() {
            canvas.event(index);
        }
        canvas.finish()
    }

    /// Renders an HTML page that embeds the SVG.
    pub fn html(&self) -> String {
        let title = draw::escape(&self.title);
        format!(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"/>\
             <title>{title}</title></head>\n<body style=\"margin:0;background:#fff\">\n{}</body>\
             </html>\n",
            self.svg()
        )
    }
}

#[cfg(test)]
mod tests;
