//! Users' simulations of a lease service: clients that keep a lease, invariants, and the summary.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use paxos::app::Replicated;
use paxos::sim::{Failure, Limits, Previous, Question, Rng, Simulation, TablesInMemory};
use paxos::tables::{AnyTable, Table, TableApp, Transaction};
use paxos::{App, Context};
use serde::{Deserialize, Serialize};

const SEATS: usize = 3;
const TERM: Duration = Duration::from_millis(100);

/// The reply is the token of the lease that the caller now holds.
#[derive(Clone, Debug, Deserialize, Serialize)]
enum Command {
    Acquire,
    Renew(u64),
    Release(u64),
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq, Serialize)]
enum Bug {
    #[default]
    None,
    FreesAnExpiredLease,
    ReusesTokens,
}

#[derive(Default, Deserialize, Serialize)]
struct Leases {
    bug: Bug,
    taken: usize,
    last_token: u64,
    ends: BTreeMap<u64, SystemTime>,
}

impl App for Leases {
    type Command = Command;
    type Reply = Option<u64>;

    fn apply(&mut self, cx: &Context, command: Command) -> Option<u64> {
        let token = match command {
            Command::Acquire if self.taken < SEATS => {
                let is_reset = self.bug == Bug::ReusesTokens && self.taken == 0;
                self.last_token = if is_reset { 1 } else { self.last_token + 1 };
                self.taken += 1;
                self.last_token
            }
            Command::Renew(token) if self.ends.contains_key(&token) => token,
            Command::Release(token) => {
                if self.ends.remove(&token).is_some() || self.bug == Bug::FreesAnExpiredLease {
                    self.taken = self.taken.saturating_sub(1);
                }
                return None;
            }
            Command::Acquire | Command::Renew(_) => return None,
        };
        self.ends.insert(token, cx.now() + TERM);
        Some(token)
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        let (token, end) = self.ends.iter().min_by_key(|(_, end)| **end)?;
        Some((*end, Command::Release(*token)))
    }
}

const HELD: Table<u64, ()> = Table::new("held");

/// Leases that never expire.
struct LeaseTables<const RENEWAL_TAKES_A_SEAT: bool>;

impl<const RENEWAL_TAKES_A_SEAT: bool> TableApp for LeaseTables<RENEWAL_TAKES_A_SEAT> {
    type Command = Command;
    type Reply = u64;
    type Error = ();
    const TABLES: &'static [&'static dyn AnyTable] = &[&HELD];

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<u64, ()> {
        let fresh = cx.slot().number();
        let token = match command {
            Command::Acquire if tx.range(HELD, ..).count() < SEATS => fresh,
            Command::Renew(_) if RENEWAL_TAKES_A_SEAT => fresh,
            Command::Renew(token) if tx.contains(HELD, &token) => token,
            Command::Release(token) => {
                tx.remove(HELD, &token);
                return Ok(0);
            }
            Command::Acquire | Command::Renew(_) => return Err(()),
        };
        tx.insert(HELD, &token, &());
        Ok(token)
    }
}

fn next_command(held: Option<u64>, rng: &mut Rng) -> Command {
    match held {
        None => Command::Acquire,
        Some(token) if rng.chance(600) => Command::Renew(token),
        Some(token) => Command::Release(token),
    }
}

fn require_seats(held: usize, allowed: usize) -> Result<(), String> {
    if held <= allowed { Ok(()) } else { Err(format!("{held} leases on {allowed} seats")) }
}

fn limits() -> Limits {
    Limits { replicas_min: 3, replicas_max: 3, commands: 60, ..Limits::default() }
}

fn app(bug: Bug, renewals: &'static AtomicU64) -> Simulation<Replicated<Leases>> {
    let make = move || Leases { bug, ..Leases::default() };
    Simulation::for_app(make, |_| Question::Command(Command::Acquire))
        .clients(
            |_| (None, 0),
            move |(held, newest), rng, previous| {
                if let Previous::Reply(reply) = previous {
                    let granted: Option<u64> = *reply.as_ref();
                    if granted.is_some() && granted == *held {
                        renewals.fetch_add(1, Ordering::Relaxed);
                    } else if let Some(token) = granted {
                        assert!(token > *newest, "token {token} is not above {newest}");
                        *newest = token;
                    }
                    *held = granted;
                }
                Question::Command(next_command(*held, rng))
            },
        )
        .invariant(|leases| require_seats(leases.ends.len(), leases.taken))
        .limits(limits())
}

fn tables<const IS_FAULTY: bool>() -> Simulation<TablesInMemory<LeaseTables<IS_FAULTY>>> {
    Simulation::for_tables(LeaseTables, |_| Question::Command(Command::Acquire))
        .clients(
            |_| None,
            |held, rng, previous| {
                if let Previous::Reply(reply) = previous {
                    let reply: &Result<u64, ()> = reply.as_ref();
                    *held = reply.ok().filter(|token| *token > 0);
                }
                Question::Command(next_command(*held, rng))
            },
        )
        .invariant(|view| require_seats(view.range(HELD, ..).count(), SEATS))
        .limits(limits())
}

/// Returns the lines of the summary, and prints the failure in case the test rejects it.
#[expect(clippy::print_stdout, reason = "the harness shows it only on failure")]
fn summary(failure: &Failure) -> Vec<String> {
    let text = failure.to_string();
    println!("{text}");
    let lines: Vec<_> =
        text.lines().take_while(|line| !line.is_empty()).map(String::from).collect();
    let seed = failure.seed;

    assert!(lines.len() <= 20);
    assert!(lines[0].starts_with(&format!("seed {seed} failed: ")));
    assert!(lines[lines.len() - 1].contains(&format!("seeds({seed}..{})", seed + 1)));
    lines
}

static UNCOUNTED: AtomicU64 = AtomicU64::new(0);

#[test]
#[ignore = "slow"]
fn correct_leases_are_renewed_and_keep_their_invariant() {
    static RENEWALS: AtomicU64 = AtomicU64::new(0);

    app(Bug::None, &RENEWALS).linearizable_as_app().seeds(0..3).run().unwrap();
    assert!(RENEWALS.load(Ordering::Relaxed) > 0);
    tables::<false>().seeds(0..2).run().unwrap();
}

#[test]
#[ignore = "slow"]
fn summary_of_a_broken_invariant_ends_with_the_guilty_slot_and_replays() {
    let simulation = app(Bug::FreesAnExpiredLease, &UNCOUNTED);
    let failure = simulation.run().unwrap_err();
    let lines = summary(&failure);
    assert!(lines[0].contains("breaks an invariant") && lines[0].contains("leases on"));

    let (slot, _) = lines[lines.len() - 2].trim().split_once(',').unwrap();
    assert!(lines[0].contains(&format!("after {slot} ")));
    assert!(lines.iter().any(|line| line.contains(slot) && line.contains("Release")));

    let again = simulation.seeds(failure.seed..failure.seed + 1).run().unwrap_err();
    assert_eq!(summary(&again), lines);
}

#[test]
fn release_of_an_app_is_checked_by_the_old_invariants_or_by_its_own() {
    /// Has the state of `Leases`, and from level 1 on forgets which seats are taken.
    #[derive(Default, Deserialize, Serialize)]
    struct Forgetful(Leases);

    impl App for Forgetful {
        type Command = Command;
        type Reply = Option<u64>;

        fn apply(&mut self, cx: &Context, command: Command) -> Option<u64> {
            if cx.level() == 1 {
                self.0.taken = 0;
            }
            self.0.apply(cx, command)
        }

        fn level(&self) -> u32 {
            1
        }
    }

    let rollout = || {
        app(Bug::None, &UNCOUNTED).upgrade_to(Forgetful::default, |_| Command::Acquire).seeds(0..1)
    };
    let violation = rollout().run().unwrap_err().violation.to_string();
    assert!(
        violation.contains("after the upgrade") && violation.contains("leases on"),
        "{violation}"
    );
    rollout().invariant_after_upgrade(|_: &Forgetful| Ok(())).run().unwrap();
}

#[test]
fn client_that_remembers_its_tokens_catches_a_reused_one() {
    let failure = app(Bug::ReusesTokens, &UNCOUNTED).run().unwrap_err();
    assert!(summary(&failure)[0].contains("is not above"));
}

#[test]
fn renewal_that_takes_a_seat_breaks_the_invariant_of_the_tables() {
    let failure = tables::<true>().run().unwrap_err();
    let lines = summary(&failure);
    assert!(lines[0].contains("leases on 3 seats"));
    assert!(lines.iter().any(|line| line.contains("Renew") && line.contains("Ok")));
}

#[test]
fn long_cause_is_cut_in_the_summary_and_whole_after_it() {
    let cause = || format!("{}the end", format!("{}\n", "x".repeat(1000)).repeat(30));
    let simulation = app(Bug::None, &UNCOUNTED).check(move |_| Err(cause()));
    let failure = simulation.run().unwrap_err();
    assert!(summary(&failure).iter().all(|line| line.len() < 300));
    assert!(failure.to_string().contains(&cause()));
}
