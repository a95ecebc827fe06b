//! The state machine of consumer groups and the coordinator's timers, in virtual time.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::{BufMut, Bytes};
use paxos::types::cluster::{GroupId, Slot};
use paxos::{App, Context};
use topics::coordinator::Phase::{CompletingRebalance, Empty, PreparingRebalance, Stable};
use topics::coordinator::limits::{GROUPS_MAX, MEMBERS_MAX, STATE_BYTES_MAX};
use topics::coordinator::*;
use topics::kafka::{ErrorCode, JoinGroupResponse};
use topics::timeline::{Timeline, Timelines};

const PARTITION: GroupId = GroupId::new(16);
const ORIGINAL: Timeline = Timeline { cluster: 7, group: 16 };
const RECOVERED: Timeline = Timeline { cluster: 7, group: 99 };
const RESTORED: Timeline = Timeline { cluster: 3, group: 16 };
const LEADERSHIP: Leadership = Leadership { timeline: ORIGINAL, token: 5 };
const UNKNOWN_MEMBER: Result<(), ErrorCode> = Err(ErrorCode::UNKNOWN_MEMBER_ID);
const REBALANCING: Result<(), ErrorCode> = Err(ErrorCode::REBALANCE_IN_PROGRESS);

/// A coordinator with one group, "g".
#[derive(Default)]
struct Fixture {
    state: ConsumerGroups,
    timers: Timers,
    now: Duration,
}

/// A new member with a session timeout of 10 s and a rebalance timeout of 5 s.
fn member(id: &str) -> Join {
    offering(id, &["range"])
}

fn offering(id: &str, protocols: &[&str]) -> Join {
    let profile = Profile {
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 5_000,
        protocols: protocols.iter().map(|name| ((*name).to_owned(), Bytes::new())).collect(),
        ..Profile::default()
    };
    Join { member_id: id.to_owned(), is_new: true, protocol_type: "consumer".to_owned(), profile }
}

/// A run of the static member "instance". Its metadata differs from run to run.
fn static_member(id: &str, topic: u8) -> Join {
    let mut subscription = vec![0, 1, 0, 0, 0, 1, 0, 1, topic];
    subscription.put_slice(id.as_bytes());

    let mut join = member(id);
    join.profile.instance_id = Some("instance".to_owned());
    join.profile.protocols[0].1 = subscription.into();
    join
}

fn caller(id: &str, generation: i32) -> Caller {
    Caller { member_id: id.to_owned(), instance_id: None, generation }
}

fn commit(caller: Caller, timeline: Timeline, offset: i64) -> Change {
    Change::Commit(caller, vec![(PARTITION, timeline, Position { offset, ..Position::default() })])
}

fn rewind(timeline: Timeline, offset: i64) -> Command {
    Command::Rewind([(PARTITION, Rewind { topic: "t".into(), timeline, offset })].into())
}

impl Fixture {
    fn new() -> Self {
        let mut fixture = Self::default();
        fixture.apply(Command::Lead(LEADERSHIP)).unwrap();
        fixture
    }

    /// Returns a group that is stable in generation 2, with the leader "a" and the member "b".
    fn stable(second: Join) -> Self {
        let mut fixture = Self::new();
        for join in [member("a"), second, member("a")] {
            fixture.join(join).unwrap();
        }
        fixture.assign("a", 2, "first").unwrap();
        assert_eq!(fixture.group().stage(), (2, Stable));
        fixture
    }

    fn apply(&mut self, command: Command) -> Result<(), ErrorCode> {
        self.state.apply(&Context::new(Slot::FIRST, UNIX_EPOCH + self.now), command).map(drop)
    }

    fn change(&mut self, change: Change) -> Result<(), ErrorCode> {
        self.apply(Command::Group(LEADERSHIP, "g".to_owned(), change))
    }

    fn join(&mut self, join: Join) -> Result<(), ErrorCode> {
        self.change(Change::Join(join))
    }

    fn assign(
        &mut self,
        id: &str,
        generation: i32,
        share_of_b: &'static str,
    ) -> Result<(), ErrorCode> {
        let assignments = BTreeMap::from([("b".to_owned(), share_of_b.into())]);
        self.change(Change::Assign(caller(id, generation), assignments))
    }

    fn commit(&mut self, id: &str, generation: i32, offset: i64) -> Result<(), ErrorCode> {
        self.change(commit(caller(id, generation), ORIGINAL, offset))
    }

    /// Lets time pass, while some members send heartbeats.
    fn pass(&mut self, seconds: u64, alive: &[&str]) {
        let step = Duration::from_millis(200);
        for _ in 0..seconds * 5 {
            self.now += step;
            for id in alive {
                self.timers.touch("g", id);
            }
            for (_, change) in self.timers.advance(&self.state, step) {
                let _ = self.change(change);
            }
        }
    }

    /// Returns the offset that remains after this time, with a retention of 100 s.
    fn expire_after(&mut self, seconds: u64) -> Option<i64> {
        self.now += Duration::from_secs(seconds);
        self.apply(Command::Expire(Duration::from_secs(100))).unwrap();
        self.offset()
    }

    fn group(&self) -> &Membership {
        self.state.membership("g").unwrap()
    }

    fn joined(&self, id: &str) -> Option<JoinGroupResponse> {
        self.group().joined(&caller(id, -1)).unwrap()
    }

    fn members(&self) -> Vec<String> {
        self.group().describe().members.into_iter().map(|member| member.member_id).collect()
    }

    fn offset(&self) -> Option<i64> {
        self.state.positions("g").get(&PARTITION).map(|(_, position)| position.offset)
    }
}

#[test]
fn a_generation_waits_for_all_members_and_is_assigned_once() {
    let mut fixture = Fixture::stable(member("b"));
    fixture.join(member("c")).unwrap();
    fixture.join(member("a")).unwrap();
    assert_eq!(fixture.joined("c"), None);
    assert_eq!(fixture.group().heartbeat(&caller("b", 2)), REBALANCING);
    assert_eq!(fixture.group().assignment(&caller("b", 2)), Ok(Some("first".into())));

    fixture.join(member("b")).unwrap();
    assert_eq!(fixture.joined("a").unwrap().members.len(), 3);
    assert_eq!(fixture.joined("b").unwrap().members.len(), 0);

    fixture.assign("b", 3, "not the leader's").unwrap();
    assert_eq!(fixture.assign("a", 2, "late"), Err(ErrorCode::ILLEGAL_GENERATION));
    assert_eq!(fixture.group().assignment(&caller("b", 3)), Ok(None));
    fixture.assign("a", 3, "second").unwrap();
    fixture.assign("a", 3, "repeated").unwrap();
    assert_eq!(fixture.group().assignment(&caller("b", 3)), Ok(Some("second".into())));
    assert_eq!(fixture.group().assignment(&caller("c", 3)), Ok(Some(Bytes::new())));
}

#[test]
fn a_rejoin_rebalances_only_for_the_leader_or_new_metadata() {
    let mut revoked = member("b");
    revoked.profile.protocols[0].1 = "fewer owned partitions".into();

    for (join, phase) in
        [(member("b"), Stable), (revoked, PreparingRebalance), (member("a"), PreparingRebalance)]
    {
        let mut fixture = Fixture::stable(member("b"));
        fixture.join(Join { is_new: false, ..join }).unwrap();
        assert_eq!(fixture.group().stage(), (2, phase));
    }
}

#[test]
fn members_vote_among_their_common_assignors() {
    let mut fixture = Fixture::stable(member("b"));
    let inconsistent = Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    assert_eq!(fixture.join(offering("c", &["sticky"])), inconsistent);
    assert_eq!(fixture.join(Join { protocol_type: "connect".into(), ..member("c") }), inconsistent);
    assert_eq!(fixture.join(Join { is_new: false, ..member("c") }), UNKNOWN_MEMBER);
    assert_eq!(fixture.group().stage(), (2, Stable));

    fixture.join(offering("c", &["other", "sticky", "range"])).unwrap();
    fixture.join(offering("b", &["other", "sticky", "range"])).unwrap();
    fixture.join(offering("a", &["range", "sticky"])).unwrap();
    assert_eq!(fixture.joined("a").unwrap().protocol_name, "sticky");
}

#[test]
fn only_the_current_generation_commits() {
    let mut fixture = Fixture::stable(member("b"));
    assert_eq!(fixture.commit("", -1, 1), UNKNOWN_MEMBER);
    fixture.change(Change::Leave("b".into())).unwrap();
    fixture.commit("a", 2, 10).unwrap();
    assert_eq!(fixture.commit("b", 2, 2), UNKNOWN_MEMBER);

    fixture.join(member("a")).unwrap();
    assert_eq!(fixture.commit("a", 3, 3), REBALANCING);
    fixture.assign("a", 3, "").unwrap();
    assert_eq!(fixture.commit("a", 2, 4), Err(ErrorCode::ILLEGAL_GENERATION));
    assert_eq!(fixture.offset(), Some(10));
}

#[test]
fn a_static_member_restarts_without_a_rebalance_and_fences_its_last_run() {
    let mut fixture = Fixture::stable(static_member("b", b't'));
    fixture.join(static_member("b2", b't')).unwrap();
    assert_eq!(fixture.group().stage(), (2, Stable));
    assert_eq!(fixture.group().assignment(&caller("b2", 2)), Ok(Some("first".into())));

    let fenced = Err(ErrorCode::FENCED_INSTANCE_ID);
    let last_run = Caller { instance_id: Some("instance".into()), ..caller("b", 2) };
    assert_eq!(fixture.group().heartbeat(&last_run), fenced);
    assert_eq!(fixture.change(commit(last_run, ORIGINAL, 1)), fenced);
    assert_eq!(fixture.join(Join { is_new: false, ..static_member("b", b't') }), fenced);

    fixture.join(static_member("b3", b'u')).unwrap();
    assert_eq!(fixture.group().stage(), (2, PreparingRebalance), "it wants another topic");
}

#[test]
fn a_silent_member_is_removed_after_its_session_timeout() {
    let mut fixture = Fixture::stable(member("b"));
    fixture.pass(10, &["a"]);
    assert_eq!(fixture.members(), ["a", "b"]);
    fixture.pass(1, &["a"]);
    assert_eq!(fixture.members(), ["a"]);
    assert_eq!(fixture.group().stage(), (2, PreparingRebalance));
}

#[test]
fn a_member_that_only_sends_heartbeats_cannot_stall_a_rebalance() {
    let mut fixture = Fixture::stable(static_member("b", b't'));
    let all = ["a", "b", "c"];
    fixture.join(member("c")).unwrap();
    fixture.pass(5, &all);
    assert_eq!(fixture.joined("c"), None);

    fixture.pass(1, &all);
    assert_eq!(fixture.members(), ["b", "c"], "the static member stays");
    assert_eq!(fixture.joined("c").unwrap().leader, "c");

    fixture.pass(20, &all);
    assert_eq!(fixture.members(), ["b"], "the leader sent no assignment");
    fixture.join(static_member("b", b't')).unwrap();
    assert_eq!(fixture.group().stage(), (4, CompletingRebalance));
}

#[test]
fn a_paused_or_deposed_coordinator_removes_nobody() {
    let mut fixture = Fixture::stable(member("b"));
    fixture.pass(1, &[]);
    assert!(fixture.timers.advance(&fixture.state, Duration::from_secs(60)).is_empty());
    fixture.pass(1, &[]);

    let overdue = Some((2, CompletingRebalance));
    fixture.change(Change::TimeOut { expired: Vec::new(), overdue }).unwrap();

    fixture.apply(Command::Lead(Leadership { token: 6, ..LEADERSHIP })).unwrap();
    assert_eq!(fixture.apply(Command::Lead(LEADERSHIP)), Err(ErrorCode::NOT_COORDINATOR));
    fixture.pass(20, &[]);
    assert_eq!(fixture.group().stage(), (2, Stable));
}

#[test]
fn a_deposed_coordinators_late_commands_are_refused() {
    let mut fixture = Fixture::stable(static_member("b", b't'));
    fixture.commit("a", 2, 200).unwrap();
    fixture.apply(Command::Lead(Leadership { token: 6, ..LEADERSHIP })).unwrap();

    let refused = Err(ErrorCode::NOT_COORDINATOR);
    assert_eq!(fixture.commit("a", 2, 100), refused);
    assert_eq!(fixture.join(static_member("earlier attempt", b't')), refused);
    assert_eq!(fixture.apply(Command::Delete(LEADERSHIP, "g".into())), refused);
    assert_eq!(fixture.offset(), Some(200));
    assert_eq!(fixture.members(), ["a", "b"]);
}

#[test]
fn a_new_timeline_removes_subscribers_that_have_not_committed() {
    for (topic, stage) in [(b't', (3, Empty)), (b'u', (2, Stable))] {
        let mut fixture = Fixture::stable(static_member("b", topic));
        for timeline in [ORIGINAL, RECOVERED] {
            fixture.apply(Command::Track([(PARTITION, timeline)].into())).unwrap();
        }
        let early = fixture.change(commit(caller("b", 2), RECOVERED, 150));
        assert_eq!(early, Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));

        fixture.apply(rewind(RECOVERED, 100)).unwrap();
        assert_eq!(fixture.group().stage(), stage);
    }
}

#[test]
fn offsets_expire_only_after_their_group_is_abandoned() {
    let mut fixture = Fixture::stable(member("b"));
    fixture.commit("a", 2, 10).unwrap();
    assert_eq!(fixture.expire_after(1000), Some(10));

    fixture.pass(11, &[]);
    assert_eq!(fixture.group().stage(), (3, Empty));
    assert_eq!(fixture.expire_after(98), Some(10));
    fixture.commit("", -1, 11).unwrap();
    assert_eq!(fixture.expire_after(99), Some(11));
    assert_eq!(fixture.expire_after(1), None);
    assert_eq!(fixture.state.memberships().count(), 0);
}

#[test]
fn the_offsets_of_deleted_partitions_are_dropped() {
    let mut fixture = Fixture::new();
    fixture.commit("", -1, 10).unwrap();
    fixture.apply(Command::Forget([GroupId::new(17)].into())).unwrap();
    assert_eq!(fixture.offset(), Some(10));
    fixture.apply(Command::Forget([PARTITION].into())).unwrap();
    assert_eq!(fixture.offset(), None);
}

#[test]
fn a_new_timeline_lowers_offsets_once_and_removes_the_members() {
    for (timeline, end, expected) in [(RESTORED, 100, 100), (RECOVERED, 200, 150)] {
        let mut fixture = Fixture::stable(member("b"));
        fixture.commit("a", 2, 150).unwrap();
        let early = fixture.change(commit(caller("a", 2), timeline, 160));
        assert_eq!(early, Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));

        let rewind = rewind(timeline, end);
        fixture.apply(rewind.clone()).unwrap();
        assert_eq!(fixture.change(commit(caller("a", 2), timeline, 160)), UNKNOWN_MEMBER);
        assert_eq!(fixture.change(commit(caller("", -1), timeline, 160)), UNKNOWN_MEMBER);
        assert_eq!(fixture.offset(), Some(expected));
        fixture.change(commit(caller("", -1), timeline, 50)).unwrap();

        fixture.join(member("c")).unwrap();
        fixture.assign("c", 4, "").unwrap();
        fixture.change(commit(caller("c", 4), timeline, 300)).unwrap();
        fixture.apply(rewind).unwrap();
        assert_eq!((fixture.offset(), fixture.group().stage()), (Some(300), (4, Stable)));
    }
}

#[test]
fn a_restored_coordinator_starts_tokens_and_retention_over() {
    let mut fixture = Fixture::stable(member("b"));
    fixture.commit("a", 2, 10).unwrap();
    fixture.now += Duration::from_secs(1000);

    fixture.apply(Command::Lead(Leadership { timeline: RESTORED, token: 1 })).unwrap();
    assert_eq!(fixture.group().stage(), (3, Empty));
    assert_eq!(fixture.expire_after(99), Some(10));
}

#[test]
fn a_timeline_ends_where_the_next_one_first_wrote() {
    let mut timelines = Timelines::default();
    timelines.enter(ORIGINAL, 0);
    assert_eq!(timelines.end_of(ORIGINAL, RECOVERED, 100), 100);

    timelines.enter(RECOVERED, 100);
    timelines.enter(RECOVERED, 150);
    timelines.enter(RESTORED, 200);
    assert_eq!(timelines.end_of(ORIGINAL, RESTORED, 300), 100);
    assert_eq!(timelines.end_of(RECOVERED, RESTORED, 300), 200);

    let mut lost_everything = Timelines::default();
    lost_everything.enter(RECOVERED, 0);
    assert_eq!(lost_everything.end_of(ORIGINAL, RECOVERED, 300), 0);
}

#[test]
fn members_are_limited_in_number_and_size() {
    let large = Bytes::from(vec![0; STATE_BYTES_MAX / 64]);
    for (metadata, admitted) in [(Bytes::new(), MEMBERS_MAX - 2), (large, 64)] {
        let mut fixture = Fixture::stable(member("b"));
        fixture.commit("a", 2, 1).unwrap();
        for index in 0..admitted {
            let mut join = member(&index.to_string());
            join.profile.protocols[0].1 = metadata.clone();
            fixture.join(join).unwrap();
        }
        assert_eq!(fixture.join(member("c")), Err(ErrorCode::GROUP_MAX_SIZE_REACHED));

        fixture.commit("a", 2, 2).unwrap();
        fixture.join(member("a")).unwrap();
        fixture.change(Change::Leave("0".into())).unwrap();
        fixture.join(member("c")).unwrap();
    }
}

#[test]
fn groups_are_limited() {
    let mut fixture = Fixture::new();
    for index in 0..GROUPS_MAX {
        fixture
            .apply(Command::Group(
                LEADERSHIP,
                index.to_string(),
                commit(caller("", -1), ORIGINAL, 1),
            ))
            .unwrap();
    }
    assert!(fixture.state.is_full());
    assert_eq!(fixture.commit("", -1, 1), Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE));
    assert_eq!(fixture.join(member("a")), Err(ErrorCode::GROUP_MAX_SIZE_REACHED));

    fixture.apply(Command::Delete(LEADERSHIP, "0".into())).unwrap();
    fixture.join(member("a")).unwrap();
}

#[test]
fn the_encoding_of_commands_is_pinned() {
    let change = |change| Command::Group(LEADERSHIP, "g".into(), change);
    let assignments = [("b".into(), "x".into())].into();
    let time_out =
        Change::TimeOut { expired: vec!["a".into()], overdue: Some((2, PreparingRebalance)) };

    for (command, hex) in [
        (Command::Lead(LEADERSHIP), "00071005"),
        (
            change(Change::Join(offering("a", &["r"]))),
            "0107100501670001610108636f6e73756d6572000000904e882701017200",
        ),
        (change(Change::Assign(caller("a", 2), assignments)), "01071005016701016100040101620178"),
        (change(Change::Leave("a".into())), "010710050167020161"),
        (change(commit(caller("a", 2), ORIGINAL, 9)), "0107100501670301610004011007101200"),
        (change(time_out), "01071005016704010161010401"),
        (Command::Delete(LEADERSHIP, "g".into()), "020710050167"),
        (Command::Expire(Duration::from_secs(9)), "030900"),
        (Command::Forget([PARTITION].into()), "040110"),
        (rewind(RESTORED, 9), "0501100174031012"),
        (Command::Track([(PARTITION, ORIGINAL)].into()), "0601100710"),
    ] {
        assert_eq!(postcard::to_vec(&command).unwrap(), crate::codec::from_hex(hex), "{command:?}");
    }
}

fn recreation() -> Command {
    let partitions = vec![(0, PARTITION, ORIGINAL)];
    Command::Add(vec![Addition { topic: "t".into(), origin: Origin::Recreated, partitions }])
}

#[test]
fn the_commands_of_level_1_are_pinned() {
    let change = |change| Command::Group(LEADERSHIP, "g".into(), change);
    let offsets = [("t".into(), [PARTITION].into())].into();
    for (command, hex) in [
        (recreation(), "07010174010100100710"),
        (change(Change::Rebalance), "01071005016705"),
        (change(Change::DeleteOffsets(offsets)), "010710050167060101740110"),
        (change(Change::CommitWithEpochs(caller("a", 2), Vec::new())), "010710050167070161000400"),
    ] {
        assert_eq!(postcard::to_vec(&command).unwrap(), crate::codec::from_hex(hex));
        assert_eq!(ConsumerGroups::level_of(&command), 1);
    }
}

#[test]
fn a_recreation_removes_only_members_that_may_have_old_positions() {
    for (topic, share, phase) in [
        (b't', Some("\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0"), Empty),
        (b't', None, Empty),
        (b't', Some(""), PreparingRebalance),
        (b'u', None, CompletingRebalance),
    ] {
        let mut fixture = Fixture::new();
        fixture.join(static_member("b", topic)).unwrap();
        if let Some(share) = share {
            fixture.assign("b", 1, share).unwrap();
        }
        fixture.apply(recreation()).unwrap();
        assert_eq!(fixture.group().stage().1, phase);

        fixture.join(static_member("b2", topic)).unwrap();
        fixture.apply(recreation()).unwrap();
        assert_eq!(fixture.members(), ["b2"], "a repetition has no effect");
    }
}
