//! Indexes whose keys can be written and looked up, but not read back.

use paxos::sim::simulate;
use paxos::tables::{AnyIndex, AnyTable, Index, Table, TableApp, Transaction, View};
use paxos::{Context, TestCluster};
use serde::{Deserialize, Deserializer, Serialize};

use super::cluster::{assert_mentions, cause};

#[derive(Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(untagged)]
enum Owner {
    Person(u64),
    Team { club: u64, team: u64 },
}

/// The bytes of each team begin with those of the person.
fn owner(team: u64) -> Owner {
    if team == 0 { Owner::Person(1) } else { Owner::Team { club: 1, team } }
}

#[derive(Eq, Ord, PartialEq, PartialOrd, Serialize)]
struct WriteOnly(u64);

impl<'de> Deserialize<'de> for WriteOnly {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        panic!("this key is only looked up")
    }
}

/// The team of each boat.
const BOATS: Table<u64, u64> = Table::new("boats");
const BY_OWNER: Index<Owner, u64, u64> = Index::new("by_owner", BOATS, |team| owner(*team));
const BY_TEAM: Index<WriteOnly, u64, u64> =
    Index::new("by_team", BOATS, |team| WriteOnly(*team)).unique_from(1);

/// At level 1, it has the second index.
struct Harbour<const LEVEL: u32>;

impl<const LEVEL: u32> TableApp for Harbour<LEVEL> {
    type Command = (u64, u64);
    type Reply = ();
    type Error = ();
    const LEVEL: u32 = LEVEL;
    const TABLES: &[&dyn AnyTable] = &[&BOATS];
    const INDEXES: &[&dyn AnyIndex] =
        if LEVEL == 0 { &[&BY_OWNER] } else { &[&BY_OWNER, &BY_TEAM] };

    fn apply(tx: &mut Transaction, _: &Context, (boat, team): (u64, u64)) -> Result<(), ()> {
        tx.insert(BOATS, &boat, &team);
        Ok(())
    }
}

/// The entry of boat 7 has the bytes of team 7.
const ROWS: [(u64, u64); 4] = [(1, 7), (2, 7), (7, 0), (8, 0)];

fn boats_of(view: &View, team: u64) -> Vec<u64> {
    view.index(BY_OWNER).get(&owner(team)).map(|(boat, _)| boat).collect()
}

#[test]
fn lookup_of_an_untagged_enum_finds_exactly_its_rows() {
    let mut tx = Transaction::new::<Harbour<0>>();
    for (boat, team) in ROWS {
        tx.insert(BOATS, &boat, &team);
    }
    assert_eq!([7, 0, 8].map(|team| boats_of(&tx, team)), [vec![1, 2], vec![7, 8], vec![]]);
}

#[test]
fn cluster_accepts_the_rows_of_an_index_with_an_untagged_enum() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = cluster.start_tables::<Harbour<0>>().await.unwrap();
        for row in ROWS {
            assert_eq!(nodes[0].execute(row).await, Ok(Ok(())));
        }

        let scan = nodes[1].read(|view| view.index(BY_OWNER).range(..).count()).await;
        assert_mentions(&scan.unwrap_err(), "cannot read a key");
        assert_eq!(nodes[1].read(|view| boats_of(view, 7)).await, Ok(vec![1, 2]));
    });
}

#[test]
fn warning_of_a_duplicate_whose_key_panics_stops_no_node() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        cluster.start_tables::<Harbour<0>>().await.unwrap();
        let node = cluster.restart_tables::<Harbour<1>>(0).await.unwrap();
        for row in ROWS {
            assert_eq!(node.execute(row).await, Ok(Ok(())));
        }
        assert_mentions(&cause(&node, "duplicate_keys").unwrap(), "an unreadable key");
    });
}
