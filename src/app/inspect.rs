//! Hashes the state of an [`App`] for an audit.

use core::time::Duration;
use std::io;
use std::sync::{Arc, PoisonError};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::App;
use super::image::NESTING_MAX;
use super::record::LiveState;
use super::upkeep::Urgency;
use crate::equal_states::audit::{
    Depth, FIELDS_MAX, FieldDigest, Fingerprint, Inspect, Inspection, StringHash,
};
use crate::runtime::worker::thread::on_thread;
use crate::types::codec::CodecError;
use crate::types::codec::cbor::{self, fields};
use crate::types::codec::program::program;

/// A thorough check restores the state twice, and a small state until it has read this many bytes
/// or made [`COPIES_MAX`] copies. A few elements often come out in the same random order.
const COPY_BYTES: usize = 64 << 10;
const COPIES_MAX: usize = 32;

impl<A: App> Inspect for LiveState<A> {
    fn inspect(
        &self,
        depth: Depth,
        strings: StringHash,
    ) -> BoxFuture<'static, io::Result<Inspection>> {
        let state = Arc::clone(&self.state);
        let upkeep = Arc::clone(&self.upkeep);
        let urgency = if depth == Depth::Quick { self.urgency } else { Urgency::Awaited };
        let inspect = move || {
            let began = cpu_time();
            let state = state.read().unwrap_or_else(PoisonError::into_inner);
            let explicit = state.digest().map(|digest| digest.0);
            let hash = || fingerprint(&*state, explicit, depth, strings);
            // The cost of an app's own digest says nothing about that of a pass.
            let hashed = if explicit.is_some() { hash() } else { upkeep.run(urgency, hash).0 };
            let (fingerprint, paths) = hashed.map_err(io::Error::other)?;
            Ok(Inspection { fingerprint, paths, cost: cpu_time().saturating_sub(began) })
        };
        on_thread(inspect).boxed()
    }

    fn fork(&self) -> Option<Box<dyn Inspect>> {
        let fork = self.state.read().unwrap_or_else(PoisonError::into_inner).fork()?;
        Some(Box::new(self.with_fork(fork)))
    }

    fn dump(&self) -> BoxFuture<'static, io::Result<Vec<u8>>> {
        let state = Arc::clone(&self.state);
        let dump = move || {
            encode(&*state.read().unwrap_or_else(PoisonError::into_inner)).map_err(io::Error::other)
        };
        on_thread(dump).boxed()
    }
}

pub(crate) fn encode<T: Serialize>(state: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::new();
    cbor::append(state, NESTING_MAX, &mut bytes).map(|()| bytes)
}

/// Returns the fingerprint of `state` and the paths of its fields.
fn fingerprint<T: Serialize + DeserializeOwned + 'static>(
    state: &T,
    explicit: Option<u128>,
    depth: Depth,
    strings: StringHash,
) -> Result<(Fingerprint, Vec<String>), CodecError> {
    let (fingerprint, paths) = match (explicit, depth) {
        (None, Depth::Quick) => summarize_with(state, strings)?,
        (None, Depth::Thorough | Depth::Replay) => summarize_restored::<T>(&encode(state)?)?,
        (Some(_), Depth::Quick) => Default::default(),
        (Some(_), Depth::Thorough | Depth::Replay) => {
            let schema = summarize(state)?.0.schema;
            (Fingerprint { schema, ..Fingerprint::default() }, Vec::new())
        }
    };
    Ok((Fingerprint { program: program::<T>(), explicit, ..fingerprint }, paths))
}

/// Hashes a state as every release does.
pub(super) fn summarize<T: Serialize>(state: &T) -> Result<(Fingerprint, Vec<String>), CodecError> {
    summarize_with(state, StringHash::Chained)
}

fn summarize_with<T: Serialize>(
    state: &T,
    strings: StringHash,
) -> Result<(Fingerprint, Vec<String>), CodecError> {
    fields::of(state, strings, NESTING_MAX).map(fingerprint_of)
}

fn fingerprint_of(fields: Vec<fields::Field>) -> (Fingerprint, Vec<String>) {
    let schema = fields.iter().map(|field| field.schema).reduce(u64::wrapping_add);
    let digest = |field: fields::Field| {
        let portable = Some(field.hashes.portable);
        let exact = Some(field.hashes.exact);
        (FieldDigest { path: field.id, form: field.form, portable, exact }, field.path)
    };
    let (fields, paths) = fields.into_iter().take(FIELDS_MAX).map(digest).unzip();
    (Fingerprint { schema, fields, ..Fingerprint::default() }, paths)
}

/// Hashes the state that `bytes` restore, without the digests that vary from one copy to the next.
pub(super) fn summarize_restored<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
) -> Result<(Fingerprint, Vec<String>), CodecError> {
    let mut copy: Box<T> = cbor::decode::<T>(bytes, cbor::STORED_NESTING_MAX)?.into();
    let (mut stable, paths) = summarize(&*copy)?;
    for _ in 1..(COPY_BYTES / bytes.len().max(1)).clamp(2, COPIES_MAX) {
        let bytes = encode(&*copy)?;
        drop(copy);
        copy = cbor::decode::<T>(&bytes, cbor::STORED_NESTING_MAX)?.into();

        let (next, _) = summarize(&*copy)?;
        for field in &mut stable.fields {
            let again = next.fields.iter().find(|again| again.path == field.path);
            field.portable.take_if(|hash| again.and_then(|again| again.portable) != Some(*hash));
            field.exact.take_if(|hash| again.and_then(|again| again.exact) != Some(*hash));
        }
    }
    Ok((stable, paths))
}

#[cfg(test)]
thread_local! {
    /// The CPU time that the states of a simulated test claim to have used, without taking any.
    pub(crate) static SIMULATED_CPU_TIME: core::cell::Cell<Duration> =
        const { core::cell::Cell::new(Duration::ZERO) };
}

/// Returns the CPU time of this thread. In a simulated process, only `sim::spend` uses any.
pub(crate) fn cpu_time() -> Duration {
    #[cfg(feature = "sim")]
    if paxos_env::is_simulated() {
        let spent = paxos_env::cost::spent();
        #[cfg(test)]
        let spent = spent + SIMULATED_CPU_TIME.get();
        return spent;
    }

    if paxos_env::is_simulated() { Duration::ZERO } else { real_cpu_time() }
}

#[cfg(target_os = "linux")]
fn real_cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

/// Returns elapsed time, which is an upper bound on CPU time.
#[cfg(not(target_os = "linux"))]
#[expect(clippy::disallowed_methods, reason = "not called in a simulated process")]
fn real_cpu_time() -> Duration {
    use std::sync::LazyLock;

    static START: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    START.elapsed()
}

#[cfg(test)]
mod tests;
