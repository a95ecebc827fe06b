//! Limits on the shape of a value, enforced while it is traversed.
//!
//! The size of a message bounds neither the stack nor the time that decoding takes: one byte can
//! add a level of recursion, and ten can claim 2^64 elements that take no bytes.

use core::fmt;

/// The default nesting limit. Each enum variant with data, `Some`, newtype, struct, tuple, sequence
/// and map around a value is one level; `Box` is none.
#[doc(hidden)]
pub const DEFAULT_NESTING_MAX: usize = 1024;

/// The most sequence or map elements of zero bytes, such as `()`, in one request.
const EMPTY_ELEMENTS_MAX: usize = 1 << 16;

/// Stack use is measured only below this depth, so ordinary values do not pay for it.
const SHALLOW: usize = 16;

/// Stack allowed per level of the limit: at the default, 1.25 MiB of a 2 MiB tokio worker's stack.
/// Types with larger frames, common in debug builds, are refused before they reach the limit.
const STACK_BYTES_PER_LEVEL: usize = 1280;

/// The reason that a value was refused. Unlike postcard's error, it keeps the messages of the
/// user's types.
#[derive(Clone, Debug)]
pub(super) struct Fault(Box<str>);

impl Fault {
    #[cold]
    pub(super) fn new(message: impl fmt::Display) -> Self {
        Self(message.to_string().into())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Fault {}

impl serde::ser::Error for Fault {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::new(message)
    }
}

impl serde::de::Error for Fault {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::new(message)
    }
}

/// The limits for one value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    nesting: usize,
    empty_elements: usize,
}

impl Limits {
    /// For a command or query.
    pub(crate) fn request(nesting: usize) -> Self {
        Self { nesting, empty_elements: EMPTY_ELEMENTS_MAX }
    }

    /// For a reply or answer. A group of commands may have any number of `()` replies.
    pub(crate) fn response(nesting: usize) -> Self {
        Self { nesting, empty_elements: usize::MAX }
    }
}

/// Tracks one traversal against its [`Limits`].
#[derive(Debug)]
pub(super) struct Guard {
    limits: Limits,
    depth: usize,
    empty_elements: usize,
    /// The stack address at the first level below [`SHALLOW`].
    stack_start: usize,
    /// Remembered because a `Deserialize` implementation may swallow the error.
    exceeded: Option<Fault>,
}

impl Guard {
    #[inline]
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, depth: 0, empty_elements: 0, stack_start: 0, exceeded: None }
    }

    /// Descends one level.
    #[inline]
    pub(super) fn enter(&mut self) -> Result<(), Fault> {
        self.depth += 1;
        if self.depth > SHALLOW || self.depth > self.limits.nesting {
            return self.check_depth();
        }
        Ok(())
    }

    /// Ascends one level.
    #[inline]
    pub(super) fn leave(&mut self) {
        self.depth -= 1;
    }

    #[inline(never)]
    fn check_depth(&mut self) -> Result<(), Fault> {
        let depth = self.depth;
        let limit = self.limits.nesting;
        let address = core::ptr::from_ref(core::hint::black_box(&depth)).addr();
        if depth == SHALLOW + 1 {
            self.stack_start = address;
        }

        let stack_max = limit.max(DEFAULT_NESTING_MAX).saturating_mul(STACK_BYTES_PER_LEVEL);
        if depth > limit {
            self.exceed(format_args!(
                "it is nested deeper than the limit of {limit} levels; flatten it, or raise the \
                 nesting limit on nodes and clients with `Postcard::with_nesting_max`"
            ))
        } else if address.abs_diff(self.stack_start) > stack_max {
            self.exceed(format_args!(
                "it is nested too deeply: {depth} levels take more than {stack_max} bytes of \
                 stack; flatten it, or give threads more stack and raise the nesting limit with \
                 `Postcard::with_nesting_max`"
            ))
        } else {
            Ok(())
        }
    }

    /// Counts a sequence or map element that took no bytes.
    pub(super) fn count_empty_element(&mut self) -> Result<(), Fault> {
        self.empty_elements += 1;
        let limit = self.limits.empty_elements;
        if self.empty_elements > limit {
            return self.exceed(format_args!(
                "it has more than {limit} elements that take no bytes; send a count instead"
            ));
        }
        Ok(())
    }

    #[cold]
    fn exceed(&mut self, message: fmt::Arguments<'_>) -> Result<(), Fault> {
        Err(self.exceeded.get_or_insert_with(|| Fault::new(message)).clone())
    }

    /// Fails if a limit was exceeded at any point.
    #[inline]
    pub(super) fn finish(self) -> Result<(), Fault> {
        self.exceeded.map_or(Ok(()), Err)
    }
}
