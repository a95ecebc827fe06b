//! Operations that are executed together: as one query if all are reads, else as one log command.

use std::mem;

use crate::server::backend::{Backend, Executed, Failure};
use crate::server::gateway::Gateway;
use crate::store::{Op, Outcome, Read};

/// The operations of a group. Reads are kept apart because a query is cheaper than a command.
#[derive(Debug)]
pub(crate) enum Group {
    Reads(Vec<Read>),
    Mixed(Vec<Op>),
}

impl Default for Group {
    fn default() -> Self {
        Self::Reads(Vec::new())
    }
}

impl Group {
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Reads(reads) => reads.is_empty(),
            Self::Mixed(ops) => ops.is_empty(),
        }
    }

    pub(crate) fn push(&mut self, op: Op) {
        match (&mut *self, op) {
            (Self::Reads(reads), Op::Read(read)) => reads.push(read),
            (Self::Reads(reads), op @ Op::Write(_)) => {
                let mut ops: Vec<_> = mem::take(reads).into_iter().map(Op::Read).collect();
                ops.push(op);
                *self = Self::Mixed(ops);
            }
            (Self::Mixed(ops), op) => ops.push(op),
        }
    }

    /// Returns the outcomes of the first operations, and those that were not executed yet.
    pub(crate) async fn execute<B: Backend>(
        self,
        gateway: &Gateway<B>,
    ) -> Result<(Vec<Outcome>, Self), Failure> {
        Ok(match self {
            Self::Reads(reads) => {
                let Executed { outcomes, rest } = gateway.read(reads).await?;
                (outcomes, Self::Reads(rest))
            }
            Self::Mixed(ops) => {
                let Executed { outcomes, rest } = gateway.execute(ops).await?;
                (outcomes, Self::Mixed(rest))
            }
        })
    }
}
