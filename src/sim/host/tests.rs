//! Tests that drive a single node turn by turn.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::sync::Mutex;

use futures::FutureExt;
use paxos_core::durable::WriteBatch;
use paxos_core::ids::{Incarnation, LogClock};
use paxos_core::port::DiskSpace;
use paxos_core::trace::Event;

use super::world::Sum;
use super::*;
use crate::{ClusterId, Config, Format, GroupId, Membership, Postcard, TraceSink};

/// Records the clock reading of each read index request.
#[derive(Debug, Default)]
struct Readings(Mutex<Vec<Time>>);

impl TraceSink for Readings {
    fn event(&self, at: Time, _: ReplicaId, event: &Event) {
        if matches!(event, Event::ReadAsked { .. }) {
            self.0.lock().unwrap().push(at);
        }
    }
}

/// The node pauses for a minute just before it polls for requests. A clock reading from before the
/// pause would make an expired lease look valid.
#[test]
fn r7_clock_is_read_after_read_request_arrives() {
    let at = |now| ClockReadings { now, local: now, wall: LogClock::default() };
    let replica = ReplicaId::new(1);
    let readings = Arc::new(Readings::default());
    let membership = Membership::voters_only([replica]).unwrap();
    let format =
        Format { cluster: ClusterId::new(1), group: GroupId::default(), replica, membership };
    let birth = HostInit {
        recovered: Recovered::formatted(format, Incarnation::first(0)),
        config: Config::default(),
        seed: 1,
        moment: at(Time::ZERO),
        snapshots: None,
    };
    let common = Common {
        disks: None,
        deployment: Deployment::default(),
        codec: Arc::new(Postcard),
        options: NodeOptions { trace: Some(readings.clone()), ..NodeOptions::default() },
        sessions: Bounds::default(),
        ledger: Arc::new(Ledger::new(Arc::new(Postcard), None, Sum::default(), 1)),
        full: Arc::default(),
    };
    let (mut host, client, _) = SimHost::start(birth, Sum::default(), &common);
    let mut effects = Vec::new();
    host.turn(HostInput::Start, at(Time::ZERO), &mut effects);
    host.turn(HostInput::Timer, at(Time::ZERO), &mut effects);
    let written = |effect| if let Effect::Persist(batch) = effect { Some(batch) } else { None };
    let proofs = effects.drain(..).filter_map(written).map(WriteBatch::into_durable).collect();
    host.turn(HostInput::Durable(proofs, DiskSpace::Ample), at(Time::ZERO), &mut effects);

    let mut read = Box::pin(client.query(()));
    let later = Time::from_nanos(60_000_000_000);
    assert_eq!((&mut read).now_or_never(), None);
    host.turn(HostInput::Asked, at(later), &mut effects);
    assert_eq!(*readings.0.lock().unwrap(), [later]);
}
