//! A transport in memory that checks addresses and keys, and has one quirk.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::{io, time::Duration};

use bytes::Bytes;
use paxos::core::ids::{Incarnation, ReplicaId};
use paxos::core::membership::{FormerMember, Member};
use paxos::core::port::{
    Channel, Frame, Lane, Released, Sent, Transport, TransportCounters, TransportEvent,
};

const LANE_FRAMES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Quirk {
    // Allowed by the contract.
    Plain,
    Lossy,
    DropsWhenFull,
    RelinksOnChange,
    RestartsWithoutDown,
    LinksBeforeMembers,
    SmallFrames,
    Unlimited,
    NoticesStopsLate,
    IgnoresFormer,

    // Against a rule.
    WrongOwnId,
    SendsFirstChunk,
    ReversesChunks,
    StopsAtEmptyChunk,
    SendsOnly1024Chunks,
    LengthIn16Bits,
    TrimsZeros,
    ReportsFirstPeerAsSender,
    Broadcasts,
    ChannelFromLane,
    DropsBulk,
    DropsKeyedFrames,
    DropsLargestFrame,
    DropsRepeatedFrames,
    RefusesLargestFrame,
    LimitsEachChunk,
    NeverUp,
    UpTwice,
    Flaps,
    UpForItself,
    TruncatesIncarnation,
    KeepsFirstIncarnation,
    NeverDown,
    NeverReconnects,
    MissesQuickRestart,
    QueuesBeforeUp,
    QueuesAfterDown,
    QueuesForStrangers,
    DeliversRefusedFrames,
    Blocks,
    UnboundedBulk,
    StaysFull,
    FramesDoNotWake,
    KeepsFirstWaker,
    EndsEventsWithLink,
    ResetsCounters,
    KeepsRemovedMembers,
    IgnoresAddedMembers,
    DeliversFromRemoved,
    LinksFormerMembers,
    NotifiesMembers,
    LocksOutAll,
    ReleaseHangs,
    FrameBeforeUp,
    AdmitsNothing,
    AdmitsStrangers,
    IdInOneByte,
    KeepsOldAddress,
    OneIdPerAddress,
    IgnoresReceiver,
    UsesFirstKey,
    KeepsLinkOfOldKey,
    LocksOutNobody,
    NeverLocksOutItself,
    ReleaseKeepsAddress,
    CoalescesAllKeys,
    RefusesControlFrames,
    NeverDrained,
    DrainsOtherLane,
    ControlWaits,
}

#[derive(Clone)]
pub(super) struct Bus {
    quirk: Quirk,
    stations: Arc<Mutex<BTreeMap<ReplicaId, Station>>>,
}

#[derive(Default)]
struct Station {
    /// Set while it runs.
    started: Option<(Member, Incarnation)>,
    holds_address: bool,
    /// Set from its stop until its peers notice that.
    vacated: Option<Vec<String>>,
    members: Vec<Member>,
    former: Vec<ReplicaId>,
    notice: Option<Frame>,
    links: BTreeMap<ReplicaId, Incarnation>,
    first_links: BTreeMap<ReplicaId, Incarnation>,
    events: VecDeque<TransportEvent>,
    lanes: BTreeMap<(Lane, ReplicaId), VecDeque<Frame>>,
    waker: Option<Waker>,
}

impl Station {
    fn wake(&self) {
        self.waker.iter().for_each(Waker::wake_by_ref);
    }

    fn accepts(&self, peer: &Member, quirk: Quirk) -> bool {
        let was_linked = self.first_links.contains_key(&peer.id);
        let is_linked = self.links.contains_key(&peer.id);
        let Some(listed) = self.members.iter().find(|member| member.id == peer.id) else {
            return match quirk {
                Quirk::KeepsRemovedMembers => is_linked,
                Quirk::LinksBeforeMembers => self.members.is_empty(),
                Quirk::AdmitsStrangers => !was_linked,
                Quirk::LinksFormerMembers => self.former.contains(&peer.id),
                _ => false,
            };
        };
        let has_key = peer.keys.iter().all(|key| listed.keys.contains(key));
        listed.addresses == peer.addresses
            && match quirk {
                Quirk::NeverReconnects => is_linked || !was_linked,
                Quirk::UsesFirstKey => listed.keys.first() == peer.keys.first(),
                Quirk::KeepsLinkOfOldKey => has_key || is_linked,
                Quirk::OneIdPerAddress => {
                    self.members.iter().find(|first| first.addresses == peer.addresses)
                        == Some(listed)
                }
                _ => has_key,
            }
    }

    fn unlink(&mut self, peer: ReplicaId, quirk: Quirk) {
        if self.links.remove(&peer).is_some() && quirk != Quirk::NeverDown {
            self.lanes.retain(|(_, from), _| *from != peer);
            self.events.push_back(down(peer));
            self.wake();
        }
    }

    fn link(&mut self, peer: ReplicaId, incarnation: Incarnation, quirk: Quirk) {
        let before = self.links.insert(peer, incarnation);
        if before == Some(incarnation) {
            return;
        }
        let first = *self.first_links.entry(peer).or_insert(incarnation);
        let up = |peer, incarnation| TransportEvent::Up { peer, incarnation };
        self.events.extend(match quirk {
            Quirk::NeverUp => vec![],
            Quirk::MissesQuickRestart if before.is_some() => vec![],
            Quirk::UpTwice => vec![up(peer, incarnation); 2],
            Quirk::Flaps => vec![up(peer, incarnation), down(peer), up(peer, incarnation)],
            Quirk::TruncatesIncarnation => vec![up(peer, Incarnation::new(incarnation.boot(), 0))],
            Quirk::KeepsFirstIncarnation => vec![up(peer, first)],
            Quirk::IdInOneByte => vec![up(ReplicaId::new(peer.number() % 256), incarnation)],
            _ => vec![up(peer, incarnation)],
        });
        self.wake();
    }

    fn push(&mut self, from: ReplicaId, frame: Frame, quirk: Quirk) -> Sent {
        let queue = self.lanes.entry((frame.lane, from)).or_default();
        if quirk == Quirk::CoalescesAllKeys && frame.key.is_some() {
            queue.retain(|queued| queued.key.is_none());
        }
        if queue.len() >= LANE_FRAMES_MAX {
            match (quirk, frame.lane) {
                (Quirk::UnboundedBulk, Lane::Bulk) => {}
                (Quirk::DropsWhenFull, _) => return Sent::Queued,
                (Quirk::RefusesControlFrames, _) if frame.key.is_none() => return Sent::Full,
                (_, Lane::Control) => drop(queue.pop_front()),
                _ => return Sent::Full,
            }
        }
        if quirk == Quirk::Lossy {
            queue.push_front(frame.clone());
        }
        queue.push_back(frame);
        if quirk != Quirk::FramesDoNotWake {
            self.wake();
        }
        Sent::Queued
    }
}

fn down(peer: ReplicaId) -> TransportEvent {
    TransportEvent::Down { peer, reason: "closed".to_owned() }
}

fn content(mut chunks: Vec<Bytes>, quirk: Quirk) -> Bytes {
    match quirk {
        Quirk::SendsFirstChunk => chunks.truncate(1),
        Quirk::SendsOnly1024Chunks => chunks.truncate(1024),
        Quirk::ReversesChunks => chunks.reverse(),
        Quirk::StopsAtEmptyChunk => {
            chunks.truncate(chunks.iter().position(Bytes::is_empty).unwrap_or(usize::MAX));
        }
        _ => {}
    }
    let mut bytes = chunks.concat();
    match quirk {
        Quirk::LengthIn16Bits => bytes.truncate(bytes.len() % 65_536),
        Quirk::TrimsZeros => drop(bytes.pop_if(|byte| *byte == 0)),
        _ => {}
    }
    bytes.into()
}

impl Bus {
    pub(super) fn new(quirk: Quirk) -> Self {
        Self { quirk, stations: Arc::default() }
    }

    pub(super) fn open(&self, own: Member) -> io::Result<BusTransport> {
        if self.lock().insert(own.id, Station::default()).is_some_and(|old| old.holds_address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let counters = TransportCounters::default();
        Ok(BusTransport { bus: self.clone(), own, counters, seen: Vec::new() })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, Station>> {
        self.stations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Links exactly the running stations that accept each other.
    fn relink(&self) {
        let quirk = self.quirk;
        let mut stations = self.lock();
        let ids: Vec<_> = stations.keys().copied().collect();
        for &at in &ids {
            for &peer in ids.iter().filter(|peer| **peer != at || quirk == Quirk::UpForItself) {
                let accepted = |by, id| {
                    let (member, incarnation) = stations[&id].started.as_ref()?;
                    stations[&by].accepts(member, quirk).then_some(*incarnation)
                };
                let link = accepted(peer, at).and(accepted(at, peer));
                let is_notified =
                    stations[&peer].former.contains(&at) || quirk == Quirk::NotifiesMembers;
                let notice = stations[&peer].notice.clone().filter(|_| is_notified);
                let is_unnoticed = stations[&peer].vacated.is_some();
                let station = stations.get_mut(&at).unwrap();
                match link {
                    Some(incarnation) => station.link(peer, incarnation, quirk),
                    None if is_unnoticed => {}
                    None => station.unlink(peer, quirk),
                }
                if let Some(notice) = notice {
                    station.push(peer, notice, quirk);
                }
            }
        }
    }
}

pub(super) struct BusTransport {
    bus: Bus,
    own: Member,
    counters: TransportCounters,
    seen: Vec<Vec<Bytes>>,
}

impl BusTransport {
    fn station<R>(&self, act: impl FnOnce(&mut Station) -> R) -> R {
        act(self.bus.lock().get_mut(&self.own.id).unwrap())
    }

    fn push(&self, to: ReplicaId, frame: Frame) -> Sent {
        let mut stations = self.bus.lock();
        let vacated = stations.get(&to).and_then(|peer| peer.vacated.as_ref());
        let replacement =
            vacated.filter(|_| self.bus.quirk == Quirk::IgnoresReceiver).and_then(|old| {
                let mut running = stations.values().filter_map(|peer| peer.started.as_ref());
                running.find(|(new, _)| new.addresses == *old).map(|(new, _)| new.id)
            });
        stations
            .get_mut(&replacement.unwrap_or(to))
            .map_or(Sent::Down, |peer| peer.push(self.own.id, frame, self.bus.quirk))
    }

    fn send_without_link(&self, to: ReplicaId, frame: Frame) -> Sent {
        let was_linked = self.station(|own| own.first_links.contains_key(&to));
        let is_member = self.station(|own| own.members.iter().any(|member| member.id == to));
        let is_running = self.bus.lock().get(&to).is_some_and(|peer| peer.started.is_some());
        match self.bus.quirk {
            Quirk::QueuesBeforeUp if is_member && !was_linked => Sent::Queued,
            Quirk::QueuesAfterDown if was_linked => Sent::Queued,
            Quirk::QueuesForStrangers if !is_member => Sent::Queued,
            Quirk::DeliversFromRemoved if is_member && was_linked && is_running => {
                self.push(to, frame)
            }
            Quirk::DeliversRefusedFrames => {
                self.push(to, frame);
                Sent::Down
            }
            _ => Sent::Down,
        }
    }

    fn loses(&mut self, frame: &Frame) -> bool {
        match self.bus.quirk {
            Quirk::Lossy => self.counters.frames_sent.is_multiple_of(3),
            Quirk::DropsBulk => frame.lane == Lane::Bulk,
            Quirk::DropsKeyedFrames => frame.key.is_some(),
            Quirk::DropsLargestFrame => frame.len() == self.frame_bytes_max(),
            Quirk::DropsRepeatedFrames if self.seen.contains(&frame.chunks) => true,
            Quirk::DropsRepeatedFrames => {
                self.seen.push(frame.chunks.clone());
                false
            }
            _ => false,
        }
    }

    fn next_frame(&self) -> Option<TransportEvent> {
        let quirk = self.bus.quirk;
        let mut stations = self.bus.lock();
        let own = stations.get_mut(&self.own.id)?;
        let mut waiting = own.lanes.iter_mut().filter(|(_, queue)| !queue.is_empty());
        let next = if quirk == Quirk::ControlWaits { waiting.next_back() } else { waiting.next() };
        let (&(lane, mut from), queue) = next?;
        let was_full = queue.len() == LANE_FRAMES_MAX && lane != Lane::Control;
        let Frame { mut channel, chunks, .. } = queue.pop_front()?;
        match quirk {
            Quirk::ReportsFirstPeerAsSender => from = *own.links.keys().next()?,
            Quirk::ChannelFromLane => {
                channel = [Channel::Core, Channel::Host, Channel::Snapshot][lane as usize];
            }
            _ => {}
        }
        if was_full && quirk != Quirk::NeverDrained {
            let sender = stations.get_mut(&from)?;
            let lane = if quirk == Quirk::DrainsOtherLane { Lane::Bulk } else { lane };
            sender.events.push_back(TransportEvent::Drained { peer: self.own.id, lane });
            sender.wake();
        }
        Some(TransportEvent::Frame { from, channel, bytes: content(chunks, quirk) })
    }
}

impl Transport for BusTransport {
    fn replica(&self) -> ReplicaId {
        if self.bus.quirk == Quirk::WrongOwnId { ReplicaId::new(1) } else { self.own.id }
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.station(|own| own.started = Some((self.own.clone(), incarnation)));
        self.bus.relink();
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        let size = match self.bus.quirk {
            Quirk::LimitsEachChunk => frame.chunks.iter().map(Bytes::len).max().unwrap_or(0),
            Quirk::RefusesLargestFrame => frame.len() + 1,
            _ => frame.len(),
        };
        if size > self.frame_bytes_max() {
            return Sent::TooLarge;
        }
        if !self.station(|own| own.links.contains_key(&to) && !own.members.is_empty()) {
            return self.send_without_link(to, frame);
        }
        self.counters.frames_sent += 1;
        match self.bus.quirk {
            Quirk::Blocks => std::thread::sleep(Duration::from_millis(5)),
            Quirk::StaysFull if self.counters.refused_full > 0 => return Sent::Full,
            Quirk::Broadcasts => {
                for peer in self.station(|own| own.links.clone()).into_keys() {
                    self.push(peer, frame.clone());
                }
            }
            _ => {}
        }
        let sent = if self.loses(&frame) { Sent::Queued } else { self.push(to, frame) };
        self.counters.refused_full += u64::from(sent == Sent::Full);
        sent
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        let quirk = self.bus.quirk;
        if quirk == Quirk::FrameBeforeUp
            && let Some(frame) = self.next_frame()
        {
            return Poll::Ready(Some(frame));
        }
        let event = self.station(|own| {
            if own.waker.is_none() || quirk != Quirk::KeepsFirstWaker {
                own.waker = Some(cx.waker().clone());
            }
            own.events.pop_front()
        });
        match (&event, quirk) {
            (Some(TransportEvent::Down { .. }), Quirk::EndsEventsWithLink) => {
                return Poll::Ready(None);
            }
            (Some(TransportEvent::Down { .. }), Quirk::ResetsCounters) => {
                self.counters.frames_sent = 0;
            }
            _ => {}
        }
        event.or_else(|| self.next_frame()).map_or(Poll::Pending, |event| Poll::Ready(Some(event)))
    }

    fn counters(&self) -> TransportCounters {
        self.counters
    }

    fn set_members(&mut self, members: &[Member]) {
        let old = self.station(|own| std::mem::take(&mut own.members));
        let known = |id| old.iter().find(|member| member.id == id);
        let mut members = members.to_vec();
        match self.bus.quirk {
            Quirk::RelinksOnChange => self.bus.relink(),
            Quirk::IgnoresAddedMembers if !old.is_empty() => {
                members.retain(|new| known(new.id).is_some());
            }
            Quirk::KeepsOldAddress => {
                members = members.iter().map(|new| known(new.id).unwrap_or(new).clone()).collect();
            }
            _ => {}
        }
        self.station(|own| own.members = members);
        if !old.is_empty() {
            self.bus.relink();
        }
    }

    fn set_former(&mut self, former: &[FormerMember], notice: &Frame) {
        if self.bus.quirk == Quirk::IgnoresFormer {
            return;
        }
        self.station(|own| {
            own.former = former.iter().map(|former| former.id).collect();
            own.notice = Some(notice.clone());
        });
    }

    fn admits(&self, _: &[Member]) -> Result<(), String> {
        if self.bus.quirk == Quirk::AdmitsNothing { Err("no".to_owned()) } else { Ok(()) }
    }

    fn locked_out_by(&self, members: &[Member]) -> Vec<ReplicaId> {
        let stations = self.bus.lock();
        let is_locked_out = |member: &&Member| match self.bus.quirk {
            Quirk::LocksOutAll => true,
            Quirk::LocksOutNobody => false,
            Quirk::NeverLocksOutItself if member.id == self.own.id => false,
            _ => {
                let started = stations.get(&member.id).and_then(|peer| peer.started.as_ref());
                started
                    .is_some_and(|(now, _)| now.keys.iter().any(|key| !member.keys.contains(key)))
            }
        };
        members.iter().filter(is_locked_out).map(|member| member.id).collect()
    }

    fn frame_bytes_max(&self) -> usize {
        match self.bus.quirk {
            Quirk::SmallFrames => 8000,
            Quirk::Unlimited => usize::MAX,
            _ => 100_000,
        }
    }

    fn release(&mut self) -> Released {
        self.station(|own| own.holds_address = self.bus.quirk == Quirk::ReleaseKeepsAddress);
        if self.bus.quirk == Quirk::ReleaseHangs {
            return Box::pin(std::future::pending());
        }
        Box::pin(async {})
    }
}

impl Drop for BusTransport {
    fn drop(&mut self) {
        self.station(|own| own.started = None);
        let bus = self.bus.clone();
        let id = self.own.id;
        let is_late = matches!(bus.quirk, Quirk::NoticesStopsLate | Quirk::IgnoresReceiver);
        self.station(|own| own.vacated = is_late.then(|| self.own.addresses.clone()));
        if is_late || matches!(bus.quirk, Quirk::MissesQuickRestart | Quirk::RestartsWithoutDown) {
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                bus.lock().get_mut(&id).unwrap().vacated = None;
                bus.relink();
            });
        } else {
            bus.relink();
        }
    }
}
