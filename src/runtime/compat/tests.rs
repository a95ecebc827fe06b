//! Tests each kind of change to a command, without a cluster.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{HashMap, HashSet};

use paxos_core::port::NOTE_BYTES_MAX;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::*;
use crate::types::codec::{Cbor, CommandCodec, Encoded, Inspector};

/// Declares types that derive what a command needs.
macro_rules! commands {
    ($($item:item)*) => {$(#[derive(Clone, Deserialize, Serialize)] $item)*};
}

mod old {
    use super::*;

    commands! {
        pub(super) struct Item { pub(super) amount: u32 }
        #[serde(deny_unknown_fields)]
        pub(super) struct Strict {}
        #[serde(tag = "type")]
        pub(super) enum Tagged { Pay { amount: u32 }, Refund { fee: u32 } }
        #[serde(untagged)]
        pub(super) enum Untagged { Item(Item) }
        pub(super) enum Color { Red, #[serde(other)] Other }
        pub(super) enum Command {
            Deposit(Item),
            Many(HashMap<String, Vec<Option<Item>>>, HashSet<String>),
            Flat { #[serde(flatten)] item: Item },
            Tagged(Tagged),
            Untagged(Untagged),
            Strict(Strict),
            Paint(Color),
            Scale(f32),
            Limit(u8),
            Ping,
            Rename { #[serde(default)] from: u8 },
            Replace { #[serde(default)] from: u8 },
            Shrink { required: u8 },
        }
    }
}

commands! {
    struct Item { amount: u64, #[serde(default = "five")] fee: u32 }
    struct Strict { #[serde(default)] fee: u32 }
    #[serde(tag = "type")]
    enum Tagged { Pay { amount: u32, #[serde(default)] fee: u32 }, Refund { fee: u32 }, Void }
    #[serde(untagged)]
    enum Untagged { Item(Item) }
    enum Color { Red, Blue }
    enum Command {
        Deposit(Item),
        Many(HashMap<String, Vec<Option<Item>>>, HashSet<String>),
        Flat { #[serde(flatten)] item: Item },
        Tagged(Tagged),
        Untagged(Untagged),
        Strict(Strict),
        Paint(Color),
        Scale(f64),
        Limit(Option<u8>),
        Ping { #[serde(default, skip_serializing_if = "Option::is_none")] fee: Option<u32> },
        Rename { #[serde(default, alias = "from")] to: u8 },
        Replace { #[serde(default)] to: u8 },
        Shrink {},
        Freeze,
    }
}

fn five() -> u32 {
    5
}

fn item(fee: u32) -> Item {
    Item { amount: 100, fee }
}

/// Has 300 keys of user data. Only the last item's fee may differ from the default.
fn many(prefix: &str, last_fee: u32) -> Command {
    let keys = || (0..300).map(|key| format!("{prefix}{key}"));
    let mut map: HashMap<_, _> = keys().map(|key| (key, vec![None, Some(item(5))])).collect();
    map.insert("last".to_owned(), vec![Some(item(last_fee))]);
    Command::Many(map, keys().collect())
}

fn inspector<C: Serialize + DeserializeOwned>() -> Inspector<C> {
    Cbor.inspector().unwrap()
}

fn start<C: Serialize + DeserializeOwned>(stored: &[u8]) -> Checker {
    Checker::new(inspector::<C>().schema, 0, stored)
}

fn encode<C: Serialize + DeserializeOwned + 'static>(command: &C) -> Payload {
    Payload::encode(&Cbor, command).unwrap()
}

/// Returns a member of the old release, and one that has been upgraded.
fn rollout() -> (Checker, Checker) {
    let old = start::<old::Command>(&[]);
    let new = start::<Command>(&old.lineage());
    (old, new)
}

/// Asks `member` as the driver does.
fn ask(sender: &Checker, member: &Checker, payload: &Payload) -> Result<(), String> {
    let Err(objection) = member.check_proposed(payload, sender.release) else { return Ok(()) };
    ask(sender, member, &without_defaults(sender.schema, payload, &objection).ok_or(objection)?)
}

/// Returns whether the old release applies a command that the new one logged, after a rollback.
fn replays(command: &Command) -> bool {
    let (_, new) = rollout();
    let payload = encode(command);
    new.shapes(&payload).unwrap();

    let rolled_back = start::<old::Command>(&new.lineage());
    let decoded = (inspector::<old::Command>().decode)(Encoded::new(&payload.bytes));
    decoded.is_ok_and(|(_, is_suspect)| {
        !is_suspect || rolled_back.check_logged(&payload.bytes).is_ok()
    })
}

/// Checks that the old release takes `usual` and refuses `novel`, in a rollout and after a rollback.
#[track_caller]
fn assert_guarded(usual: &Command, novel: &Command, name: &str) {
    let (old, new) = rollout();
    assert_eq!(ask(&new, &old, &encode(usual)), Ok(()));
    let objection = ask(&new, &old, &encode(novel)).unwrap_err();
    assert!(objection.contains(name), "{objection}");
    assert_eq!(ask(&new, &new, &encode(novel)), Ok(()));

    assert!(replays(usual));
    assert!(!replays(novel));
}

#[test]
fn new_field_passes_only_with_its_default() {
    assert_guarded(&Command::Deposit(item(5)), &Command::Deposit(item(0)), "`Deposit.fee`");
    assert_guarded(&many("key", 5), &many("key", 3), "`Many.fee`");
    assert_guarded(&Command::Ping { fee: None }, &Command::Ping { fee: Some(0) }, "`Ping.fee`");
}

#[test]
fn new_field_is_found_inside_flatten_tag_and_untagged() {
    let flat = |fee| Command::Flat { item: item(fee) };
    assert_guarded(&flat(5), &flat(3), "`Flat.fee`");
    let tagged = |fee| Command::Tagged(Tagged::Pay { amount: 1, fee });
    assert_guarded(&tagged(0), &tagged(3), "`Tagged.Pay.fee`");
    let untagged = |fee| Command::Untagged(Untagged::Item(item(fee)));
    assert_guarded(&untagged(5), &untagged(3), "`Untagged.fee`");
}

#[test]
fn default_is_left_out_for_a_release_that_denies_unknown_fields() {
    let (old, new) = rollout();
    let strict = |fee| Command::Strict(Strict { fee });
    assert_eq!(ask(&new, &old, &encode(&strict(0))), Ok(()));
    assert!(ask(&new, &old, &encode(&strict(3))).unwrap_err().contains("`fee`"));
    assert!(!replays(&strict(0)));
}

#[test]
fn new_variant_is_refused_at_any_depth() {
    let usual = Command::Paint(Color::Red);
    assert_guarded(&usual, &Command::Freeze, "`Freeze`");
    assert_guarded(&usual, &Command::Tagged(Tagged::Void), "`Void`");
    assert_guarded(&usual, &Command::Paint(Color::Blue), "`Paint.Blue`");
}

#[test]
fn wider_type_passes_only_with_values_that_fit() {
    let large = Command::Deposit(Item { amount: 1 << 32, fee: 5 });
    assert_guarded(&Command::Deposit(item(5)), &large, "`Deposit.amount`");
    assert_guarded(&Command::Scale(0.5), &Command::Scale(0.1), "`Scale`");
    assert_guarded(&Command::Limit(Some(1)), &Command::Limit(None), "`Limit`");
}

#[test]
fn old_name_passes_only_with_an_alias() {
    assert_guarded(&Command::Rename { to: 0 }, &Command::Rename { to: 1 }, "`Rename.to`");

    let (old, new) = rollout();
    assert_eq!(ask(&old, &new, &encode(&old::Command::Rename { from: 1 })), Ok(()));
    let objection = ask(&old, &new, &encode(&old::Command::Replace { from: 1 })).unwrap_err();
    assert!(objection.contains("`Replace.from`"), "{objection}");
}

#[test]
fn removed_field_is_ignored_only_if_it_is_listed_and_no_old_member_requires_it() {
    let (old, new) = rollout();
    let payload = encode(&old::Command::Shrink { required: 1 });
    assert!(ask(&old, &new, &payload).unwrap_err().contains("`Shrink.required`"));
    assert!(new.check_remote(&payload, true).is_err());
    assert!(new.check_logged(&payload.bytes).unwrap_err().0.contains("`REMOVED_FIELDS`"));

    let new = new.without_fields(&["required"]);
    assert_eq!(ask(&old, &new, &payload), Ok(()));
    assert_eq!(new.check_remote(&payload, true), Ok(encode(&Command::Shrink {})));
    assert_eq!(new.check_logged(&payload.bytes), Ok(true));
    assert_guarded(&Command::Limit(Some(1)), &Command::Shrink {}, "`required`");
}

#[test]
fn higher_level_tells_a_removal_from_a_rollback() {
    let (old, new) = rollout();
    let payload = encode(&Command::Deposit(item(3)));
    new.shapes(&payload).unwrap();

    let third = |level| Checker::new(old.schema, level, &new.lineage()).without_fields(&["fee"]);
    assert!(third(0).check_logged(&payload.bytes).is_err());
    assert_eq!(third(1).check_logged(&payload.bytes), Ok(true));
}

#[test]
fn rollback_to_a_release_that_never_ran_stops_at_any_value_but_the_default() {
    let first = start::<Command>(&[]);
    let [free, usual, dear] = [0, 5, 9].map(|fee| encode(&Command::Deposit(item(fee))));
    first.shapes(&usual).unwrap();

    let rolled_back = start::<old::Command>(&first.lineage());
    for checker in [start::<old::Command>(&rolled_back.lineage()), rolled_back] {
        assert_eq!(checker.check_logged(&usual.bytes), Ok(false));
        assert!(checker.check_logged(&free.bytes).is_err());
        assert!(checker.check_logged(&dear.bytes).is_err());
    }
    assert!(start::<old::Command>(&[]).check_logged(&dear.bytes).is_err());
}

#[test]
fn removal_that_0_1_8_has_recorded_needs_no_listing() {
    let first = start::<Command>(&[]);
    let payload = encode(&Command::Deposit(item(3)));
    first.shapes(&payload).unwrap();

    // That version pairs no release with itself.
    let mut stored = start::<old::Command>(&first.lineage()).lineage().to_vec();
    stored[12] &= !1;
    stored[13] &= !2;
    let upgraded = start::<old::Command>(&stored);
    let joiner = start::<old::Command>(&[]);
    upgraded.merge(ReplicaId::new(4), joiner.release, &joiner.lineage());
    assert_eq!(upgraded.check_logged(&payload.bytes), Ok(true));
}

#[test]
fn client_of_an_older_library_may_send_only_empty_unknown_fields() {
    let (old, _) = rollout();
    let pay = |fee| encode(&Command::Tagged(Tagged::Pay { amount: 1, fee }));
    let without_fee = encode(&old::Command::Tagged(old::Tagged::Pay { amount: 1 }));
    assert_eq!(old.check_remote(&pay(0), false), Ok(without_fee));
    assert!(old.check_remote(&pay(3), false).is_err());
    assert!(old.check_remote(&pay(0), true).is_err());
}

#[test]
fn shapes_and_lineage_do_not_grow_with_user_data() {
    let (_, new) = rollout();
    let shapes = new.shapes(&encode(&many("a", 5))).unwrap();
    let lineage = new.lineage();
    assert!(shapes.len() < 12 && lineage.len() < 50);
    assert_eq!(new.shapes(&encode(&many("b", 5))).unwrap(), shapes);
    assert_eq!(new.lineage(), lineage);

    new.approve(&shapes);
    new.approve(&new.shapes(&encode(&Command::Tagged(Tagged::Refund { fee: 1 }))).unwrap());
    let is_approved = |command| {
        new.approval(|known| (inspector::<Command>().has_shapes_in)(&command, known)).is_some()
    };
    assert!(is_approved(many("c", 6)));
    assert!(!is_approved(many("c", 256)));
    assert!(!is_approved(Command::Deposit(item(5))));
    assert!(!is_approved(Command::Tagged(Tagged::Void)));

    new.approve(&(0..2 * SHAPES_MAX as u64).collect());
    assert!(new.approval(|known| known.len() == SHAPES_MAX).is_some());
}

#[test]
fn fingerprint_sees_nested_changes_and_ends_on_recursive_types() {
    commands! {
        enum Tree<T> { Pair(Box<Self>, Box<Self>), Leaf(String, HashMap<u8, Option<T>>) }
        #[serde(tag = "type")]
        enum Longer { Pay { amount: u32, #[serde(default)] fee: () }, Refund { fee: u32 } }
        struct Renamed { amount: u32 }
    }

    let id = |checker: Checker| checker.release;
    assert_ne!(id(start::<Tree<Item>>(&[])), id(start::<Tree<old::Item>>(&[])));
    assert_ne!(id(start::<Longer>(&[])), id(start::<old::Tagged>(&[])));
    assert_eq!(id(start::<Renamed>(&[])), id(start::<old::Item>(&[])));
}

#[test]
fn stored_lineage_keeps_its_format() {
    let checker = start::<Item>(&start::<old::Item>(&[]).lineage());
    checker.shapes(&encode(&item(3))).unwrap();
    assert_eq!(
        format!("{:x}", checker.lineage()),
        "010202004b962a84cbfdcc9100033920fac7000000000269fe1a17007dc89202"
    );
}

#[test]
fn full_lineage_fits_in_the_note_and_keeps_the_newest() {
    let mut lineage = Lineage::default();
    for release in (0..20).map(ReleaseId) {
        lineage.start(release);
        (0..100)
            .for_each(|field| lineage.add_field(release, &format!("{}.{field}", release.0), None));
    }
    assert!(
        lineage.has_field(ReleaseId(19), "19.0") && lineage.follows(ReleaseId(19), ReleaseId(12))
    );

    let bytes = lineage.encode();
    assert!(5 + (18 + bytes.len().div_ceil(24)) * 32 <= NOTE_BYTES_MAX);
    assert_eq!(Lineage::decode(&bytes), Some(lineage));
    assert!((0..bytes.len()).all(|len| Lineage::decode(&bytes[..len]).is_none()));
}

#[test]
fn damaged_commands_are_refused_or_read_without_panic() {
    let (old, new) = rollout();
    let bytes = encode(&Command::Flat { item: item(3) }).bytes;
    for index in 0..bytes.len() {
        assert!(!is_well_formed(&Payload::one(bytes.slice(..index))));
        for byte in 0..=u8::MAX {
            let mut damaged = bytes.to_vec();
            damaged[index] = byte;
            let payload = Payload::one(damaged.into());
            assert!(ask(&new, &old, &payload).is_err() || is_well_formed(&payload));
        }
    }
}

#[test]
fn replay_stops_at_a_field_that_was_renamed_without_an_alias() {
    #[derive(Deserialize, Serialize)]
    struct Before {
        fee: u64,
    }
    #[derive(Deserialize, Serialize)]
    struct After {
        #[serde(default)]
        charge: u64,
    }

    let old = start::<Before>(&[]);
    let payload = encode(&Before { fee: 3 });
    old.shapes(&payload).unwrap();

    let new = start::<After>(&old.lineage());
    assert!(new.check_logged(&payload.bytes).unwrap_err().0.contains("serde(alias)"));
    assert_eq!(new.check_logged(&encode(&Before { fee: 0 }).bytes), Ok(false));
}

#[test]
fn only_the_same_release_in_the_same_known_executable_is_the_own_program() {
    let schema = inspector::<Command>().schema;
    let cases =
        [0, 1].map(|level| [None, Some(7), Some(8)].map(|program| (level, program))).concat();
    let start = |(level, program)| Checker::new(schema, level, &[]).in_program(program);
    for &own in &cases {
        for &other in &cases {
            let peer = start(other);
            let sent = peer.lineage_and_program();
            let is_same = own == other && own.1.is_some();
            assert_eq!(start(own).is_own_program(peer.release, &sent), is_same);
            assert_eq!(Lineage::decode(&sent).unwrap().encode(), peer.lineage());
        }
    }
}
