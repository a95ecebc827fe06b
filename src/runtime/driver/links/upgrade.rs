//! Feature negotiation for rolling upgrades: each node announces the features and the log level
//! that it supports. See "Releases" in protocol.md; the design follows etcd's cluster version.
//!
//! # Invariants
//!
//! - An announcement is valid only for the incarnation that made it.
//! - Nothing is concluded from a peer's silence. It is asked again with exponential backoff.
//! - An optional frame is sent only to peers that announced its feature.

use std::collections::BTreeMap;

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::pacing::Backoff;
use paxos_core::port::Lane;
use paxos_core::value::Level;

use super::Links;
use crate::equal_states::audit::Subject;
use crate::equal_states::migration_step::Build;
use crate::runtime::driver::Env;
use crate::runtime::wire::frame::HostFrame;
use crate::runtime::wire::switch_frame::{LINKS, MULTI_GROUP, STRETCHES};

/// Release 0.1.8 was the first to set this bit.
const SINCE_0_1_8: u64 = 1 << 21;
/// Releases 0.1.8 and 0.1.9 can announce the same bits. This one tells later releases from both.
pub(crate) const SINCE_0_1_10: u64 = 1 << 22;
/// The bits that every node sets. Earlier releases test them: see docs/formats/host.md.
const FEATURES: u64 =
    0b1111 | 1 << 13 | 1 << 20 | SINCE_0_1_8 | SINCE_0_1_10 | 1 << 23 | 1 << 30 | 1 << 31;
/// Commands are checked before they are proposed. It depends on the codec.
pub(crate) const COMMAND_CHECKS: u64 = 16;
/// The node answers the checks of audits. Only one that runs an app announces it.
pub(crate) const AUDITS: u64 = 1 << 6;
/// The node hashes an app's strings with XXH3 in a quick check whose marker asks for that.
pub(crate) const XXH3_CHECKS: u64 = SINCE_0_1_10;
/// The node sends and weighs the evidence beside the reports of audits.
const EVIDENCE: u64 = 1 << 17;
/// The node audits tables, with evidence. Only one that runs tables announces it.
const TABLE_AUDITS: u64 = 1 << 26;
/// The node sends and weighs the pasts of audited states.
const PASTS: u64 = 1 << 27;
/// The node skips a command that panics only by an entry in the log. Only one that runs tables announces it.
pub(crate) const SKIPS: u64 = 1 << 29;
/// The node understands a request for a copy that names the requester's last confirmation.
pub(crate) const CONFIRMATIONS: u64 = 1 << 25;
/// The node sends the digest of its tables after each slot while builds differ.
const AGREEMENT: u64 = 1 << 24;
/// The bits from this one on hold the [`Build`] of a node that lists migrations, or is not audited.
const BUILD_SHIFT: u32 = 32;
/// The backoff between announcements grows to this many election timeouts.
const BACKOFF_MAX: u32 = 64;

/// A peer's features and log level.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Announcement {
    features: u64,
    known: Level,
}

/// The next retry for a peer that has not announced itself.
#[derive(Clone, Copy, Debug)]
struct Retry {
    at: Time,
    backoff: Backoff,
}

impl Retry {
    fn new(mut backoff: Backoff, now: Time) -> Self {
        let at = now.after(backoff.next_pause());
        Self { at, backoff }
    }
}

/// The announcements of the peers' current incarnations.
#[derive(Debug, Default)]
pub(crate) struct Releases {
    announcements: BTreeMap<ReplicaId, Announcement>,
    retries: BTreeMap<ReplicaId, Retry>,
}

impl Releases {
    /// Returns whether the peer announced this feature.
    pub(crate) fn knows(&self, peer: ReplicaId, feature: u64) -> bool {
        self.announcements
            .get(&peer)
            .is_some_and(|announcement| announcement.features & feature == feature)
    }

    pub(crate) fn has_announced(&self, peer: ReplicaId) -> bool {
        self.announcements.contains_key(&peer)
    }

    /// Returns whether the peer has announced features without this one.
    pub(crate) fn omits(&self, peer: ReplicaId, feature: u64) -> bool {
        self.has_announced(peer) && !self.knows(peer, feature)
    }

    pub(crate) fn build(&self, peer: ReplicaId) -> Option<Build> {
        Some(Build((self.announcements.get(&peer)?.features >> BUILD_SHIFT) as u32))
    }

    /// Returns the log level that each peer announced, if any.
    pub(crate) fn levels(&self, peers: &[ReplicaId]) -> Vec<(ReplicaId, Option<Level>)> {
        peers
            .iter()
            .map(|peer| {
                (*peer, self.announcements.get(peer).map(|announcement| announcement.known))
            })
            .collect()
    }

    /// Forgets the announcement of a peer that reconnected, as it may run another release.
    fn on_connected(&mut self, peer: ReplicaId, retry: Retry) {
        self.announcements.remove(&peer);
        self.retries.insert(peer, retry);
    }

    fn record(&mut self, peer: ReplicaId, announcement: Announcement) -> bool {
        self.retries.remove(&peer);
        self.announcements.insert(peer, announcement) != Some(announcement)
    }

    /// Returns the peers to ask again now, and doubles their backoff.
    fn due(&mut self, now: Time) -> Vec<ReplicaId> {
        let mut due = Vec::new();
        for (peer, retry) in &mut self.retries {
            if retry.at <= now {
                retry.at = now.after(retry.backoff.next_pause());
                due.push(*peer);
            }
        }
        due
    }

    /// Stops asking a disconnected peer. Its announcement stays valid until it reconnects.
    pub(super) fn on_down(&mut self, peer: ReplicaId) {
        self.retries.remove(&peer);
    }

    pub(super) fn wake_at(&self) -> Option<Time> {
        self.retries.values().map(|retry| retry.at).min()
    }
}

impl Links {
    /// Starts the negotiation with a newly connected peer.
    pub(crate) fn begin_negotiation(&mut self, env: &Env, peer: ReplicaId, now: Time) {
        let timeout = env.config.election_timeout;
        let backoff = Backoff::new(timeout, timeout * BACKOFF_MAX);
        self.releases.on_connected(peer, Retry::new(backoff, now));
        self.peer_configs.on_connected(peer);

        self.announce(env, peer, true);
    }

    /// Repeats the request to peers that have not answered.
    pub(crate) fn retry_announcements(&mut self, env: &Env, now: Time) {
        if self.releases.retries.is_empty() {
            return;
        }

        for peer in self.releases.due(now) {
            self.announce(env, peer, true);
        }
    }

    pub(crate) fn announce(&mut self, env: &Env, to: ReplicaId, asks: bool) {
        let known = env.shared.known;
        let of_hosts = MULTI_GROUP | STRETCHES | LINKS;
        let features = FEATURES | if env.shares_transport() { of_hosts } else { 0 };
        let features = features | env.shared.checker().map_or(0, |_| COMMAND_CHECKS);
        let features = features
            | match env.audit_subject() {
                Some(Subject::App) => AUDITS | EVIDENCE | PASTS,
                Some(Subject::Tables) => TABLE_AUDITS | PASTS | SKIPS | CONFIRMATIONS | AGREEMENT,
                None => 0,
            };
        let build = env.shared.migrations().map(|migrations| migrations.build());
        let build = build.or(env.shared.build().copied()).unwrap_or(Build::NONE);
        let features = features | u64::from(build.0) << BUILD_SHIFT;
        #[cfg(test)]
        let features = features & !hidden_features(env.id);
        let frame = HostFrame::Announce { origin: env.incarnation, features, known, asks };
        // A lost request is retried.
        let _ = self.send_frame(env, to, Lane::Control, &frame);
    }

    /// Records the announcement of a peer's current incarnation.
    pub(crate) fn record_announcement(
        &mut self,
        env: &Env,
        from: ReplicaId,
        features: u64,
        known: Level,
        asks: bool,
    ) {
        if self.releases.record(from, Announcement { features, known }) {
            tracing::debug!(
                replica = env.id.number(),
                %from,
                features,
                %known,
                "peer announced its features"
            );
            env.mark_status_changed();
        }

        if asks {
            self.announce(env, from, false);
        }
    }

    /// Stops asking a peer that does not run the group. It announces itself when it starts.
    pub(crate) fn stop_asking(&mut self, peer: ReplicaId) {
        self.releases.on_down(peer);
    }
}

/// Returns whether an announcement with these features comes from a release before 0.1.8.
pub(crate) fn is_outdated(features: u64) -> bool {
    features & SINCE_0_1_8 == 0
}

/// Returns the feature that a peer announces if it takes part in this node's audits.
pub(crate) fn audit_feature(env: &Env) -> u64 {
    if env.audit_subject() == Some(Subject::Tables) { TABLE_AUDITS } else { AUDITS }
}

#[cfg(test)]
thread_local! {
    /// Makes a replica of a simulated test announce the features of release 0.1.9.
    pub(crate) static EARLIER_REPLICA: core::cell::Cell<Option<ReplicaId>> =
        const { core::cell::Cell::new(None) };
}

#[cfg(test)]
fn hidden_features(id: ReplicaId) -> u64 {
    if EARLIER_REPLICA.get() == Some(id) { SINCE_0_1_10 } else { 0 }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use core::time::Duration;

    use super::*;

    const PEER: ReplicaId = ReplicaId::new(2);

    fn level(library: u16, machine: u32) -> Level {
        Level { library, machine }
    }

    /// **U5** A frame that some releases do not support is sent to a peer only after that peer has
    /// announced support for it in its current incarnation.
    #[test]
    fn u5_announcement_lasts_for_peer_incarnation() {
        let mut releases = Releases::default();
        let second = Duration::from_secs(1);
        let retry = || Retry::new(Backoff::new(second, second), Time::ZERO);
        let announcement = Announcement { features: AUDITS, known: level(0, 3) };
        releases.on_connected(PEER, retry());
        assert!(!releases.knows(PEER, AUDITS));
        assert_eq!(releases.levels(&[PEER]), [(PEER, None)]);
        assert!(releases.record(PEER, announcement));
        assert!(!releases.record(PEER, announcement), "the announcement is unchanged");
        assert!(releases.knows(PEER, AUDITS) && !releases.knows(PEER, 2));

        releases.on_down(PEER);
        assert_eq!(releases.levels(&[PEER]), [(PEER, Some(level(0, 3)))]);
        releases.on_connected(PEER, retry());
        assert!(!releases.knows(PEER, AUDITS), "the peer may have changed release");
        assert_eq!(releases.levels(&[PEER]), [(PEER, None)]);
    }

    #[test]
    fn features_add_one_bit_to_those_of_release_0_1_9() {
        const RELEASED: u64 = 0xc0b0_200f;
        assert_eq!(FEATURES ^ RELEASED, SINCE_0_1_10);
    }

    #[test]
    fn silent_peer_is_polled_with_backoff() {
        let mut releases = Releases::default();
        let second = Duration::from_secs(1);
        let most = Duration::from_secs(64);
        releases.on_connected(PEER, Retry::new(Backoff::new(second, most), Time::ZERO));

        let mut asked = Vec::new();
        for now in 0..400 {
            let now_at = Time::ZERO.after(Duration::from_secs(now));
            if releases.due(now_at) == [PEER] {
                asked.push(now);
            }
        }

        assert_eq!(asked, [1, 3, 7, 15, 31, 63, 127, 191, 255, 319, 383]);
        releases.on_down(PEER);
        assert_eq!(releases.wake_at(), None);
    }
}
