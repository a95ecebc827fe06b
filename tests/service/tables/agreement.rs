//! While builds differ, no answer comes from tables that a repair replaces.

use std::time::Duration;

use paxos::tables::{AnyIndex, AnyTable, Index, Table, TableApp, Transaction};
use paxos::{Context, TestCluster};
use testkit::eventually;
use tokio::time::{Instant, sleep};

use crate::support::simulation::simulate;

const NAMES: Table<u64, String> = Table::new("names");
const FOLDED: Index<String, u64, String> =
    Index::new("by_name", NAMES, |name: &String| name.to_lowercase()).unique();
const EXACT: Index<String, u64, String> = Index::new("by_name", NAMES, String::clone).unique();

/// Build 1 has the same code as build 0, and build 2 has edited the function of the index.
struct Register<const BUILD: u8>;

impl<const BUILD: u8> TableApp for Register<BUILD> {
    type Command = String;
    type Reply = bool;
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&NAMES];
    const INDEXES: &[&dyn AnyIndex] = if BUILD == 2 { &[&EXACT] } else { &[&FOLDED] };

    fn apply(tx: &mut Transaction, _: &Context, name: String) -> Result<bool, ()> {
        Ok(tx.try_insert(NAMES, &tx.len(NAMES), &name).is_ok())
    }
}

/// **H28** While the last build list has another build than their own, tables give no reply or answer from a slot
/// until most voters have had their digest at that slot or a later one.
#[test]
fn h28_write_that_only_an_edited_index_accepts_is_neither_answered_nor_read() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = cluster.start_tables::<Register<0>>().await.unwrap();
        assert_eq!(nodes[0].execute("ada".to_owned()).await, Ok(Ok(true)));
        let edited = cluster.restart_tables::<Register<2>>(2).await.unwrap();
        assert_eq!(edited.execute("bob".to_owned()).await, Ok(Ok(true)));

        let reading = async {
            for _ in 0..20 {
                assert_ne!(edited.read(|view| view.len(NAMES)).await, Ok(3));
                sleep(Duration::from_millis(5)).await;
            }
        };
        let (reply, ()) = tokio::join!(edited.execute("Ada".to_owned()), reading);
        assert_ne!(reply, Ok(Ok(true)));
        let rows =
            eventually("the repair", async || edited.read(|view| view.len(NAMES)).await.ok());
        assert_eq!(rows.await, 2);
    });
}

#[test]
fn builds_that_agree_do_not_wait_for_an_audit_or_a_stopped_member() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        cluster.start_tables::<Register<0>>().await.unwrap();
        let other = cluster.restart_tables::<Register<1>>(2).await.unwrap();
        cluster.stop(1).await;
        eventually("a leader", async || other.execute("ada".to_owned()).await.ok()).await.unwrap();

        let began = Instant::now();
        for number in 2..22 {
            assert_eq!(other.execute(number.to_string()).await, Ok(Ok(true)));
            assert_eq!(other.read(|view| view.len(NAMES)).await, Ok(number));
        }
        assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    });
}
