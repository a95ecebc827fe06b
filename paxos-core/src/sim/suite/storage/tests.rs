//! Tests that the suite passes a correct storage and names the rule that each faulty one violates.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::wildcard_enum_match_arm, reason = "each call is affected by only a few faults")]

mod catalogue;
mod device;
mod store;

use super::{MemoryTestbed, Rule, Testbed, run};
use crate::port::{Format, Storage, StorageError};

#[test]
#[ignore = "slow"]
fn memory_testbed_passes_every_rule() {
    let passed = run(MemoryTestbed::default).unwrap();
    assert_eq!((passed.kept, passed.unchecked), (Rule::ALL.to_vec(), Vec::new()));
}

/// A testbed without fault injection runs the other checks and lists the skipped ones.
#[test]
#[ignore = "slow"]
fn unsupported_rules_are_reported_as_unchecked() {
    struct Plain(MemoryTestbed);
    impl Testbed for Plain {
        fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError> {
            self.0.open(format)
        }

        fn crash(&mut self, seed: u64) {
            self.0.crash(seed);
        }
    }

    let passed = run(|| Plain(MemoryTestbed::default())).unwrap();
    assert_eq!(passed.unchecked, [Rule::Power, Rule::Failure, Rule::Space]);
    for words in ["not checked: a full device", "needs Storage::create_groups", "Testbed::damage"] {
        assert!(passed.to_string().contains(words), "{passed}");
    }
}
