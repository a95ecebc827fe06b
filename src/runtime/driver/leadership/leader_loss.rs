//! Logs changes of leadership, and decides when having no leader deserves a warning.
//!
//! Every replica is briefly without a leader during a leadership transfer. The warning therefore
//! comes at once only if the former leader is unreachable, and otherwise after an election
//! timeout without a successor.

use paxos_core::ballot::Ballot;
use paxos_core::ids::Time;

use super::{Deps, Leadership};
use crate::runtime::driver::Env;
use crate::runtime::shared::Closing;

impl Leadership {
    /// Logs the new leader. Call it before `env.leader` is updated.
    pub(crate) fn log_leader(
        &mut self,
        deps: &Deps<'_>,
        leader: Option<Ballot>,
        leads: bool,
        now: Time,
    ) {
        match leader {
            Some(ballot) if leads => tracing::info!(
                replica = deps.env.id.number(),
                %ballot,
                "became leader"
            ),
            Some(ballot) => {
                tracing::info!(
                    replica = deps.env.id.number(),
                    leader = %ballot.leader(),
                    %ballot,
                    "following a leader"
                );
            }
            None => tracing::info!(replica = deps.env.id.number(), "no leader is known"),
        }

        let former = deps.env.leader.filter(|_| leader.is_none()).map(Ballot::leader);
        self.warn_leaderless = former.map(|former| {
            let is_reachable =
                former == deps.env.id || deps.replica.status().connected_peers.contains(&former);
            // A host warns of an unreachable peer once, for all its groups.
            if is_reachable || deps.env.is_hosted {
                now.after(deps.env.config.election_timeout)
            } else {
                now
            }
        });
    }

    /// Warns once if the leader is still missing. Needs no timer: heartbeats wake the driver.
    pub(crate) fn warn_if_leaderless(&mut self, env: &Env, now: Time) {
        let is_due = self.warn_leaderless.take_if(|at| *at <= now).is_some();
        if is_due && env.shared.closing() == Closing::No {
            tracing::warn!(
                replica = env.id.number(),
                "lost its leader: until a majority is up and connected nothing is served"
            );
        }
    }
}
