//! Admin requests and answers, each encoded as one line of JSON (docs/formats/admin.md).
//!
//! # Invariants
//!
//! - A request with an unknown field is refused, because ignoring the field could change its
//!   effect.
//! - A line's only newline is its last byte.

use paxos_core::ids::{ClusterId, GroupId, ReplicaId, Slot};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::operations::admin::alarm::AlarmReport;
use crate::operations::admin::backups::{
    BackupReport, LostGroupReport, RecoveryRequest, SupersedeReport,
};
use crate::operations::admin::change::ChangeRequest;
use crate::operations::admin::cluster::ClusterReport;
use crate::operations::admin::copies::AllowedCopiesReport;
use crate::operations::admin::dispute::KeptStateReport;
use crate::operations::admin::groups::{
    DecommissionReport, DecommissionStep, DrainReport, GroupsReport, MoveReport, RetireReport,
};
use crate::operations::admin::health::HealthReport;
use crate::operations::admin::plain;
use crate::operations::admin::report::{
    ChangeReport, ExportReport, LeadershipReport, MembersReport, RaiseReport, SnapshotReport,
    StatusReport, TransferReport, TrimReport,
};
use crate::types::machine::migrations::TrialReport;

/// The version of the admin protocol.
#[doc(hidden)]
pub const VERSION: u32 = 1;

/// A request to the admin endpoint.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Request {
    /// Reports the node's status.
    Status,
    /// Reports the current membership.
    Members,
    /// Reports whether the node is ready, its problems, and whether it can be stopped.
    Health,
    /// Reports metrics as Prometheus text.
    Metrics,
    /// Reports the leader now, and after each change until the connection closes.
    Watch,
    /// Transfers leadership. The node must be the leader.
    Transfer {
        /// The transfer target, or `None` for the best candidate.
        to: Option<ReplicaId>,
    },
    /// Takes a snapshot.
    Snapshot,
    /// Trims the log.
    Trim {
        /// The last slot to trim, or `None` for the slot of the newest snapshot.
        through: Option<Slot>,
    },
    /// Clears the divergence alarm of a node, or those of all groups of a host.
    ClearAlarm,
    /// Settles a dispute between states in favour of this replica's.
    KeepState,
    /// Lets the peers that wait for a copy of this node's state overwrite their own.
    AllowCopy,
    /// Writes a backup with every write that was acknowledged before the request.
    Export {
        /// The absolute path of a new file, as seen by the node's process.
        file: String,
    },
    /// Changes the membership. The node must be the leader.
    Change(ChangeRequest),
    /// Raises the log's level, which enables the commands of a newer release.
    Raise {
        /// The state machine level to enable.
        level: u32,
    },
    /// Reports a host's replicas.
    Groups,
    /// Transfers the leadership of all groups away from a host, and keeps it away.
    Drain,
    /// Ends a drain.
    Undrain,
    /// Deletes a group on every host, for good. It must be inside [`Request::InGroup`].
    Retire,
    /// Applies a request to one group. A node that does not run this group refuses it. Without
    /// this, a host applies requests to group 0, whose members are the hosts.
    InGroup {
        /// The group.
        group: GroupId,
        /// The request.
        request: Box<Self>,
    },
    /// Backs up the whole cluster.
    Backup {
        /// The destination as the node sees it, or `None` for its setting `backup.url`.
        url: Option<String>,
    },
    /// Reports or replaces the groups that have lost their quorum.
    RecoverGroups(RecoveryRequest),
    /// Orders the node's cluster to replace others, whose writes are given up.
    Supersede {
        /// The clusters to replace.
        clusters: Vec<ClusterId>,
    },
    /// Moves all replicas off some hosts, and then removes those from the cluster.
    Decommission {
        /// The hosts.
        hosts: Vec<ReplicaId>,
        /// Whether to start, follow or cancel that.
        step: DecommissionStep,
    },
    /// Like [`Request::Export`], but sends the file on this connection, for the client to write.
    ExportStream,
    /// Asks all members for their status and health.
    Survey,
    /// Runs the pending migrations on a copy of the node's rows, and changes nothing.
    TryMigrations,
    /// Like [`Request::ExportStream`], for the replica's state as it is. It needs no quorum.
    ExportAsIs,
    /// The same as [`Request::ExportStream`], under a verb that a node refuses if its release would
    /// send a state that may lack acknowledged writes.
    ExportCurrent,
}

/// The verbs that this release knows, as the answer to an unknown one lists them.
const VERBS: &str = "status, members, health, survey, metrics, watch, transfer, snapshot, trim, \
    clear-alarm, keep-state, allow-copy, export, export-stream, export-as-is, export-current, \
    backup, recover-groups, supersede, change, raise, try-migrations, groups, decommission, \
    drain, undrain, retire";

/// Converts a [`Request`] to and from `{VERB: ARGUMENTS}`.
///
/// A verb without arguments has braces, because `deny_unknown_fields` does not cover unit variants.
/// With `tag = "verb"`, serde would buffer the arguments, and then accept a number for the name of
/// a variant in them: `"what": 3` would remove a member.
#[derive(Deserialize, Serialize)]
#[serde(remote = "Request", rename_all = "kebab-case", deny_unknown_fields)]
enum RequestCodec {
    Status {},
    Members {},
    Health {},
    Metrics {},
    Watch {},
    Transfer {
        #[serde(default, with = "plain", skip_serializing_if = "Option::is_none")]
        to: Option<ReplicaId>,
    },
    Snapshot {},
    Trim {
        #[serde(default, with = "plain", skip_serializing_if = "Option::is_none")]
        through: Option<Slot>,
    },
    ClearAlarm {},
    KeepState {},
    AllowCopy {},
    Export {
        file: String,
    },
    Change(ChangeRequest),
    Raise {
        level: u32,
    },
    Groups {},
    Drain {},
    Undrain {},
    Retire {},
    Backup {
        url: Option<String>,
    },
    RecoverGroups(RecoveryRequest),
    Supersede {
        #[serde(with = "plain")]
        clusters: Vec<ClusterId>,
    },
    Decommission {
        #[serde(with = "plain")]
        hosts: Vec<ReplicaId>,
        step: DecommissionStep,
    },
    ExportStream {},
    Survey {},
    TryMigrations {},
    ExportAsIs {},
    ExportCurrent {},
    /// No verb, but the field `group` beside any verb's arguments.
    #[serde(skip)]
    InGroup {},
}

impl Request {
    /// Encodes this request as a line, including the newline.
    pub fn to_line(&self) -> String {
        let mut line = Map::new();
        line.insert("v".to_owned(), VERSION.into());
        line.insert("verb".to_owned(), self.verb().into());
        self.add_arguments(&mut line);
        format!("{}\n", Value::Object(line))
    }

    fn add_arguments(&self, line: &mut Map<String, Value>) {
        if let Self::InGroup { group, request } = self {
            line.insert("group".to_owned(), group.number().into());
            return request.add_arguments(line);
        }

        let tagged = RequestCodec::serialize(self, serde_json::value::Serializer);
        let tagged = tagged.expect("a request always serializes");
        line.extend(tagged[self.verb()].as_object().cloned().unwrap_or_default());
    }

    /// Returns the request's `verb` field.
    pub const fn verb(&self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Members => "members",
            Self::Health => "health",
            Self::Survey => "survey",
            Self::Metrics => "metrics",
            Self::Watch => "watch",
            Self::Transfer { .. } => "transfer",
            Self::Snapshot => "snapshot",
            Self::Trim { .. } => "trim",
            Self::ClearAlarm => "clear-alarm",
            Self::KeepState => "keep-state",
            Self::AllowCopy => "allow-copy",
            Self::Export { .. } => "export",
            Self::ExportStream => "export-stream",
            Self::ExportAsIs => "export-as-is",
            Self::ExportCurrent => "export-current",
            Self::Backup { .. } => "backup",
            Self::RecoverGroups(_) => "recover-groups",
            Self::Supersede { .. } => "supersede",
            Self::Change(_) => "change",
            Self::Raise { .. } => "raise",
            Self::TryMigrations => "try-migrations",
            Self::Groups => "groups",
            Self::Decommission { .. } => "decommission",
            Self::Drain => "drain",
            Self::Undrain => "undrain",
            Self::Retire => "retire",
            Self::InGroup { request, .. } => request.verb(),
        }
    }

    /// Parses a request line.
    ///
    /// # Errors
    ///
    /// Returns the [`Fault`] that a node sends in answer to an invalid line.
    pub fn from_line(line: &[u8]) -> Result<Self, Fault> {
        let malformed = |reason: String| Fault { code: FaultCode::Malformed, reason };
        let example = "a request is one line like {\"v\":1,\"verb\":\"status\"}";
        let value: Value = serde_json::from_slice(line)
            .map_err(|error| malformed(format!("not JSON: {error}; {example}")))?;
        let Value::Object(mut fields) = value else {
            return Err(malformed(format!("not a JSON object; {example}")));
        };

        match fields.remove("v") {
            Some(version) if version == VERSION => {}
            Some(version) => {
                let reason = format!(
                    "this node supports protocol version {VERSION}, not {version}: use paxosctl \
                     from release {}",
                    env!("CARGO_PKG_VERSION")
                );
                return Err(Fault { code: FaultCode::Version, reason });
            }
            None => return Err(malformed(format!("missing version `v`; {example}"))),
        }

        let Some(Value::String(verb)) = fields.remove("verb") else {
            return Err(malformed(format!("missing string `verb`; {example}")));
        };
        if !VERBS.split(", ").any(|known| known == verb) {
            let reason = format!(
                "unknown verb {verb:?}; this node (release {}) supports {VERBS}",
                env!("CARGO_PKG_VERSION")
            );
            return Err(Fault { code: FaultCode::UnknownVerb, reason });
        }

        let invalid = |error: serde_json::Error| malformed(format!("{verb}: {error}"));
        let group = fields.remove("group").map(u64::deserialize).transpose().map_err(invalid)?;
        let tagged = json!({ verb.as_str(): fields });
        let request = RequestCodec::deserialize(tagged).map_err(invalid)?;
        Ok(match group.map(GroupId::new) {
            Some(group) => Self::InGroup { group, request: Box::new(request) },
            None => request,
        })
    }
}

/// A node's answer to a [`Request`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Answer {
    /// The answer to [`Request::Status`].
    Status(Box<StatusReport>),
    /// The answer to [`Request::Members`].
    Members(Box<MembersReport>),
    /// The answer to [`Request::Health`].
    Health(HealthReport),
    /// The answer to [`Request::Metrics`]: Prometheus text, version 0.0.4.
    Metrics(String),
    /// An answer to [`Request::Watch`], sent once per change.
    Leadership(LeadershipReport),
    /// The answer to [`Request::Transfer`], sent once the target leads.
    Transferred(TransferReport),
    /// The answer to [`Request::Snapshot`], sent once the snapshot is durable.
    Snapshot(SnapshotReport),
    /// The answer to [`Request::Trim`], sent once the log is trimmed.
    Trimmed(TrimReport),
    /// The answer to [`Request::ClearAlarm`].
    AlarmCleared(AlarmReport),
    /// The answer to [`Request::Export`], sent once the backup is durable.
    Exported(ExportReport),
    /// The answer to [`Request::Change`], sent once the new membership is in effect.
    Changed(ChangeReport),
    /// The answer to [`Request::Raise`], sent once the level is enabled.
    Raised(RaiseReport),
    /// The answer to [`Request::Groups`].
    Groups(GroupsReport),
    /// The answer to [`Request::Drain`], sent once the leaders have moved, and to
    /// [`Request::Undrain`].
    Drained(DrainReport),
    /// The answer to a [`Request::Change`] of one of a host's groups, sent once the catalog has it.
    Moving(MoveReport),
    /// The answer to [`Request::Retire`], sent once the catalog has it.
    Retired(RetireReport),
    /// The request failed, or its outcome is unknown.
    Error(Fault),
    /// The progress of a backup, a recovery or a trial, sent every second until its answer.
    Progress(String),
    /// The answer to [`Request::Backup`], sent once the backup is complete.
    BackedUp(BackupReport),
    /// The answer to [`Request::RecoverGroups`].
    LostGroups(Vec<LostGroupReport>),
    /// The answer to [`Request::Decommission`].
    Decommissioning(DecommissionReport),
    /// The answer to [`Request::KeepState`], sent once the replica serves again.
    StateKept(KeptStateReport),
    /// The answer to [`Request::Supersede`].
    Superseded(SupersedeReport),
    /// The answer to [`Request::ExportStream`]. The file's bytes follow, until the connection closes.
    Exporting(SnapshotReport),
    /// The answer to [`Request::AllowCopy`].
    CopiesAllowed(AllowedCopiesReport),
    /// The answer to [`Request::Survey`].
    Cluster(Box<ClusterReport>),
    /// The answer to [`Request::TryMigrations`].
    MigrationsTried(TrialReport),
}

/// An error answer.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[error("{reason}")]
#[non_exhaustive]
pub struct Fault {
    /// The kind of error.
    pub code: FaultCode,
    /// A message for the operator.
    pub reason: String,
}

/// The kind of a [`Fault`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FaultCode {
    /// The line is not a valid request.
    Malformed,
    /// The line is too long. The connection is closed.
    TooLong,
    /// The request has another protocol version.
    Version,
    /// The node does not know the verb.
    UnknownVerb,
    /// There are too many connections. This one is closed.
    Busy,
    /// The connection was idle for too long, and is closed.
    Idle,
    /// The request was refused or did not succeed.
    Failed,
    /// The node has stopped.
    Stopped,
    /// The node runs no replica of the group that the request names.
    NoReplica,
    /// The node has no replica yet. The reason says what it is waiting for.
    Waiting,
    /// A code that this release does not know.
    #[serde(other)]
    Other,
}

/// An answer with its protocol version.
#[derive(Deserialize, Serialize)]
struct Line {
    v: u32,
    #[serde(flatten)]
    answer: Answer,
}

/// An error parsing an [`Answer`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[doc(hidden)]
pub enum AnswerError {
    /// The line is not an answer that this release can read.
    #[error("cannot parse the answer: {0}")]
    Malformed(#[source] serde_json::Error),
    /// The answer has this unsupported protocol version.
    #[error("the answer has protocol version {0}, but this release supports version {VERSION}")]
    Version(u64),
}

impl Answer {
    /// Encodes this answer as a line, including the newline.
    pub fn to_line(&self) -> String {
        let line = Line { v: VERSION, answer: self.clone() };
        let text = serde_json::to_string(&line).expect("an answer always serializes");
        format!("{text}\n")
    }

    /// Parses an answer line, ignoring unknown fields.
    pub fn from_line(line: &[u8]) -> Result<Self, AnswerError> {
        let value: Value = serde_json::from_slice(line).map_err(AnswerError::Malformed)?;
        let version = value.get("v").and_then(Value::as_u64).unwrap_or(0);
        if version != u64::from(VERSION) {
            return Err(AnswerError::Version(version));
        }
        let line: Line = serde_json::from_value(value).map_err(AnswerError::Malformed)?;
        Ok(line.answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::admin::rule::RuleRequest;

    fn all() -> Vec<Request> {
        vec![
            Request::Change(ChangeRequest::Add {
                id: ReplicaId::new(4),
                addresses: Vec::new(),
                keys: Vec::new(),
            }),
            Request::Change(ChangeRequest::Remove { id: ReplicaId::new(4) }),
            Request::Change(ChangeRequest::Promote { id: ReplicaId::new(4) }),
            Request::Change(ChangeRequest::Set {
                voters: vec![ReplicaId::new(4), ReplicaId::new(5)],
                observers: vec![ReplicaId::new(1)],
                quorums: Some(RuleRequest::Accepting { count: 1 }),
            }),
            Request::Change(ChangeRequest::Quorums {
                quorums: "weights:4=2,5=1,elect=3".parse().expect("it is a rule"),
            }),
            Request::Raise { level: 7 },
            Request::TryMigrations,
            Request::Backup { url: Some("file:///backups".to_owned()) },
            Request::Supersede { clusters: vec![ClusterId::new(u128::MAX)] },
            Request::RecoverGroups(RecoveryRequest {
                only: Some(GroupId::new(7)),
                ..RecoveryRequest::default()
            }),
            Request::Groups,
            Request::Decommission { hosts: vec![ReplicaId::new(4)], step: DecommissionStep::Wait },
            Request::Drain,
            Request::Undrain,
            Request::Survey,
            Request::InGroup { group: GroupId::new(7), request: Box::new(Request::Retire) },
            Request::InGroup {
                group: GroupId::new(u64::MAX),
                request: Box::new(Request::Change(ChangeRequest::Remove { id: ReplicaId::new(4) })),
            },
            Request::Status,
            Request::Members,
            Request::Health,
            Request::Metrics,
            Request::Watch,
            Request::Transfer { to: None },
            Request::Transfer { to: Some(ReplicaId::new(7)) },
            Request::Snapshot,
            Request::ClearAlarm,
            Request::KeepState,
            Request::AllowCopy,
            Request::ExportStream,
            Request::ExportAsIs,
            Request::ExportCurrent,
            Request::Trim { through: None },
            Request::Trim { through: Some(Slot::new(1 << 40)) },
            Request::Export { file: "/a \"b\"\n/c".to_owned() },
        ]
    }

    #[test]
    fn requests_round_trip() {
        for request in all() {
            let line = request.to_line();
            assert_eq!(line.find('\n'), Some(line.len() - 1), "{line}");
            assert_eq!(Request::from_line(line.as_bytes()), Ok(request), "{line}");
        }

        for verb in VERBS.split(", ") {
            assert!(all().iter().any(|request| request.verb() == verb), "{verb}");
        }
    }

    #[test]
    fn lines_are_those_of_the_last_release() {
        let trim = Box::new(Request::Trim { through: Some(Slot::new(5)) });
        for (request, fields) in [
            (Request::ExportAsIs, json!({"verb": "export-as-is"})),
            (Request::Transfer { to: None }, json!({"verb": "transfer"})),
            (Request::Trim { through: None }, json!({"verb": "trim"})),
            (Request::Backup { url: None }, json!({"verb": "backup", "url": null})),
            (
                Request::InGroup { group: GroupId::new(7), request: trim },
                json!({"verb": "trim", "group": 7, "through": 5}),
            ),
        ] {
            let mut expected = fields;
            expected["v"] = VERSION.into();
            let line: Value = serde_json::from_str(&request.to_line()).expect("a line is JSON");
            assert_eq!(line, expected);
        }
    }

    #[test]
    fn invalid_request_is_refused_with_a_reason() {
        for (line, code, expected) in [
            ("", FaultCode::Malformed, "not JSON"),
            ("status", FaultCode::Malformed, "one line like"),
            ("[1]", FaultCode::Malformed, "not a JSON object"),
            ("{\"verb\":\"status\"}", FaultCode::Malformed, "missing version"),
            ("{\"v\":2,\"verb\":\"status\"}", FaultCode::Version, "version 1, not 2"),
            ("{\"v\":\"1\",\"verb\":\"status\"}", FaultCode::Version, "not \"1\""),
            ("{\"v\":1}", FaultCode::Malformed, "missing string `verb`"),
            ("{\"v\":1,\"verb\":7}", FaultCode::Malformed, "missing string `verb`"),
            ("{\"v\":1,\"verb\":\"explode\"}", FaultCode::UnknownVerb, "status, members"),
            ("{\"v\":1,\"verb\":\"status\",\"to\":2}", FaultCode::Malformed, "unknown field `to`"),
            ("{\"v\":1,\"verb\":\"transfer\",\"too\":2}", FaultCode::Malformed, "unknown field"),
            ("{\"v\":1,\"verb\":\"change\"}", FaultCode::Malformed, "missing field `what`"),
            (
                "{\"v\":1,\"verb\":\"change\",\"what\":\"eat\"}",
                FaultCode::Malformed,
                "unknown variant",
            ),
            (
                "{\"v\":1,\"verb\":\"change\",\"what\":\"remove\",\"id\":3,\"x\":1}",
                FaultCode::Malformed,
                "unknown field",
            ),
            ("{\"v\":1,\"verb\":\"change\",\"what\":3,\"id\":3}", FaultCode::Malformed, "change: "),
            ("{\"v\":1,\"verb\":\"transfer\",\"to\":70000}", FaultCode::Malformed, "70000"),
            ("{\"v\":1,\"verb\":\"transfer\",\"to\":\"2\"}", FaultCode::Malformed, "transfer: "),
            (
                "{\"v\":1,\"verb\":\"trim\",\"slot\":2}",
                FaultCode::Malformed,
                "unknown field `slot`",
            ),
            ("{\"v\":1,\"verb\":\"trim\",\"through\":-2}", FaultCode::Malformed, "trim: "),
            ("{\"v\":1,\"verb\":\"trim\",\"group\":null}", FaultCode::Malformed, "expected u64"),
            ("{\"v\":1,\"verb\":\"export\"}", FaultCode::Malformed, "missing field `file`"),
            ("{\"v\":1,\"verb\":\"raise\"}", FaultCode::Malformed, "missing field `level`"),
            (
                "{\"v\":1,\"verb\":\"change\",\"what\":\"quorums\",\"quorums\":{\"rule\":\"luck\"}}",
                FaultCode::Malformed,
                "unknown variant",
            ),
        ] {
            let fault = Request::from_line(line.as_bytes()).expect_err(line);
            assert_eq!(fault.code, code, "{line}: {fault}");
            assert!(fault.reason.contains(expected), "{line}: {fault}");
        }

        // Deep nesting must fail in the parser instead of overflowing the stack.
        let deep = "[".repeat(4000);
        let fault = Request::from_line(deep.as_bytes()).expect_err("too deep");
        assert!(fault.reason.contains("recursion limit"), "{fault}");
    }

    #[test]
    fn answers_round_trip_and_unknown_fields_are_ignored() {
        let report = LeadershipReport {
            replica: ReplicaId::new(1),
            leader: None,
            ballot: Some(paxos_core::ballot::Ballot::new(4, ReplicaId::new(2))),
        };
        let answer = Answer::Leadership(report);
        let line = answer.to_line();
        assert_eq!(
            line,
            "{\"v\":1,\"leadership\":{\"replica\":1,\"leader\":null,\"ballot\":\"4.2\"}}\n"
        );

        assert_eq!(Answer::from_line(line.as_bytes()).expect("read back"), answer);
        let later = line.replace("\"leader\":null", "\"leader\":null,\"mood\":\"good\"");
        assert_eq!(Answer::from_line(later.as_bytes()).expect("a later release's"), answer);

        let fault = Fault { code: FaultCode::Other, reason: "a\nb".to_owned() };
        let unknown = "{\"v\":1,\"error\":{\"code\":\"of_tomorrow\",\"reason\":\"a\\nb\"}}";
        assert_eq!(
            Answer::from_line(unknown.as_bytes()).expect("a later release's"),
            Answer::Error(fault.clone())
        );
        assert_eq!(Answer::Error(fault).to_line().matches('\n').count(), 1);

        for line in ["", "7", "{}", "{\"v\":2,\"metrics\":\"\"}", "{\"v\":1,\"dance\":{}}"] {
            assert!(Answer::from_line(line.as_bytes()).is_err(), "{line}");
        }
    }
}
