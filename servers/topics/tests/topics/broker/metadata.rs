//! The metadata's state machine, without a cluster.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use paxos::types::cluster::Slot;
use paxos::{App as _, Context};
use topics::metadata::{Action, Change, Command, Format, Metadata};
use topics::timeline::Timeline;

fn apply(state: &mut Metadata, cluster: u128, millis: u64, action: Action) -> i64 {
    apply_at_level(0, state, cluster, millis, action)
}

fn apply_at_level(
    level: u32,
    state: &mut Metadata,
    cluster: u128,
    millis: u64,
    action: Action,
) -> i64 {
    let cx = Context::new(Slot::ZERO, SystemTime::UNIX_EPOCH + Duration::from_millis(millis))
        .with_level(level);
    state
        .apply(&cx, Command { format: Format::V1, cluster, settled_version: u64::MAX, action })
        .unwrap()
}

fn create(name: &str) -> Action {
    Action::Change(
        name.into(),
        Change::Create { partitions: 2, partitions_max: 9, overrides: [].into() },
    )
}

#[test]
fn clusters_restored_from_one_backup_repeat_no_producer_id() {
    let mut backup = Metadata::default();
    let first = apply(&mut backup, 1, 5000, Action::AddProducer);

    // The original, two whose clocks are behind, and a later one whose id ends like the original's.
    let mut ids = BTreeSet::new();
    for (cluster, millis) in [(1, 5000), (2, 5000), (3, 0), (1 << 64 | 1, 9000)] {
        let mut state = backup.clone();
        let mut last = first;
        for _ in 0..100 {
            let id = apply(&mut state, cluster, millis, Action::AddProducer);
            assert!(id > last && ids.insert(id), "{id} in cluster {cluster}");
            last = id;
        }
    }
}

#[test]
fn restored_cluster_avoids_the_groups_created_during_its_backup() {
    let mut original = Metadata::default();
    apply(&mut original, 1, 0, Action::AddProducer);
    let mut restored = original.clone();

    apply(&mut original, 1, 0, create("during"));
    apply(&mut restored, 2, 0, create("after"));
    assert!(restored.topics().groups().min() > original.topics().groups().max());
}

#[test]
fn recreated_topic_has_new_groups_and_inherits_only_older_producers() {
    let mut state = Metadata::default();
    let older = apply(&mut state, 1, 0, Action::AddProducer);
    apply(&mut state, 1, 0, create("a"));
    let before = state.topics();
    assert!(older >= before.get("a").unwrap().log_config().inherited_producers_below);

    apply(&mut state, 1, 0, Action::Change("a".into(), Change::Delete));
    let newer = apply(&mut state, 1, 0, Action::AddProducer);
    apply(&mut state, 1, 0, create("a"));

    apply(&mut state, 1, 0, create("b"));
    assert_eq!(state.topics().get("b").unwrap().log_config().inherited_producers_below, 0);

    let bound = state.topics().get("a").unwrap().log_config().inherited_producers_below;
    assert!(older < bound && bound <= newer);
    assert!(state.topics().groups().min() > before.groups().max());
}

#[test]
fn late_deletion_by_id_keeps_a_recreated_topic() {
    let mut state = Metadata::default();
    apply(&mut state, 1, 0, create("a"));
    let deletion = Change::DeleteById(state.topics().group("a", 0).unwrap());
    apply_at_level(1, &mut state, 1, 0, Action::Change("a".into(), deletion.clone()));
    assert!(state.topics().get("a").is_none());

    apply(&mut state, 1, 0, create("a"));
    assert!(state.topics().check("a", &deletion).is_err());
}

#[test]
fn deleted_name_is_refused_until_its_deletion_has_settled() {
    let mut state = Metadata::default();
    for name in (0..1025).map(|number| number.to_string()) {
        apply(&mut state, 1, 0, create(&name));
        apply(&mut state, 1, 0, Action::Change(name, Change::Delete));
    }

    // The first name has been evicted.
    let cx = Context::new(Slot::ZERO, SystemTime::UNIX_EPOCH);
    for (name, deleted_in) in [("0", 2), ("1024", 2050)] {
        let command = |settled_version| Command {
            format: Format::V1,
            cluster: 1,
            settled_version,
            action: create(name),
        };
        state.apply(&cx, command(deleted_in - 1)).unwrap_err();
        state.apply(&cx, command(deleted_in)).unwrap();
    }
}

#[test]
fn version_1_of_commands_and_state_is_pinned() {
    let cx = Context::new(Slot::ZERO, SystemTime::UNIX_EPOCH);
    let mut state = Metadata::default();
    let commands: [&[u8]; 7] = [
        b"\0\x07\0\0\x01b\0\x02\x09\0",
        b"\0\x07\0\0\x01b\x04",
        b"\0\x07\0\0\x01a\0\x02\x09\0",
        b"\0\x07\0\0\x01a\x01\x04\x09",
        b"\0\x07\0\0\x01a\x02\x01\x01k\x01\x01v",
        b"\0\x07\0\0\x01a\x03\x11",
        b"\0\x07\0\x01",
    ];
    for command in commands {
        state.apply(&cx, postcard::from_bytes(command).unwrap()).unwrap();
    }

    let image = b"\0\x01\x2000000000000000000000000000000007\x8e\x80\x80\x01\
                  \x06\x04\x01\x01b\x02\x02\0\0\x01\x01a\x02\x13\x12\x01\x01k\x01v\0";
    assert_eq!(postcard::to_vec(&state).unwrap(), image);
    assert!(postcard::from_bytes::<Command>(b"\x01\x07\0\x01").is_err());
}

#[test]
fn epochs_rise_and_producers_go_on_through_recreations_and_restores() {
    const NOW: u64 = 1_800_000_000_000;
    let epoch = |state: &Metadata| {
        let topics = state.topics();
        topics.epochs().last(topics.group("a", 0).unwrap()).unwrap().number
    };
    let mut original = Metadata::default();
    apply_at_level(1, &mut original, 1, NOW, create("a"));
    let mut restored = original.clone();

    apply_at_level(1, &mut original, 1, NOW, Action::Change("a".into(), Change::Delete));
    apply_at_level(1, &mut original, 1, NOW, create("a"));
    assert!(epoch(&original) > epoch(&restored));
    let producer = apply_at_level(1, &mut original, 1, NOW, Action::AddProducer);

    let timelines = restored.topics().groups().map(|id| (id, Timeline::first(2, id))).collect();
    let begin = Action::BeginEpochs(timelines);
    assert_eq!(postcard::to_vec(&begin).unwrap(), [2, 2, 16, 2, 16, 17, 2, 17]);
    for millis in [NOW + 5000, NOW + 9000] {
        apply_at_level(1, &mut restored, 2, millis, begin.clone());
        assert_eq!(epoch(&restored), epoch(&original) + 4);
    }

    apply_at_level(1, &mut restored, 2, NOW + 9000, create("lost"));
    for (name, topic) in restored.topics().iter() {
        assert!(producer < topic.log_config().inherited_producers_below, "{name}");
    }
}
