//! What health says of a timer whose command returns an error.

use std::time::{Duration, SystemTime};

use paxos::sim::simulate;
use paxos::tables::{AnyTable, Table, TableApp, Transaction, View};
use paxos::{Context, TestCluster};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::cluster::{assert_mentions, cause};

/// A bell without a time is always due now.
const BELLS: Table<u8, Option<SystemTime>> = Table::new("bells");
const CRACKED: u8 = 1;
/// Its command holds the time, and fails too.
const CLOCK: u8 = 0;

#[derive(Deserialize, Serialize)]
enum Command {
    Set(u8, Option<Duration>),
    Cancel(u8),
    Ring(u8),
    Strike(SystemTime),
}

struct Bells;

impl TableApp for Bells {
    type Command = Command;
    type Reply = ();
    type Error = String;
    const TABLES: &[&dyn AnyTable] = &[&BELLS];

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<(), String> {
        match command {
            Command::Set(id, delay) => tx.insert(BELLS, &id, &delay.map(|delay| cx.now() + delay)),
            Command::Ring(CRACKED) | Command::Strike(_) => return Err("cracked".into()),
            Command::Cancel(id) | Command::Ring(id) => _ = tx.remove(BELLS, &id),
        }
        Ok(())
    }

    fn next_timer(view: &View) -> Option<(SystemTime, Command)> {
        let (id, due) = view.range(BELLS, ..).next()?;
        let command = if id == CLOCK { Command::Strike(view.now()) } else { Command::Ring(id) };
        Some((due.unwrap_or(view.now()), command))
    }
}

#[test]
#[ignore = "slow"]
fn failing_timer_is_named_with_its_error_and_delay_until_it_is_gone() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        let node = cluster.start_tables::<Bells>().await.unwrap().remove(0);
        let set = |id, seconds| Command::Set(id, Some(Duration::from_secs(seconds)));

        for (next_seconds, left) in [(0, 0), (5, 0), (3600, 1)] {
            node.execute_all(vec![set(CRACKED, 0), set(2, next_seconds)]).await.unwrap();
            sleep(Duration::from_secs(120)).await;
            let stuck = cause(&node, "timer_stuck").unwrap();
            assert_mentions(&stuck, r#"command {"Ring":1} has failed"#);
            assert_mentions(&stuck, r#"with "cracked""#);
            for text in [stuck, cause(&node, "timer_late").unwrap()] {
                let seconds = text.split(' ').find_map(|word| word.parse::<u64>().ok());
                assert!(matches!(seconds, Some(90..=120)), "{text}");
            }

            node.execute(Command::Cancel(CRACKED)).await.unwrap().unwrap();
            sleep(Duration::from_secs(1)).await;
            assert_eq!([cause(&node, "timer_stuck"), cause(&node, "timer_late")], [None, None]);
            assert_eq!(node.read(|view| view.len(BELLS)).await, Ok(left));
        }
    });
}

#[test]
fn failing_timer_that_follows_the_clock_stays_reported_between_other_commands() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        let node = cluster.start_tables::<Bells>().await.unwrap().remove(0);
        for first in
            [Command::Set(CRACKED, None), Command::Set(CLOCK, Some(Duration::from_secs(1)))]
        {
            node.execute(first).await.unwrap().unwrap();
            for round in 0..100 {
                node.execute(Command::Cancel(9)).await.unwrap().unwrap();
                sleep(Duration::from_millis(100)).await;
                assert!(round < 50 || cause(&node, "timer_stuck").is_some(), "round {round}");
            }
        }
    });
}
