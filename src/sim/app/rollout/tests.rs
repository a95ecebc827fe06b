#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::cell::Cell;
use std::collections::HashMap;

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use crate::app::{App, Context, Replicated};
use crate::sim::{Limits, Question, Rng, Simulation};

#[derive(Clone, Deserialize, Serialize)]
struct OldDeposit {
    account: u64,
}

#[derive(Default, Deserialize, Serialize)]
struct Old {
    balances: HashMap<u64, u64>,
    debt: Decimal,
}

impl App for Old {
    type Command = OldDeposit;
    type Reply = u64;

    fn apply(&mut self, _: &Context, deposit: OldDeposit) -> u64 {
        self.debt = -Decimal::ZERO;
        *self.balances.entry(deposit.account).and_modify(|sum| *sum += 1).or_insert(1)
    }
}

#[derive(Deserialize, Serialize)]
struct NewDeposit {
    account: u64,
    #[serde(default)]
    fee: u64,
}

#[derive(Default, Deserialize, Serialize)]
struct New {
    #[serde(flatten)]
    old: Old,
    #[serde(default)]
    added: u64,
}

/// What the new release does beyond the old one. It returns an amount to add to the reply.
type Change = fn(&mut New, &Context, u64) -> u64;

thread_local! {
    static CHANGE: Cell<Change> = Cell::new(|_, _, _| 0);
}

impl App for New {
    type Command = NewDeposit;
    type Reply = u64;

    fn apply(&mut self, cx: &Context, NewDeposit { account, fee }: NewDeposit) -> u64 {
        self.old.apply(cx, OldDeposit { account }) + CHANGE.get()(self, cx, fee)
    }

    fn level(&self) -> u32 {
        1
    }
}

fn simulation(change: Change) -> Simulation<Replicated<Old>> {
    CHANGE.set(change);
    let workload = |rng: &mut Rng| Question::Command(OldDeposit { account: rng.below(5) });
    let limits = Limits { replicas_min: 3, replicas_max: 3, commands: 60, ..Limits::default() };
    Simulation::for_app(Old::default, workload).limits(limits).seeds(0..3)
}

fn deposit(rng: &mut Rng) -> NewDeposit {
    NewDeposit { account: rng.below(5), fee: rng.below(3) }
}

#[track_caller]
fn assert_fails(change: Change, step: &str, cause: &str) {
    let failure = simulation(change).upgrade_and_roll_back(New::default, deposit).run();
    let detail = failure.unwrap_err().violation.detail;
    assert!(detail.contains(step) && detail.contains(cause), "{detail}");
}

#[test]
#[ignore = "slow"]
fn state_that_only_new_commands_or_a_new_level_fill_survives_a_rollback() {
    let change: Change = |state, cx, fee| {
        state.added += fee + u64::from(cx.level());
        fee
    };
    simulation(change).upgrade_and_roll_back(New::default, deposit).run().unwrap();
}

#[test]
#[ignore = "slow"]
fn counter_of_old_commands_fails_the_upgrade() {
    let change: Change = |state, _, _| {
        state.added += 1;
        0
    };
    assert_fails(change, "upgrading replica", "states differ in `added`");
}

#[test]
#[ignore = "slow"]
fn changed_effect_or_initial_state_fails_the_first_restart() {
    let change: Change = |state, _, _| {
        state.old.debt = Decimal::ONE;
        0
    };
    assert_fails(change, "upgrading replica 1", "replaying the log changes `debt`");

    let seeded = || New { old: Old { balances: [(9, 1)].into(), ..Old::default() }, added: 0 };
    let failure = simulation(|_, _, _| 0).upgrade_to(seeded, deposit).run();
    let detail = failure.unwrap_err().violation.detail;
    assert!(detail.contains("replaying the log changes `balances`"), "{detail}");
}

#[test]
fn changed_reply_fails_the_upgrade() {
    assert_fails(|_, _, _| 1, "upgrading replica 1", "the replies to {\"account\":");
}

#[test]
fn new_commands_run_at_the_new_level() {
    let change: Change = |_, cx, fee| {
        assert!(fee == 0 || cx.level() == 0, "a fee");
        0
    };
    assert_fails(change, "after the upgrade", "`apply` panicked: a fee");
}

#[test]
#[ignore = "slow"]
fn renamed_field_passes_the_upgrade_and_fails_the_rollback() {
    #[derive(Default, Deserialize, Serialize)]
    struct Renamed {
        #[serde(alias = "balances")]
        sums: HashMap<u64, u64>,
    }

    impl App for Renamed {
        type Command = NewDeposit;
        type Reply = u64;

        fn apply(&mut self, _: &Context, deposit: NewDeposit) -> u64 {
            *self.sums.entry(deposit.account).and_modify(|sum| *sum += 1).or_insert(1)
        }
    }

    simulation(|_, _, _| 0).upgrade_to(Renamed::default, deposit).run().unwrap();
    let failure = simulation(|_, _, _| 0).upgrade_and_roll_back(Renamed::default, deposit).run();
    let detail = failure.unwrap_err().violation.detail;
    assert!(detail.contains("rolling back") && detail.contains("`balances`"), "{detail}");
}
