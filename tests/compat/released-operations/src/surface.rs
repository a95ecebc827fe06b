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

mod adapters;
mod backups;
mod health;
mod service;
mod testing;

/// Implements the items that the release added to `App`, and the traits that it added.
#[derive(serde::Deserialize, serde::Serialize)]
struct Minimal;

impl paxos::App for Minimal {
    type Command = u8;
    type Reply = u16;

    const REMOVED_FIELDS: &'static [&'static str] = &["notes"];

    fn apply(&mut self, _: &paxos::Context, command: u8) -> u16 {
        command.into()
    }

    fn fork(&self) -> Option<Self> {
        Some(Self)
    }
}

impl paxos::app::Query<Self> for Minimal {
    type Answer = u32;

    fn answer(self, _: &Self) -> u32 {
        0
    }
}
