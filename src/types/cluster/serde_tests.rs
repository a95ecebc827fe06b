//! Round trips of the core's types through text, JSON, CBOR and postcard.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use core::fmt::{Debug, Display};
use core::str::FromStr;
use core::time::Duration;

use paxos_core::membership::LeaseTerms;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::{
    Ballot, Change, Changed, ClusterId, Config, Epoch, GroupId, Incarnation, Member, Membership,
    Priority, QuorumRule, ReplicaId, Role, SessionId, Slot, format_pin, parse_pin,
};

#[track_caller]
fn round_trip<T: Debug + DeserializeOwned + PartialEq + Serialize>(value: &T) {
    let mut cbor = Vec::new();
    ciborium::into_writer(value, &mut cbor).unwrap();
    assert_eq!(&ciborium::from_reader::<T, _>(cbor.as_slice()).unwrap(), value);
    assert_eq!(&serde_json::from_value::<T>(json!(value)).unwrap(), value);
    assert_eq!(&postcard::from_bytes::<T>(&postcard::to_vec(value).unwrap()).unwrap(), value);
}

fn member(number: u8) -> Member {
    let id = ReplicaId::new(number.into());
    Member { id, addresses: vec![format!("db{number}:7101")], keys: vec![[number; 32]] }
}

#[test]
fn ids_parse_from_their_display_and_their_bare_form() {
    #[track_caller]
    fn check<T>(value: &T, bare: &str)
    where
        T: Debug + DeserializeOwned + Display + FromStr<Err: Debug> + PartialEq + Serialize,
    {
        assert_eq!(&value.to_string().parse::<T>().unwrap(), value);
        assert_eq!(&bare.parse::<T>().unwrap(), value);
        assert_eq!(json!(value).to_string().trim_matches('"'), bare);
        for invalid in ["", "x", "-1", "node 1", "1.2.3", &"9".repeat(40)] {
            assert!(invalid.parse::<T>().is_err(), "{invalid}");
        }
        round_trip(value);
    }

    check(&ReplicaId::new(3), "3");
    check(&GroupId::new(4), "4");
    check(&Slot::MAX, "18446744073709551615");
    check(&Epoch::new(5), "5");
    check(&Priority::new(255), "255");
    check(&ClusterId::new(u128::MAX - 1), "fffffffffffffffffffffffffffffffe");
    check(&SessionId::new(0xab), "000000000000000000000000000000ab");
    check(&Incarnation::new(2, 0x00c0_ffee), "2.00c0ffee");
    check(&Ballot::new(7, ReplicaId::new(2)), "7.2");
    check(&Role::Observer, "observer");
}

#[test]
fn pin_is_exactly_64_hexadecimal_digits() {
    assert_eq!(format_pin(&[0x0a; 32]), "0a".repeat(32));
    assert_eq!(parse_pin(&"0A".repeat(32)), Ok([0x0a; 32]));
    for invalid in ["0a".repeat(31), "0a".repeat(33), "+a".repeat(32), "aéa".repeat(16)] {
        assert!(parse_pin(&invalid).is_err(), "{invalid}");
    }
    assert_eq!(json!(member(1))["keys"], json!(["01".repeat(32)]));
}

#[test]
fn changes_and_the_memberships_they_produce_round_trip() {
    let mut membership = Membership::majority([1, 2, 3, 4].map(member).into()).unwrap();
    round_trip(&membership);

    let initial = membership.digest();
    for change in [
        Change::Quorums(QuorumRule::grid(2, 2).unwrap()),
        Change::Quorums(QuorumRule::Weights { weights: vec![2, 1, 1, 1], prepare: 3, accept: 3 }),
        Change::Quorums(QuorumRule::accepting(4, 2)),
        Change::Set {
            voters: [3, 2, 1].map(member).into(),
            observers: vec![],
            rule: QuorumRule::Majority,
        },
        Change::Leases(Some(LeaseTerms::new(Duration::from_nanos(1_000_001), 500).unwrap())),
        Change::AddVoter(member(5)),
        Change::AddObserver(member(6)),
        Change::Addresses(Member::new(ReplicaId::new(6))),
        Change::Replace { old: ReplicaId::new(1), new: member(7) },
        Change::Remove(ReplicaId::new(2)),
        Change::Leases(None),
    ] {
        round_trip(&change);
        membership = membership.changed(change).unwrap();
        round_trip(&membership);
    }

    assert_eq!((membership.former().len(), membership.joining().len()), (2, 2));
    assert_eq!(membership.initial_digest(), initial);
    round_trip(&Changed { epoch: Epoch::new(2), from: Slot::new(9) });
    round_trip(&Config::wan());
}

#[test]
fn invalid_membership_is_refused() {
    let pin = "01".repeat(32);
    for (field, value, expected) in [
        ("voters", json!([]), "voter"),
        ("voters", json!([{"id": 1, "keys": ["01"]}]), "64 hexadecimal digits"),
        ("observers", json!([{"id": 1}]), "twice"),
        ("rule", json!({"counts": {"prepare": 1, "accept": 1}}), "quorum"),
        ("rule", json!({"sets": {"prepare": [[31]], "accept": [[0]]}}), "below 31"),
        ("window", json!(0), "the window must be"),
        ("lease", json!({"duration": Duration::ZERO, "drift_ppm": 1}), "invalid lease"),
        ("joining", json!([{"id": 1}]), "must be an observer"),
        ("former", json!([{"id": 1, "keys": [pin]}]), "former members"),
        ("former", json!([{"id": 9, "keys": vec![pin; 9]}]), "former members"),
        ("initial_digest", json!("00"), "12 hexadecimal digits"),
        ("voter", json!([]), "unknown field"),
    ] {
        let mut fields = json!({"voters": [{"id": 1}, {"id": 2}]});
        let valid = Membership::voters_only([1, 2].map(ReplicaId::new)).unwrap();
        assert_eq!(serde_json::from_value::<Membership>(fields.clone()).unwrap(), valid);
        fields[field] = value;
        let error = serde_json::from_value::<Membership>(fields).unwrap_err().to_string();
        assert!(error.contains(expected), "{field}: {error}");
    }
}

#[tokio::test]
async fn node_status_serializes_as_plain_json() {
    struct Empty;

    #[crate::async_trait]
    impl crate::StateMachine for Empty {
        type Command = ();
        type Reply = ();
        type Query = ();
        type Answer = ();

        async fn apply(&mut self, batch: crate::Batch<()>) -> Vec<()> {
            batch.commands
        }

        async fn query(&self, (): ()) {}
    }

    let replica = ReplicaId::new(1);
    let membership = Membership::voters_only([replica]).unwrap();
    let cluster = ClusterId::new(7);
    let group = GroupId::default();
    let format = crate::Format { cluster, group, replica, membership };
    round_trip(&format);
    let builder = crate::Node::builder()
        .storage(crate::storage::MemoryStorage::formatted(format))
        .transport(crate::MemoryNetwork::new().transport(replica));
    let node = builder.start(Empty).await.unwrap();
    let mut status = node.status();
    round_trip(&status.replica);
    status.stopped = Some(node.shutdown().await);
    let status = json!(status);
    assert_eq!((&status["replica"]["replica"], &status["room"]), (&json!(1), &json!("ample")));
    assert_eq!(status["stopped"], "the node was shut down");
}
