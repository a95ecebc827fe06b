//! Configures an assembled node for the way in which it runs.
//!
//! The builder of a plain node, a host and the simulators all call [`Setup::configure`], so that the
//! simulators test the driver that programs get.

use core::time::Duration;
use std::sync::Arc;

use futures::future::BoxFuture;
use paxos_core::port::Format;

use crate::equal_states::audit::{AuditOptions, Budget};
use crate::runtime::driver::Driver;
use crate::runtime::shared::Shared;
use crate::runtime::switch::GroupLink;
use crate::runtime::worker::apply::Untyped;
use crate::runtime::worker::recorder::Recorder;
use crate::types::options::timeouts::Fixed;

/// A node's place in its process.
#[derive(Default)]
pub(crate) enum Place {
    /// A plain node, with a transport of its own.
    #[default]
    Alone,
    /// A host's main group, as `open` starts it.
    Main(GroupLink),
    /// Any other group of a host.
    Group { link: GroupLink, balances_leaders: bool },
}

/// The settings of audits, and the host's budgets for them.
pub(crate) struct Audits<'a> {
    pub(crate) options: &'a AuditOptions,
    pub(crate) format: &'a Format,
    pub(crate) audit_budget: Budget,
    pub(crate) record_budget: Budget,
}

/// The settings of a node that are in neither `Config` nor `NodeOptions`.
#[derive(Default)]
pub(crate) struct Setup<'a> {
    pub(crate) place: Place,
    pub(crate) commit_delay: Duration,
    pub(crate) queue_delay_max: Option<Duration>,
    pub(crate) fixed_timeouts: Fixed,
    pub(crate) audits: Option<Audits<'a>>,
}

impl<'a> Setup<'a> {
    /// Call it before the first poll of either task. Returns the recorder of an audited state.
    pub(crate) fn configure(
        self,
        driver: &'a mut Driver,
        applier: &'a mut Untyped,
        shared: &'a Shared,
    ) -> BoxFuture<'a, Option<Arc<Recorder>>> {
        Box::pin(async move {
            shared.admission.limit_delay(self.queue_delay_max, &shared.clock);
            driver.set_commit_delay(self.commit_delay);
            driver.fix_timeouts(self.fixed_timeouts);

            let is_main = matches!(self.place, Place::Main(_));
            match self.place {
                Place::Alone => {}
                Place::Main(link) => driver.attach_as_main(link),
                Place::Group { link, balances_leaders } => {
                    driver.attach(link, balances_leaders);
                    applier.sweep_only_while_needed();
                }
            }

            let Audits { options, format, audit_budget, record_budget } = self.audits?;
            let Some(recorder) = applier.enable_audits(options, format, audit_budget).await else {
                applier.enable_machine_record(options, format, is_main).await;
                return None;
            };
            let record_budget = if is_main { Budget::default() } else { record_budget };
            driver.enable_records(Arc::clone(&recorder), record_budget);
            Some(recorder)
        })
    }
}
