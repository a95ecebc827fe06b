//! The part that lends the state to readers on other tasks, between two pieces of work. Rule R16.

use tokio::runtime::Handle;

use super::{Applier, Untyped};
use crate::runtime::pipeline::direct_reads::Lender;
use crate::runtime::shared::Shared;
use crate::types::machine::StateMachine;

pub(super) struct Loan(Option<Lender>);

impl Loan {
    pub(super) fn new<M: StateMachine>(machine: &M, shared: &Shared) -> Self {
        let is_simulated = paxos_env::is_simulated();
        let runtime = Handle::try_current().ok().filter(|_| !is_simulated);
        let runtime = runtime.as_ref().map(Handle::metrics);
        // On the only worker, a closure that turns slow would stop the driver too. A simulated closure
        // blocks no thread.
        let is_safe = is_simulated || runtime.as_ref().is_some_and(|of| of.num_workers() > 1);

        let lent_state = M::hooks().lent_state.filter(|_| is_safe);
        let lender = lent_state.map(|state_of| Lender::new(state_of(machine), runtime));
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
