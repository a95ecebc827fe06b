//! Control characters in the addresses of a membership.

use paxos_core::codec::{decode_membership, encode_membership};
use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Change, ChangeError, Member, Membership, MembershipError};

fn member(number: u16, address: &str) -> Member {
    Member { addresses: vec![address.to_owned()], ..Member::new(ReplicaId::new(number)) }
}

#[test]
fn new_address_with_a_control_character_is_refused() {
    let first = Membership::majority(vec![member(1, "a:1")]).unwrap();
    for address in ["a\nb:1", "a:1\r", "\u{1b}[2Ja:1", "a\0:1", "a\u{9b}:1"] {
        let error = MembershipError::ControlCharacter(ReplicaId::new(1));
        assert_eq!(Membership::majority(vec![member(1, address)]), Err(error.clone()));
        let moved = first.changed(Change::Addresses(member(1, address)));
        assert_eq!(moved, Err(ChangeError::Membership(error)));
        assert!(first.changed(Change::AddVoter(member(2, address))).is_err());
    }
}

#[test]
fn stored_address_with_a_control_character_decodes_and_allows_changes() {
    let membership = Membership::majority(vec![member(1, "a#b:1")]).unwrap();
    let mut bytes = encode_membership(&membership).to_vec();
    let at = bytes.windows(3).position(|window| window == b"a#b").unwrap();
    bytes[at + 1] = b'\n';
    let stored = decode_membership(&bytes).unwrap();
    assert_eq!(stored.voters(), [member(1, "a\nb:1")]);
    stored.changed(Change::AddVoter(member(2, "c:1"))).unwrap();
    stored.changed(Change::Addresses(member(1, "a:1"))).unwrap();
}
