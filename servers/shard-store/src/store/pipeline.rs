//! Runs pipelined commands, which must take effect in order but need not be atomic together.

use futures::future::try_join_all;
use paxos::sharding::clocks::Timestamp;

use super::{Routed, Session, Setback, Store, place};
use crate::environment::Environment;
use crate::error::StoreError;
use crate::op::{Action, Op, Outcome};
use crate::shard::{Part, Query, Reply};

/// Up to this many commits in a row cost about as much as one two-phase commit.
const COMMITS_MAX: usize = 3;

impl<E: Environment> Store<E> {
    /// Returns how many of these commands to run together next. A pipeline that visits few shards
    /// runs on one at a time, and so takes no locks.
    pub fn batch_length(&self, commands: &[&[Op]]) -> usize {
        if commands.len() < 2 || commands.iter().copied().flatten().all(Op::is_read) {
            return commands.len();
        }

        let mut last = None;
        let with_keys = commands.iter().enumerate().filter(|(_, ops)| !ops.is_empty());
        let changes = with_keys.filter_map(|(position, ops)| {
            let owner = self.only_owner(ops.iter().map(|op| &op.key));
            last.replace(owner).is_some_and(|last| last != owner).then_some(position)
        });

        let changes: Vec<_> = changes.take(COMMITS_MAX).collect();
        changes.first().copied().filter(|_| changes.len() < COMMITS_MAX).unwrap_or(commands.len())
    }

    /// Like [`Store::execute`] for the operations of several commands. If each only reads one key,
    /// they usually need no command in any log.
    pub async fn execute_batch(
        &self,
        session: &mut Session,
        commands: &[&[Op]],
    ) -> Result<Vec<Outcome>, StoreError> {
        let are_separate = commands.iter().all(|ops| ops.len() <= 1);
        self.run(session, Part { ops: commands.concat(), watched: Vec::new() }, are_separate).await
    }

    /// Makes a current read of each part, and returns them if they all held at one instant. Rule K14.
    pub(super) async fn read_unchanged(
        &self,
        parts: &[Routed],
    ) -> Result<Option<(Vec<Outcome>, Timestamp)>, Setback> {
        let env = &self.0.env;
        let probes = parts.iter().map(|(group, part, _)| async move {
            let ops = part.ops.iter().map(|op| Op { key: op.key.clone(), action: Action::Kind });
            let reply = env.query(*group, &Query::Newest(ops.collect())).await;
            if let Ok(Reply::Outcomes(_, written)) = reply { Ok(written) } else { Err(()) }
        });
        let Ok(before) = try_join_all(probes.collect::<Vec<_>>()).await else { return Ok(None) };

        let revealed = before.iter().copied().fold(Timestamp::ZERO, Ord::max);
        self.commit_wait(revealed).await;
        let reads = parts.iter().map(|(group, part, _)| self.read_current(*group, part));
        let reads = try_join_all(reads.collect::<Vec<_>>()).await?;

        let mut all = vec![Outcome::Nil; parts.iter().map(|(_, part, _)| part.ops.len()).sum()];
        for (((_, _, positions), read), before) in parts.iter().zip(reads).zip(before) {
            let Some((outcomes, _)) = read.filter(|(_, written)| *written == before) else {
                return Ok(None);
            };
            place(&mut all, positions, outcomes);
        }
        Ok(Some((all, revealed)))
    }
}
