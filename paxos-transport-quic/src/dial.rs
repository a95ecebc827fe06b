//! Connects to a peer's addresses, and computes the backoff between attempts.
//!
//! Names are looked up again for every attempt, so a replica can move. The backoff uses decorrelated jitter
//! (M. Brooker, "Exponential Backoff And Jitter").

use core::future::poll_fn;
use core::task::Poll;
use core::time::Duration;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use paxos_core::ids::ReplicaId;
use paxos_core::pacing::Throttle;
use quinn::{ClientConfig, Endpoint};
use tokio::time::timeout;

use crate::bind::is_made_up;
use crate::certificate::SERVER_NAME;
use crate::close::Close;
use crate::endpoint::{self, Purpose};
use crate::identity::Identity;
use crate::limits::Limits;
use crate::resolve::Resolver;
use crate::send_errors::SendErrors;
use crate::tls::{self, SharedRoster};
use crate::wire::Code;

/// How often failures to reach a peer are logged above debug level.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The head start of one address on the next (RFC 8305's Connection Attempt Delay).
pub(crate) const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The delay between connection attempts.
#[derive(Debug)]
pub(crate) struct Backoff {
    shortest: Duration,
    longest: Duration,
    last: Duration,
    random: u64,
}

impl Backoff {
    pub(crate) fn new(limits: &Limits) -> Self {
        let (shortest, longest) = limits.backoff;
        Self { shortest, longest, last: shortest, random: paxos_env::random::next_u64() | 1 }
    }

    pub(crate) fn reset(&mut self) {
        self.last = self.shortest;
    }

    /// Returns a delay between the minimum and three times the previous one, capped at the maximum.
    pub(crate) fn next(&mut self) -> Duration {
        // Xorshift: Marsaglia, "Xorshift RNGs".
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;

        let spread = (self.last * 3).saturating_sub(self.shortest);
        let part = (self.random >> 40) as u32;
        self.last = self.shortest + spread / (1 << 12) * (part >> 12);
        self.last = self.last.min(self.longest);
        self.last
    }
}

/// Limits the warnings about an unreachable peer.
#[derive(Debug, Default)]
pub(crate) struct Failures(pub(crate) Throttle<Instant>);

impl Failures {
    /// Reports a failure through `say`, at a limited rate. Refusals are reported elsewhere, and a
    /// superseded connection is not a failure.
    pub(crate) fn log(&mut self, close: &Close, say: impl FnOnce(&str)) {
        let quiet = close.code == Some(Code::Superseded)
            || close.is_refusal()
            || !self.0.admit(paxos_env::time::now(), FAILURE_LOG_INTERVAL);
        if quiet {
            tracing::debug!(reason = %close.text, "not linked");
        } else {
            say(&close.text);
        }
    }
}

/// Returns the configuration for dialling `replica` over QUIC.
pub(crate) fn quic_config(
    identity: &Identity,
    roster: &SharedRoster,
    limits: &Limits,
    replica: ReplicaId,
    purpose: Purpose,
) -> Result<ClientConfig, Close> {
    let alpn = match purpose {
        Purpose::Main => tls::ALPN_MAIN,
        Purpose::Bulk => tls::ALPN_BULK,
        Purpose::Client => tls::ALPN_CLIENT,
    };
    let crypto = tls::client_config(identity, roster, replica, alpn)
        .map_err(|error| Close::lost(error.to_string()))?;
    let mut config = ClientConfig::new(Arc::new(crypto));
    config.transport_config(endpoint::transport_config(limits, purpose));
    Ok(config)
}

/// Dials the IP addresses of a replica until there is a connection.
pub(crate) async fn first_that_answers<C, D: Future<Output = Result<C, Close>>>(
    resolver: &Resolver,
    roster: &SharedRoster,
    replica: ReplicaId,
    dial: impl Fn(SocketAddr) -> D,
) -> Result<C, Close> {
    first_name(roster, replica, |name| dial_name(resolver, name, &dial)).await
}

/// Dials a replica's addresses, unresolved, until there is a connection.
pub(crate) async fn first_name<C, D: Future<Output = Result<C, Close>>>(
    roster: &SharedRoster,
    replica: ReplicaId,
    dial: impl Fn(String) -> D,
) -> Result<C, Close> {
    let mut attempts = Vec::new();
    for name in roster.dial_addresses(replica) {
        let attempt = dial(name);
        attempts.push(async move { attempt.await.map_err(Some) });
    }

    let no_address = || Close::lost("the membership has no address for it");
    race(attempts).await.map_err(|close| close.unwrap_or_else(no_address))
}

/// Returns the first success, or all the reasons that the attempts give. Each gets a head start of
/// [`ATTEMPT_DELAY`] on the next, so a silent one does not cost a whole handshake timeout.
pub(crate) async fn race<C, A: Future<Output = Result<C, Option<Close>>>>(
    attempts: Vec<A>,
) -> Result<C, Option<Close>> {
    let mut unstarted = attempts.into_iter();
    let mut attempts = Vec::new();
    let mut failure = None;
    loop {
        attempts.extend(unstarted.next().map(Box::pin));
        if attempts.is_empty() {
            return Err(failure);
        }

        let finished = poll_fn(|cx| {
            for (index, attempt) in attempts.iter_mut().enumerate() {
                if let Poll::Ready(result) = attempt.as_mut().poll(cx) {
                    return Poll::Ready((index, result));
                }
            }
            Poll::Pending
        });
        let Ok((index, result)) = timeout(ATTEMPT_DELAY, finished).await else { continue };
        drop(attempts.remove(index));

        match result {
            Ok(connection) => return Ok(connection),
            Err(Some(close)) => failure = Some(combine(failure, close)),
            Err(None) => {}
        }
    }
}

/// Keeps the reasons of all failed attempts.
fn combine(earlier: Option<Close>, close: Close) -> Close {
    let Some(earlier) = earlier else { return close };
    if earlier == close {
        return close;
    }

    let text = format!("{}; {}", earlier.text, close.text);
    // A refusal is more informative than a timeout.
    Close { text, ..if earlier.is_refusal() { earlier } else { close } }
}

/// Dials each socket address of one name in turn.
async fn dial_name<C, D: Future<Output = Result<C, Close>>>(
    resolver: &Resolver,
    name: String,
    dial: impl Fn(SocketAddr) -> D,
) -> Result<C, Close> {
    let addresses = resolver.lookup(&name).await;
    let name = name.escape_debug().to_string();
    let addresses = addresses
        .map_err(|error| Close::lost(format!("address {name} cannot be resolved: {error}")))?;
    let mut failure = None;
    for remote in addresses {
        match dial(remote).await {
            Ok(connection) => return Ok(connection),
            Err(mut close) => {
                close.text = if name == remote.to_string() {
                    format!("{remote}: {}", close.text)
                } else {
                    format!("{name} ({remote}): {}", close.text)
                };
                failure = Some(combine(failure, close));
            }
        }
    }
    Err(failure.unwrap_or_else(|| Close::lost(format!("address {name} resolves to nothing"))))
}

pub(crate) async fn connect_to(
    endpoints: &[Endpoint],
    send_errors: &SendErrors,
    limits: &Limits,
    config: ClientConfig,
    remote: SocketAddr,
) -> Result<quinn::Connection, Close> {
    let endpoint = endpoint::choose(endpoints, remote).ok_or_else(|| {
        Close::lost(if remote.is_ipv4() {
            "no socket of this address family: listen on IPv4, or give the peer an IPv6 address"
        } else {
            "no socket of this address family: listen on IPv6, or give the peer an IPv4 address"
        })
    })?;

    let send_error = send_errors.next(remote);
    let connecting = endpoint
        .connect_with(config, remote, SERVER_NAME)
        .map_err(|error| Close::lost(error.to_string()))?;
    let mut connecting = core::pin::pin!(timeout(limits.handshake_timeout, connecting));
    let silence = || {
        Close::lost(if is_made_up(remote) {
            "no answer over the carrier: is it running, and do messages pass in both directions?"
        } else {
            "no answer: is it running, and is UDP open between here and there?"
        })
    };
    tokio::select! {
        connected = &mut connecting => Ok(connected.map_err(|_| silence())??),
        // The error may be transient, so retransmissions get a chance before it counts.
        error = send_error => match timeout(limits.initial_rtt * 10, &mut connecting).await {
            Ok(Ok(connected)) => Ok(connected?),
            Ok(Err(_)) | Err(_) => Err(Close::lost(error)),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_with_jitter_and_resets() {
        let limits = Limits::default();
        let (shortest, longest) = limits.backoff;
        let [mut one, mut other] = [Backoff::new(&limits), Backoff::new(&limits)];
        let pauses: Vec<_> = (0..10_000).map(|_| (one.next(), other.next())).collect();
        assert!(pauses.iter().all(|(pause, _)| (shortest..=longest).contains(pause)));
        assert!(pauses.iter().any(|(pause, _)| *pause == longest), "it grows");

        // Two peers must not keep retrying in lockstep.
        let equal = pauses.iter().filter(|(one, other)| one == other && *one < longest).count();
        assert!(equal < 500, "{equal} of 10,000 are equal");
        one.reset();
        assert!(one.next() <= shortest * 3);
    }
}
