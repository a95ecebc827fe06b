//! Decides whether memory is low, from the size of the states and the process's limit.
//!
//! # Invariants
//!
//! - Deleting data ends a shortage even if the allocator keeps the freed pages.
//! - The guard has no task or thread. Whoever asks for its usage also takes the samples that are due.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use parking_lot::Mutex;

use super::{MemoryLimit, MemoryUsage, Shortage, system};

/// Set aside for the program, its threads, and the buffers of the log and the transport.
const BASE_BYTES: u64 = 64 << 20;
/// The states get one part in this many of the rest. Installing a snapshot needs a second copy of
/// them, and requests, caches and fragmentation take the third part.
const QUOTA_DIVISOR: u64 = 3;
const RESIDENT_INTERVAL: Duration = Duration::from_millis(100);
/// A container's limit can change while it runs.
const LIMIT_INTERVAL: Duration = Duration::from_secs(2);
/// An account ignores smaller changes, so that groups rarely write to the shared total.
const ACCOUNT_STEP_BYTES: u64 = 1 << 10;

/// The memory of all states that share a quota.
#[derive(Debug)]
pub(crate) struct MemoryGuard {
    data_bytes: AtomicU64,
    /// Memory is not low while `data_bytes` is below this.
    threshold: AtomicU64,
    /// `None` if the guard never refuses.
    policy: Option<Mutex<Policy>>,
}

impl MemoryGuard {
    /// Returns a guard with this quota, or for zero the one that the process's nodes share.
    pub(crate) fn new(quota_bytes: u64) -> Arc<Self> {
        static SHARED: LazyLock<Arc<MemoryGuard>> =
            LazyLock::new(|| MemoryGuard::with_policy(Some(Policy::default())));

        system::log_missing_files();
        match quota_bytes {
            0 if paxos_env::is_simulated() => Self::disabled(),
            0 => Arc::clone(&SHARED),
            _ => Self::with_policy(Some(Policy {
                configured: Some(quota_bytes),
                is_simulated: paxos_env::is_simulated(),
                ..Policy::default()
            })),
        }
    }

    pub(crate) fn disabled() -> Arc<Self> {
        Self::with_policy(None)
    }

    fn with_policy(policy: Option<Policy>) -> Arc<Self> {
        let threshold = AtomicU64::new(if policy.is_some() { 0 } else { u64::MAX });
        Arc::new(Self { data_bytes: AtomicU64::new(0), threshold, policy: policy.map(Mutex::new) })
    }

    #[inline]
    pub(crate) fn is_low(&self) -> bool {
        self.data_bytes.load(Ordering::Relaxed) >= self.threshold.load(Ordering::Relaxed)
            && self.usage().is_low
    }

    pub(crate) fn usage(&self) -> MemoryUsage {
        let Some(policy) = &self.policy else { return MemoryUsage::default() };
        let mut policy = policy.lock();
        let was_low = policy.is_low;
        policy.sample();

        let usage = policy.decide(self.data_bytes.load(Ordering::Relaxed));
        let MemoryUsage { data_bytes, quota_bytes, limit_bytes, is_low, .. } = usage;
        let threshold = if is_low { 0 } else { quota_bytes.unwrap_or(u64::MAX) };
        self.threshold.store(threshold, Ordering::Relaxed);
        drop(policy);

        if is_low && !was_low {
            tracing::warn!(data_bytes, quota_bytes, limit_bytes, "{}", Shortage::Memory);
        } else if was_low && !is_low {
            tracing::info!(data_bytes, quota_bytes, "memory is no longer low");
        }
        usage
    }
}

/// The moment at which the process came close to its limit, whatever the estimates said.
#[derive(Clone, Copy, Debug)]
struct Pressure {
    resident_bytes: u64,
    data_bytes: u64,
}

/// The latest samples, and the decisions that depend on earlier ones.
#[derive(Debug, Default)]
pub(super) struct Policy {
    configured: Option<u64>,
    is_simulated: bool,
    pub(super) limit: Option<MemoryLimit>,
    limit_due: Option<Instant>,
    pub(super) resident_bytes: Option<u64>,
    resident_due: Option<Instant>,
    pressure: Option<Pressure>,
    is_low: bool,
}

impl Policy {
    /// Takes the samples that are due. One that fails, as for lack of descriptors, keeps its value.
    fn sample(&mut self) {
        let Some(root) = system::root().filter(|_| !self.is_simulated) else { return };
        let now = paxos_env::time::now();
        if self.resident_due.is_none_or(|due| now >= due) {
            self.resident_due = Some(now + RESIDENT_INTERVAL);
            self.resident_bytes = system::anonymous_bytes(root).or(self.resident_bytes);
        }
        if self.limit_due.is_none_or(|due| now >= due) {
            self.limit_due = Some(now + LIMIT_INTERVAL);
            self.limit = system::limit_under(root).or(self.limit);
        }
    }

    pub(super) fn decide(&mut self, data_bytes: u64) -> MemoryUsage {
        self.track_pressure(data_bytes);
        let derived = self.limit.map(|MemoryLimit { available_bytes, .. }| {
            available_bytes.saturating_sub(BASE_BYTES).max(available_bytes / 4) / QUOTA_DIVISOR
        });
        let lowered = self.pressure.map(|pressure| pressure.data_bytes);
        let quota_bytes = self.configured.or(derived).into_iter().chain(lowered).min();

        // The margin keeps a state at its quota from changing the answer with every command.
        let margin = |quota| if self.is_low { quota / 32 } else { 0 };
        self.is_low = quota_bytes.is_some_and(|quota| data_bytes >= quota - margin(quota));

        MemoryUsage {
            limit_bytes: self.limit.map(|limit| limit.bytes),
            resident_bytes: self.resident_bytes,
            data_bytes,
            quota_bytes,
            is_low: self.is_low,
        }
    }

    /// Holds the states to their present size once the process uses seven eighths of its memory, and
    /// again whenever it grows further.
    fn track_pressure(&mut self, data_bytes: u64) {
        let Some((limit, resident_bytes)) = self.limit.zip(self.resident_bytes) else { return };
        let step = limit.available_bytes / 32;
        let high = limit.available_bytes / 8 * 7;

        if resident_bytes >= self.pressure.map_or(high, |earlier| earlier.resident_bytes + step) {
            self.pressure = Some(Pressure { resident_bytes, data_bytes });
        }
        if resident_bytes < high - step {
            self.pressure = None;
        }
    }
}

/// One state's part of a guard's total, until it is dropped.
#[derive(Debug)]
pub(crate) struct MemoryAccount {
    guard: Arc<MemoryGuard>,
    bytes: u64,
}

impl MemoryAccount {
    pub(crate) fn new(guard: Arc<MemoryGuard>) -> Self {
        Self { guard, bytes: 0 }
    }

    #[inline]
    pub(crate) fn set(&mut self, bytes: u64) {
        if bytes.abs_diff(self.bytes) >= ACCOUNT_STEP_BYTES {
            self.guard.data_bytes.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for MemoryAccount {
    fn drop(&mut self) {
        self.guard.data_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
