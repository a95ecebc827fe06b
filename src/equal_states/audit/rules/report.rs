//! What a replica tells the leader about its state. See docs/formats/app.md for the layout.

use core::hash::Hasher as _;

use paxos_core::trace::Digest;
use serde::{Deserialize, Serialize};

use super::Past;

/// The most fields in a fingerprint.
pub(crate) const FIELDS_MAX: usize = 256;
/// The largest encoded frame that is read.
const FRAME_BYTES_MAX: usize = 16 << 10;

/// The digests of all values at one path of field names. A digest is `None` if it changes when the
/// state is restored.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) struct FieldDigest {
    /// A hash of the path.
    pub(crate) path: u64,
    /// A hash of the number of values, and of the kinds and variants at and above the path. For a
    /// table, the fingerprint of its types.
    pub(crate) form: u64,
    /// Leaves out nested structs and the order of all sequences, so two releases can compare it.
    pub(crate) portable: Option<u64>,
    /// Includes them, as far as the order is known to be part of the state.
    pub(crate) exact: Option<u64>,
}

/// The digests of a state.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) struct Fingerprint {
    /// Identifies the executable and the state's type.
    pub(crate) program: Option<u64>,
    /// A hash of all names of fields and variants in the state.
    pub(crate) schema: Option<u64>,
    /// The app's own digest, which replaces `fields`.
    pub(crate) explicit: Option<u128>,
    /// Outer fields first.
    pub(crate) fields: Vec<FieldDigest>,
}

fn both_differ<T: Eq>(own: Option<T>, theirs: Option<T>) -> bool {
    own.zip(theirs).is_some_and(|(own, theirs)| own != theirs)
}

impl Fingerprint {
    /// The `schema` of all tables. Rows are copied as bytes, so no copy drops a field.
    pub(crate) const TABLES_SCHEMA: u64 = 0;

    pub(crate) fn has_program_of(&self, other: &Self) -> bool {
        self.program.is_some() && self.program == other.program
    }

    /// Returns whether either state can replace the other without losing a field.
    pub(crate) fn has_fields_of(&self, other: &Self) -> bool {
        self.has_program_of(other) || self.schema.is_some() && self.schema == other.schema
    }

    /// Returns whether this state's release is certain to accept a copy of `source`. Tables are given
    /// up before their copy is read, so they need the source's types for each table that has rows.
    pub(crate) fn accepts_copy_of(&self, source: &Self) -> bool {
        if self.has_program_of(source) || source.schema != Some(Self::TABLES_SCHEMA) {
            return source.has_fields_of(self);
        }

        let has_types = |table: &FieldDigest| {
            self.fields.iter().any(|own| (own.path, own.form) == (table.path, table.form))
        };
        source.fields.iter().filter(|table| table.portable != Some(0)).all(has_types)
    }

    pub(crate) fn differs_from(&self, other: &Self) -> bool {
        both_differ(self.explicit, other.explicit) || self.differing_field(other).is_some()
    }

    /// Returns the index of the innermost field that differs.
    pub(crate) fn differing_field(&self, other: &Self) -> Option<usize> {
        self.find_difference(other, self.has_program_of(other))
    }

    /// Like [`Fingerprint::differing_field`], for states that are known to be of one program.
    pub(crate) fn differing_field_of_one_type(&self, other: &Self) -> Option<usize> {
        self.find_difference(other, true)
    }

    /// Returns a hash that is equal for equal states with the same fields.
    pub(crate) fn digest(&self) -> u64 {
        let bytes = postcard::to_vec(&(self.explicit, &self.fields));
        let mut digest = Digest::new();
        digest.write(&bytes.expect("a fingerprint is plain data"));
        digest.finish()
    }

    fn find_difference(&self, other: &Self, is_one_program: bool) -> Option<usize> {
        if self.fields == other.fields {
            return None;
        }

        self.fields.iter().rposition(|own| {
            other.fields.iter().find(|theirs| theirs.path == own.path).is_some_and(|theirs| {
                let is_comparable = is_one_program || own.form == theirs.form;
                is_comparable && both_differ(own.portable, theirs.portable)
                    || is_one_program && both_differ(own.exact, theirs.exact)
            })
        })
    }
}

/// Whether a state is known to include everything that its commands said.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) enum Provenance {
    #[default]
    Complete,
    /// It comes from a peer's snapshot, and is as complete as that was.
    Received,
    /// A command was applied without one of its fields.
    Lossy,
}

/// A replica's answer to a check.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct Report {
    /// `None` if the state cannot be hashed.
    pub(crate) fingerprint: Option<Fingerprint>,
    pub(crate) provenance: Provenance,
    /// Whether the replica has lost an earlier verdict and does not serve.
    pub(crate) is_diverged: bool,
    /// Whether a majority has kept the state since it was started or copied.
    pub(crate) was_confirmed: bool,
    /// The slot of the snapshot that the state was last restored from.
    pub(crate) restored: u64,
    /// The slot from which the replica has run beside a release without audits.
    pub(crate) mixed_since: Option<u64>,
    /// This and the fields below are sent beside the report.
    #[serde(skip)]
    pub(crate) evidence: Option<Evidence>,
    /// `None` if the replica does not know it.
    #[serde(skip)]
    pub(crate) past: Option<Past>,
    /// Whether the replica is suspended, and another had a confirmation that it lacks.
    #[serde(skip)]
    pub(crate) is_outdated: bool,
    /// Whether the replica has applied no command since its last confirmation.
    #[serde(skip)]
    pub(crate) is_idle: bool,
    /// The slot of the panic whose confirmation the replica waits for.
    #[serde(skip)]
    pub(crate) panicked_at: Option<u64>,
    /// Whether that was before the tables were opened or copied.
    #[serde(skip)]
    pub(crate) is_panic_inherited: bool,
    /// Whether an operator has let this app change its past from `restored` on, and not all members have
    /// agreed with it since. It is sent in place of `is_panic_inherited`, which only tables have.
    #[serde(skip)]
    pub(crate) is_recomputed: bool,
}

impl Report {
    /// The `served_through` of a state that a majority has kept since it was started.
    const SERVING: u64 = u64::MAX;

    /// Returns the last slot at which a majority may have confirmed the state, or zero. It takes the
    /// place of a past that is unknown.
    pub(crate) fn served_through(&self) -> u64 {
        let Evidence { unchanged_at, changed_at, is_suspended, .. } =
            self.evidence.unwrap_or_default();
        let is_in_use = (!self.is_diverged || is_suspended) && changed_at.is_none();
        let served = if self.was_confirmed { Self::SERVING } else { unchanged_at };
        self.past.as_ref().map_or(0, Past::latest).max(if is_in_use { served } else { 0 })
    }

    /// Returns whether the replica does not serve because of a verdict that it has lost.
    pub(crate) fn has_lost(&self) -> bool {
        self.is_diverged && self.evidence.is_none_or(|own| !own.is_suspended)
    }

    pub(crate) fn has_panicked(&self) -> bool {
        self.panicked_at.is_some()
    }

    /// Returns whether the state rests only on this incarnation's replay of the whole log.
    pub(crate) fn is_fresh_replay(&self) -> bool {
        self.served_through() == 0 && self.restored == 0
    }
}

/// What speaks for or against a replica's state, apart from the states of the others.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) struct Evidence {
    /// The slot of a confirmed record that the replay at startup reproduced, or zero.
    pub(crate) unchanged_at: u64,
    /// The slot of the record that it did not reproduce.
    pub(crate) changed_at: Option<u64>,
    /// Whether the replica stopped serving for a dispute, and has lost no verdict.
    pub(crate) is_suspended: bool,
    /// Whether an operator has chosen this state.
    pub(crate) is_chosen: bool,
    /// The [`Fingerprint::digest`] of a replay from the last agreed snapshot.
    pub(crate) replayed: Option<u64>,
    /// Whether another program wrote the replica's record.
    pub(crate) is_upgraded: bool,
}

/// A host frame about the check in one slot.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum AuditFrame {
    // A variant's place is its code, so those that are no longer sent keep theirs.
    Retired0,
    Retired1,
    /// About no check: the replicas of an app take turns at snapshots.
    Turn(TurnFrame),
    Retired3,
    /// About no check: asks the leader for one. Tables send their applied slot.
    Recheck,
    Retired5,
    /// The receiver's tables may serve.
    Verified,
    /// With the report's `past`, `is_outdated`, `is_idle`, `is_panic_inherited` and `panicked_at`.
    ReportWithPast(Box<Report>, Box<Evidence>, Option<Past>, [bool; 3], Option<u64>),
    /// More than half of all members had the receiver's state, which now has this past.
    ConfirmedWithPast(Past),
    /// The past that the receiver has once this check has repaired it.
    PastOfSource(Option<Past>),
    /// About no check: an encoded frame of the rules on panics.
    Skip(Vec<u8>),
    /// About no check: the digest of the sender's tables after that slot, or `None` if it abstains.
    Digest(Option<u128>),
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum TurnFrame {
    Request,
    Grant,
    Release,
}

impl AuditFrame {
    pub(super) fn of_report(mut report: Box<Report>) -> Self {
        let evidence = Box::new(report.evidence.unwrap_or_default());
        let past = report.past.take();
        let panicked_at = report.panicked_at;
        let of_subject = report.is_panic_inherited || report.is_recomputed;
        let flags = [report.is_outdated, report.is_idle, of_subject];
        Self::ReportWithPast(report, evidence, past, flags, panicked_at)
    }

    pub(super) fn into_report(self) -> Option<Report> {
        let Self::ReportWithPast(report, evidence, past, flags, panicked_at) = self else {
            return None;
        };
        let [is_outdated, is_idle, is_panic_inherited] = flags;
        Some(Report {
            evidence: Some(*evidence),
            past,
            is_outdated,
            is_idle,
            panicked_at,
            is_panic_inherited,
            ..*report
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("the frame holds only numbers and lists")
    }

    /// Accepts only what [`AuditFrame::encode`] writes, within the limits.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > FRAME_BYTES_MAX {
            return None;
        }

        let frame: Self = postcard::from_bytes(bytes).ok()?;
        let fields =
            frame.clone().into_report().and_then(|own| Some(own.fingerprint?.fields.len()));
        (fields <= Some(FIELDS_MAX) && frame.encode() == bytes).then_some(frame)
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::{ReplicaId, Slot};

    use super::*;

    fn frame(number: u64, count: usize) -> AuditFrame {
        let digest = Some(number);
        let field = FieldDigest { path: number, form: number, portable: digest, exact: digest };
        let fields = vec![field; count];
        let fingerprint = Fingerprint { program: Some(5), schema: Some(6), explicit: None, fields };
        AuditFrame::of_report(Box::new(Report {
            fingerprint: Some(fingerprint),
            provenance: Provenance::Lossy,
            is_diverged: true,
            was_confirmed: false,
            restored: 9,
            mixed_since: Some(4),
            ..Report::default()
        }))
    }

    #[test]
    fn layout_is_pinned_and_limited() {
        let bytes = frame(7, 1).encode();
        assert_eq!(bytes[..20], [7, 1, 1, 5, 1, 6, 0, 1, 7, 7, 1, 7, 1, 7, 2, 1, 0, 9, 1, 4]);
        assert!((0..bytes.len()).all(|len| AuditFrame::decode(&bytes[..len]).is_none()));

        let evidence = Evidence {
            unchanged_at: 2,
            changed_at: Some(3),
            is_suspended: true,
            is_chosen: false,
            replayed: Some(4),
            is_upgraded: true,
        };
        assert_eq!(AuditFrame::Recheck.encode(), [4]);
        assert_eq!(AuditFrame::Verified.encode(), [6]);

        let mut past = Past::default();
        past.add(ReplicaId::new(2), Slot::new(9));
        let with_past = |report, past| {
            AuditFrame::ReportWithPast(
                Box::new(report),
                Box::new(evidence),
                Some(past),
                [true, false, true],
                Some(8),
            )
        };
        let bytes = with_past(Report::default(), past.clone()).encode();
        assert_eq!(bytes, [7, 0, 0, 0, 0, 0, 0, 2, 1, 3, 1, 0, 1, 4, 1, 1, 1, 2, 9, 1, 0, 1, 1, 8]);
        assert_eq!(AuditFrame::ConfirmedWithPast(past.clone()).encode(), [8, 1, 2, 9]);
        assert_eq!(AuditFrame::PastOfSource(Some(past.clone())).encode(), [9, 1, 1, 2, 9]);

        for id in 60_000..61_000 {
            past.add(ReplicaId::new(id), Slot::new(u64::MAX));
        }
        let AuditFrame::ReportWithPast(report, ..) = frame(u64::MAX, FIELDS_MAX) else {
            panic!("the frame holds a report");
        };
        let largest = with_past(*report, past);
        assert_eq!(AuditFrame::decode(&largest.encode()), Some(largest));
        assert_eq!(AuditFrame::decode(&frame(7, FIELDS_MAX + 1).encode()), None);
    }
}
