//! Draws lines, arrows and marks as SVG, at the positions computed by `rows` and `lines`.

use core::fmt::Write as _;

use super::legend;
use super::lines::{Lines, Span, State, Writing};
use super::rows::{Placed, Rows, TOP};
use crate::ballot::Ballot;
use crate::durable::Write;
use crate::ids::{ReplicaId, Time};
use crate::message::Body;
use crate::output::Role;
use crate::trace::{Delivery, Event};

/// Horizontal position of the first replica's line, and the distance between lines.
const LEFT: i64 = 120;
const COLUMN: i64 = 236;
/// Maximum label length in characters. Each label has its own row, so it may cross other lines.
const LABEL_MAX: usize = 80;
/// The width to allow for each character of a label.
const CHARACTER: i64 = 6;

/// Escapes text for SVG.
pub(super) fn escape(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            c => safe.push(c),
        }
    }
    safe
}

/// Returns the ballot that a message carries.
pub(super) fn ballot_of(body: &Body) -> Option<Ballot> {
    match body {
        Body::Prepare(message) => Some(message.ballot),
        Body::Promise(message) => Some(message.ballot),
        Body::Accept(message) => Some(message.ballot),
        Body::Accepted(message) => Some(message.ballot),
        Body::Commit(message) => Some(message.ballot),
        Body::Confirm(message) => Some(message.ballot),
        Body::Confirmed(message) => Some(message.ballot),
        Body::Transfer(message) => Some(message.ballot),
        Body::Reject(message) => Some(message.promised),
        Body::Heartbeat(_)
        | Body::Fetch(_)
        | Body::Fetched(_)
        | Body::Refused(_)
        | Body::Removed(_)
        | Body::Survey(_)
        | Body::Surveyed(_) => None,
    }
}

fn short(text: &str) -> String {
    if text.chars().count() <= LABEL_MAX {
        return text.to_owned();
    }
    text.chars().take(LABEL_MAX - 1).chain(['\u{2026}']).collect()
}

/// Lists a batch's writes. Equal votes in consecutive slots, such as no-ops, become one range.
fn describe_writes(writes: &[Write]) -> String {
    let runs = writes.chunk_by(|first, second| match first {
        Write::Accepted { slot, ballot, value } => {
            *second == Write::Accepted { slot: slot.next(), ballot: *ballot, value: value.clone() }
        }
        _ => false,
    });
    let texts = runs.map(|run| match run {
        [Write::Accepted { slot, ballot, value }, .., Write::Accepted { slot: last, .. }] => {
            format!("accepted {}..{} = {value} at {ballot}", slot.number(), last.number())
        }
        _ => run[0].to_string(),
    });
    texts.collect::<Vec<_>>().join(", ")
}

/// The SVG document being built.
pub(super) struct Canvas<'a> {
    rows: &'a Rows<'a>,
    lines: &'a Lines,
    replicas: u16,
    out: String,
}

impl<'a> Canvas<'a> {
    pub(super) fn new(rows: &'a Rows<'a>, lines: &'a Lines, replicas: u16) -> Self {
        Self { rows, lines, replicas, out: String::new() }
    }

    fn x(id: ReplicaId) -> i64 {
        LEFT + (i64::from(id.number()) - 1) * COLUMN
    }

    fn width(&self) -> i64 {
        (LEFT + i64::from(self.replicas) * COLUMN).max(legend::WIDTH)
    }

    fn ids(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        (1..=self.replicas).map(ReplicaId::new)
    }

    fn put(&mut self, text: &str) {
        self.out.push_str(text);
        self.out.push('\n');
    }

    /// Draws the frame, title, legend, replica labels and time scale.
    pub(super) fn heading(&mut self, title: &str) {
        let width = self.width();
        let height = self.rows.bottom + 60;
        self.put(&format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
             viewBox=\"0 0 {width} {height}\" font-family=\"Inter, Helvetica, Arial, sans-serif\">"
        ));
        self.put(legend::STYLE);
        self.put(&format!("<rect width=\"{width}\" height=\"{height}\" fill=\"#ffffff\"/>"));

        let first = self.rows.events.first().map_or(0, |placed| placed.number + 1);
        let last = self.rows.events.last().map_or(0, |placed| placed.number + 1);
        self.put(&format!("<text class=\"title\" x=\"24\" y=\"38\">{}</text>", escape(title)));

        let total = self.rows.total;
        self.put(&format!(
            "<text class=\"sub\" x=\"24\" y=\"58\">events {first} to {last} of {total}; time runs \
             down, not to scale; hover over an event for details</text>"
        ));

        let colours: Vec<(String, String)> = (self.lines.ballots.iter())
            .map(|ballot| (ballot.to_string(), self.lines.colour(Some(*ballot))))
            .collect();
        legend::draw(&mut self.out, &colours);

        for id in self.ids() {
            let x = Self::x(id);
            for y in [TOP - 26, self.rows.bottom + 40] {
                self.put(&format!(
                    "<rect x=\"{}\" y=\"{}\" width=\"44\" height=\"22\" rx=\"11\" fill=\"#101828\"/>\
                     <text class=\"head\" x=\"{x}\" y=\"{}\">r{}</text>",
                    x - 22,
                    y - 15,
                    y,
                    id.number()
                ));
            }
        }
        self.scale();
    }

    /// Draws a time label for each distinct moment that has space for one.
    fn scale(&mut self) {
        let mut free = TOP;
        let mut told: Option<Time> = None;
        for placed in &self.rows.events {
            let at = placed.record.at;
            let millis = |time: Time| time.nanos() / 100_000;
            let is_new = told.is_none_or(|told| millis(told) != millis(at));
            if placed.is_quiet || !is_new || placed.y < free {
                continue;
            }

            let seconds = at.since(Time::ZERO).as_secs_f64();
            let y = placed.y + 3;
            let x = LEFT - 34;
            let _ = writeln!(
                self.out,
                "<text class=\"time\" x=\"{x}\" y=\"{y}\">{seconds:.4} s</text>"
            );
            told = Some(at);
            free = placed.y + 12;
        }

        for (y, passed) in &self.rows.gaps {
            let width = self.width() - 24;
            let passed = passed.as_secs_f64();
            let _ = writeln!(
                self.out,
                "<line class=\"gap\" x1=\"{LEFT}\" x2=\"{width}\" y1=\"{y}\" y2=\"{y}\"/>\
                 <text class=\"gap\" x=\"{}\" y=\"{}\">{passed:.3} s pass</text>",
                LEFT - 34,
                y + 3
            );
        }
    }

    /// Draws the replicas' lines.
    pub(super) fn lines(&mut self) {
        for Span { id, from, to, is } in &self.lines.states {
            let x = Self::x(*id);
            let height = to - from;
            let text = match is {
                State::Down => {
                    format!(
                        "<line class=\"down\" x1=\"{x}\" x2=\"{x}\" y1=\"{from}\" y2=\"{to}\"/>"
                    )
                }
                State::Follows(leader) => {
                    let colour = leader.map_or_else(
                        || "#98a2b3".to_owned(),
                        |ballot| self.lines.colour(Some(ballot)),
                    );
                    format!(
                        "<line class=\"up\" stroke=\"{colour}\" x1=\"{x}\" x2=\"{x}\" \
                         y1=\"{from}\" y2=\"{to}\"/>"
                    )
                }
                State::Campaigns => format!(
                    "<rect class=\"campaign\" x=\"{}\" y=\"{from}\" width=\"8\" \
                     height=\"{height}\"/>",
                    x - 4
                ),
                State::Leads(ballot) => {
                    let colour = self.lines.colour(Some(*ballot));
                    format!(
                        "<rect fill=\"{colour}\" fill-opacity=\"0.16\" x=\"{}\" y=\"{from}\" \
                         width=\"20\" height=\"{height}\" rx=\"5\"/><rect fill=\"{colour}\" \
                         x=\"{}\" y=\"{from}\" width=\"6\" height=\"{height}\"/>",
                        x - 10,
                        x - 3
                    )
                }
            };
            self.put(&text);
        }

        for Span { id, from, to, .. } in &self.lines.pauses {
            let x = Self::x(*id) - 7;
            let height = to - from;
            self.put(&format!(
                "<rect class=\"pause\" x=\"{x}\" y=\"{from}\" width=\"14\" height=\"{height}\"/>"
            ));
        }

        for Span { id, from, to, is } in &self.lines.writes {
            let class = match is {
                Writing::Proved => "write",
                Writing::Lost => "write lost",
                Writing::Open => "write open",
            };
            let x = Self::x(*id) - 16;
            let height = (to - from).max(3);
            self.put(&format!(
                "<rect class=\"{class}\" x=\"{x}\" y=\"{from}\" width=\"4\" height=\"{height}\"/>"
            ));
        }
    }

    /// Draws an event's mark, label and tooltip.
    pub(super) fn event(&mut self, index: usize) {
        let placed = &self.rows.events[index];
        let title = escape(&placed.record.to_string());
        let class = if placed.is_quiet { "quiet" } else { "event" };
        let number = placed.number;
        let inside = match placed.record.replica {
            Some(id) => self.mark(placed, id),
            None => self.note(placed),
        };
        self.put(&format!(
            "<g class=\"{class}\" data-event=\"{number}\"><title>{title}</title>{inside}</g>"
        ));
    }

    fn note(&self, placed: &Placed<'_>) -> String {
        let y = placed.y;
        let width = self.width() - 24;
        let words = escape(&placed.record.event.to_string());
        format!(
            "<line class=\"note\" x1=\"{LEFT}\" x2=\"{width}\" y1=\"{y}\" y2=\"{y}\"/>\
             <text class=\"note\" x=\"{width}\" y=\"{}\">{words}</text>",
            y - 3
        )
    }

    fn mark(&self, placed: &Placed<'_>, id: ReplicaId) -> String {
        let x = Self::x(id);
        let y = placed.y;
        let dot = |class: &str, radius: i64| {
            format!("<circle class=\"{class}\" cx=\"{x}\" cy=\"{y}\" r=\"{radius}\"/>")
        };
        let words = |class: &str| label(x, y, class, &placed.record.event.to_string());

        match &placed.record.event {
            Event::Sent { .. } => self.sent(placed, x),
            Event::Received { .. } => self.received(placed, x),
            Event::Timeout => format!(
                "<line class=\"tick\" x1=\"{}\" x2=\"{}\" y1=\"{y}\" y2=\"{y}\"/>",
                x - 5,
                x + 5
            ),
            Event::Started { incarnation, .. } => {
                dot("start", 6) + &label(x, y, "start", &format!("boot {}", incarnation.boot()))
            }
            Event::Crashed { unproved } => {
                let lost = if *unproved > 0 {
                    format!("crash, {unproved} pending writes")
                } else {
                    "crash".to_owned()
                };
                cross(x, y, 7, "crash") + &label(x, y, "crash", &lost)
            }
            Event::Paused { .. } => dot("pausing", 6) + &label(x, y, "pausing", "paused"),
            Event::Halted { .. } => cross(x, y, 9, "crash") + &words("crash"),
            Event::Persist { writes, .. } => {
                square(x - 14, y, "persist") + &label(x, y, "persist", &describe_writes(writes))
            }
            Event::ReadsReady { .. }
            | Event::ReadsLost { .. }
            | Event::QuorumReadsReady { .. }
            | Event::QuorumReadsLost { .. }
            | Event::SnapshotWanted { .. }
            | Event::SnapshotKept { .. }
            | Event::Installed { .. } => words("commit"),
            Event::Durable { through } => {
                square(x - 14, y, "durable")
                    + &label(x, y, "persist", &format!("durable {}", through.number()))
            }
            Event::Role { role, leader } => self.role(x, y, *role, *leader),
            Event::Chosen { slot, ballot, value } => {
                let colour = self.lines.colour(Some(*ballot));
                let words =
                    short(&format!("\u{2605} {} = {value} chosen at {ballot}", slot.number()));
                pill(x, y, &colour, &words)
            }
            Event::Committed { .. } | Event::Applied { .. } => {
                label(x, y, "applied", &placed.record.event.to_string())
            }
            Event::Apply { slot, value } => {
                dot("apply", 3)
                    + &label(x, y, "applied", &format!("applies {} = {value}", slot.number()))
            }
            Event::Proposed { slot, ballot } => {
                let colour = self.lines.colour(Some(*ballot));
                diamond(x, y, &colour)
                    + &label(x, y, "client", &format!("a client: slot {}", slot.number()))
            }
            Event::NotProposed { .. } => diamond(x, y, "#ffffff") + &words("client"),
            Event::ReadAsked { .. }
            | Event::QuorumReadAsked { .. }
            | Event::Load { .. }
            | Event::Loaded { .. }
            | Event::Note { .. } => words("persist"),
        }
    }

    fn role(&self, x: i64, y: i64, role: Role, leader: Option<Ballot>) -> String {
        let colour = self.lines.colour(leader);
        match (role, leader) {
            (Role::Leader, Some(ballot)) => pill(x, y, &colour, &format!("leads at {ballot}")),
            (Role::Candidate, _) => label(x, y, "role", "campaigns"),
            (_, Some(ballot)) => label(x, y, "role", &format!("follows {ballot}")),
            (Role::Leader | Role::Follower | Role::Observer, None) => {
                label(x, y, "role", "no leader")
            }
        }
    }

    /// Draws the arrows of a sent message.
    pub(super) fn ways(&mut self, index: usize) {
        let placed = &self.rows.events[index];
        let (Some(id), Event::Sent { to, delivery, .. }) =
            (placed.record.replica, &placed.record.event)
        else {
            return;
        };

        let x = Self::x(id);
        let y = placed.y;
        let goal = Self::x(*to);
        let ballot = placed.message.and_then(|message| ballot_of(&message.body));
        let colour = self.lines.colour(ballot);
        let mut text = String::new();
        for arrival in &placed.others {
            let end = self.rows.events[*arrival].y;
            let class = if *delivery == Delivery::Held { "way held" } else { "way" };
            let side = if goal > x { -4 } else { 4 };
            let _ = write!(
                text,
                "<line class=\"{class}\" stroke=\"{colour}\" x1=\"{x}\" y1=\"{y}\" x2=\"{}\" \
                 y2=\"{end}\"/>",
                goal + side
            );
        }

        if placed.others.is_empty() {
            text.push_str(&unarrived(x, y, goal, *delivery, &colour));
        }

        let title = escape(&placed.record.to_string());
        let class = if placed.is_quiet { "quiet" } else { "event" };
        self.put(&format!("<g class=\"{class}\"><title>{title}</title>{text}</g>"));
    }

    /// Returns the label of a sent message. A broadcast gets only one.
    fn sent(&self, placed: &Placed<'_>, x: i64) -> String {
        let ballot = placed.message.and_then(|message| ballot_of(&message.body));
        if placed.is_copy || placed.is_quiet {
            return String::new();
        }

        let words = placed.record.event.packet().map_or(String::new(), ToString::to_string);
        // The sender's prefix appears only in the tooltip.
        let words = words.split("; committed").next().unwrap_or_default();
        coloured(x, placed.y, &self.lines.colour(ballot), words)
    }

    /// Returns the arrowhead of a received message.
    fn received(&self, placed: &Placed<'_>, x: i64) -> String {
        let y = placed.y;
        let ballot = placed.message.and_then(|message| ballot_of(&message.body));
        let colour = self.lines.colour(ballot);
        let from = match placed.record.event {
            Event::Received { from, .. } => Self::x(from),
            _ => x,
        };

        let back = if from < x { -8 } else { 8 };
        let low = y - 4;
        let high = y + 1;
        let mut text = format!(
            "<path fill=\"{colour}\" d=\"M{x} {y} L{} {low} L{} {}Z\"/>",
            x + back,
            x + back,
            high + 1
        );

        if placed.others.is_empty() {
            // It was sent before the window.
            let start = x + back * 6;
            let _ = write!(
                text,
                "<line class=\"way\" stroke=\"{colour}\" x1=\"{start}\" y1=\"{}\" x2=\"{}\" y2=\"{y}\"/>",
                y - 10,
                x + back
            );
        }
        text
    }

    /// Closes the document and returns it.
    pub(super) fn finish(mut self) -> String {
        self.put("</svg>");
        self.out
    }
}

/// Returns the stub arrow of a message that did not arrive within the window.
fn unarrived(x: i64, y: i64, goal: i64, delivery: Delivery, colour: &str) -> String {
    let end = x + (goal - x).signum() * 62;
    let low = y + 12;
    let way = format!(
        "<line class=\"way short\" stroke=\"{colour}\" x1=\"{x}\" y1=\"{y}\" x2=\"{end}\" y2=\"{low}\"/>"
    );

    let mark = match delivery {
        Delivery::Lost | Delivery::Full => cross(end, low, 4, "lost"),
        Delivery::Cut => format!(
            "<line class=\"cut\" x1=\"{end}\" x2=\"{end}\" y1=\"{}\" y2=\"{}\"/>",
            low - 6,
            low + 6
        ),
        Delivery::Held => format!("<circle class=\"hold\" cx=\"{end}\" cy=\"{low}\" r=\"4\"/>"),
        Delivery::Sent | Delivery::Twice => String::new(),
    };
    way + &mark
}

fn text_width(words: &str) -> i64 {
    words.chars().count() as i64 * CHARACTER
}

/// Returns whether a label right of the line at `x` fits, however few replicas follow.
fn fits_right(x: i64, words: &str) -> bool {
    text_width(words) <= (legend::WIDTH - x - 13).max(COLUMN)
}

/// Returns the attributes that put a label right of its line, or else left of it.
fn position(x: i64, y: i64, words: &str) -> String {
    if fits_right(x, words) {
        format!("x=\"{}\" y=\"{}\"", x + 13, y + 4)
    } else {
        format!("x=\"{}\" y=\"{}\" text-anchor=\"end\"", x - 22, y + 4)
    }
}

fn label(x: i64, y: i64, class: &str, words: &str) -> String {
    let words = short(words);
    format!("<text class=\"label {class}\" {}>{}</text>", position(x, y, &words), escape(&words))
}

fn coloured(x: i64, y: i64, colour: &str, words: &str) -> String {
    let words = short(words);
    format!(
        "<circle fill=\"{colour}\" cx=\"{x}\" cy=\"{y}\" r=\"3\"/><text class=\"label\" \
         fill=\"{colour}\" {}>{}</text>",
        position(x, y, &words),
        escape(&words)
    )
}

fn pill(x: i64, y: i64, colour: &str, words: &str) -> String {
    let width = text_width(words) + 14;
    let left = if fits_right(x, words) { x + 11 } else { x - 22 - width };
    format!(
        "<rect fill=\"{colour}\" x=\"{left}\" y=\"{}\" width=\"{width}\" height=\"15\" rx=\"7\"/>\
         <text class=\"pill\" x=\"{}\" y=\"{}\">{}</text>",
        y - 7,
        left + 7,
        y + 4,
        escape(words)
    )
}

fn cross(x: i64, y: i64, size: i64, class: &str) -> String {
    let left = x - size;
    let right = x + size;
    let low = y - size;
    let high = y + size;
    format!(
        "<path class=\"{class}\" d=\"M{left} {low} L{right} {high} M{right} {low} L{left} {high}\"/>"
    )
}

fn square(x: i64, y: i64, class: &str) -> String {
    format!("<rect class=\"{class}\" x=\"{}\" y=\"{}\" width=\"8\" height=\"8\"/>", x - 4, y - 4)
}

fn diamond(x: i64, y: i64, colour: &str) -> String {
    let left = x - 6;
    let right = x + 6;
    let low = y - 6;
    let high = y + 6;
    format!(
        "<path class=\"diamond\" fill=\"{colour}\" d=\"M{x} {low} L{right} {y} L{x} {high} L{left} {y}Z\"/>"
    )
}
