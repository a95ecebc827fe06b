//! Tests of how a starting node picks its snapshot and client id.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::BTreeSet;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use paxos_core::ids::{ClusterId, GroupId, Incarnation};
use paxos_core::membership::Membership;
use paxos_core::snapshot::EffectiveMembership;
use paxos_core::value::Level;
use paxos_storage::MemoryStorage;

use crate::runtime::snapshot::image::Head;
use crate::types::machine::{Batch, SnapshotStream};

use super::*;
/// A state machine that fails to restore the snapshots of some slots.
#[derive(Default)]
struct Picky {
    state: Vec<u8>,
    refuses: Vec<u64>,
    /// The slot that the machine itself has persisted.
    applied: u64,
}

#[async_trait]
impl StateMachine for Picky {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    async fn apply(&mut self, batch: Batch<u64>) -> Vec<u64> {
        batch.commands
    }

    async fn query(&self, (): ()) {}

    fn applied(&self) -> Slot {
        Slot::new(self.applied)
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::empty().boxed())
    }

    async fn restore(&mut self, slot: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        self.state.clear();
        while let Some(piece) = from.next().await {
            self.state.extend_from_slice(&piece.map_err(SnapshotError::Io)?);
        }

        if self.refuses.contains(&slot.number()) {
            return Err(SnapshotError::Io(std::io::Error::other(format!("not that of {slot}"))));
        }
        Ok(())
    }
}

/// Returns storage with snapshots of slots 3, 5 and 9, and a log trimmed through `trimmed`.
fn session_state(trimmed: u64) -> (Box<dyn SnapshotStore>, Recovered) {
    let membership = Membership::voters_only([ReplicaId::new(1)]).unwrap();
    let cluster = ClusterId::new(1);
    let group = GroupId::default();
    let replica = ReplicaId::new(1);
    let format = Format { cluster, group, replica, membership: membership.clone() };
    let mut storage = MemoryStorage::formatted(format);
    let mut recovered = storage.recover(7).unwrap().pop().unwrap();
    let mut store = storage.snapshots().unwrap();

    for slot in [3, 5, 9] {
        let head =
            Head::of(Slot::new(slot), &SessionTable::new(Bounds::default()), Level::default());
        let mut writer = store.create(group).unwrap();
        writer.write(&head.encode()).unwrap();
        writer.write(&Bytes::from(vec![slot as u8; 4])).unwrap();

        let (bytes, digest) = writer.image();
        let governs =
            vec![EffectiveMembership { from: Slot::FIRST, membership: membership.clone() }];
        let slot = head.slot;
        let clock = head.clock;
        let meta = SnapshotMeta { group, slot, clock, governs, bytes, digest };
        writer.finish(&meta).unwrap();
        recovered.snapshot = Some(meta);
    }

    recovered.trimmed = Slot::new(trimmed);
    (store, recovered)
}

/// Returns the slot of the snapshot restored by a machine that cannot read those in `refuses`.
async fn goes_on(trimmed: u64, refuses: &[u64]) -> Result<u64, StartError> {
    goes_on_from(0, trimmed, refuses).await
}

async fn goes_on_from(applied: u64, trimmed: u64, refuses: &[u64]) -> Result<u64, StartError> {
    let mut machine = Picky { state: Vec::new(), refuses: refuses.to_vec(), applied };
    let (store, mut recovered) = session_state(trimmed);
    let bounds = Bounds::default();
    let restored = restore_at_startup(
        Some(store),
        &mut recovered,
        &mut machine,
        None,
        bounds,
        ReadMode::Inline,
    )
    .await?;
    let slot = recovered.snapshot.unwrap().slot;
    assert_eq!(machine.state, [slot.number() as u8; 4]);

    let known: Vec<_> =
        restored.snapshot_init.known.iter().map(|meta| meta.slot.number()).collect();
    let expected = [3, 5, 9].into_iter().filter(|known| *known <= slot.number());
    assert_eq!(
        known,
        expected.collect::<Vec<_>>(),
        "unreadable snapshots are not offered to peers"
    );

    let unrestorable: Vec<_> =
        restored.snapshot_init.unrestorable.iter().map(|name| name.slot.number()).collect();
    assert_eq!(unrestorable.len(), [5, 9].iter().filter(|newer| **newer > slot.number()).count());
    Ok(slot.number())
}

/// A failed restore corrupts the machine's state, so the older snapshot must be restored even if
/// the machine was ahead of it.
#[tokio::test]
async fn n8_failed_restore_forces_restore_of_older_snapshot() {
    assert_eq!(goes_on_from(8, 3, &[9]).await.unwrap(), 5);
}

#[tokio::test]
async fn n8_falls_back_to_older_snapshot_if_log_covers_the_rest() {
    assert_eq!(goes_on(3, &[]).await.unwrap(), 9);
    assert_eq!(goes_on(3, &[9]).await.unwrap(), 5);
    assert_eq!(goes_on(5, &[9]).await.unwrap(), 5);
    assert_eq!(goes_on(0, &[5, 9]).await.unwrap(), 3);

    let error = goes_on(6, &[9]).await.unwrap_err();
    let StartError::Restore { slot, trimmed, why: error } = error else { panic!("{error}") };
    assert_eq!((slot, trimmed), (Slot::new(9), Slot::new(6)), "slot 6 is trimmed");
    assert!(error.to_string().contains("not that of slot 9"), "{error}");

    // If several fail, the error names the newest.
    let error = goes_on(0, &[3, 5, 9]).await.unwrap_err();
    assert!(matches!(error, StartError::Restore { slot, .. } if slot == Slot::new(9)), "{error}");
}

/// A wiped replica starts again at its first incarnation. If it reused a client id, its new
/// requests would be taken for retries of old ones.
#[test]
fn client_id_is_unique_per_incarnation_and_directory() {
    let incarnation = |boot, nonce| client_id(ReplicaId::new(4), Incarnation::new(boot, nonce));
    let incarnations = [(1, 0x0001_5254), (1, 0x0002_5254), (2, 0x0001_5254), (1, 0x0001_5255)];
    let ids: BTreeSet<_> =
        incarnations.into_iter().map(|(boot, nonce)| incarnation(boot, nonce)).collect();
    assert_eq!(ids.len(), incarnations.len());
    assert!(!ids.contains(&client_id(ReplicaId::new(5), Incarnation::new(1, 0x0001_5254))));
}
