//! Drives several transports as their nodes would, and passes every event to the model.

use core::future::poll_fn;
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Wake;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Member;
use paxos_core::port::{Frame, Lane, Sent, Transport, TransportCounters, TransportEvent};
use tokio::time::timeout;

use super::model::{Model, UNLINKED};
use super::payloads::Payloads;
use super::{FILLING, PATIENCE, Report, frame};

/// The contract's one second, with a margin for a busy machine.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// `send` counts as blocking if [`SLOW_SENDS_MAX`] calls in a row take this long.
const SLOW_SEND: Duration = Duration::from_millis(5);
const SLOW_SENDS_MAX: u32 = 30;
/// More events than any check causes at once.
const EVENTS_MAX: usize = 1 << 20;

/// The waker of one poll. Only the latest counts, because a node polls from several tasks.
struct Wakeup {
    is_due: AtomicBool,
    task: Waker,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.is_due.store(true, Ordering::SeqCst);
        self.task.wake_by_ref();
    }
}

struct End<T> {
    transport: T,
    wakeup: Option<Arc<Wakeup>>,
    counts: [u64; 11],
    /// The number of `Up` events.
    ups: usize,
}

pub(super) struct Network<T> {
    ends: BTreeMap<ReplicaId, End<T>>,
    pub(super) members: Vec<Member>,
    /// Whether the transports get `set_members`.
    pub(super) sets_members: bool,
    /// A replica that is not polled.
    pub(super) stalled: Option<ReplicaId>,
    pub(super) model: Model,
    pub(super) payloads: Payloads,
    pub(super) report: Report,
    /// The first broken rule. [`Network::wait`] panics with it.
    violation: Option<String>,
    slow_sends: u32,
}

impl<T: Transport> Network<T> {
    pub(super) fn new(members: Vec<Member>, sets_members: bool) -> Self {
        Self {
            ends: BTreeMap::new(),
            members,
            sets_members,
            stalled: None,
            model: Model::default(),
            payloads: Payloads::new(),
            report: Report::default(),
            violation: None,
            slow_sends: 0,
        }
    }

    /// Returns a running transport, which is then polled even without a wakeup.
    pub(super) fn transport(&mut self, id: ReplicaId) -> &mut T {
        let end = self.ends.get_mut(&id).expect("the suite calls only running transports");
        end.wakeup = None;
        &mut end.transport
    }

    /// Returns the members that are running.
    pub(super) fn running(&self) -> Vec<ReplicaId> {
        self.members
            .iter()
            .map(|member| member.id)
            .filter(|id| self.ends.contains_key(id))
            .collect()
    }

    pub(super) fn peers_of(&self, id: ReplicaId) -> Vec<ReplicaId> {
        self.running().into_iter().filter(|peer| *peer != id).collect()
    }

    /// Returns each ordered pair of running members.
    pub(super) fn pairs(&self) -> Vec<(ReplicaId, ReplicaId)> {
        let pairs_of = |at| self.peers_of(at).into_iter().map(move |peer| (at, peer));
        self.running().into_iter().flat_map(pairs_of).collect()
    }

    pub(super) fn start(&mut self, id: ReplicaId, mut transport: T) {
        assert_eq!(transport.replica(), id, "`replica` must return the transport's own id");
        if self.sets_members {
            transport.set_members(&self.members);
        }
        transport.start(self.model.start(id));
        self.ends.insert(id, End { transport, wakeup: None, counts: [0; 11], ups: 0 });
    }

    /// Starts the members at once, so that both sides of each link may dial.
    pub(super) fn start_all(&mut self, transports: Vec<T>) {
        let first = self.members[0].id;
        for (index, transport) in transports.into_iter().enumerate() {
            let id = self.members[index].id;
            if id != first && self.send_unlinked(first, id) != Sent::Down {
                self.violation = Some("sending before Up must return Down".to_owned());
            }
            self.start(id, transport);
        }
    }

    /// Drops a transport without `release`.
    pub(super) fn crash(&mut self, id: ReplicaId) {
        self.model.is_disturbed = true;
        self.ends.remove(&id);
    }

    pub(super) async fn stop(&mut self, id: ReplicaId) {
        let released = self.transport(id).release();
        self.crash(id);
        tokio::select! {
            biased;
            () = released => {}
            _ = self.poll_until(RELEASE_TIMEOUT, |_| false) => {
                panic!("the future of `release` must resolve within a second");
            }
        }
    }

    pub(super) async fn stop_all(&mut self) {
        while let Some(&id) = self.ends.keys().next() {
            self.stop(id).await;
        }
    }

    pub(super) fn send(&mut self, from: ReplicaId, to: ReplicaId, frame: Frame) -> Sent {
        let is_small = frame.len() <= FILLING;
        let begin = std::time::Instant::now();
        let sent = self.transport(from).send(to, frame);
        let is_slow = is_small && begin.elapsed() >= SLOW_SEND;
        self.slow_sends = if is_slow { self.slow_sends + 1 } else { 0 };
        assert!(self.slow_sends < SLOW_SENDS_MAX, "`send` must never block");
        sent
    }

    /// Sends a frame that must not arrive.
    pub(super) fn send_unlinked(&mut self, from: ReplicaId, to: ReplicaId) -> Sent {
        self.send(from, to, frame(Lane::Log, None, vec![UNLINKED.into()]))
    }

    /// Returns whether each transport reports enough links within `limit`, right or wrong.
    pub(super) async fn links_within(&mut self, limit: Duration) -> bool {
        self.poll_until(limit, |net| net.ends.values().all(|end| end.ups + 1 >= net.ends.len()))
            .await
    }

    /// Returns whether `is_done`, or a rule is broken, within `limit`.
    pub(super) async fn settles(
        &mut self,
        limit: Duration,
        is_done: impl Fn(&Model) -> bool,
    ) -> bool {
        self.poll_until(limit, |net| net.violation.is_some() || is_done(&net.model)).await
    }

    /// Polls the transports until `is_done`, and returns false if `limit` passes first.
    pub(super) async fn wait(&mut self, limit: Duration, is_done: impl Fn(&Model) -> bool) -> bool {
        let is_in_time = self.settles(limit, is_done).await;
        if let Some(violation) = &self.violation {
            panic!("{violation}");
        }
        is_in_time
    }

    /// Like [`Network::wait`], but panics with `rule` after [`PATIENCE`].
    pub(super) async fn require(&mut self, rule: &str, is_done: impl Fn(&Model) -> bool) {
        if !self.wait(PATIENCE, &is_done).await {
            self.time_out(rule, is_done).await;
        }
    }

    /// Panics with `rule`, unless the cause is a missing wakeup.
    pub(super) async fn time_out(&mut self, rule: &str, is_done: impl Fn(&Model) -> bool) {
        self.ends.values_mut().for_each(|end| end.wakeup = None);
        let was_queued = self.wait(Duration::ZERO, is_done).await;
        assert!(!was_queued, "an event must wake the latest caller of `poll_event`");
        panic!("timed out: {rule}");
    }

    async fn poll_until(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> bool {
        let polling = poll_fn(|cx| {
            for (id, end) in self.ends.iter_mut().filter(|(id, _)| self.stalled != Some(**id)) {
                if let Err(violation) = end.poll(*id, &mut self.model, cx.waker()) {
                    self.violation.get_or_insert(violation);
                }
            }
            if is_done(self) { Poll::Ready(()) } else { Poll::Pending }
        });
        timeout(limit, polling).await.is_ok()
    }
}

impl<T: Transport> End<T> {
    /// Takes all events, if the transport was called or has asked to be polled.
    fn poll(&mut self, id: ReplicaId, model: &mut Model, task: &Waker) -> Result<(), String> {
        if self.wakeup.as_ref().is_some_and(|wakeup| !wakeup.is_due.load(Ordering::SeqCst)) {
            return Ok(());
        }
        let wakeup = Arc::new(Wakeup { is_due: AtomicBool::new(false), task: task.clone() });
        let waker = Waker::from(Arc::clone(&wakeup));
        self.wakeup = Some(wakeup);

        let mut verdict = Ok(());
        for _ in 0..EVENTS_MAX {
            let Poll::Ready(event) = self.transport.poll_event(&mut Context::from_waker(&waker))
            else {
                return verdict.and(self.check_counters());
            };
            let event = event.ok_or("a running transport must not end its events")?;
            self.ups += usize::from(matches!(event, TransportEvent::Up { .. }));
            verdict = verdict.and(model.observe(id, &event));
        }
        verdict.and(Err("`poll_event` must return Pending when nothing has happened".to_owned()))
    }

    fn check_counters(&mut self) -> Result<(), String> {
        let counters = self.transport.counters();
        let before = core::mem::replace(&mut self.counts, counts(&counters));
        if before.iter().zip(&self.counts).any(|(before, now)| now < before) {
            return Err(format!("counters must never fall, but fell to {counters:?}"));
        }
        Ok(())
    }
}

fn counts(counters: &TransportCounters) -> [u64; 11] {
    [
        counters.frames_sent,
        counters.bytes_sent,
        counters.frames_received,
        counters.bytes_received,
        counters.dropped_oldest,
        counters.dropped_down,
        counters.refused_full,
        counters.refused_down,
        counters.coalesced,
        counters.links_up,
        counters.handshakes_refused,
    ]
}
