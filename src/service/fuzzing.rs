//! The fuzz target for control messages. Not part of the public API.

use ciborium::{Value, cbor};
use paxos_core::fuzzing::Seeds;
use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::membership::{Change, Member, Membership};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::service::protocol::addresses::canonical;
use crate::service::protocol::message::{self, Request, Response};

/// Decodes `data` as a request and as a response, and uses the result as a node would.
pub fn run(data: &[u8]) {
    match decoded(data) {
        Some(Request::Change(change)) => drop(membership().changed(change)),
        Some(Request::Join { address, .. }) => drop(canonical(&address)),
        Some(_) | None => {}
    }

    if let Some(Response::Description(node)) = decoded(data)
        && let Some(view) = node.view()
    {
        drop(view.membership.changed(Change::Remove(view.replica)));
    }
}

/// Decodes a message, and checks that it would survive being sent on.
fn decoded<T: DeserializeOwned + Serialize>(data: &[u8]) -> Option<T> {
    let message = message::decode(data).ok()?;
    let bytes = encode(&message);
    let copy: T = message::decode(&bytes).expect("an encoded message decodes");
    assert_eq!(encode(&copy), bytes, "a message survives a round trip");
    Some(message)
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    ciborium::into_writer(message, &mut bytes).expect("a message can be encoded");
    bytes
}

fn member(number: u8) -> Member {
    let addresses = vec![format!("db{number}:7101")];
    Member { id: ReplicaId::new(number.into()), addresses, keys: vec![[number; 32]] }
}

fn membership() -> Membership {
    Membership::majority((1..=3).map(member).collect()).expect("three distinct voters are valid")
}

/// Returns valid messages. They have only the required fields, as an older release sends them.
pub fn seeds() -> Seeds {
    let messages = messages().expect("the messages can be encoded");
    let seed = |(name, message): (&str, Value)| {
        let bytes = encode(&message);
        let is_valid =
            decoded::<Request>(&bytes).is_some() || decoded::<Response>(&bytes).is_some();
        assert!(is_valid, "the seed {name} is a message");
        (name.to_owned(), bytes)
    };
    messages.into_iter().map(seed).collect()
}

fn messages() -> Result<Vec<(&'static str, Value)>, ciborium::value::Error> {
    let cluster = ClusterId::new(u128::MAX / 3);
    let replica = ReplicaId::new(2);
    let key = [7_u8; 32];
    let members = membership();
    let replacement = Change::Replace { old: replica, new: member(4) };

    let version = cbor!({ "boot" => 1, "counter" => 2 })?;
    let entry =
        cbor!({ "version" => version, "address" => "a:1", "has_moved" => true, "load" => [1] })?;
    let update = cbor!({ "digest" => { 2 => version }, "entries" => [[2, entry]] })?;
    let gossip = cbor!({ "cluster" => cluster, "address" => "a:1", "update" => update })?;
    let concession = cbor!({ "cluster" => cluster, "winner" => cluster, "address" => "a:1" })?;
    let view = cbor!({ "cluster" => cluster, "replica" => replica, "membership" => members })?;
    let empty = cbor!({ "founders" => ["a:1"], "has_waited" => true })?;
    let description = |standing: Value| {
        let node =
            cbor!({ "process" => 1, "key" => key, "codec" => "cbor", "standing" => standing })?;
        cbor!({ "Description" => node })
    };

    Ok(vec![
        ("describe", cbor!({ "Describe" => { "member" => "db1:7101" } })?),
        ("watch", cbor!({ "Watch" => 1 })?),
        ("join", cbor!({ "Join" => { "address" => "[::1]:7101", "key" => key } })?),
        ("move", cbor!({ "Move" => { "address" => "a:1", "process" => 1 } })?),
        ("concede", cbor!({ "Concede" => concession })?),
        ("change", cbor!({ "Change" => replacement })?),
        ("transfer", cbor!({ "Transfer" => replica })?),
        ("client", cbor!({ "Client" => replica })?),
        ("gossip", cbor!({ "Gossip" => gossip })?),
        ("gossip-answer", cbor!({ "Gossip" => update })?),
        ("member", description(cbor!({ "Member" => view })?)?),
        ("empty", description(cbor!({ "Empty" => empty })?)?),
        ("accepted", cbor!("Accepted")?),
        ("changed", cbor!({ "Changed" => { "epoch" => 2, "from" => 9 } })?),
        ("failed", cbor!({ "Failed" => { "Refused" => "no" } })?),
    ])
}
