//! The steps of a client that has a session of its own.

use core::future::Future;
use core::pin::Pin;

use paxos_core::ids::{ReplicaId, Time};

use super::tally::SENT_ELSEWHERE;
use super::{Pending, Purpose, SimFleet, Told};
use crate::sim::session_client::{Held, Verdict};
use crate::sim::turn::Flag;
use crate::sim::{Answer, Question};
use crate::types::machine::StateMachine;

impl<M> SimFleet<M>
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    /// Runs a session client's next step: opening a session, retrying its request or sending a new
    /// one. Returns the node contacted.
    pub(super) fn step_session_client(
        &mut self,
        index: usize,
        at: ReplicaId,
        now: Time,
        under_faults: bool,
    ) -> Option<ReplicaId> {
        let node_client = self.node_client(at)?;
        let session_client = self.clients[index].session_client.as_mut()?;
        if let Some(id) = session_client.wants_session() {
            let ttl = session_client.ttl;
            session_client
                .opens(id, Box::pin(async move { node_client.open_session(id, ttl).await }));
            session_client.poll();
            return Some(at);
        }

        let name = session_client.name()?;
        if let Some(held) = &session_client.held {
            self.common.ledger.again(held.number);
            *self.tally.met.entry(SENT_ELSEWHERE).or_default() += 1;
        } else {
            self.clients[index].left -= 1;
            self.tally.asked += 1;
            self.tally.asked_under_faults += u64::from(under_faults);

            let by = index as u64 + 1;
            let question = self.draw(by);
            let Question::Command(command) = question.clone() else {
                // Queries need no session.
                let pending = self.put(question, by, node_client, at, now, Purpose::Work);
                self.clients[index].pending = pending;
                return Some(at);
            };

            let operation = self.history.invoke(by, question, now.nanos());
            let number = self.common.ledger.next(1);
            self.numbers.push(Some(number));
            self.clients[index].session_client.as_mut()?.takes(command, operation, number);
        }

        let held = self.clients[index].session_client.as_ref()?.held.clone();
        let Held { command, operation, number, .. } = held?;
        let future: Pin<Box<dyn Future<Output = Told<M>> + Send>> = Box::pin(async move {
            node_client
                .execute_in_session(name, command)
                .await
                .map(|applied| vec![Answer::Reply(applied.reply)])
        });

        let flag = Flag::raised();
        let number = Some(number);
        let mut pending = Pending {
            future,
            flag,
            operations: vec![operation],
            purpose: Purpose::Work,
            number,
            at,
            asked: now,
            is_in_session: true,
        };

        // The command gets its number in the first poll.
        match Self::poll(&mut pending) {
            Some(told) => self.attempt_is_told(index, &pending, told, now),
            None => self.clients[index].pending = Some(pending),
        }
        Some(at)
    }

    /// Handles the result of a session client's attempt, which may lead to a retry.
    pub(super) fn attempt_is_told(
        &mut self,
        index: usize,
        pending: &Pending<M>,
        told: Told<M>,
        now: Time,
    ) {
        let Some(session_client) = &mut self.clients[index].session_client else { return };
        self.raiser.on_outcome(&told);
        match session_client.on_outcome(&told) {
            Verdict::Done => self.on_outcome(pending, told, now),
            Verdict::Lost => self.tally.unknown += 1,
            Verdict::Again => {}
        }
    }
}
