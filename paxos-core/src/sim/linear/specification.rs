//! Sequential specifications of a register, a compare-and-swap register, a key-value store and a
//! counter.

use std::fmt::Debug;
use std::hash::Hash;

/// The behaviour of an object whose calls run one at a time. All methods must be pure functions.
pub trait Specification {
    /// The state of one object.
    type State: Clone + Eq + Hash + Debug;
    /// A call to an object.
    type Call: Debug;
    /// A reply from an object.
    type Reply: Debug;
    /// Identifies an object, or `()` if there is only one. Objects with different keys are
    /// independent.
    type Key: Ord + Clone + Debug;

    /// Returns the key of the object that `call` addresses.
    fn key(&self, call: &Self::Call) -> Self::Key;

    /// Returns the initial state of an object.
    fn initial(&self, key: &Self::Key) -> Self::State;

    /// Returns the state after `call`, or `None` if the object cannot give `reply` in `state`.
    ///
    /// A `reply` of `None` means that the reply was never observed, so any is acceptable.
    fn step(
        &self,
        state: &Self::State,
        call: &Self::Call,
        reply: Option<&Self::Reply>,
    ) -> Option<Self::State>;
}

/// Returns whether the observed reply, if there is one, equals the expected one.
fn answers<R: PartialEq>(seen: Option<&R>, given: &R) -> bool {
    seen.is_none_or(|seen| seen == given)
}

/// A read-write register.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Register<V> {
    initial: V,
}

impl<V> Register<V> {
    /// Creates a register that holds `initial`.
    pub fn new(initial: V) -> Self {
        Self { initial }
    }
}

/// A call to a [`Register`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum RegisterCall<V> {
    /// Reads the value.
    Read,
    /// Writes a value.
    Write(V),
}

/// A reply from a [`Register`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum RegisterReply<V> {
    /// The value that was read.
    Value(V),
    /// The write succeeded.
    Written,
}

impl<V: Clone + Eq + Hash + Debug> Specification for Register<V> {
    type State = V;
    type Call = RegisterCall<V>;
    type Reply = RegisterReply<V>;
    type Key = ();

    fn key(&self, _: &Self::Call) {}

    fn initial(&self, (): &()) -> V {
        self.initial.clone()
    }

    fn step(&self, state: &V, call: &Self::Call, reply: Option<&Self::Reply>) -> Option<V> {
        let (next, given) = match call {
            RegisterCall::Read => (state, RegisterReply::Value(state.clone())),
            RegisterCall::Write(value) => (value, RegisterReply::Written),
        };
        answers(reply, &given).then(|| next.clone())
    }
}

/// A read-write register with compare-and-swap.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct CasRegister<V> {
    initial: V,
}

impl<V> CasRegister<V> {
    /// Creates a register that holds `initial`.
    pub fn new(initial: V) -> Self {
        Self { initial }
    }
}

/// A call to a [`CasRegister`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum CasCall<V> {
    /// Reads the value.
    Read,
    /// Writes a value.
    Write(V),
    /// Writes `to` if the current value is `from`.
    CompareAndSwap {
        /// The expected value.
        from: V,
        /// The new value.
        to: V,
    },
}

/// A reply from a [`CasRegister`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum CasReply<V> {
    /// The value that was read.
    Value(V),
    /// The write succeeded.
    Written,
    /// Whether the comparison matched and the value was swapped.
    Swapped(bool),
}

impl<V: Clone + Eq + Hash + Debug> Specification for CasRegister<V> {
    type State = V;
    type Call = CasCall<V>;
    type Reply = CasReply<V>;
    type Key = ();

    fn key(&self, _: &Self::Call) {}

    fn initial(&self, (): &()) -> V {
        self.initial.clone()
    }

    fn step(&self, state: &V, call: &Self::Call, reply: Option<&Self::Reply>) -> Option<V> {
        let (next, given) = match call {
            CasCall::Read => (state, CasReply::Value(state.clone())),
            CasCall::Write(value) => (value, CasReply::Written),
            CasCall::CompareAndSwap { from, to } if from == state => (to, CasReply::Swapped(true)),
            CasCall::CompareAndSwap { .. } => (state, CasReply::Swapped(false)),
        };
        answers(reply, &given).then(|| next.clone())
    }
}

/// A key-value store in which each key is an independent object.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct KeyValue<K, V> {
    types: std::marker::PhantomData<fn() -> (K, V)>,
}

impl<K, V> KeyValue<K, V> {
    /// Creates an empty store.
    pub fn new() -> Self {
        Self { types: std::marker::PhantomData }
    }
}

impl<K, V> Default for KeyValue<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

/// A call to a [`KeyValue`] store. A value of `None` means that the key is absent.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum KeyValueCall<K, V> {
    /// Reads a key.
    Get(K),
    /// Writes a key.
    Put(K, V),
    /// Deletes a key.
    Delete(K),
    /// Sets the key to `to` if its current value is `from`.
    CompareAndSwap {
        /// The key.
        key: K,
        /// The expected value.
        from: Option<V>,
        /// The new value.
        to: Option<V>,
    },
}

/// A reply from a [`KeyValue`] store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum KeyValueReply<V> {
    /// The value that was read.
    Value(Option<V>),
    /// The put or delete succeeded.
    Done,
    /// Whether the comparison matched and the value was swapped.
    Swapped(bool),
}

impl<K: Ord + Clone + Debug, V: Clone + Eq + Hash + Debug> Specification for KeyValue<K, V> {
    type State = Option<V>;
    type Call = KeyValueCall<K, V>;
    type Reply = KeyValueReply<V>;
    type Key = K;

    fn key(&self, call: &Self::Call) -> K {
        match call {
            KeyValueCall::Get(key)
            | KeyValueCall::Put(key, _)
            | KeyValueCall::Delete(key)
            | KeyValueCall::CompareAndSwap { key, .. } => key.clone(),
        }
    }

    fn initial(&self, _: &K) -> Option<V> {
        None
    }

    fn step(
        &self,
        state: &Option<V>,
        call: &Self::Call,
        reply: Option<&Self::Reply>,
    ) -> Option<Option<V>> {
        let (next, given) = match call {
            KeyValueCall::Get(_) => (state.clone(), KeyValueReply::Value(state.clone())),
            KeyValueCall::Put(_, value) => (Some(value.clone()), KeyValueReply::Done),
            KeyValueCall::Delete(_) => (None, KeyValueReply::Done),
            KeyValueCall::CompareAndSwap { from, to, .. } if from == state => {
                (to.clone(), KeyValueReply::Swapped(true))
            }
            KeyValueCall::CompareAndSwap { .. } => (state.clone(), KeyValueReply::Swapped(false)),
        };
        answers(reply, &given).then_some(next)
    }
}

/// A counter that starts at zero and wraps on overflow.
#[derive(Clone, Copy, Debug, Default)]
#[doc(hidden)]
pub struct Counter;

/// A call to a [`Counter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum CounterCall {
    /// Reads the total.
    Read,
    /// Adds to the total without returning it.
    Add(i64),
    /// Adds to the total and returns the new total.
    AddAndRead(i64),
}

/// A reply from a [`Counter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum CounterReply {
    /// The total.
    Total(i64),
    /// The addition succeeded.
    Added,
}

impl Specification for Counter {
    type State = i64;
    type Call = CounterCall;
    type Reply = CounterReply;
    type Key = ();

    fn key(&self, _: &CounterCall) {}

    fn initial(&self, (): &()) -> i64 {
        0
    }

    fn step(&self, state: &i64, call: &CounterCall, reply: Option<&CounterReply>) -> Option<i64> {
        let (next, given) = match *call {
            CounterCall::Read => (*state, CounterReply::Total(*state)),
            CounterCall::Add(amount) => (state.wrapping_add(amount), CounterReply::Added),
            CounterCall::AddAndRead(amount) => {
                let total = state.wrapping_add(amount);
                (total, CounterReply::Total(total))
            }
        };
        answers(reply, &given).then_some(next)
    }
}
