//! Logs changes of leadership, and decides when having no leader deserves a warning.
//!
//! Every replica is briefly without a leader during a leadership transfer. The warning therefore
//! comes at once only if the former leader is unreachable, and otherwise after an election
//! timeout without a successor.

use paxos_core::ballot::Ballot;
use paxos_core::ids::Time;

use crate::runtime::driver::Driver;
use crate::runtime::shared::Closing;

impl Driver {
    /// Logs the new leader. Call it before `self.leader` is updated.
    pub(super) fn log_leader(&mut self, leader: Option<Ballot>, leads: bool, now: Time) {
        let replica = self.id;
        match leader {
            Some(ballot) if leads => tracing::info!(
                replica = replica.number(),
                %ballot,
                "became leader"
            ),
            Some(ballot) => {
                tracing::info!(
                    replica = replica.number(),
                    leader = %ballot.leader(),
                    %ballot,
                    "following a leader"
                );
            }
            None => tracing::info!(replica = replica.number(), "no leader is known"),
        }

        let former = self.leader.filter(|_| leader.is_none()).map(Ballot::leader);
        self.timer.warn_leaderless = former.map(|former| {
            let is_reachable =
                former == replica || self.replica.status().connected_peers.contains(&former);
            // A host warns of an unreachable peer once, for all its groups.
            if is_reachable || self.hosted.is_some() {
                now.after(self.config.election_timeout)
            } else {
                now
            }
        });
    }

    /// Warns once if the leader is still missing. Needs no timer: heartbeats wake the driver.
    pub(super) fn warn_if_leaderless(&mut self, now: Time) {
        let is_due = self.timer.warn_leaderless.take_if(|at| *at <= now).is_some();
        if is_due && self.shared.closing() == Closing::No {
            tracing::warn!(
                replica = self.id.number(),
                "lost its leader: until a majority is up and connected nothing is served"
            );
        }
    }
}
