//! The released names, fields, variants, signatures and derived traits. Compiling is the test.
#![allow(unused_imports, reason = "importing a name checks that it exists")]

/// Each pattern must cover its type. Patterns of exhaustive types have no `..` and no `| _`, so a
/// new field or variant does not compile.
macro_rules! shapes {
    ($($type:ty => $pattern:pat,)*) => {
        $(const _: fn(&$type) = |value| match value {
            $pattern => {}
        };)*
    };
}

/// Each type implements the traits in brackets.
macro_rules! implements {
    ($([$($bounds:tt)*]: $($type:ty),*;)*) => {
        $(const _: fn() = || {
            fn check<T: $($bounds)*>() {}
            $(check::<$type>();)*
        };)*
    };
}

/// Each function takes and returns these types.
macro_rules! functions {
    ($($function:expr => $signature:ty;)*) => {
        $(const _: $signature = $function;)*
    };
}

/// Each asynchronous function takes and returns these types, and its future is `Send`.
macro_rules! async_functions {
    ($($function:expr => fn($($argument:ty),*) -> $output:ty;)*) => {
        $(const _: fn() = || {
            fn any<T>() -> T {
                unreachable!("this code is only compiled")
            }
            fn check<T>(_: impl Future<Output = T> + Send) {}
            check::<$output>($function($(any::<$argument>()),*));
        };)*
    };
}

mod host;
mod service;
mod sharding;

/// Implements only the required methods, and only the required traits.
#[derive(serde::Deserialize, serde::Serialize)]
struct Minimal;

impl paxos::App for Minimal {
    type Command = Self;
    type Reply = Self;

    fn apply(&mut self, _: &paxos::Context, command: Self) -> Self {
        command
    }
}

type Machine = paxos::app::Replicated<Minimal>;

const _: fn() -> paxos::Kinds = || {
    paxos::Kinds::new()
        .app("app", |_| Minimal)
        .machine("machine", |_| Machine::new(Minimal))
        .custom("custom", |_, builder| async { Ok(builder.start(Machine::new(Minimal)).await?) })
};
