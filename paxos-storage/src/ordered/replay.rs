//! Rebuilds the state of all groups from the records, and starts an incarnation.

use std::collections::BTreeMap;

use paxos_core::codec::decode_membership;
use paxos_core::ids::{ClusterId, GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::port::{Format, Recovered, RecoveredVote, Start, StorageError};
use paxos_core::snapshot::EffectiveMembership;

use super::images::Images;
use super::log::{Group, Log, Progress};
use super::records::{Kind, Record};
use crate::layout::Owner;
use crate::retired::Retired;
use crate::returns::{Position, Return, Returns};

struct Replay<'a> {
    owner: Owner,
    last: Option<Incarnation>,
    groups: BTreeMap<GroupId, (Group, Recovered)>,
    images: &'a mut Images,
    retired: &'a mut Retired,
    returns: &'a mut Returns,
}

pub(super) fn recover(
    log: &mut Log,
    format: &Format,
    nonce: u32,
) -> Result<Vec<Recovered>, StorageError> {
    let Log { records, images, owner, retired, returns, .. } = log;
    let mut replay =
        Replay { owner: *owner, last: None, groups: BTreeMap::new(), images, retired, returns };
    records.replay(|record| replay.take(record))?;

    let Replay { last, groups, .. } = replay;
    let incarnation = last.map_or(Incarnation::first(nonce), |last| last.following(nonce));
    let mut all = Vec::new();
    if last.is_none() {
        log.stage_group(format);
        all.push(Recovered::formatted(format.clone(), incarnation));
    } else if !groups.contains_key(&format.group) && !log.retired.contains(format.group) {
        let what = format!("the key-value store was not created for {}", format.group);
        return Err(StorageError::Mismatch { what });
    }

    for (id, (group, recovered)) in groups {
        let Progress { committed, trimmed, clock, promised } = group.progress;
        let snapshot = log.images.newest_intact(id, trimmed, &mut log.records)?;
        let start = Start::Again;
        log.groups.insert(id, group);
        all.push(Recovered {
            start,
            incarnation,
            promised,
            committed,
            trimmed,
            clock,
            snapshot,
            ..recovered
        });
    }

    let cluster = format.cluster.bits();
    let replica = format.replica.number().into();
    let words = [cluster as u64, (cluster >> 64) as u64, replica, incarnation.bits()];
    log.records.put(Kind::Owner.key(), &words, &[]);
    log.commit()?;
    log.incarnation = Some(incarnation);
    Ok(all)
}

impl Replay<'_> {
    fn take(&mut self, mut record: Record) -> Result<(), StorageError> {
        let key = record.key;
        let id = GroupId::new(key.scope);
        let slot = Slot::new(key.number);
        let found = self.groups.get_mut(&id).ok_or(key);
        let found = || found.map_err(|key| key.damaged("its group is missing"));
        let membership =
            |bytes: &[u8]| decode_membership(bytes).map_err(|error| key.damaged(error));

        match key.kind {
            Kind::Root | Kind::Chunk => return Err(key.damaged("it is unexpected")),
            Kind::Owner => self.take_owner(record)?,
            Kind::Refusal => {
                let by = record.replica()?;
                let remembered = Incarnation::from_bits(record.word()?);
                return Err(StorageError::Refused { by, remembered });
            }
            Kind::Retired => self.retired.insert(id),
            Kind::Returned => {
                let latest = Return { replica: record.replica()?, start: Position::default() };
                self.returns.insert(id, latest);
            }
            Kind::Format => {
                let last = self.last.ok_or_else(|| Kind::Owner.key().damaged("it is missing"))?;
                let replica = record.replica()?;
                let membership = membership(&record.rest)?;
                let format = Format { cluster: self.owner.cluster, group: id, replica, membership };
                self.groups.insert(id, (Group::new(replica), Recovered::formatted(format, last)));
            }
            Kind::Progress => found()?.0.progress = Progress::decode(record)?,
            Kind::Peer => {
                let peer = u16::try_from(key.number).map_err(|error| key.damaged(error))?;
                let incarnation = Incarnation::from_bits(record.word()?);
                found()?.1.peers.push((ReplicaId::new(peer), incarnation));
            }
            Kind::Membership => {
                let membership = membership(&record.rest)?;
                found()?.1.governs.push(EffectiveMembership { from: slot, membership });
            }
            Kind::Vote | Kind::Chosen => {
                let (group, recovered) = found()?;
                group.bytes += record.rest.len() as u64;
                if slot > group.progress.committed {
                    match record.into_value()? {
                        (Some(ballot), value) => {
                            recovered.votes.push(RecoveredVote { slot, ballot, value });
                        }
                        (None, value) => recovered.chosen.push((slot, value)),
                    }
                }
            }
            Kind::Note => found()?.0.note = Some(record.rest),
            Kind::Image => self.images.replay(record)?,
        }
        Ok(())
    }

    fn take_owner(&mut self, mut record: Record) -> Result<(), StorageError> {
        let cluster = ClusterId::new(u128::from(record.word()?) | u128::from(record.word()?) << 64);
        let replica = record.replica()?;
        if self.owner != (Owner { cluster, replica }) {
            let what = format!(
                "the key-value store belongs to {replica} of cluster {cluster}, not to {} of \
                 cluster {}; give each replica its own store",
                self.owner.replica, self.owner.cluster
            );
            return Err(StorageError::Mismatch { what });
        }

        self.last = Some(Incarnation::from_bits(record.word()?));
        Ok(())
    }
}
