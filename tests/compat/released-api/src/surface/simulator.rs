//! The released items of `paxos::core::sim`.

mod sim {
    use paxos::core::sim::{
        Act, Ambush, Atlas, Batches, Birth, Blow, Case, Check, Cluster, CrashStorage, Cue, Diagram,
        DiskFault, Downtime, Effect, Ending, Fact, Failure, Fate, Fault, FaultKind, Flap, Fleet,
        Harm, Held, Host, Invariant, Kind, Limits, Machine, Mark, Marks, Measured, Moment, Network,
        Options, Outcome, Plan, PlayError, Preset, Profile, Record, Rng, Rule, SERVE_WITHIN, STAY,
        Script, Shape, Side, SimDisk, Spot, Stimulus, Survivors, Tally, Target, Temper, Totals,
        Trace, UnknownPreset, UnknownProfile, Violation, Weather, play, play_on, run_plan_on,
        run_preset_of_hosts, run_preset_on, run_seed, run_seed_of_hosts, run_seed_on,
    };

    shapes! {
        Atlas => Atlas { faults: _, spent: _ },
        Invariant => Invariant::Agreement | Invariant::Validity | Invariant::OneValuePerBallot
            | Invariant::BallotUnique | Invariant::PromiseMonotonic | Invariant::VoteAtPromise
            | Invariant::DurableBeforeSent | Invariant::PromiseComplete | Invariant::SafeAt
            | Invariant::CommittedPrefix | Invariant::AppliedInOrder | Invariant::EqualState
            | Invariant::WindowBound | Invariant::RejectedStaysOut | Invariant::AppliedOnce
            | Invariant::ClockMonotonic | Invariant::RecoveryExact | Invariant::ChosenStable
            | Invariant::DamageNamed | Invariant::SnapshotFirst | Invariant::NoHalt
            | Invariant::NoPanic | Invariant::Refinement | Invariant::ReadsFresh
            | Invariant::ReadsFounded | Invariant::RefusedStops | Invariant::LeasesDisjoint
            | Invariant::GrantsKept | Invariant::Answers | Invariant::Progress
            | Invariant::EmptyWhenIdle | _,
        Violation => Violation { invariant: _, detail: _ },
        DiskFault => DiskFault::ReadError | DiskFault::WriteError | DiskFault::SyncError
            | DiskFault::StrayRead | DiskFault::Full | DiskFault::Space | DiskFault::Slow(_)
            | DiskFault::Hang(_) | DiskFault::Rot | DiskFault::LostValue | DiskFault::RotSnapshot
            | DiskFault::LostWrite | DiskFault::StrayWrite | DiskFault::Lie | DiskFault::RollBack,
        Harm => Harm::Passing | Harm::Loss | Harm::Damage | Harm::Gap | Harm::Amnesia,
        Downtime => Downtime { election_timeout: _, down: _, settled: _, elections: _, slowest: _ },
        Measured => Measured { outcome: _, downtime: _ },
        Failure => Failure { what: _, is_final: _ },
        Ambush => Ambush { whom: _, cue: _, after: _, times: _, blow: _ },
        Blow => Blow::Crash(_) | Blow::Pause(_) | Blow::Cut(_, _) | Blow::CutAllButOne(_),
        Cue => Cue::Writing(_) | Cue::Written(_) | Cue::Sending(_) | Cue::Hearing(_) | Cue::Leading
            | Cue::Recovering,
        Fact => Fact::Any | Fact::Promised | Fact::Accepted | Fact::Chosen | Fact::Committed
            | Fact::Trimmed | Fact::Peer,
        Fault => Fault::Crash(_, _) | Fault::CrashAll(_) | Fault::Pause(_, _) | Fault::Ambush(_)
            | Fault::Cut(_) | Fault::CutFor(_, _, _) | Fault::Sever(_, _, _) | Fault::Heal
            | Fault::Clog(_, _, _) | Fault::Weather(_) | Fault::Link(_, _, _) | Fault::Drop(_)
            | Fault::Delay(_, _) | Fault::Pass | Fault::ClockRate(_, _) | Fault::WallClock(_, _)
            | Fault::Wipe(_, _) | Fault::Disk(_, _) | Fault::Transfer(_) | Fault::Change(_)
            | Fault::Campaign(_) | Fault::Echo(_, _) | Fault::LoseRecord(_) | _,
        FaultKind => FaultKind::Crash | FaultKind::CrashAll | FaultKind::Pause | FaultKind::Ambush
            | FaultKind::Cut | FaultKind::CutFor | FaultKind::Sever | FaultKind::Heal
            | FaultKind::Clog | FaultKind::Weather | FaultKind::Link | FaultKind::Drop
            | FaultKind::Delay | FaultKind::Pass | FaultKind::ClockRate | FaultKind::WallClock
            | FaultKind::Wipe | FaultKind::Disk | FaultKind::Transfer | FaultKind::Change
            | FaultKind::Campaign | FaultKind::Echo | FaultKind::LoseRecord,
        Side => Side::Both | Side::In | Side::Out,
        Target => Target::One(_) | Target::Leader | Target::Follower | Target::Any,
        Held => Held { from: _, to: _, kind: _, .. },
        Survivors => Survivors::Drawn | Survivors::Nothing | Survivors::Everything,
        Act => Act { asked: _, again: _ },
        Birth => Birth { recovered: _, config: _, seed: _, moment: _, snapshots: _ },
        Effect => Effect::Send { to: _, frame: _ } | Effect::Persist(_) | Effect::Look
            | Effect::Load(_, _) | Effect::Apply(_, _) | Effect::Applied(_)
            | Effect::SnapshotMade(_) | Effect::SnapshotKept(_) | Effect::Installed(_)
            | Effect::WakeAt(_) | Effect::Later(_) | Effect::Stopped(_),
        Ending => Ending::Shutdown | Ending::Halt(_) | Ending::Storage | Ending::Restore(_)
            | Ending::Failure(_),
        Moment => Moment { now: _, local: _, wall: _ },
        Stimulus => Stimulus::Start | Stimulus::Frame { from: _, channel: _, bytes: _ }
            | Stimulus::Up(_, _) | Stimulus::Down(_) | Stimulus::Durable(_, _)
            | Stimulus::Loaded(_, _) | Stimulus::Failed(_) | Stimulus::Timer | Stimulus::Part(_)
            | Stimulus::Asked | Stimulus::Transfer(_) | Stimulus::Moved(_) | Stimulus::Campaign,
        Tally => Tally { asked: _, asked_under_faults: _, answered: _, rejected: _, unknown: _,
            endings: _, met: _ },
        Kind => Kind::Prepare | Kind::Promise | Kind::Accept | Kind::Accepted | Kind::Reject
            | Kind::Commit | Kind::Heartbeat | Kind::Fetch | Kind::Fetched | Kind::Refused
            | Kind::Confirm | Kind::Confirmed | Kind::Transfer | Kind::Survey | Kind::Surveyed
            | Kind::Removed,
        Fate => Fate::Cut | Fate::Lost | Fate::Once(_) | Fate::Twice(_, _),
        Flap => Flap { period: _, open: _ },
        Rule => Rule { kind: _, from: _, to: _ },
        Shape => Shape::Isolate(_) | Shape::Split(_) | Shape::OneWay(_, _) | Shape::QuorumLoss {
            hub: _ } | Shape::Constrained { leader: _, hub: _ } | Shape::Chained(_, _)
            | Shape::Bridge(_) | Shape::Mute(_) | Shape::Deaf(_) | Shape::Row(_) | Shape::Arms(_)
            | Shape::Directed(_),
        Weather => Weather { loss: _, duplication: _, delay_min: _, delay_max: _, stragglers: _,
            tail_max: _ },
        Machine => Machine::Volatile | Machine::Durable,
        Options => Options { seed: _, replicas: _, newcomers: _, lives_apart: _, quorums: _,
            window: _, lease: _, config: _, configs: _, disk_delay_max: _, apply_delay_max: _,
            clock_skew: _, machine: _, trim: _, tail_max: _, image_scale: _, codec: _,
            commands_max: _, payload_max: _, temper: _, trace_capacity: _ },
        Temper => Temper::Leisurely | Temper::Hurried,
        Plan => Plan { options: _, faults: _, forced: _, end: _, doomed: _, profile: _ },
        Profile => Profile::Uniform | Profile::Swarm | Profile::Directed | Profile::Storm
            | Profile::Mixed,
        UnknownProfile => UnknownProfile(_),
        PlayError => PlayError { line: _, why: _ },
        Case => Case { preset: _, replicas: _ },
        Preset => Preset::QuorumLoss | Preset::Constrained | Preset::Chained | Preset::Row
            | Preset::Howard | Preset::Bridge | Preset::LeaderMute | Preset::LeaderDeaf
            | Preset::FollowerMute | Preset::FollowerDeaf | Preset::ToFollower
            | Preset::FromFollower | Preset::FlappingLink | Preset::FlappingFollower,
        UnknownPreset => UnknownPreset(_),
        Totals => Totals { seeds: _, events: _, commands: _, commands_under_faults: _, committed: _,
            rejected: _, unknown: _, elections: _, crashes: _, pauses: _, partitions: _,
            torn_tails: _, values_adopted: _, gaps_filled: _, retransmissions: _, held_back: _,
            values_fetched: _, loads: _, reads: _, reads_ready: _, reads_lost: _, quorum_reads: _,
            quorum_reads_ready: _, quorum_reads_lost: _, trims: _, snapshots: _, older_snapshots: _,
            installs: _, changes: _, removals: _, stranded: _, ambushes_sprung: _, wipes: _,
            refusals: _, faults: _, disk_faults: _, storage_failures: _, damage_named: _,
            damage_borne: _, left_off: _, of_hosts: _, marks: _, endings: _, met: _, delivered: _,
            lost: _, repeated: _ },
        Limits => Limits { profile: _, replicas_min: _, replicas_max: _, clients: _, commands: _,
            leases: _, changes: _, codec: _, trace_capacity: _ },
        Outcome => Outcome { seed: _, violation: _, totals: _, hash: _, trace: _ },
        Spot => Spot::LeaderDiesBeforeItsSync | Spot::LeaderDiesAfterItsSync | Spot::ManyBallots
            | Spot::NothingIsChosen | Spot::PromisesLost | Spot::LeaderPaused | Spot::CampaignCut
            | Spot::PromiserDies | Spot::AcceptorDies | Spot::OldAcks | Spot::OldProposals
            | Spot::Wiped | Spot::WholeCluster | Spot::DiesAtRecovery | Spot::LaggardLeads
            | Spot::Duel | Spot::HalfDeafLeader | Spot::Clocks | Spot::WatermarksLost
            | Spot::SplitAtElection | Spot::FullDisks | Spot::Transfer | Spot::OldCopyElects,
        Record => Record { at: _, replica: _, event: _ },
    }

    members! {
        Atlas: draw;
        Batches: new, batch;
        Check: new, violation, last_slot, chosen_prefix, chosen, chosen_last, take_chosen,
            durable_promised, ballots_used;
        Cluster: change, new, now, options, ids, network, check, violation, verdict, trace, status,
            halted, has_stopped, is_quiet, remark, step, run_until, run_for, propose, failure,
            is_spent, strike, hold, hold_no_more, held, hold_disk, release_disk, crash_leaving,
            snapshot, crash, restart, restart_after, pause, wipe, save, read, read_quorum, suffer,
            set_clock_rate, may_lose, is_wiped, is_lost, transfer;
        DiskFault: harm;
        SimDisk: new;
        Downtime: in_timeouts;
        Fact: is_in, ALL;
        FaultKind: of, index, ALL;
        Kind: of, index, ALL;
        Marks: count, missing;
        Network: new, set_weather, set_echo, force, add_rule, add_delay, clear_rules, cut_until,
            clog_until, set_link_weather, flap, set_pace, backlog, cut, join, heal, calm, shape,
            is_blocked, is_cut, fate, host_fate;
        Rule: all, covers;
        Weather: CALM;
        Options: new, election_timeout;
        Plan: new, at_spot;
        Profile: ALL;
        Case: all, of;
        Preset: sizes, ALL;
        Totals: add, missing, unmet, LONG_RUN;
        Rng: new, bits, fork, below, between, duration, chance;
        Script: new, with, cluster, assert_safe, fail, election_timeout, run_for, run_timeouts,
            leader, expect_leader, elect, status, propose, commit, payloads, expect_applied, cut,
            cut_one_way, isolate, shape, heal, drop_kind, drop_nothing, crash, restart;
        Spot: ALL;
        Trace: new, hash, events, records, json;
    }

    implements! {
        [Clone + std::fmt::Debug + Default + Eq]: Atlas, Tally, Totals;
        [std::fmt::Debug]: Batches, Check, Cluster, SimDisk, Effect, Stimulus, Network, Script;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord]: Invariant, DiskFault, Harm, Kind;
        [Clone + std::fmt::Debug + Eq]: Violation, Failure, Fault, Marks, Shape, UnknownProfile,
            PlayError, UnknownPreset, Rng;
        [Copy + std::fmt::Debug + Eq]: Downtime, Ambush, Blow, Cue, Fact, Side, Target, Survivors,
            Moment, Fate, Flap, Rule, Weather, Machine, Temper;
        [Clone + std::fmt::Debug]: Measured, Held, Ending, Options, Plan, Limits, Outcome, Record,
            Trace;
        [Copy + std::fmt::Debug + Eq + Ord]: FaultKind;
        [Copy + std::fmt::Debug + Default + Eq]: Act;
        [Copy + std::fmt::Debug + Default + Eq + std::hash::Hash]: Profile;
        [Copy + std::fmt::Debug + Eq + std::hash::Hash]: Case, Preset, Spot;
    }
}

mod sim_linear {
    use paxos::core::sim::linear::{
        Blocked, Budget, CasCall, CasRegister, CasReply, Counter, CounterCall, CounterReply,
        Failure, History, KeyValue, KeyValueCall, KeyValueReply, Operation, OperationId, Outcome,
        Register, RegisterCall, RegisterReply, Specification, Verdict, Witness, check,
    };

    shapes! {
        Operation<u8, u8> => Operation { client: _, call: _, invoked: _, outcome: _ },
        Outcome<u8> => Outcome::Pending | Outcome::Returned { reply: _, at: _ } | Outcome::Rejected,
        Budget => Budget { steps: _, configurations: _ },
        CasCall<u8> => CasCall::Read | CasCall::Write(_) | CasCall::CompareAndSwap { from: _, to: _
            },
        CasReply<u8> => CasReply::Value(_) | CasReply::Written | CasReply::Swapped(_),
        CounterCall => CounterCall::Read | CounterCall::Add(_) | CounterCall::AddAndRead(_),
        CounterReply => CounterReply::Total(_) | CounterReply::Added,
        KeyValueCall<u8, u8> => KeyValueCall::Get(_) | KeyValueCall::Put(_, _)
            | KeyValueCall::Delete(_) | KeyValueCall::CompareAndSwap { key: _, from: _, to: _ },
        KeyValueReply<u8> => KeyValueReply::Value(_) | KeyValueReply::Done
            | KeyValueReply::Swapped(_),
        RegisterCall<u8> => RegisterCall::Read | RegisterCall::Write(_),
        RegisterReply<u8> => RegisterReply::Value(_) | RegisterReply::Written,
        Blocked => Blocked { operation: _, refused: _ },
        Failure => Failure::Violation(_) | Failure::Undecided { key: _, steps: _ },
        Verdict => Verdict::Linearizable { order: _ } | Verdict::Violation(_) | Verdict::Undecided {
            key: _, steps: _ },
        Witness => Witness { key: _, prefix: _, state: _, stuck: _, blocked: _, lines: _ },
    }

    members! {
        OperationId: index;
        Verdict: into_result, is_linearizable;
    }

    implements! {
        [Clone + std::fmt::Debug + Default + Eq]: History<u8, u8>;
        [Clone + std::fmt::Debug + Eq]: Operation<u8, u8>, Outcome<u8>, CasCall<u8>, CasReply<u8>,
            KeyValueCall<u8, u8>, KeyValueReply<u8>, RegisterCall<u8>, RegisterReply<u8>, Failure,
            Verdict, Witness;
        [Copy + std::fmt::Debug + Eq + Ord + std::hash::Hash]: OperationId;
        [Copy + std::fmt::Debug + Eq]: Budget, CounterCall, CounterReply, Blocked;
        [Clone + std::fmt::Debug]: CasRegister<u8>, KeyValue<u8, u8>, Register<u8>;
        [Copy + std::fmt::Debug + Default]: Counter;
    }
}

mod sim_monitor {
    use paxos::core::sim::monitor::{
        Acceptor, Ballot, Entry, Event, Invariant, Justification, Kind, Life, Membership, Message,
        Monitor, Quorums, Recovered, Report, Rule, Snapshot, Value, Verdict, Witness,
    };

    shapes! {
        Witness => Witness { acceptor: _, event: _, report: _ },
        Acceptor => Acceptor(_),
        Ballot => Ballot { round: _, leader: _ },
        Entry => Entry { slot: _, report: _ },
        Kind => Kind::Noop | Kind::Membership | Kind::Batch { clock: _ },
        Life => Life { directory: _, boot: _, start: _ },
        Report => Report::Accepted { ballot: _, value: _ } | Report::Chosen(_) | Report::Unknown {
            up_to: _ },
        Value => Value { digest: _, kind: _ },
        Membership => Membership { digest: _, epoch: _, quorums: _, observers: _, window: _ },
        Justification => Justification { value: _, witnesses: _, decisive: _ },
        Invariant => Invariant::S1 | Invariant::S2 | Invariant::S3 | Invariant::S4 | Invariant::S5
            | Invariant::S6 | Invariant::S7 | Invariant::S8 | Invariant::S9 | Invariant::S10
            | Invariant::S11 | Invariant::S12 | Invariant::S13 | Invariant::S14 | Invariant::S15
            | Invariant::S17 | Invariant::S18 | Invariant::S19 | Invariant::S20 | Invariant::S22,
        Rule => Rule::V1 | Rule::V2 | Rule::Q1 | Rule::Q2 | Rule::Q3 | Rule::D1 | Rule::D2
            | Rule::D3 | Rule::D4 | Rule::D5 | Rule::D6 | Rule::A1 | Rule::A2 | Rule::A3 | Rule::A4
            | Rule::A5 | Rule::A6 | Rule::P1 | Rule::P2 | Rule::P3 | Rule::P4 | Rule::P5 | Rule::P6
            | Rule::P7 | Rule::P8 | Rule::L1 | Rule::L2 | Rule::L3 | Rule::L4 | Rule::L5 | Rule::E8
            | Rule::R3 | Rule::R11 | Rule::M1 | Rule::M2 | Rule::M3 | Rule::M4 | Rule::M6 | Rule::M7
            | Rule::M8 | Rule::M9 | Rule::N1 | Rule::N2 | Rule::N3 | Rule::N4 | Rule::N5 | Rule::N6
            | Rule::N7 | Rule::N8 | Rule::Agreement | Rule::Messages | Rule::Lives | Rule::Validity
            | Rule::Hashes,
        Verdict => Verdict { event: _, rule: _, invariant: _, story: _ },
    }

    members! {
        Monitor: new, events, chosen, chosen_prefix, observe;
        Life: succeeds;
        Quorums: weighted, listed, majority;
    }

    implements! {
        [Clone + std::fmt::Debug]: Monitor;
        [Copy + std::fmt::Debug + Eq]: Witness, Entry, Kind, Report, Value;
        [Copy + std::fmt::Debug + Eq + Ord + std::hash::Hash]: Acceptor, Ballot, Life, Invariant;
        [Clone + std::fmt::Debug + Eq]: Membership, Justification, Quorums, Verdict;
    }
}

mod sim_suite_storage {
    use paxos::core::sim::suite::storage::{
        Broken, MemoryTestbed, Passed, Rule, Testbed, run, run_one,
    };

    shapes! {
        Rule => Rule::Lives | Rule::Proofs | Rule::Memory | Rule::Loads | Rule::Trims | Rule::Power
            | Rule::Failure | Rule::Refusal | Rule::Sizes | Rule::Space | Rule::Snapshots | _,
        Broken => Broken { rule: _, what: _, .. },
        Passed => Passed { kept: _, unchecked: _, .. },
    }

    members! {
        Rule: words, ALL;
    }

    implements! {
        [Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord]: Rule;
        [Clone + Eq]: Broken;
        [Clone + std::fmt::Debug + Default + Eq]: Passed;
        [Clone + std::fmt::Debug + Default]: MemoryTestbed;
    }
}
