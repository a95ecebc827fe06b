//! Passes the reads that arrive together on a link to the replica as one request.
//!
//! Alone, each would cross to the driver, the apply task and back, which costs more than a lookup.
//!
//! # Invariants
//!
//! - The reads of a request had all arrived before it was made, so its read index serves each.
//! - Each read is answered or given back, and none is given back once it has begun.
//! - A slow query holds the others up for at most twice [`CHECK_INTERVAL`]. They then wait on their
//!   own, where their patience can send them to another node.

use core::time::Duration;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_env::time;
use tokio::time::timeout;

use super::executor::{NodeExecutor, Requester};
use crate::low_level::remote::wire::{Operation, Outcome, Request};
use crate::runtime::pipeline::followers::Followers;
use crate::runtime::pipeline::timeline;
use crate::types::machine::StateMachine;

/// The most reads in a request. The apply task sends as many lone answers together.
const READS_MAX: usize = 32;
/// Reads share the longest of their timeouts, which may end them this much late. A slow query that
/// ended early would be sent to another node.
const TIMEOUT_SLACK: Duration = Duration::from_millis(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// What becomes of the reads of a request.
pub(super) enum Step<'a> {
    Answered(u64, Outcome),
    /// It must be served on its own.
    Alone(Request),
    /// The query that is still running.
    Later(BoxFuture<'a, Vec<Self>>),
}

/// Returns whether `next` asks for the same as the reads that are `gathered`, apart from its query.
pub(super) fn joins(gathered: &[Request], next: &Request) -> bool {
    let Some(first) = gathered.first() else { return true };
    let is_alike = match (&first.operation, &next.operation) {
        (Operation::Read(one, _), Operation::Read(other, _)) => one == other,
        _ => false,
    };
    is_alike
        && gathered.len() < READS_MAX
        && first.patience == next.patience
        && first.timeout.abs_diff(next.timeout) <= TIMEOUT_SLACK
}

/// Gives a read back, with what is left of its time.
fn alone<'a>(mut request: Request, waited: Duration) -> Step<'a> {
    request.timeout = request.timeout.saturating_sub(waited);
    request.patience = request.patience.map(|patience| patience.saturating_sub(waited));
    Step::Alone(request)
}

impl<M: StateMachine> NodeExecutor<M> {
    /// Returns whether a request may be served with others.
    pub(super) fn may_gather(&self, request: &Request) -> bool {
        matches!(request.operation, Operation::Read(..))
            // Tables answer in batches already.
            && M::hooks().tables.is_none()
            // `queue_delay_max` works by counting requests.
            && !self.shared.admission.limits_delay()
            // A request's event names its own stages, but a simulation must take the same course
            // with a log as without.
            && (!timeline::may_be_on() || paxos_env::is_simulated())
    }

    /// Serves reads that [`joins`] has accepted.
    pub(super) async fn read_together(
        &self,
        requests: Vec<Request>,
        requester: Requester,
    ) -> Vec<Step<'_>> {
        let decode = |request: &Request| {
            let Operation::Read(consistency, query) = &request.operation else { return None };
            Some((*consistency, self.decode_query(query).ok()?))
        };
        let Some(decoded) = requests.iter().map(decode).collect::<Option<Vec<_>>>() else {
            // Only the one that cannot be decoded must fail.
            return requests.into_iter().map(Step::Alone).collect();
        };
        let mut decoded = decoded.into_iter();
        let (consistency, first) = decoded.next().expect("a request has reads");
        let followers = Arc::new(Followers::new(decoded.map(|(_, query)| query).collect()));

        let mut client = self.client.clone();
        let longest = requests.iter().map(|request| request.timeout).max().unwrap_or_default();
        client.set_request(requester.bucket, longest, requests[0].patience);
        let began = time::now();
        let mut reading = client.read_with_followers(consistency, first, &followers).boxed();

        // Until the first query begins, all wait for the same thing, however long that takes.
        // They may also have begun just before a check, so only a second one shows a slow query.
        let mut had_begun = false;
        let last = loop {
            match timeout(CHECK_INTERVAL, &mut reading).await {
                Ok(outcome) => break Some(outcome),
                Err(_) if had_begun => break None,
                Err(_) => had_begun = followers.have_begun(),
            }
        };

        let answered = |number, answer: Result<M::Answer, _>| {
            Step::Answered(number, answer.and_then(|answer| self.encode_answer(&answer)))
        };
        let Some(answers) = followers.end() else {
            let Some(Err(error)) = last else { unreachable!("an answer needs a query to begin") };
            self.shared.meters.reads.add(requests.len() as u64 - 1);
            let refused = |request: Request| answered(request.number, Err(error.clone()));
            return requests.into_iter().map(refused).collect();
        };
        self.shared.meters.reads.add(answers.len() as u64);

        let mut steps = Vec::with_capacity(requests.len());
        let mut requests = requests.into_iter();
        for (answer, request) in answers.into_iter().zip(&mut requests) {
            steps.push(answered(request.number, answer));
        }
        let number = requests.next().expect("the request answers the last that began").number;
        steps.push(match last {
            Some(answer) => answered(number, answer),
            None => Step::Later(reading.map(move |answer| vec![answered(number, answer)]).boxed()),
        });

        let waited = time::since(began);
        steps.extend(requests.map(|request| alone(request, waited)));
        steps
    }
}
