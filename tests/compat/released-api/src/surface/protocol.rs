//! The released items of `paxos::core`, without the simulator.

mod agreement {
    use paxos::core::agreement::{Disagreement, MembershipDigest};

    shapes! {
        Disagreement => Disagreement::Members | Disagreement::Quorums | Disagreement::Window | _,
    }

    members! {
        MembershipDigest: disagreement, to_bytes, from_bytes;
    }

    implements! {
        [Copy + std::fmt::Debug + Default + Eq + std::hash::Hash + Ord]: MembershipDigest;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord]: Disagreement;
    }
}

mod ballot {
    use paxos::core::ballot::Ballot;

    members! {
        Ballot: new, round, leader, above;
    }

    implements! {
        [Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord]: Ballot;
    }
}

mod codec {
    use paxos::core::codec::{
        BATCH_HEADER_LEN, CLOSE_SESSION_LEN, COMMAND_HEADER_LEN, DecodeError, HEADER_LEN,
        IN_SESSION_LEN, OPEN_SESSION_LEN, PROMISE_ENTRY_LEN, RAISE_LEN, VALUE_HEADER_LEN, VERSION,
        command_kind, decode, decode_membership, decode_snapshot_meta, decode_value, encode,
        encode_membership, encode_snapshot_meta, encode_value, value_kind,
    };

    shapes! {
        DecodeError => DecodeError::Version(_) | DecodeError::Truncated | DecodeError::Trailing
            | DecodeError::Kind(_) | DecodeError::CommandKind(_, _) | DecodeError::Field(_) | _,
    }

    implements! {
        [Copy + std::fmt::Debug + Eq]: DecodeError;
    }
}

mod config {
    use paxos::core::config::{Config, ConfigError, PAGE_BYTES_LIMIT};

    shapes! {
        Config => Config { heartbeat_interval: _, election_timeout: _, election_jitter: _,
            priority: _, disk_stall: _, retransmit_interval: _, fetch_timeout: _,
            quorum_read_timeout: _, window_bytes_max: _, batch_bytes_max: _, tail_bytes_max: _,
            page_bytes_max: _, apply_slots_max: _, apply_bytes_max: _ },
        ConfigError => ConfigError { field: _, bound: _ },
    }

    members! {
        Config: wan, message_bytes_max, check_for, check;
    }

    implements! {
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: Config;
        [Copy + std::fmt::Debug + Eq]: ConfigError;
    }
}

mod durable {
    use paxos::core::durable::{Durable, Write, WriteBatch, WriteSequence};

    shapes! {
        Write => Write::Promised(_) | Write::Accepted { slot: _, ballot: _, value: _ }
            | Write::Chosen { slot: _, value: _ } | Write::Committed(_) | Write::Governs { from: _,
            membership: _ } | Write::Trimmed(_) | Write::Refused { by: _, remembered: _ }
            | Write::Peer { peer: _, incarnation: _ },
    }

    members! {
        WriteSequence: number;
        WriteBatch: origin, sequence, writes, into_durable;
        Durable: origin, through;
    }

    implements! {
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: Write;
        [Copy + std::fmt::Debug + Default + Eq + std::hash::Hash + Ord]: WriteSequence;
        [std::fmt::Debug + Eq + std::hash::Hash]: WriteBatch;
        [std::fmt::Debug]: Durable;
    }
}

mod founding {
    use paxos::core::founding::{
        Founding, FoundingError, Grounds, Salvaged, founded, known_prefix, salvage,
    };

    shapes! {
        FoundingError => FoundingError::NotEmpty | FoundingError::Foreign | FoundingError::Table
            | _,
        Grounds => Grounds::Chosen | Grounds::Accepted(_) | Grounds::Lost | Grounds::Unknown,
        Salvaged => Salvaged { slot: _, value: _, grounds: _ },
    }

    members! {
        Founding: begin, next, fill, gathered_bytes, take_batch, finish;
    }

    implements! {
        [Copy + std::fmt::Debug + Eq]: FoundingError;
        [std::fmt::Debug]: Founding;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash]: Grounds;
        [Clone + std::fmt::Debug + Eq]: Salvaged;
    }
}

mod ids {
    use paxos::core::ids::{
        ClientId, ClusterId, Epoch, GroupId, Incarnation, LogClock, Priority, ReplicaId,
        RequestNumber, SessionId, SessionTtl, Slot, Time,
    };

    members! {
        ReplicaId: new, number;
        ClusterId: new, bits;
        GroupId: new, number;
        Incarnation: new, boot, nonce, first, following, succeeds, bits, from_bits;
        Slot: new, number, next, previous, plus, distance_from, ZERO, FIRST, MAX;
        Epoch: new, number, next, FIRST;
        ClientId: new, number;
        RequestNumber: new, number;
        Priority: new, number;
        SessionId: new, bits;
        Time: from_nanos, nanos, after, before, since, ZERO;
        LogClock: from_millis, millis;
        SessionTtl: from_millis, from_duration, millis;
    }

    implements! {
        [Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord]: ReplicaId, ClusterId, Incarnation,
            Epoch, ClientId, SessionId;
        [Copy + std::fmt::Debug + Default + Eq + std::hash::Hash + Ord]: GroupId, Slot,
            RequestNumber, Priority, Time, LogClock, SessionTtl;
    }
}

mod membership {
    use paxos::core::membership::{
        ADDRESS_BYTES_MAX, ADDRESSES_MAX, Change, ChangeError, FORMER_MAX, Former, Joining, KeyPin,
        LeaseError, LeaseTerms, Member, Membership, MembershipError, OBSERVERS_MAX, WINDOW_DEFAULT,
        WINDOW_MAX,
    };

    shapes! {
        Member => Member { id: _, addresses: _, keys: _ },
        Joining => Joining { id: _, replaces: _ },
        Former => Former { id: _, keys: _ },
        MembershipError => MembershipError::Quorum { error: _, voters: _ }
            | MembershipError::Duplicate(_) | MembershipError::Window(_) | MembershipError::TooMany
            | MembershipError::Address(_) | _,
        Change => Change::AddVoter(_) | Change::AddObserver(_) | Change::Remove(_) | Change::Replace
            { old: _, new: _ } | Change::Addresses(_) | Change::Quorums(_) | Change::Leases(_)
            | Change::Set { voters: _, observers: _, rule: _ },
        ChangeError => ChangeError::Unknown(_) | ChangeError::Already(_) | ChangeError::LastVoter(_)
            | ChangeError::Membership(_) | _,
    }

    members! {
        Member: new;
        LeaseTerms: new, duration, drift_ppm, held;
        Membership: new, majority, with_lease, lease, joining, former, epoch, voters, observers,
            members, quorums, window, digest, foundation, voter_index, contains, all_voters,
            changed, promoted;
    }

    implements! {
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: Member, Former, Membership, Change;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord]: Joining;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash]: LeaseTerms;
        [Copy + std::fmt::Debug + Eq]: LeaseError;
        [Clone + std::fmt::Debug + Eq]: MembershipError, ChangeError;
    }
}

mod message {
    use paxos::core::message::{
        Accept, Accepted, Body, Commit, Confirm, Confirmed, Connectivity, Echo, Fetch, Fetched,
        Heartbeat, Message, Origin, Prepare, Promise, PromiseEntry, Refused, Reject, Removed,
        SendAfterDurable, SendNow, SlotState, Survey, Surveyed, Transfer,
    };

    shapes! {
        Origin => Origin { cluster: _, group: _, epoch: _, membership: _, replica: _, incarnation: _
            },
        Message => Message { origin: _, body: _ },
        Body => Body::Prepare(_) | Body::Promise(_) | Body::Accept(_) | Body::Accepted(_)
            | Body::Reject(_) | Body::Commit(_) | Body::Heartbeat(_) | Body::Fetch(_)
            | Body::Fetched(_) | Body::Refused(_) | Body::Confirm(_) | Body::Confirmed(_)
            | Body::Transfer(_) | Body::Survey(_) | Body::Surveyed(_) | Body::Removed(_),
        Prepare => Prepare { ballot: _, from: _ },
        Promise => Promise { ballot: _, committed: _, from: _, through: _, entries: _ },
        PromiseEntry => PromiseEntry { slot: _, state: _ },
        SlotState => SlotState::Accepted(_, _) | SlotState::Chosen(_) | SlotState::Unknown(_),
        Accept => Accept { ballot: _, committed: _, first: _, values: _ },
        Accepted => Accepted { ballot: _, first: _, last: _ },
        Reject => Reject { refused: _, promised: _ },
        Commit => Commit { ballot: _, committed: _ },
        Connectivity => Connectivity::Partial | Connectivity::Quorum,
        Heartbeat => Heartbeat { sequence: _, echoes: _, promised: _, leader: _, connectivity: _,
            committed: _, durable: _, held: _, released: _, priority: _ },
        Echo => Echo { peer: _, incarnation: _, sequence: _ },
        Fetch => Fetch { from: _, through: _ },
        Fetched => Fetched { first: _, values: _, committed: _, trimmed: _ },
        Refused => Refused { refused: _, remembered: _ },
        Confirm => Confirm { ballot: _, round: _ },
        Confirmed => Confirmed { ballot: _, round: _ },
        Transfer => Transfer { ballot: _, committed: _, released: _ },
        Survey => Survey { round: _ },
        Surveyed => Surveyed { asker: _, round: _, committed: _, highest: _ },
        Removed => Removed { epoch: _, from: _ },
    }

    members! {
        Body: name;
        SlotState: encoded_len;
    }

    implements! {
        [Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord]: Origin, Connectivity, Echo;
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: Message, Body, Promise, PromiseEntry,
            SlotState, Accept, Heartbeat, Fetched;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash]: Prepare, Accepted, Reject, Commit, Fetch,
            Refused, Confirm, Confirmed, Transfer, Survey, Surveyed, Removed;
    }
}

mod output {
    use paxos::core::output::{
        Counters, Glance, Halt, InstallError, JoiningStatus, LoadTicket, NotProposed, Output,
        PeerFlow, ProposeError, Proposed, QuorumReadLoss, ReadError, ReadTicket, Recipients,
        ReconfigureError, RecoverError, Role, Status, TransferError, TrimError,
    };

    shapes! {
        Output => Output::Send { to: _, message: _ } | Output::Persist(_) | Output::Load {
            ticket: _, range: _ } | Output::Apply { slot: _, value: _ } | Output::ReadsReady {
            through: _, point: _ } | Output::ReadsLost { through: _ } | Output::QuorumReadsReady {
            through: _, point: _ } | Output::QuorumReadsLost { through: _, reason: _ }
            | Output::SnapshotWanted { from: _, above: _ } | Output::Halt(_) | Output::Idle {
            wake_at: _ },
        Recipients => Recipients::One(_) | Recipients::AllPeers,
        ReadError => ReadError::NotLeader { hint: _ } | ReadError::Halted | _,
        QuorumReadLoss => QuorumReadLoss::Unreached | QuorumReadLoss::Unsettled { point: _ } | _,
        Halt => Halt::Refused { by: _, remembered: _, own: _ } | Halt::AgreementBroken { slot: _ }
            | Halt::OtherFoundation { slot: _ } | Halt::Removed { epoch: _, from: _ }
            | Halt::LogLost { slot: _ } | _,
        RecoverError => RecoverError::Config(_) | RecoverError::NotAMember(_)
            | RecoverError::Unfounded(_) | RecoverError::AppliedBelowTrim { applied: _, trimmed: _ }
            | RecoverError::SnapshotMembership { slot: _ } | _,
        ProposeError => ProposeError { commands: _, reason: _ },
        NotProposed => NotProposed::NotLeader { hint: _ } | NotProposed::Busy
            | NotProposed::Transferring { to: _ } | NotProposed::TooLarge { bytes: _, bytes_max: _ }
            | NotProposed::Empty | NotProposed::Halted | _,
        ReconfigureError => ReconfigureError::NotLeader { hint: _ } | ReconfigureError::Transferring
            { to: _ } | ReconfigureError::UnderWay { epoch: _ } | ReconfigureError::Busy
            | ReconfigureError::Change(_) | ReconfigureError::Behind(_)
            | ReconfigureError::Unreachable | ReconfigureError::Config(_) | ReconfigureError::Halted
            | _,
        TransferError => TransferError::NotLeader { hint: _ } | TransferError::AlreadyLeads
            | TransferError::NotAVoter(_) | TransferError::NotConnected(_) | TransferError::Behind {
            committed: _, wanted: _ } | TransferError::UnderWay { to: _ } | TransferError::Halted
            | _,
        Proposed => Proposed { slot: _, ballot: _ },
        TrimError => TrimError { applied: _, snapshot: _ },
        InstallError => InstallError::Old { committed: _ } | InstallError::Foreign { group: _ }
            | InstallError::Membership | InstallError::Halted | _,
        Role => Role::Follower | Role::Candidate | Role::Leader | Role::Observer,
        Glance => Glance { incarnation: _, role: _, promised: _, leader: _, committed: _,
            applied: _, slots_in_flight: _, messages_waiting: _, votes_held: _,
            slots_being_applied: _ },
        Status => Status { replica: _, incarnation: _, role: _, promised: _, leader: _, epoch: _,
            committed: _, applied: _, trimmed: _, connectivity: _, connected_peers: _,
            slots_in_flight: _, bytes_in_flight: _, writes_pending: _, messages_waiting: _,
            votes_held: _, values_ahead: _, slots_being_applied: _, reads_waiting: _,
            quorum_reads_waiting: _, lease_until: _, transferring: _, disagreeing: _, flows: _,
            joining: _, repairing: _ },
        JoiningStatus => JoiningStatus { id: _, replaces: _, held: _ },
        PeerFlow => PeerFlow { peer: _, slots: _, bytes: _, probed: _ },
        Counters => Counters { campaigns: _, elections_won: _, step_downs: _, transfers_begun: _,
            transfers_done: _, transfers_given_up: _, transfers_ignored: _, transfers_taken: _,
            values_adopted: _, gaps_filled: _, memberships: _, changes: _, promotions: _,
            slots_filled: _, retransmissions: _, proposals_held_back: _, values_fetched: _,
            snapshots_wanted: _, snapshots_installed: _, values_chosen: _, reads_asked: _,
            read_rounds: _, lease_reads: _, quorum_reads_asked: _, surveys: _, quorum_reads_lost: _,
            prepares_withheld: _, dropped_foreign: _, dropped_disagreeing: _, dropped_stale_life: _,
            dropped_stale: _, dropped_absurd: _, dropped_beyond_window: _, .. },
    }

    members! {
        ReadTicket: new, number, MAX;
        Glance: reign;
    }

    implements! {
        [std::fmt::Debug]: Output;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash]: Recipients, ReadError, QuorumReadLoss,
            NotProposed, TransferError, Proposed, InstallError, Role, JoiningStatus, PeerFlow;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord]: LoadTicket, ReadTicket;
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: Halt, Status;
        [Clone + std::fmt::Debug + Eq]: RecoverError, ProposeError, ReconfigureError;
        [Copy + std::fmt::Debug + Eq]: TrimError, Glance;
        [Copy + std::fmt::Debug + Default + Eq + std::hash::Hash]: Counters;
    }
}

mod port {
    use paxos::core::port::{
        Blocking, Channel, ClientConnector, ClientLink, ClientListener, CoalesceKey, Connecting,
        Format, Frame, Lane, LoadRange, Loaded, Recovered, RecoveredVote, Room, Sent,
        SnapshotReader, SnapshotStore, SnapshotWriter, Start, Storage, StorageError, Transport,
        TransportCounters, TransportEvent,
    };

    shapes! {
        Room => Room::Ample | Room::Full,
        Blocking => Blocking::Device | Blocking::Never,
        StorageError => StorageError::NotFormatted { path: _ } | StorageError::AlreadyFormatted {
            path: _ } | StorageError::AlreadyOpen { path: _, holder: _ } | StorageError::Mismatch {
            what: _ } | StorageError::Refused { by: _, remembered: _ } | StorageError::Corrupt {
            what: _ } | StorageError::Io { what: _, source: _ } | StorageError::Poisoned | _,
        Lane => Lane::Control | Lane::Log | Lane::Bulk,
        Channel => Channel::Core | Channel::Host | Channel::Snapshot,
        CoalesceKey => CoalesceKey(_),
        Frame => Frame { lane: _, key: _, channel: _, chunks: _ },
        Sent => Sent::Queued | Sent::Full | Sent::Down | Sent::TooLarge,
        TransportEvent => TransportEvent::Frame { from: _, channel: _, bytes: _ }
            | TransportEvent::Up { peer: _, incarnation: _ } | TransportEvent::Down { peer: _,
            reason: _ } | TransportEvent::Refused { peer: _, reason: _ } | TransportEvent::Drained {
            peer: _, lane: _ },
        TransportCounters => TransportCounters { frames_sent: _, bytes_sent: _, frames_received: _,
            bytes_received: _, dropped_oldest: _, dropped_down: _, refused_full: _, refused_down: _,
            coalesced: _, links_up: _, handshakes_refused: _, .. },
        Format => Format { cluster: _, group: _, replica: _, membership: _ },
        LoadRange => LoadRange { group: _, from: _, through: _, bytes_max: _ },
        Loaded => Loaded { values: _, trimmed: _ },
        Recovered => Recovered { format: _, start: _, incarnation: _, promised: _, committed: _,
            trimmed: _, votes: _, chosen: _, lost: _, clock: _, peers: _, governs: _, snapshot: _ },
        RecoveredVote => RecoveredVote { slot: _, ballot: _, value: _ },
        Start => Start::First | Start::Again,
    }

    members! {
        Frame: len, is_empty;
        Recovered: formatted;
    }

    implements! {
        [Copy + std::fmt::Debug + Eq + std::hash::Hash]: Room, Blocking, Sent, LoadRange, Start;
        [std::fmt::Debug]: StorageError;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord]: Lane, Channel, CoalesceKey;
        [Clone + std::fmt::Debug]: Frame, TransportEvent;
        [Copy + std::fmt::Debug + Default + Eq]: TransportCounters;
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: Format, Loaded, Recovered, RecoveredVote;
    }
}

mod quorum {
    use paxos::core::quorum::{
        Phase, QUORUM_SETS_MAX, QuorumError, QuorumRule, QuorumSystem, Tolerance, VOTERS_MAX,
        VoterSet,
    };

    shapes! {
        Tolerance => Tolerance { prepare: _, accept: _ },
        Phase => Phase::Prepare | Phase::Accept,
        QuorumError => QuorumError::VoterCount(_) | QuorumError::WeightCount { weights: _, voters: _
            } | QuorumError::Nobody(_) | QuorumError::Unreachable { phase: _, needs: _, total: _ }
            | QuorumError::Apart { prepare: _, accept: _ } | QuorumError::NoSets(_)
            | QuorumError::TooManySets { phase: _, sets: _ } | QuorumError::Stranger { phase: _,
            voter: _, voters: _ } | QuorumError::Redundant { phase: _, smaller: _, larger: _ }
            | QuorumError::Idle(_) | QuorumError::Grid { rows: _, columns: _ } | _,
        QuorumRule => QuorumRule::Majority | QuorumRule::Counts { prepare: _, accept: _ }
            | QuorumRule::Weights { weights: _, prepare: _, accept: _ } | QuorumRule::Sets {
            prepare: _, accept: _ },
    }

    members! {
        VoterSet: first, insert, contains, contains_all, meets, without, len, is_empty, iter, EMPTY;
        QuorumSystem: new, voters, rule, is_prepare_quorum, is_accept_quorum, tolerates;
        QuorumRule: accepting, grid;
    }

    implements! {
        [Copy + std::fmt::Debug + Default + Eq + std::hash::Hash + Ord]: VoterSet;
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: QuorumSystem, QuorumRule;
        [Copy + std::fmt::Debug + Eq]: Tolerance, Phase, QuorumError;
    }
}

mod replica {
    use paxos::core::replica::{LogPage, Prospect, Replica, SafetyState};

    shapes! {
        LogPage => LogPage::Values(_) | LogPage::Load(_, _) | LogPage::NotYet | LogPage::Trimmed {
            first: _ },
        Prospect => Prospect { changes: _, starts: _ },
    }

    members! {
        Replica: recover, handle_durable, handle_timeout, handle_applied, propose, read,
            poll_output, glance, status, role, leader, committed, counters, peers, membership,
            incarnation, campaign_now, record, held, handle_loaded, governs_above, memberships,
            epochs, members, farewell, read_log, reconfigure, safety_state, handle_snapshot, trim,
            accepts_snapshot, install, peer_prefixes, read_quorum, transfer, transferring, heirs;
    }

    implements! {
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: Replica;
        [Clone + std::fmt::Debug + Eq]: LogPage;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash]: Prospect;
    }
}

mod session {
    use paxos::core::session::{Bounds, SessionTable, TableError, Verdict};

    shapes! {
        Bounds => Bounds { sessions_max: _, runs_max: _, replies_max: _, reply_bytes_max: _,
            table_bytes_max: _ },
        Verdict => Verdict::Apply | Verdict::Repeated | Verdict::Stale | Verdict::NoSession
            | Verdict::Crowded,
        TableError => TableError::Version(_) | TableError::Length | TableError::Field(_) | _,
    }

    members! {
        SessionTable: new, bounds, len, is_empty, contains, ids, clock, reply_bytes, begin, open,
            close, decide, keep, reply, without_replies;
    }

    implements! {
        [Copy + std::fmt::Debug + Eq + std::hash::Hash]: Bounds, Verdict;
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: SessionTable;
        [Copy + std::fmt::Debug + Eq]: TableError;
    }
}

mod single {
    use paxos::core::single::{
        Accept, Accepted, Acceptor, Answer, Durable, Gated, Prepare, Promise, Proposer, Register,
        Reject, Remembered, Write,
    };

    shapes! {
        Prepare => Prepare { ballot: _ },
        Promise<u8> => Promise { ballot: _, accepted: _ },
        Accept<u8> => Accept { ballot: _, value: _ },
        Accepted => Accepted { ballot: _ },
        Reject => Reject { refused: _, promised: _ },
        Answer<u8, u8> => Answer::Written(_, _) | Answer::Refused(_),
        Remembered<u8> => Remembered { promised: _, accepted: _ },
    }

    implements! {
        [Copy + std::fmt::Debug + Eq + std::hash::Hash]: Prepare, Promise<u8>, Accept<u8>, Accepted,
            Reject, Acceptor<u8>, Remembered<u8>;
        [std::fmt::Debug]: Answer<u8, u8>, Durable, Gated<u8>, Write<u8>;
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: Proposer<u8>, Register<u8>;
    }
}

mod snapshot {
    use paxos::core::snapshot::{Governs, ImageDigest, ImageHasher, SnapshotMeta};

    shapes! {
        ImageDigest => ImageDigest(_),
        Governs => Governs { from: _, membership: _ },
        SnapshotMeta => SnapshotMeta { group: _, slot: _, clock: _, governs: _, bytes: _, digest: _
            },
    }

    members! {
        ImageHasher: new, update, len, is_empty, finish;
        SnapshotMeta: epoch;
    }

    implements! {
        [Copy + std::fmt::Debug + Default + Eq + std::hash::Hash + Ord]: ImageDigest;
        [Clone + std::fmt::Debug]: ImageHasher;
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: Governs, SnapshotMeta;
    }
}

mod trace {
    use paxos::core::trace::{Delivery, Digest, Event, Packet, Said, Sealed};

    shapes! {
        Packet => Packet::Encoded(_) | Packet::Shared(_) | Packet::Host(_) | Packet::Snapshot(_),
        Delivery => Delivery::Sent | Delivery::Twice | Delivery::Lost | Delivery::Cut
            | Delivery::Held | Delivery::Full,
        Event => Event::Started { incarnation: _, applied: _ } | Event::Crashed { unproved: _ }
            | Event::Paused { until: _ } | Event::Sent { to: _, delivery: _, packet: _ }
            | Event::Received { from: _, packet: _ } | Event::Persist { sequence: _, writes: _ }
            | Event::Durable { through: _ } | Event::Timeout | Event::Apply { slot: _, value: _ }
            | Event::Applied { through: _ } | Event::Proposed { slot: _, ballot: _ }
            | Event::NotProposed { reason: _ } | Event::Role { role: _, leader: _ }
            | Event::Committed { through: _ } | Event::Chosen { slot: _, ballot: _, value: _ }
            | Event::Load { from: _, through: _ } | Event::Loaded { values: _ } | Event::ReadAsked {
            ticket: _ } | Event::ReadsReady { through: _, point: _ } | Event::ReadsLost { through: _
            } | Event::QuorumReadAsked { ticket: _ } | Event::QuorumReadsReady { through: _,
            point: _ } | Event::QuorumReadsLost { through: _, reason: _ } | Event::SnapshotWanted {
            from: _, above: _ } | Event::SnapshotKept { slot: _ } | Event::Installed { slot: _ }
            | Event::Halted { reason: _ } | Event::Note { text: _ } | _,
    }

    members! {
        Sealed: new, bytes;
        Packet: encoded, message;
        Delivery: name, ALL;
        Event: packet, name;
        Digest: new, word, value;
    }

    implements! {
        [Clone + std::fmt::Debug]: Sealed;
        [Clone + std::fmt::Debug + std::hash::Hash]: Packet, Event;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash]: Delivery;
        [Copy + std::fmt::Debug + Eq]: Digest;
    }
}

mod value {
    use paxos::core::value::{Batch, Command, CommandKind, Level, Value};

    shapes! {
        Value => Value::Noop | Value::Membership(_) | Value::Batch(_),
        CommandKind => CommandKind::Apply | CommandKind::OpenSession { session: _, ttl: _ }
            | CommandKind::InSession { session: _, request: _ } | CommandKind::CloseSession {
            session: _ } | CommandKind::Raise { level: _ } | _,
        Level => Level { library: _, machine: _ },
        Command => Command { kind: _, client: _, request: _, acknowledged_below: _, is_group: _,
            payload: _ },
    }

    members! {
        Value: encoded_len;
        CommandKind: encoded_len;
        Level: known, covers, join;
        Command: apply, encoded_len;
        Batch: new, clock, commands, encoded_len, encoded;
    }

    implements! {
        [Clone + std::fmt::Debug + Eq + std::hash::Hash]: Value, Command;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord]: CommandKind;
        [Copy + std::fmt::Debug + Default + Eq + std::hash::Hash + Ord]: Level;
        [Clone + Eq + std::hash::Hash]: Batch;
    }
}
