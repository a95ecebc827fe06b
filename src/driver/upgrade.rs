//! What the releases of the members know: each node tells the others, and no other learns what it could not read.
//!
//! Owns: [`Releases`], what peers have said of their releases; [`RaiseError`]; the rules by which [`Driver`]
//! tells and asks. Knows no log and no state machine.
//! Invariants: (1) what a peer said counts for the life in which it said it; (2) a peer that says nothing
//! is of a release before this was said, and is asked ever more seldom; (3) what is optional between nodes
//! is sent to peers alone that said that they know it.
//! Source: protocol.md, Releases; etcd's cluster version, which a leader raises once every member runs it.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use paxos_core::ids::{Incarnation, ReplicaId, Time};
use paxos_core::port::Lane;
use paxos_core::value::Level;

use crate::driver::Driver;
use crate::pipeline::waiters::Waiter;
use crate::wire::frame::HostFrame;

/// Digests of states are compared.
pub(crate) const DIGESTS: u64 = 1;
/// Nodes say how they are set.
pub(crate) const PEER_CONFIG: u64 = 2;
/// Digests of the committed histories are compared.
pub(crate) const HISTORY: u64 = 4;
/// Nodes exchange clock readings.
pub(crate) const CLOCKS: u64 = 8;
/// What this release knows of all that is optional between nodes.
const FEATURES: u64 = DIGESTS | PEER_CONFIG | HISTORY | CLOCKS;
/// The pause between two questions grows to so many times the first.
const PAUSE_MAX: u32 = 64;

/// What a peer said of its release.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Announcement {
    features: u64,
    known: Level,
}

/// When a peer is asked again that has not answered.
#[derive(Clone, Copy, Debug)]
struct Question {
    at: Time,
    pause: Duration,
}

/// What is known of the releases of peers in their present lives.
#[derive(Debug, Default)]
pub(crate) struct Releases {
    said: BTreeMap<ReplicaId, Announcement>,
    questions: BTreeMap<ReplicaId, Question>,
    /// Peers that did not answer the first question in time.
    silent: BTreeSet<ReplicaId>,
}

impl Releases {
    /// Whether the peer said that it knows this.
    pub(super) fn knows(&self, peer: ReplicaId, feature: u64) -> bool {
        self.said.get(&peer).is_some_and(|said| said.features & feature == feature)
    }

    /// Whether the peer has announced features without this one, or is too old to announce any.
    pub(super) fn lacks(&self, peer: ReplicaId, feature: u64) -> bool {
        (self.said.contains_key(&peer) || self.silent.contains(&peer)) && !self.knows(peer, feature)
    }

    /// Up to which level each of these knows the log, as far as it has said so.
    pub(super) fn levels(&self, peers: &[ReplicaId]) -> Vec<(ReplicaId, Option<Level>)> {
        peers.iter().map(|peer| (*peer, self.said.get(peer).map(|said| said.known))).collect()
    }

    /// Another life of this peer is linked: it may be of another release.
    fn begins(&mut self, peer: ReplicaId, question: Question) {
        self.said.remove(&peer);
        self.silent.remove(&peer);
        self.questions.insert(peer, question);
    }

    fn has_said(&mut self, peer: ReplicaId, said: Announcement) -> bool {
        self.questions.remove(&peer);
        self.said.insert(peer, said) != Some(said)
    }

    /// Whom to ask now; the next question to each comes after twice the pause.
    fn due(&mut self, now: Time, pause_max: Duration) -> Vec<ReplicaId> {
        let mut due = Vec::new();
        for (peer, question) in &mut self.questions {
            if question.at <= now {
                question.pause = (question.pause * 2).min(pause_max);
                question.at = now.after(question.pause);
                self.silent.insert(*peer);
                due.push(*peer);
            }
        }
        due
    }

    /// The link to this peer fell: there is nobody to ask. What it said stays, until it begins another life.
    pub(super) fn on_down(&mut self, peer: ReplicaId) {
        self.questions.remove(&peer);
    }

    pub(super) fn wake_at(&self) -> Option<Time> {
        self.questions.values().map(|question| question.at).min()
    }
}

impl<W: Waiter> Driver<W> {
    /// A life of a peer is linked that was not before: it is told what this release knows, and asked.
    pub(super) fn greet(&mut self, peer: ReplicaId, now: Time) {
        let pause = self.config.election_timeout;
        self.releases.begins(peer, Question { at: now.after(pause), pause });
        self.peer_configs.begins(peer);
        self.history.forget(peer);
        self.announce(peer, true);
    }

    /// Asks those again that have not answered.
    pub(super) fn retry_announcements(&mut self, now: Time) {
        for peer in self.releases.due(now, self.config.election_timeout * PAUSE_MAX) {
            self.announce(peer, true);
        }
    }

    pub(super) fn announce(&mut self, to: ReplicaId, asks: bool) {
        let known = self.shared.known;
        let frame = HostFrame::Announce { origin: self.life, features: FEATURES, known, asks };
        // What is lost is asked for again.
        let _ = self.send_frame(to, Lane::Control, &frame);
    }

    /// A peer says what its release knows.
    pub(super) fn on_announced(
        &mut self,
        from: ReplicaId,
        origin: Incarnation,
        (features, known): (u64, Level),
        asks: bool,
    ) {
        // Of an earlier life: the present one may run another release.
        if self.incarnations.get(&from) != Some(&origin) {
            return;
        }
        if self.releases.has_said(from, Announcement { features, known }) {
            tracing::debug!(replica = %self.id, %from, features, %known, "heard of a release");
            self.timer.published = None;
        }
        if asks {
            self.announce(from, false);
        }
        self.send_config(from, features);
        self.begin_readings(from);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;

    const PEER: ReplicaId = ReplicaId::new(2);

    fn level(library: u16, machine: u32) -> Level {
        Level { library, machine }
    }

    /// **U5** A frame that not every release knows is sent to a peer only after that peer has said, in its
    /// present life, that it knows it.
    #[test]
    fn u5_what_a_peer_said_counts_for_its_life() {
        let mut releases = Releases::default();
        let second = Duration::from_secs(1);
        let question = || Question { at: Time::ZERO.after(second), pause: second };
        let said = Announcement { features: DIGESTS, known: level(0, 3) };
        releases.begins(PEER, question());
        assert!(!releases.knows(PEER, DIGESTS));
        assert_eq!(releases.levels(&[PEER]), [(PEER, None)]);
        assert!(releases.has_said(PEER, said));
        assert!(!releases.has_said(PEER, said), "that is no news");
        assert!(releases.knows(PEER, DIGESTS) && !releases.knows(PEER, 2));
        releases.on_down(PEER);
        assert_eq!(releases.levels(&[PEER]), [(PEER, Some(level(0, 3)))]);
        releases.begins(PEER, question());
        assert!(!releases.knows(PEER, DIGESTS), "it may have been started with another release");
        assert_eq!(releases.levels(&[PEER]), [(PEER, None)]);
    }

    #[test]
    fn a_peer_that_says_nothing_is_asked_ever_more_seldom() {
        let mut releases = Releases::default();
        let (second, most) = (Duration::from_secs(1), Duration::from_secs(64));
        releases.begins(PEER, Question { at: Time::ZERO.after(second), pause: second });
        let mut asked = Vec::new();
        for now in 0..400 {
            let now_at = Time::ZERO.after(Duration::from_secs(now));
            if releases.due(now_at, most) == [PEER] {
                asked.push(now);
            }
        }
        assert_eq!(asked, [1, 3, 7, 15, 31, 63, 127, 191, 255, 319, 383]);
        releases.on_down(PEER);
        assert_eq!(releases.wake_at(), None);
    }
}
