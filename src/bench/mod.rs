//! Measures the throughput and latency of your own [`App`](crate::App), in memory or on tables.
//!
//! ```no_run
//! # #[derive(Default, serde::Serialize, serde::Deserialize)]
//! # struct Counter(u64);
//! # impl paxos::App for Counter {
//! #     type Command = u64;
//! #     type Reply = ();
//! #     fn apply(&mut self, _: &paxos::Context, amount: u64) { self.0 += amount }
//! # }
//! # async fn measure() -> Result<(), Box<dyn std::error::Error>> {
//! use paxos::bench::{Bench, Load, Report};
//!
//! let cluster = paxos::TestCluster::with_settings(3, paxos::Settings::default())?;
//! let nodes = cluster.start(Counter::default).await?;
//! let bench = Bench::commands(&nodes, |number| number % 10);
//!
//! let lone = bench.run(Load::closed(1)).await?;
//! let peak = bench.run(Load::closed(1024)).await?;
//! let half = bench.run(Load::open(peak.answers_per_second / 2.0)).await?;
//! println!("{}", Report::new("counter", [&lone, &peak, &half]));
//! # Ok(())
//! # }
//! ```
//!
//! Build it with `--release`. For reads, a mix, or a cluster on other machines, give [`Bench::new`]
//! a [`Caller`] of your own. The commands are really applied, so use a cluster whose data you can
//! discard. [`Report::compare`] puts several transports or storages side by side.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(clippy::cast_precision_loss, clippy::cast_sign_loss, reason = "figures are shown rounded")]

mod caller;
mod counts;
mod generator;
mod latencies;
mod load;
mod measurement;
mod report;
mod running;
mod tally;
mod timeline;
mod usage;

use core::sync::atomic::AtomicU64;
use std::sync::Arc;

use self::caller::Outcome;
pub use self::caller::{Answer, Caller};
use self::counts::Watched;
use self::generator::Generator;
pub use self::latencies::Latency;
pub use self::load::{Load, LoadError};
pub use self::measurement::{Costs, Delays, Measurement};
pub use self::report::{Column, Report};
pub use self::running::Running;
pub use self::timeline::Interval;
pub use self::usage::{Shares, Usage};
use crate::low_level::node::Node;
use crate::service::{AppNode, AppType};
use crate::types::machine::StateMachine;

/// The requests to send, and the nodes whose costs are reported.
#[derive(Debug)]
pub struct Bench {
    callers: Vec<Caller>,
    watched: Watched,
    next_number: Arc<AtomicU64>,
}

impl Bench {
    /// Spreads a load's clients evenly over `callers`.
    pub fn new(callers: impl IntoIterator<Item = Caller>) -> Self {
        Self {
            callers: callers.into_iter().collect(),
            watched: Watched::default(),
            next_number: Arc::default(),
        }
    }

    /// Spreads a load's clients evenly over `nodes`, which should be ready, and watches them all.
    /// `command` makes the command with a given number. Numbers count from 0, through all runs.
    /// A command for which tables return an error changes nothing, and counts as failed.
    pub fn commands<A: AppType>(
        nodes: &[AppNode<A>],
        command: impl Fn(u64) -> A::Request + Send + Sync + 'static,
    ) -> Self {
        let command = Arc::new(command);
        let callers = nodes.iter().map(|node| {
            let command = Arc::clone(&command);
            Caller::new(node.clone(), move |node, number| {
                let command = command(number);
                async move {
                    if A::is_undone(&node.execute(command).await?) {
                        return Outcome::Err("the tables' `apply` returned an error".into());
                    }
                    Ok(Answer::Writes(1))
                }
            })
        });

        let replicas = nodes.iter().filter_map(|node| node.node());
        replicas.fold(Self::new(callers), |bench, replica| bench.watch([replica]))
    }

    /// Adds one host's batches, fsyncs, frames and elections to the results. `groups` has its node
    /// of each group.
    #[must_use]
    pub fn watch<'a, M: StateMachine>(
        mut self,
        groups: impl IntoIterator<Item = &'a Node<M>>,
    ) -> Self {
        self.watched.add_host(groups.into_iter().map(Node::shared).collect());
        self
    }

    /// Runs a load, and waits for its last answer. Dropping the future stops the load.
    ///
    /// # Errors
    ///
    /// Fails if the load is out of range or a caller panics. Failed requests are only counted.
    pub async fn run(&self, load: Load) -> Result<Measurement, LoadError> {
        let running = self.start(load).await?;
        tokio::time::sleep(load.duration).await;
        running.finish().await
    }

    /// Starts a load and returns after its warm-up, so that you can cause a fault meanwhile. It is
    /// measured until [`Running::finish`], whatever its `duration`.
    pub async fn start(&self, load: Load) -> Result<Running, LoadError> {
        load.check()?;
        if self.callers.is_empty() {
            return Err(LoadError::Invalid("it needs at least one node or caller"));
        }

        let before_warm_up = self.watched.counts();
        let generator = Generator::start(&self.callers, load, Arc::clone(&self.next_number))?;
        tokio::time::sleep(load.ramp.saturating_add(load.warm_up)).await;
        Ok(Running::new(load, generator, self.watched.clone(), before_warm_up))
    }
}
