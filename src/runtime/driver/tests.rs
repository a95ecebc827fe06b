//! What the tests of the parts share: a replica and the parts that most others borrow, with no task.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use core::task::{Context, Poll, Waker};
use std::sync::{Arc, Mutex, mpsc};

use bytes::Bytes;
use paxos_core::config::Config;
use paxos_core::ids::{ClusterId, GroupId, Incarnation, ReplicaId, Slot, Time};
use paxos_core::membership::Membership;
use paxos_core::output::{Output, Role};
use paxos_core::port::{
    Channel, Format, Frame, Recovered, Sent, Transport, TransportCounters, TransportEvent,
};
use paxos_core::replica::Replica;
use paxos_core::value::Level;

use super::{ClockWatch, Env, Links, Log, SnapshotInit, Snapshots, Timing};
use crate::base::clock::{Clock, SystemClock};
use crate::runtime::history::{Checkpoints, HistoryCheck};
use crate::runtime::mailbox::{ApplyMsg, ApplyReceiver, apply_queue};
use crate::runtime::shared::Shared;
use crate::runtime::status::Published;
use crate::runtime::wire::frame::{self, HostFrame};
use crate::runtime::worker::journal::{Job, Journal};
use crate::types::metrics::Meters;
use crate::types::options::NodeOptions;

pub(super) const OWN: ReplicaId = ReplicaId::new(1);
pub(super) const PEER: ReplicaId = ReplicaId::new(2);
pub(super) const THIRD: ReplicaId = ReplicaId::new(3);
pub(super) const NOW: Time = Time::ZERO;

#[derive(Default)]
pub(super) struct Wire {
    pub(super) sent: Vec<(ReplicaId, Frame)>,
    pub(super) is_full: bool,
}

struct RecordingTransport(Arc<Mutex<Wire>>);

impl Transport for RecordingTransport {
    fn replica(&self) -> ReplicaId {
        OWN
    }

    fn start(&mut self, _: Incarnation) {}

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        let mut wire = self.0.lock().unwrap();
        if wire.is_full {
            return Sent::Full;
        }
        wire.sent.push((to, frame));
        Sent::Queued
    }

    fn poll_event(&mut self, _: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        Poll::Pending
    }

    fn counters(&self) -> TransportCounters {
        TransportCounters::default()
    }
}

pub(super) struct Fixture {
    pub(super) env: Env,
    pub(super) replica: Replica,
    pub(super) links: Links,
    pub(super) log: Log,
    pub(super) timing: Timing,
    pub(super) clocks: ClockWatch,
    pub(super) history: HistoryCheck,
    pub(super) snapshots: Snapshots,
    pub(super) wire: Arc<Mutex<Wire>>,
    pub(super) jobs_rx: mpsc::Receiver<Job>,
    apply_rx: ApplyReceiver,
}

pub(super) fn incarnation(boot: u32) -> Incarnation {
    Incarnation::new(boot, 0)
}

impl Fixture {
    /// Returns one of three voters, with a link to each of the others.
    pub(super) fn follower() -> Self {
        let mut fixture = Self::among(&[OWN, PEER, THIRD]);
        for peer in [PEER, THIRD] {
            fixture.links.on_up(&fixture.env, peer, incarnation(1));
        }
        fixture
    }

    /// Returns the only voter, once it leads.
    pub(super) fn leader() -> Self {
        let mut fixture = Self::among(&[OWN]);
        let replica = &mut fixture.replica;
        replica.campaign_now(NOW);
        for _ in 0..100 {
            if let Output::Persist(batch) = replica.poll_output() {
                replica.handle_durable(batch.into_durable(), NOW);
            }
        }

        assert_eq!(replica.role(), Role::Leader);
        fixture.env.leader = replica.leader();
        fixture.env.leads = true;
        fixture
    }

    fn among(voters: &[ReplicaId]) -> Self {
        let group = GroupId::default();
        let membership = Membership::voters_only(voters.iter().copied()).unwrap();
        let format = Format { cluster: ClusterId::new(7), group, replica: OWN, membership };
        let recovered = Recovered::formatted(format, Incarnation::first(0));
        let config = Config::default();
        let options = NodeOptions::default();
        let replica = Replica::recover(config.clone(), recovered, Slot::ZERO, 1, NOW).unwrap();

        let published = Published::first(group, &replica, TransportCounters::default());
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::start());
        let meters = Arc::new(Meters::new());
        let known = Level::known(0);
        let shared = Shared::new(&options, &config, Arc::clone(&clock), meters, published, known);
        let wire = Arc::default();
        let (apply_tx, apply_rx) = apply_queue();
        let (jobs_tx, jobs_rx) = mpsc::channel();
        let timeout = config.election_timeout;

        Self {
            links: Links::new(Box::new(RecordingTransport(Arc::clone(&wire))), &config, &options),
            log: Log::new(Journal::Shared(Box::new(jobs_tx)), Slot::ZERO),
            timing: Timing::new(&config, &options),
            clocks: ClockWatch::new(&replica, &shared, NOW),
            history: HistoryCheck::new(Checkpoints::default(), None, Slot::ZERO),
            snapshots: Snapshots::new(SnapshotInit::default(), &options, timeout, NOW),
            env: Env::new(OWN, group, replica.incarnation(), config, options, shared, apply_tx),
            replica,
            wire,
            jobs_rx,
            apply_rx,
        }
    }

    /// Takes the node's own frames that were sent.
    pub(super) fn take_frames(&self) -> Vec<(ReplicaId, HostFrame)> {
        let sent = core::mem::take(&mut self.wire.lock().unwrap().sent);
        let decode = |(to, frame): (_, Frame)| {
            let bytes: Vec<u8> = frame.chunks.concat();
            (to, frame::decode(self.env.group, Bytes::from(bytes)).unwrap())
        };
        sent.into_iter().filter(|(_, frame)| frame.channel == Channel::Host).map(decode).collect()
    }

    /// Takes the messages for the apply task.
    pub(super) fn take_messages(&self) -> Vec<ApplyMsg> {
        let mut messages = Vec::new();
        let _ = self.apply_rx.poll_take(&Context::from_waker(Waker::noop()), &mut messages);
        messages
    }
}
