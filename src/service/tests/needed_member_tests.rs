//! While a panic is undecided, nothing but an order removes a member that may have answered it.

use core::pin::pin;
use core::task::Poll;

use futures::future::join_all;
use futures::poll;
use paxos_core::ids::GroupId;
use paxos_core::membership::Change;
use paxos_env::fs;
use scratch_space::copy_files;
use testkit::until_within;

use super::support::groups::create;
use super::*;
use crate::operations::backup::state_files::{OWNER, replica_dir};
use crate::service::membership::voters::make_change;
use crate::service::{Kinds, Opener, OperationError};
use crate::tables::{AnyTable, Table, TableApp, Tables, Transaction};
use crate::types::error::{ClientError, Rejection};

const TENANT: GroupId = GroupId::new(7);
const MARKS: Table<u8, ()> = Table::new("marks");
const FAULTY: bool = false;
const FIXED: bool = true;

/// The faulty build panics at every command.
struct Marks<const IS_FIXED: bool>;

type Host<const IS_FIXED: bool> = AppNode<Tables<Marks<IS_FIXED>>>;

impl<const IS_FIXED: bool> TableApp for Marks<IS_FIXED> {
    type Command = u8;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&MARKS];

    fn apply(tx: &mut Transaction, _: &Context, mark: u8) -> Result<(), ()> {
        tx.insert(MARKS, &mark, &());
        assert!(IS_FIXED, "this build is faulty");
        Ok(())
    }
}

async fn start_host<const IS_FIXED: bool>(site: &Site, index: usize) -> Host<IS_FIXED> {
    let kinds = Kinds::new().tables::<Marks<IS_FIXED>>("marks");
    Opener::new(site.settings(index)).kinds(kinds).tables().await.unwrap()
}

/// Founds three hosts with the faulty build, and a group on them.
async fn found(site: &Site) -> Vec<Host<FAULTY>> {
    let hosts = join_all((0..3).map(|index| start_host(site, index))).await;
    for host in &hosts {
        timeout(PATIENCE, host.ready()).await.unwrap().unwrap();
    }

    create(&hosts[0].host(), [TENANT.number()], "marks").await;
    hosts
}

/// The third host gets the fixed build and answers a command. All are killed before it is copied.
/// Returns the directory of the replica that has answered.
async fn answer_alone(site: &Site) -> PathBuf {
    let hosts = found(site).await;
    hosts[2].shutdown().await.unwrap();
    let third = start_host::<FIXED>(site, 2).await;
    assert_eq!(count_marks(&third).await, 0);
    let group = third.host().group::<Tables<Marks<FIXED>>>(TENANT).await.unwrap();
    let mut identity = third.parts.state.node().unwrap().identity;
    identity.group = TENANT;
    assert_eq!(group.execute(1).await, Ok(Ok(())));

    let copy = |index| site.dir(index).with_extension("killed");
    for index in 0..3 {
        copy_files(&site.dir(index), &copy(index));
    }
    tokio::try_join!(hosts[0].shutdown(), hosts[1].shutdown(), third.shutdown()).unwrap();
    for index in 0..3 {
        fs::remove_dir_all(site.dir(index)).unwrap();
        fs::rename(copy(index), site.dir(index)).unwrap();
    }
    replica_dir(&site.dir(2).join("replica"), identity)
}

async fn count_marks<const IS_FIXED: bool>(host: &Host<IS_FIXED>) -> u64 {
    let read = async || {
        let group = host.host().group::<Tables<Marks<IS_FIXED>>>(TENANT).await.ok()?;
        group.read(|view| view.len(MARKS)).await.ok()
    };
    eventually("a read", read).await
}

#[test]
#[ignore = "slow"]
fn rebuild_keeps_the_only_replica_that_has_answered() {
    simulate(async {
        let site = Site::new().await;
        let path = answer_alone(&site).await.join(OWNER);
        let hosts = join_all([0, 1].map(|index| start_host::<FAULTY>(&site, index))).await;
        let is_stuck = |host: &Host<FAULTY>| host.prometheus().contains("stuck_at_panic");
        until_within(PATIENCE, "the wait", || hosts.iter().all(is_stuck)).await;
        let placement = hosts[0].host().placement(TENANT).unwrap();

        // As with a wrong volume, the replica cannot start, so its host asks for a rebuild.
        let owner = fs::read(&path).unwrap();
        fs::write(&path, "another replica\n").unwrap();
        let third = start_host::<FIXED>(&site, 2).await;
        until_within(PATIENCE, "the damage", || third.prometheus().contains("state_damaged")).await;
        sleep(Duration::from_secs(20)).await;
        assert_eq!(hosts[0].host().placement(TENANT).unwrap(), placement);
        assert!(hosts.iter().all(is_stuck));

        third.shutdown().await.unwrap();
        fs::write(&path, owner).unwrap();
        let _third = start_host::<FIXED>(&site, 2).await;
        assert_eq!(count_marks(&hosts[0]).await, 1);
    });
}

/// The removal's task is resumed only while the leader waits at a panic, as a busy runtime might do.
#[test]
#[ignore = "slow"]
fn panic_during_the_check_of_the_groups_stops_an_automatic_removal() {
    simulate(async {
        let site = Site::new().await;
        let hosts = found(&site).await;
        let spare = start_host::<FAULTY>(&site, 3).await;
        let has_joined = async || hosts[0].membership()?.contains(spare.id()?).then_some(());
        eventually("the fourth host", has_joined).await;
        sleep(Duration::from_secs(2)).await;

        let leader = hosts.iter().find(|host| host.id() == host.leader()).unwrap();
        let state = &leader.parts.state;
        let node = state.started().await.unwrap();
        let membership = node.membership();
        let change = Change::Remove(spare.id().unwrap());
        let next = membership.changed(change.clone()).unwrap();
        let remove = || make_change(state, node, &membership, change.clone());

        let mut removal = pin!(remove());
        let mut outcome = poll!(&mut removal);
        assert!(outcome.is_pending(), "the first check passes");
        for _ in 0..20 {
            sleep(Duration::from_millis(100)).await;
            let resume = async {
                let is_needed = || node.access().drops_needed_member(&next);
                until_within(PATIENCE, "the panic", is_needed).await;
                poll!(&mut removal)
            };
            let (reply, polled) = tokio::join!(leader.execute(1), resume);
            assert!(matches!(reply, Err(ClientError::Rejected(Rejection::Panicked(_)))));

            outcome = polled;
            if outcome.is_ready() {
                break;
            }
        }

        let Poll::Ready(Err(OperationError::Unavailable(reason))) = outcome else {
            panic!("the removal was not refused: {outcome:?}");
        };
        assert!(reason.contains("may have applied a command"), "{reason}");
        assert_eq!(node.membership(), membership);

        // Only the panic was in the way.
        remove().await.unwrap();
    });
}
