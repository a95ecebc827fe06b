//! The results of a run, shared by the table, the JSON file and the HTML page.

use paxos::bench::Measurement;
use serde::Serialize;

use crate::fault::Dip;
use crate::floor::Floor;
use crate::release::Step;

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Report {
    /// A description of the configuration.
    pub(crate) setting: String,
    /// The arguments that reproduce the run.
    pub(crate) arguments: String,
    /// `None` for external servers, hosts or several transports, or if no request needs a round trip.
    pub(crate) floor: Option<Floor>,
    pub(crate) rows: Vec<Row>,
    /// Whether each load has several rows, one after the other.
    pub(crate) is_repeated: bool,
    pub(crate) dip: Option<Dip>,
    /// The results of `--next-release`, which has no rows.
    pub(crate) steps: Vec<Step>,
}

impl Report {
    /// Returns whether the rows differ in their command size.
    pub(crate) fn has_several_payloads(&self) -> bool {
        self.rows.iter().any(|row| row.payload != self.rows[0].payload)
    }

    /// Names a row among the others.
    pub(crate) fn label(&self, row: &Row) -> String {
        match row.groups {
            Some(1) => format!("1 group, {}", self.load(row)),
            Some(groups) => format!("{groups} groups, {}", self.load(row)),
            None => self.load(row),
        }
    }

    /// Names a row's load.
    pub(crate) fn load(&self, row: &Row) -> String {
        if self.has_several_payloads() {
            format!("{}, {} bytes", self.level(row), row.payload)
        } else {
            self.level(row)
        }
    }

    /// Names a row's clients or rate, and its transport if there are several.
    pub(crate) fn level(&self, row: &Row) -> String {
        match &row.transport {
            Some(transport) if self.has_several_transports() => {
                format!("{transport}, {}", row.measurement.label)
            }
            _ => row.measurement.label.clone(),
        }
    }

    pub(crate) fn has_several_transports(&self) -> bool {
        self.rows.iter().any(|row| row.transport != self.rows[0].transport)
    }

    /// Returns whether the rows differ in their number of groups.
    pub(crate) fn has_several_groups(&self) -> bool {
        self.rows.iter().any(|row| row.groups != self.rows[0].groups)
    }
}

/// The results of one load.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    /// The number of groups on each host. `None` for plain nodes.
    pub(crate) groups: Option<usize>,
    /// `None` for external servers.
    pub(crate) transport: Option<String>,
    /// The size of each command.
    pub(crate) payload: usize,
    #[serde(flatten)]
    pub(crate) measurement: Measurement,
    /// The maximum commands per second of one log at this concurrency.
    pub(crate) commit_limit: Option<f64>,
    /// Those of this process, which include the load generator's.
    pub(crate) allocations_per_answer: Option<f64>,
}

impl Row {
    pub(crate) fn new(measurement: Measurement, payload: usize) -> Self {
        Self {
            groups: None,
            transport: None,
            payload,
            measurement,
            commit_limit: None,
            allocations_per_answer: None,
        }
    }

    /// Returns the median latency as a multiple of the floor. Uses reads only if there are no
    /// writes.
    pub(crate) fn above_floor(&self, floor: &Floor) -> Option<f64> {
        match (self.measurement.writes, self.measurement.reads) {
            (Some(writes), _) => Some(writes.p50 / floor.write_us()),
            (None, reads) => reads.map(|reads| reads.p50 / floor.round_trip_us),
        }
    }

    /// Returns the write rate as a fraction of `commit_limit`.
    pub(crate) fn of_limit(&self) -> Option<f64> {
        self.commit_limit.map(|limit| self.measurement.writes_per_second() / limit)
    }

    /// Returns the payload that was written, in millions of bytes per second.
    pub(crate) fn megabytes_per_second(&self) -> f64 {
        self.measurement.writes_per_second() * self.payload as f64 / 1e6
    }
}
