//! Broken transports and carriers, which the suites must catch, and unusual ones, which must pass.

#![allow(clippy::wildcard_enum_match_arm, reason = "each match names only its own quirks")]

use std::fmt::Debug;
use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;

mod bus;
mod carriers;
mod messages;
mod transports;

/// Asserts that `suite` fails for each quirk, with a message that contains its rule.
async fn assert_caught<Q: Copy + Debug, R>(cases: &[(Q, &str)], suite: impl AsyncFn(Q) -> R) {
    let mut missed = Vec::new();
    for &(quirk, rule) in cases {
        let message = match AssertUnwindSafe(Box::pin(suite(quirk))).catch_unwind().await {
            Ok(_) => "it passed".to_owned(),
            Err(panic) => match panic.downcast::<String>() {
                Ok(message) => *message,
                Err(panic) => (*panic.downcast::<&str>().unwrap()).to_owned(),
            },
        };
        if !message.contains(rule) {
            missed.push(format!("{quirk:?} breaks '{rule}', but: {message}"));
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}
