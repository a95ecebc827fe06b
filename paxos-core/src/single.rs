//! Single-decree Paxos, and a compare-and-set register built on it.
//!
//! Use it to learn the algorithm, or to agree on one value without a log. Like the rest of the
//! crate it is sans-IO, and [`Gated`] enforces write-before-send. [`Acceptor`] shares its rules and
//! their code with the log's acceptor.
//!
//! There are no timers: the caller decides when to retry, and competing proposers should back off
//! for random times. There are no learners either: a proposer that sees a value chosen informs
//! whichever replicas it wants.
//!
//! # Example
//!
//! ```
//! use paxos_core::ids::ReplicaId;
//! use paxos_core::membership::Membership;
//! use paxos_core::single::{Acceptor, Answer, Proposer};
//!
//! let ids = [1, 2, 3].map(ReplicaId::new);
//! let mut acceptors = ids.map(Acceptor::new);
//! let membership = Membership::voters_only(ids).unwrap();
//! let mut alice = Proposer::new(ids[0], membership.clone(), "alice");
//!
//! // Phase 1. The ballot is persisted before it is sent, so a restart never reuses it.
//! let (write, gated) = alice.prepare();
//! assert_eq!(write.state().to_string(), "1.1"); // the state to persist
//! let prepare = gated.open(&write.into_durable()).unwrap();
//!
//! // Two of three acceptors promise. Each persists its promise before it can send it.
//! let mut accept = None;
//! for (id, acceptor) in ids.into_iter().zip(&mut acceptors).take(2) {
//!     let Answer::Written(write, gated) = acceptor.prepare(prepare) else { panic!("refused") };
//!     // ... write.state() goes to the disk here ...
//!     let promise = gated.open(&write.into_durable()).unwrap();
//!     accept = alice.on_promise(id, promise);
//! }
//!
//! // Phase 2. No promise reported a vote, so alice proposes her own value. Only the first
//! // acceptor accepts it before alice crashes.
//! let accept = accept.expect("two of three are a quorum");
//! assert_eq!(accept.value, "alice");
//! let Answer::Written(write, _) = acceptors[0].accept(accept) else { panic!("refused") };
//! drop(write.into_durable());
//!
//! // Bob's quorum includes the first acceptor, so he finds alice's value and adopts it.
//! let mut bob = Proposer::new(ids[1], membership, "bob");
//! let (mut accept, mut chosen) = (None, None);
//! for attempt in 0..2 {
//!     let (write, gated) = bob.prepare();
//!     let prepare = gated.open(&write.into_durable()).unwrap();
//!     for (id, acceptor) in ids.into_iter().zip(&mut acceptors).take(2) {
//!         match acceptor.prepare(prepare) {
//!             Answer::Written(write, gated) => {
//!                 let promise = gated.open(&write.into_durable()).unwrap();
//!                 accept = bob.on_promise(id, promise).or(accept);
//!             }
//!             Answer::Refused(reject) => bob.on_reject(reject),
//!         }
//!     }
//! }
//! let accept = accept.expect("the second attempt is above every ballot bob has seen");
//! assert_eq!(accept.value, "alice", "bob's own value is never proposed");
//! for (id, acceptor) in ids.into_iter().zip(&mut acceptors).skip(1) {
//!     let Answer::Written(write, gated) = acceptor.accept(accept) else { panic!("refused") };
//!     let accepted = gated.open(&write.into_durable()).unwrap();
//!     chosen = bob.on_accepted(id, accepted).or(chosen);
//! }
//! assert_eq!(chosen, Some("alice"));
//! ```
//!
//! # Sending early does not compile
//!
//! A promise cannot be taken out of [`Gated`] without a durability proof:
//!
//! ```compile_fail,E0616
//! use paxos_core::single::{Gated, Promise};
//! fn early(gated: Gated<Promise<u8>>) -> Promise<u8> { gated.message }
//! ```
//!
//! A proof cannot be forged:
//!
//! ```compile_fail,E0451
//! let id = paxos_core::ids::ReplicaId::new(1);
//! let _ = paxos_core::single::Durable { writer: id, number: 1 };
//! ```
//!
//! A write cannot be proved twice:
//!
//! ```compile_fail,E0382
//! fn twice(write: paxos_core::single::Write<u8>) {
//!     let _first = write.into_durable();
//!     let _second = write.into_durable();
//! }
//! ```
//!
//! See protocol.md §1; Lamport, "The Part-Time Parliament" (the Synod); and Rystsov, "`CASPaxos`"
//! (the register).

mod acceptor;
mod gate;
mod proposer;
mod register;

pub use acceptor::{Acceptor, Answer, Remembered};
pub use gate::{Durable, Gated, Write};
pub use proposer::Proposer;
pub use register::Register;

use crate::ballot::Ballot;

/// Phase 1a: asks for a promise to accept nothing below this ballot.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Prepare {
    /// A ballot that was never used before.
    pub ballot: Ballot,
}

/// Phase 1b: the sender will accept nothing below this ballot.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Promise<V> {
    /// The ballot that is promised.
    pub ballot: Ballot,
    /// The last vote, if there is one.
    pub accepted: Option<(Ballot, V)>,
}

/// Phase 2a: proposes a value.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Accept<V> {
    /// The ballot that a prepare quorum has promised.
    pub ballot: Ballot,
    /// The only value proposed at this ballot.
    pub value: V,
}

/// Phase 2b: the sender accepted this ballot's value.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Accepted {
    /// The ballot.
    pub ballot: Ballot,
}

/// A refusal: a higher ballot is promised, or this ballot was used for another value.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Reject {
    /// The refused ballot.
    pub refused: Ballot,
    /// The ballot that is promised.
    pub promised: Ballot,
}
