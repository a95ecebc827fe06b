//! Splits each replica's line into spans: down, leading, following, paused or writing.

use std::collections::BTreeSet;

use super::rows::{Rows, TOP};
use crate::ballot::Ballot;
use crate::durable::WriteSequence;
use crate::ids::ReplicaId;
use crate::output::Role;
use crate::sim::report::trace::{Record, Trace};
use crate::trace::Event;

/// A replica's state during a span.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum State {
    /// Crashed or halted.
    Down,
    /// Following this leader, if it knows one.
    Follows(Option<Ballot>),
    /// Running an election.
    Campaigns,
    /// Leading at this ballot.
    Leads(Ballot),
}

/// A vertical segment of a replica's line.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span<T> {
    pub(super) id: ReplicaId,
    pub(super) from: i64,
    pub(super) to: i64,
    pub(super) is: T,
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Writing {
    Proved,
    Lost,
    Open,
}

/// The spans of all replicas.
#[derive(Debug)]
pub(super) struct Lines {
    pub(super) states: Vec<Span<State>>,
    pub(super) pauses: Vec<Span<()>>,
    pub(super) writes: Vec<Span<Writing>>,
    /// Every visible ballot in ascending order. A ballot's position determines its colour.
    pub(super) ballots: Vec<Ballot>,
}

/// One replica's current span while the trace is scanned.
struct Course {
    id: ReplicaId,
    state: State,
    since: i64,
    writing: Vec<(WriteSequence, i64)>,
}

impl Course {
    /// Switches to `state` at `y`. Returns the span that ended, if it is visible.
    fn turn(&mut self, state: State, y: i64) -> Option<Span<State>> {
        let span = Span { id: self.id, from: self.since, to: y, is: self.state };
        let ended = self.state != state && y > self.since;
        if self.state != state {
            self.state = state;
            self.since = y;
        }
        ended.then_some(span)
    }
}

impl Lines {
    pub(super) fn new(trace: &Trace, rows: &Rows<'_>, replicas: u16) -> Self {
        let mut lines = Self {
            states: Vec::new(),
            pauses: Vec::new(),
            writes: Vec::new(),
            ballots: Vec::new(),
        };

        let mut courses: Vec<Course> = (1..=replicas)
            .map(|number| Course {
                id: ReplicaId::new(number),
                state: State::Down,
                since: TOP,
                writing: Vec::new(),
            })
            .collect();

        let mut ballots = BTreeSet::new();
        for (index, record) in trace.records().enumerate() {
            let shown = index.checked_sub(rows.before).map(|index| rows.events[index].y);
            let number = record.replica.map_or(0, ReplicaId::number);
            if let Some(course) = courses.get_mut(usize::from(number).wrapping_sub(1)) {
                lines.follow(course, record, shown.unwrap_or(TOP), rows);
            }
            if let Some(message) = shown.and_then(|_| record.event.packet()?.message()) {
                ballots.extend(super::draw::ballot_of(&message.body));
            }
        }

        let bottom = rows.bottom + 20;
        for course in &mut courses {
            let Course { id, state, since, .. } = *course;
            lines.states.push(Span { id, from: since, to: bottom, is: state });
            for (_, from) in course.writing.drain(..) {
                lines.writes.push(Span { id, from, to: bottom, is: Writing::Open });
            }
        }

        for span in &lines.states {
            match span.is {
                State::Leads(ballot) | State::Follows(Some(ballot)) => _ = ballots.insert(ballot),
                State::Down | State::Follows(None) | State::Campaigns => {}
            }
        }

        lines.ballots = ballots.into_iter().collect();
        lines
    }

    fn follow(&mut self, course: &mut Course, record: &Record, y: i64, rows: &Rows<'_>) {
        let id = course.id;
        let state = match &record.event {
            Event::Started { .. } => State::Follows(None),
            Event::Crashed { .. } => {
                for (_, from) in course.writing.drain(..) {
                    self.writes.push(Span { id, from, to: y, is: Writing::Lost });
                }
                State::Down
            }
            Event::Role { role: Role::Leader, leader: Some(ballot) } => State::Leads(*ballot),
            Event::Role { role: Role::Candidate, .. } => State::Campaigns,
            Event::Role { leader, .. } => State::Follows(*leader),
            Event::Persist { sequence, .. } => {
                course.writing.push((*sequence, y));
                return;
            }
            Event::Durable { through } => {
                course.writing.retain(|(sequence, from)| {
                    let proved = sequence <= through;
                    if proved && y > TOP {
                        self.writes.push(Span { id, from: *from, to: y, is: Writing::Proved });
                    }
                    !proved
                });
                return;
            }
            Event::Paused { until } => {
                let to = rows.y_of(*until);
                if to > y {
                    self.pauses.push(Span { id, from: y, to, is: () });
                }
                return;
            }
            _ => return,
        };
        self.states.extend(course.turn(state, y));
    }

    /// Returns the colour of a ballot.
    pub(super) fn colour(&self, ballot: Option<Ballot>) -> String {
        let index = ballot.and_then(|ballot| self.ballots.binary_search(&ballot).ok());
        index.map_or_else(|| "#667085".to_owned(), |index| hue(index as u64))
    }
}

/// Returns the colour at `index`. Successive hues are a golden angle apart. Yellows are darkened to
/// stay legible on white.
fn hue(index: u64) -> String {
    let hue = (212 + index * 138) % 360;
    let light = if (40..190).contains(&hue) { 34 } else { 46 };
    rgb(hue, 72, light)
}

/// Converts HSL (degrees and percentages) to `#rrggbb`, which every viewer supports.
fn rgb(hue: u64, saturation: u64, light: u64) -> String {
    let light = light as i64;
    let saturation = saturation as i64;
    let chroma = (100 - (2 * light - 100).abs()) * saturation / 100;
    let part = |shift: u64| {
        let index = ((hue + shift) % 360) as i64;
        // The channel rises from 0 to 60 degrees, stays level up to 180 and falls up to 240.
        let share = match index {
            0..60 => index * chroma / 60,
            60..180 => chroma,
            180..240 => (240 - index) * chroma / 60,
            _ => 0,
        };
        (light - chroma / 2 + share).clamp(0, 100) * 255 / 100
    };
    format!("#{:02x}{:02x}{:02x}", part(120), part(0), part(240))
}
