//! The part that lends the state to readers on other tasks, between two pieces of work. Rule R16.

use tokio::runtime::Handle;

use super::{Applier, Untyped};
use crate::runtime::pipeline::direct_reads::Lender;
use crate::runtime::shared::Shared;
use crate::types::machine::StateMachine;

pub(super) struct Loan(Option<Lender>);

impl Loan {
    pub(super) fn new<M: StateMachine>(machine: &M, shared: &Shared) -> Self {
        // On the only worker, a closure that turns slow would stop the driver too. A simulated closure
        // blocks no thread.
        let has_workers = |runtime: Handle| runtime.metrics().num_workers() > 1;
        let is_safe = || paxos_env::is_simulated() || Handle::try_current().is_ok_and(has_workers);

        let lent_state = M::hooks().lent_state.filter(|_| is_safe());
        let lender = lent_state.map(|state_of| Lender::new(state_of(machine)));
        Self(lender.inspect(|lender| shared.init_direct_reads(lender.reads())))
    }
}

impl<M: StateMachine> Applier<M> {
    #[inline]
    pub(super) fn lend_state(&mut self) {
        if M::hooks().lent_state.is_some()
            && let Some(lender) = &mut self.loan.0
        {
            lender.lend();
        }
    }

    /// Returns false if [`Untyped::await_readers`] must follow.
    #[inline]
    pub(super) fn try_withhold_state(&mut self) -> bool {
        M::hooks().lent_state.is_none() || self.loan.0.as_mut().is_none_or(Lender::try_withhold)
    }
}

impl Untyped {
    /// A slow reader counts as a slow call of the state machine, so requests time out meanwhile.
    pub(super) async fn await_readers(&mut self) {
        if let Some(lender) = &mut self.loan.0 {
            let _cannot_panic = self.inbox.drive(lender.withhold()).await;
        }
    }
}
