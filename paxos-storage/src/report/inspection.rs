//! Formats an [`Inspection`] as text and as JSON.

use paxos_core::ballot::Ballot;
use paxos_core::ids::Incarnation;
use paxos_core::membership::Member;
use paxos_core::port::{Recovered, StorageError};
use paxos_core::snapshot::{EffectiveMembership, SnapshotMeta};
use serde_json::{Value, json};

use super::Table;
use crate::fs::FileSystem;
use crate::inspect::{Inspection, SegmentSummary};

/// Describes each group and the shared segments as text, without a trailing newline.
pub fn inspection<F: FileSystem>(inspection: &mut Inspection<F>) -> Result<String, StorageError> {
    let mut parts = Vec::new();
    for group in inspection.groups() {
        inspection.turn_to(group);
        let recovered = inspection.recovered()?;
        parts.push(head(inspection, &recovered));

        if parts.len() == 1 {
            parts.push(segments(&inspection.segments()).to_string());
        }

        let snapshots = inspection.snapshots();
        if !snapshots.is_empty() {
            parts.push(images(&snapshots).to_string());
        }
        parts.extend(notes(inspection));
    }

    let ranges = retired(inspection).into_iter().map(|[first, last]| {
        if first == last { first.to_string() } else { format!("{first} to {last}") }
    });
    let ranges: Vec<_> = ranges.collect();
    if !ranges.is_empty() {
        parts.push(format!("retired groups: {}", ranges.join(", ")));
    }
    Ok(parts.join("\n"))
}

/// Describes the directory as JSON. Groups other than the first are listed under `others`, and
/// the first and last id of each range of retired groups under `retired`.
pub fn inspection_json<F: FileSystem>(
    inspection: &mut Inspection<F>,
) -> Result<Value, StorageError> {
    let mut groups = Vec::new();
    for group in inspection.groups() {
        inspection.turn_to(group);
        let recovered = inspection.recovered()?;
        groups.push(as_json(inspection, &recovered));
    }

    let mut others = groups.split_off(1);
    for other in others.iter_mut().filter_map(Value::as_object_mut) {
        // The segments are shared, so list them once.
        other.remove("segments");
    }

    let mut first = groups.remove(0);
    first["others"] = Value::Array(others);
    first["retired"] = json!(retired(inspection));
    Ok(first)
}

fn retired<F: FileSystem>(inspection: &Inspection<F>) -> Vec<[u64; 2]> {
    inspection.retired().iter().map(|ids| [ids.start().number(), ids.end().number()]).collect()
}

fn text(ballot: Option<Ballot>) -> String {
    ballot.map_or("nothing".to_owned(), |ballot| ballot.to_string())
}

fn describe_incarnation(incarnation: Option<Incarnation>) -> String {
    incarnation
        .map_or("never started".to_owned(), |incarnation| format!("incarnation {incarnation}"))
}

fn head<F: FileSystem>(inspection: &Inspection<F>, recovered: &Recovered) -> String {
    let format = inspection.format();
    let members = format.membership.members().map(|member| member.id.number().to_string());
    let members: Vec<_> = members.collect();
    let slots = match inspection.slots() {
        None => "no slots".to_owned(),
        Some((first, last)) => format!("{first} to {last}"),
    };

    let mut lines = vec![
        format!(
            "{} of cluster {}, {}, formatted for replicas {} ({}); {}",
            format.replica,
            format.cluster,
            format.group,
            members.join(", "),
            format.membership.epoch(),
            describe_incarnation(inspection.incarnation())
        ),
        format!(
            "promised {}; committed through {}, trimmed through {}; the log holds {slots}",
            text(recovered.promised),
            recovered.committed,
            recovered.trimmed
        ),
        format!(
            "above what is committed: {} slots accepted, at ballots up to {}, {} known to be chosen",
            recovered.votes.len(),
            text(recovered.votes.iter().map(|vote| vote.ballot).max()),
            recovered.chosen.len()
        ),
    ];

    for governs in &recovered.governs {
        lines.push(format!("membership: {}", who(governs)));
    }
    for (peer, incarnation) in &recovered.peers {
        lines.push(format!("remembers incarnation {incarnation} of {peer}"));
    }
    lines.join("\n")
}

fn segments(segments: &[SegmentSummary]) -> Table {
    let mut table = Table::new(&["segment", "bytes", "used", "boot", "records", "values"]);
    for segment in segments {
        table.row([
            format!("{:016x}", segment.sequence),
            segment.bytes.to_string(),
            segment.used_bytes.to_string(),
            segment.boot.to_string(),
            format!("{} to {}", segment.first_record, segment.last_record),
            segment.values.to_string(),
        ]);
    }
    table
}

fn images(snapshots: &[SnapshotMeta]) -> Table {
    let mut table = Table::new(&["snapshot of", "bytes", "digest", "membership"]);
    for meta in snapshots {
        table.row([
            meta.slot.to_string(),
            meta.bytes.to_string(),
            meta.digest.to_string(),
            governs(meta),
        ]);
    }
    table
}

fn governs(meta: &SnapshotMeta) -> String {
    meta.governs.iter().map(who).collect::<Vec<_>>().join("; ")
}

fn who(governs: &EffectiveMembership) -> String {
    let EffectiveMembership { from, membership } = governs;
    let voters = membership.voters().iter().map(|member| member.id.number().to_string());
    let voters: Vec<_> = voters.collect();
    format!("replicas {} ({}) from {from}", voters.join(", "), membership.epoch())
}

fn notes<F: FileSystem>(inspection: &Inspection<F>) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some((by, remembered)) = inspection.refused() {
        notes.push(format!(
            "! {by} refused this directory, and remembers incarnation {remembered}: it cannot \
             be started again"
        ));
    }

    if let lost @ [first, ..] = &inspection.lost()[..] {
        let count = lost.len();
        notes.push(format!(
            "! damaged slots: {count}, the first {first}: a start repairs them; run `paxos-wal \
             verify` for details"
        ));
    }

    if inspection.torn_bytes() > 0 {
        let bytes = inspection.torn_bytes();
        notes.push(format!("{bytes} bytes at the end belong to a torn write"));
    }

    if let Some(meta) = inspection.unfinished_snapshot() {
        notes.push(format!("a snapshot of {} was being received", meta.slot));
    }
    for slot in inspection.damaged_snapshots() {
        notes.push(format!("! the snapshot of {slot} is damaged and is not used"));
    }
    notes
}

fn ids(members: &[Member]) -> Vec<u16> {
    members.iter().map(|member| member.id.number()).collect()
}

fn spans(governs: &[EffectiveMembership]) -> Vec<Value> {
    let span = |governs: &EffectiveMembership| {
        json!({
            "from": governs.from.number(), "epoch": governs.membership.epoch().number(),
            "voters": ids(governs.membership.voters()),
            "observers": ids(governs.membership.observers()),
        })
    };
    governs.iter().map(span).collect()
}

fn as_json<F: FileSystem>(inspection: &Inspection<F>, recovered: &Recovered) -> Value {
    let format = inspection.format();
    let segments = inspection.segments().into_iter().map(|segment| {
        json!({
            "sequence": segment.sequence, "bytes": segment.bytes, "used_bytes": segment.used_bytes,
            "boot": segment.boot, "first_record": segment.first_record,
            "last_record": segment.last_record, "values": segment.values,
        })
    });

    let snapshots = inspection.snapshots().into_iter().map(|meta| {
        json!({
            "slot": meta.slot.number(), "bytes": meta.bytes, "digest": meta.digest.to_string(),
            "governs": spans(&meta.governs),
        })
    });

    let peers = recovered.peers.iter();
    let refused = inspection.refused();
    json!({
        "cluster": format.cluster.to_string(),
        "group": format.group.number(),
        "replica": format.replica.number(),
        "life": inspection.incarnation().map(|incarnation| incarnation.to_string()),
        "epoch": format.membership.epoch().number(),
        "voters": ids(format.membership.voters()),
        "observers": ids(format.membership.observers()),
        "governs": spans(&recovered.governs),
        "promised": recovered.promised.map(|ballot| ballot.to_string()),
        "committed": recovered.committed.number(),
        "trimmed": recovered.trimmed.number(),
        "first": inspection.slots().map(|(first, _)| first.number()),
        "last": inspection.slots().map(|(_, last)| last.number()),
        "accepted": recovered.votes.iter().map(|vote| {
            json!({ "slot": vote.slot.number(), "ballot": vote.ballot.to_string() })
        }).collect::<Vec<_>>(),
        "chosen": recovered.chosen.iter().map(|(slot, _)| slot.number()).collect::<Vec<_>>(),
        "lost": recovered.lost.iter().map(|slot| slot.number()).collect::<Vec<_>>(),
        "peers": peers.map(|(peer, incarnation)| {
            json!({ "replica": peer.number(), "life": incarnation.to_string() })
        }).collect::<Vec<_>>(),
        "refused": refused.map(|(by, incarnation)| {
            json!({ "by": by.number(), "remembered": incarnation.to_string() })
        }),
        "segments": segments.collect::<Vec<_>>(),
        "torn_bytes": inspection.torn_bytes(),
        "snapshots": snapshots.collect::<Vec<_>>(),
        "damaged_snapshots": inspection.damaged_snapshots().iter()
            .map(|slot| slot.number()).collect::<Vec<_>>(),
    })
}
