//! The released items of `paxos`.

mod root {
    use paxos::{
        Applied, AppliedSlot, AppliedStream, Ballot, Batch, Builder, Bytes, Change, Changed,
        Client, ClientError, ClusterId, CodecError, CommandCodec, ComparisonStatus, Config,
        ConnectError, Connectivity, Consistency, Delivery, Difference, Distribution, Encoded,
        Epoch, Format, GroupId, Halt, ImageDigest, Incarnation, KeyPin, Leadership, Level,
        LogClock, MakeSnapshotError, Member, Membership, MemoryFaults, MemoryNetwork,
        MemoryTransport, Metrics, Mismatch, Node, NodeEventState, NodeOptions, NodeStatus,
        Postcard, Priority, QuorumRule, RaiseError, Receiving, ReconfigureError, RecoverError,
        Rejection, RemoteClient, RemoteOptions, ReplicaId, RequestNumber, Role, Room, Sending,
        ServeOptions, Serving, ServingStatus, SessionId, SessionRequest, Slot, SnapshotError,
        SnapshotInfo, SnapshotStatus, SnapshotStream, StartError, StateDigest, StateMachine,
        Status, StopReason, StorageError, StreamEnd, TraceFile, TraceSink, TransferError,
        TrimLogError, Uncertainty, async_trait,
    };

    shapes! {
        AppliedSlot<u8> => AppliedSlot::Batch(_) | AppliedSlot::Skipped(_) | _,
        StreamEnd => StreamEnd::Trimmed { first: _ } | StreamEnd::Undecodable { slot: _, what: _ }
            | StreamEnd::Stopped | _,
        Changed => Changed { epoch: _, from: _, .. },
        ComparisonStatus => ComparisonStatus { newest: _, confirmed: _, differing: _, .. },
        Difference => Difference { slot: _, own: _, peer: _, theirs: _, .. },
        NodeOptions => NodeOptions { requests_max: _, forwarded_bytes_max: _, forwards_max: _,
            request_timeout: _, session_ttl: _, shutdown_timeout: _, backoff_min: _, backoff_max: _,
            snapshot_log_bytes: _, snapshot_slots: _, snapshot_interval: _, trim_tail_slots: _,
            trim_reserve_bytes: _, snapshot_write_bytes_per_second: _,
            snapshot_send_bytes_per_second: _, snapshot_receive_bytes_per_second: _,
            snapshot_senders_max: _, snapshot_chunk_bytes: _, digest_slots: _, trace: _ },
        RaiseError => RaiseError::NotKnown { known: _ } | RaiseError::Members(_)
            | RaiseError::Client(_) | _,
        ConnectError => ConnectError::Options(_) | ConnectError::NoNodes
            | ConnectError::Unreachable(_) | _,
        RemoteOptions => RemoteOptions { cluster: _, group: _, request_timeout: _,
            attempt_timeout: _, session_ttl: _, requests_max: _, frame_bytes_max: _,
            follow_leader: _, .. },
        ServeOptions => ServeOptions { links_max: _, links_per_key_max: _, requests_max: _,
            request_bytes_max: _, answer_bytes_max: _, timeout_max: _, sessions_per_minute_max: _,
            greeting_timeout: _, stall_timeout: _ },
        ServingStatus => ServingStatus { links: _, links_refused: _, links_cut: _, requests: _, ..
            },
        Applied<u8> => Applied { slot: _, reply: _ },
        Consistency => Consistency::Linearizable | Consistency::Quorum | Consistency::AtLeast(_)
            | Consistency::Stale { lag_max: _ } | _,
        Delivery => Delivery::ExactlyOnce | Delivery::AtMostOnce | _,
        SessionRequest => SessionRequest { session: _, request: _, acknowledged_below: _ },
        Leadership => Leadership::Unknown | Leadership::Leads(_) | Leadership::Follows(_) | _,
        NodeEventState => NodeEventState { leader: _, is_leader: _, applied: _, .. },
        NodeStatus => NodeStatus { replica: _, room: _, snapshots: _, comparison: _, mismatches: _,
            level: _, known: _, stopped: _, .. },
        Receiving => Receiving { from: _, slot: _, held_bytes: _, bytes: _, .. },
        Sending => Sending { to: _, slot: _, sent_bytes: _, bytes: _, .. },
        SnapshotInfo => SnapshotInfo { slot: _, bytes: _, digest: _, .. },
        SnapshotStatus => SnapshotStatus { supported: _, last: _, last_duration: _, making: _,
            failed: _, sending: _, receiving: _, .. },
        Mismatch => Mismatch::Elections { timeout: _, interval: _ } | Mismatch::Frames { sends: _,
            takes: _ } | Mismatch::Batches { sends: _, takes: _ } | Mismatch::Window { sends: _,
            takes: _ } | Mismatch::Digests { own: _, peer: _ } | _,
    }

    members! {
        RemoteOptions: new;
        Serving: status;
        TraceFile: create;
    }

    implements! {
        [Clone + std::fmt::Debug + Eq]: AppliedSlot<u8>, StreamEnd, RaiseError, ConnectError,
            RemoteOptions, ServeOptions;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash]: Changed, SessionRequest;
        [Copy + std::fmt::Debug + Default + Eq]: ComparisonStatus, ServingStatus, Consistency,
            Delivery, NodeEventState;
        [Copy + std::fmt::Debug + Eq]: Difference, Applied<u8>, Receiving, Sending, SnapshotInfo,
            Mismatch;
        [Clone + std::fmt::Debug]: NodeOptions, NodeStatus;
        [std::fmt::Debug]: Serving, TraceFile;
        [Copy + std::fmt::Debug + Default + Eq + std::hash::Hash]: Leadership;
        [Clone + std::fmt::Debug + Default + Eq]: SnapshotStatus;
    }
}

mod admin {
    use paxos::admin::{
        AdminError, AdminOptions, AdminServing, Answer, AnswerError, ChangeReport, ChangeRequest,
        DisagreementReport, ExportReport, Fault, FaultCode, FlowReport, GovernsReport,
        JoiningReport, LINE_BYTES_MAX, LeadershipReport, LevelReport, MemberReport, MembersReport,
        QuorumReport, RaiseReport, RepairReport, Request, RuleRequest, RuleTextError,
        SnapshotReport, StatusReport, TransferReport, TrimReport, VERSION, WeightRequest,
    };

    shapes! {
        ChangeRequest => ChangeRequest::Add { id: _, addresses: _, keys: _ }
            | ChangeRequest::Observe { id: _, addresses: _, keys: _ } | ChangeRequest::Promote {
            id: _ } | ChangeRequest::Remove { id: _ } | ChangeRequest::Replace { old: _, id: _,
            addresses: _, keys: _ } | ChangeRequest::Move { id: _, addresses: _, keys: _ }
            | ChangeRequest::Quorums { quorums: _ } | ChangeRequest::Set { voters: _, observers: _,
            quorums: _ } | _,
        AdminError => AdminError::Options(_) | AdminError::PathTooLong { path: _ }
            | AdminError::InUse { path: _ } | AdminError::NotASocket { path: _ }
            | AdminError::Socket { path: _, error: _ } | _,
        AdminOptions => AdminOptions { socket: _, connections_max: _, idle_timeout: _,
            write_timeout: _ },
        ChangeReport => ChangeReport { epoch: _, from: _, took: _, .. },
        DisagreementReport => DisagreementReport { peer: _, what: _, .. },
        ExportReport => ExportReport { file: _, file_bytes: _, cluster: _, snapshot: _, values: _,
            last: _, .. },
        FlowReport => FlowReport { peer: _, slots: _, bytes: _, probed: _, .. },
        GovernsReport => GovernsReport { epoch: _, from: _, voters: _, .. },
        JoiningReport => JoiningReport { id: _, replaces: _, behind: _, .. },
        LeadershipReport => LeadershipReport { replica: _, leader: _, ballot: _, .. },
        LevelReport => LevelReport { library: _, machine: _, .. },
        MemberReport => MemberReport { id: _, addresses: _, keys: _, .. },
        MembersReport => MembersReport { cluster: _, group: _, replica: _, epoch: _, voters: _,
            observers: _, joining: _, governs: _, format: _, quorums: _, window: _, lease: _,
            connected: _, leader: _, .. },
        QuorumReport => QuorumReport { rule: _, text: _, elections_survive: _, writes_survive: _, ..
            },
        RaiseReport => RaiseReport { level: _, took: _, .. },
        RepairReport => RepairReport { first: _, last: _, .. },
        SnapshotReport => SnapshotReport { replica: _, slot: _, bytes: _, digest: _, took: _, .. },
        StatusReport => StatusReport { cluster: _, group: _, replica: _, life: _, release: _,
            uptime: _, age: _, role: _, leader: _, ballot: _, promised: _, epoch: _, voters: _,
            observers: _, committed: _, applied: _, trimmed: _, connectivity: _, connected: _,
            room: _, slots_in_flight: _, bytes_in_flight: _, writes_pending: _, lease_left: _,
            transferring: _, disagreeing: _, repairing: _, mismatches: _, flows: _, level: _,
            known: _, stopped: _, .. },
        TransferReport => TransferReport { leader: _, ballot: _, took: _, .. },
        TrimReport => TrimReport { replica: _, trimmed: _, .. },
        RuleRequest => RuleRequest::Majority {  } | RuleRequest::Accepting { count: _ }
            | RuleRequest::Grid { rows: _, columns: _ } | RuleRequest::Weights { weights: _,
            elect: _, store: _ } | _,
        WeightRequest => WeightRequest { id: _, weight: _ },
        Answer => Answer::Status(_) | Answer::Members(_) | Answer::Metrics(_)
            | Answer::Leadership(_) | Answer::Transferred(_) | Answer::Snapshot(_)
            | Answer::Trimmed(_) | Answer::Exported(_) | Answer::Changed(_) | Answer::Raised(_)
            | Answer::Error(_) | _,
        AnswerError => AnswerError::Malformed(_) | AnswerError::Version(_) | _,
        Fault => Fault { code: _, reason: _, .. },
        FaultCode => FaultCode::Malformed | FaultCode::TooLong | FaultCode::Version
            | FaultCode::UnknownVerb | FaultCode::Busy | FaultCode::Idle | FaultCode::Failed
            | FaultCode::Stopped | FaultCode::Other | _,
        Request => Request::Status | Request::Members | Request::Metrics | Request::Watch
            | Request::Transfer { to: _ } | Request::Snapshot | Request::Trim { through: _ }
            | Request::Export { file: _ } | Request::Change(_) | Request::Raise { level: _ } | _,
    }

    members! {
        ChangeRequest: change;
        ExportReport: of;
        AdminServing: path;
        Answer: to_line, from_line;
        Request: to_line, verb, from_line;
    }

    implements! {
        [Clone + std::fmt::Debug + Eq]: ChangeRequest, AdminOptions, ChangeReport,
            DisagreementReport, ExportReport, FlowReport, GovernsReport, JoiningReport,
            LeadershipReport, MemberReport, MembersReport, QuorumReport, SnapshotReport,
            StatusReport, TransferReport, TrimReport, RuleRequest, RuleTextError, Answer, Fault,
            Request;
        [std::fmt::Debug]: AdminError, AdminServing, AnswerError;
        [Copy + std::fmt::Debug + Eq]: LevelReport, RaiseReport, RepairReport, WeightRequest;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash]: FaultCode;
    }
}

mod backup {
    use paxos::backup::{
        Backup, BackupError, BackupInfo, BackupOrigin, BackupSource, Founded, Recovery,
        RecoveryError, Survey, SurveyFacts, export_stopped, survey,
    };

    shapes! {
        BackupSource => BackupSource::Running | BackupSource::Stopped,
        BackupOrigin => BackupOrigin { source: _, cluster: _, group: _, replica: _, .. },
        BackupInfo => BackupInfo { origin: _, snapshot: _, values: _, last: _, file_bytes: _, .. },
        BackupError => BackupError::Io { what: _, source: _ } | BackupError::Exists { path: _ }
            | BackupError::Damaged { what: _ } | BackupError::Version { path: _, version: _ }
            | BackupError::SameCluster(_) | BackupError::Storage(_) | BackupError::Founding(_)
            | BackupError::NoSnapshots | BackupError::Snapshot(_) | _,
        Founded => Founded { cluster: _, snapshot: _, last: _, .. },
        Recovery => Recovery { dir: _, kept: _, cluster: _, founded: _, .. },
        RecoveryError => RecoveryError::Unfinished { dir: _ } | RecoveryError::NoName(_)
            | RecoveryError::Backup(_) | _,
        SurveyFacts => SurveyFacts { cluster: _, replica: _, life: _, voters: _, snapshot: _,
            committed: _, last: _, chosen: _, accepted: _, accepted_at: _, unknown: _, damaged: _,
            missing: _, promised: _, refused: _, .. },
    }

    members! {
        Backup: info;
        Survey: facts, words, recover;
    }

    implements! {
        [Copy + std::fmt::Debug + Eq]: BackupSource, BackupOrigin, BackupInfo, Founded;
        [std::fmt::Debug]: BackupError, Backup, RecoveryError, Survey;
        [Clone + std::fmt::Debug + Eq]: Recovery, SurveyFacts;
    }
}

mod codec {
    use paxos::codec::{CodecError, CommandCodec, Encoded, Postcard};

    shapes! {
        CodecError => CodecError(_),
    }

    implements! {
        [Clone + std::fmt::Debug + Eq]: CodecError;
        [Copy + std::fmt::Debug + Default]: Postcard;
    }
}

mod error {
    use paxos::error::{
        ClientError, MakeSnapshotError, ReconfigureError, Rejection, StartError, StopReason,
        TransferError, TrimLogError, Uncertainty,
    };

    shapes! {
        ClientError => ClientError::Rejected(_) | ClientError::Unknown(_)
            | ClientError::ReplyNotKept { slot: _ } | _,
        Rejection => Rejection::NoLeader | Rejection::Busy | Rejection::TooLarge { bytes: _,
            bytes_max: _ } | Rejection::StorageFull | Rejection::Superseded | Rejection::TimedOut
            | Rejection::NoQuorum | Rejection::Unsettled { slot: _ } | Rejection::Stopped
            | Rejection::Codec(_) | Rejection::Unreachable | Rejection::Answer(_)
            | Rejection::SessionUnknown | Rejection::StaleRequest | Rejection::Level { needed: _,
            raised: _ } | _,
        Uncertainty => Uncertainty::Timeout | Uncertainty::Stopped | Uncertainty::LeaderChanged
            | Uncertainty::LinkLost | Uncertainty::Skipped | Uncertainty::SessionLost | _,
        TransferError => TransferError::Refused(_) | TransferError::GivenUp
            | TransferError::OtherLeads(_) | TransferError::NoLeader | TransferError::NoHeir
            | TransferError::Stopped | _,
        ReconfigureError => ReconfigureError::Refused(_) | ReconfigureError::Links(_)
            | ReconfigureError::Superseded | ReconfigureError::Unknown | ReconfigureError::Stopped
            | _,
        MakeSnapshotError => MakeSnapshotError::NotSupported | MakeSnapshotError::Nothing
            | MakeSnapshotError::Failed(_) | MakeSnapshotError::Stopped | _,
        TrimLogError => TrimLogError::NotSupported | TrimLogError::NotIncluded { asked: _,
            snapshot: _ } | TrimLogError::Stopped | _,
        StartError => StartError::Missing(_) | StartError::Options(_) | StartError::Unfit(_)
            | StartError::Storage(_) | StartError::Groups(_) | StartError::Replicas { storage: _,
            transport: _ } | StartError::Frames { carried: _, needed: _ } | StartError::Restore {
            slot: _, trimmed: _, why: _ } | StartError::Recover(_) | StartError::Thread(_) | _,
        StopReason => StopReason::Shutdown | StopReason::Halt(_) | StopReason::Storage(_)
            | StopReason::Apply { slot: _, what: _ } | StopReason::Restore { slot: _, what: _ }
            | StopReason::Diverged { slot: _, own: _, others: _, holders: _ } | StopReason::Level {
            slot: _, needed: _, known: _ } | StopReason::Undecodable { slot: _, what: _ }
            | StopReason::Transport | StopReason::Panicked(_) | _,
    }

    implements! {
        [Clone + std::fmt::Debug + Eq]: ClientError, Rejection, ReconfigureError, MakeSnapshotError,
            TrimLogError;
        [Copy + std::fmt::Debug + Eq]: Uncertainty, TransferError;
        [std::fmt::Debug]: StartError;
        [Clone + std::fmt::Debug]: StopReason;
    }
}

mod machine {
    use paxos::machine::{Batch, SnapshotError, SnapshotStream, StateDigest, StateMachine};

    shapes! {
        StateDigest => StateDigest(_),
        Batch<u8> => Batch { slot: _, clock: _, commands: _ },
        SnapshotError => SnapshotError::NotSupported | SnapshotError::Io(_) | SnapshotError::Level {
            needed: _, known: _ } | _,
    }

    implements! {
        [Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord]: StateDigest;
        [Clone + std::fmt::Debug + Eq]: Batch<u8>;
        [std::fmt::Debug]: SnapshotError;
    }
}

mod memory {
    use paxos::memory::{
        FRAME_BYTES_MAX, LANE_BYTES_MAX, LANE_FRAMES_MAX, MemoryFaults, MemoryNetwork,
        MemoryTransport,
    };

    shapes! {
        MemoryFaults => MemoryFaults { loss: _, duplication: _, reorder: _, seed: _ },
    }

    members! {
        MemoryNetwork: new, transport, cut, isolate, heal, set_faults;
    }

    implements! {
        [Copy + std::fmt::Debug + Default + Eq]: MemoryFaults;
        [Clone + Default]: MemoryNetwork;
    }
}

mod metrics {
    use paxos::metrics::Distribution;

    shapes! {
        Distribution => Distribution { count: _, sum: _, p50: _, p99: _, max: _, .. },
    }

    members! {
        Distribution: mean;
    }

    implements! {
        [Copy + std::fmt::Debug + Default + Eq]: Distribution;
    }
}

mod sim {
    use paxos::sim::{
        self, Answer, Case, CrashStorage, Downtime, Failure, History, HistoryOf, Limits, Measured,
        Outcome, Preset, Question, Report, Rng, SimDisk, SimWal, Simulation, Totals, Trace,
        Violation, digest_of,
    };

    shapes! {
        Question<u8, u8> => Question::Command(_) | Question::Query(_),
        Answer<u8, u8> => Answer::Reply(_) | Answer::Answer(_),
        Failure => Failure { seed: _, violation: _, trace: _, .. },
        Report => Report { totals: _, .. },
    }

    implements! {
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: Question<u8, u8>, Answer<u8, u8>;
        [Clone + std::fmt::Debug]: Report;
    }
}

mod sim_suite {
    use paxos::sim::suite::{half_open, identity, lanes, transport};
}
