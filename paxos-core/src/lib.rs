//! The Multi-Paxos protocol as a sans-IO state machine. It uses no async runtime, sockets, files,
//! threads, clock or global randomness.
//!
//! A host feeds a [`replica::Replica`] through its `handle_*` methods and
//! [`replica::Replica::propose`], and executes the effects that [`replica::Replica::poll_output`]
//! returns. Time and the random seed are arguments. docs/protocol.md specifies the protocol and
//! explains why it is safe; comments cite its sections and rule ids, such as §7 and A1.
//!
//! - [`replica`], [`output`] and [`config`]: the state machine, its effects and its settings.
//! - [`port`]: the traits that storage and transport adapters implement.
//! - [`membership`] and [`quorum`]: the voters and the quorums they form.
//! - [`message`], [`value`] and [`codec`]: the data on the wire and in the log.
//! - [`single`]: single-decree Paxos, a good place to start reading.
//!
//! The feature `serde` adds `Serialize` and `Deserialize` to ids, memberships, settings and status.
//!
//! # A complete run loop
//!
//! docs/core.md lists the duties of a host, and `examples/core_host` is one with a disk, a network
//! and snapshots. This is a single-voter cluster on a storage that never blocks:
//!
//! ```
//! use paxos_core::ids::{ClusterId, GroupId, LogClock, ReplicaId, RequestNumber, Slot, Time};
//! use paxos_core::ids::{ClientId, Incarnation};
//! use paxos_core::membership::Membership;
//! use paxos_core::output::Output;
//! use paxos_core::port::{Format, Recovered};
//! use paxos_core::replica::Replica;
//! use paxos_core::value::{Command, Value};
//!
//! // 1. Recover the stored state, here that of a newly formatted directory.
//! let id = ReplicaId::new(1);
//! let format = Format {
//!     cluster: ClusterId::new(7),
//!     group: GroupId::default(),
//!     replica: id,
//!     membership: Membership::voters_only([id]).unwrap(),
//! };
//! let recovered = Recovered::formatted(format, Incarnation::first(0));
//! let mut now = Time::ZERO;
//! let mut replica =
//!     Replica::recover(Default::default(), recovered, Slot::ZERO, 42, now).unwrap();
//! let mut applied = Vec::new();
//! let mut proposed = false;
//! while applied.is_empty() {
//!     // 2. Drain the outputs.
//!     match replica.poll_output() {
//!         Output::Send { .. } => unreachable!("there are no peers"),
//!         // 3. Write, fsync, and return the durability proof.
//!         Output::Persist(batch) => replica.handle_durable(batch.into_durable(), now),
//!         Output::Load { .. } => unreachable!("everything is still in memory"),
//!         // 4. Apply the value and report it.
//!         Output::Apply { slot, value } => {
//!             if let Value::Batch(batch) = value {
//!                 applied.extend(batch.commands().iter().map(|command| command.payload.clone()));
//!             }
//!             replica.handle_applied(slot, now);
//!         }
//!         Output::ReadsReady { .. } | Output::ReadsLost { .. } => unreachable!("no reads"),
//!         Output::QuorumReadsReady { .. } | Output::QuorumReadsLost { .. } => unreachable!(),
//!         Output::SnapshotWanted { .. } => unreachable!("nothing is trimmed"),
//!         Output::Halt(reason) => panic!("{reason}"),
//!         // 5. Wait for the next input: a message, a proof, a request or a timeout.
//!         Output::Idle { wake_at } => {
//!             now = now.max(wake_at.unwrap());
//!             replica.handle_timeout(now);
//!             if !proposed {
//!                 let (client, request) = (ClientId::new(1), RequestNumber::new(1));
//!                 let command = Command::apply(client, request, "hello".into());
//!                 proposed = replica.propose(vec![command], LogClock::default(), now).is_ok();
//!             }
//!         }
//!     }
//! }
//! assert_eq!(applied, ["hello"]);
//! ```

mod acceptor;
pub mod agreement;
pub mod ballot;
#[doc(hidden)]
pub mod bootstrap;
mod catchup;
pub mod codec;
pub mod config;
mod digest;
pub mod durable;
mod flow;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod ids;
mod incarnations;
mod learner;
mod log;
pub mod membership;
mod membership_history;
pub mod message;
mod outbox;
pub mod output;
mod pacemaker;
#[doc(hidden)]
pub mod pacing;
mod peer_map;
pub mod port;
mod proposer;
pub mod quorum;
mod quorum_read;
mod read;
pub mod replica;
mod retransmit;
mod ring;
#[cfg(feature = "serde")]
mod serialize;
pub mod session;
mod shared_votes;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
pub mod single;
pub mod snapshot;
mod stored;
pub mod text;
#[doc(hidden)]
pub mod trace;
pub mod value;
