//! Decides whether this release reads a command as its sender meant it (protocol.md, U6 to U8).
//!
//! The driver asks the members before it proposes a command, the server of remote clients checks
//! what they send, and the apply task checks what it finds in the log. They share one [`Checker`].

mod items;
mod lineage;
mod probe;

use core::num::NonZeroU32;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use paxos_core::ids::ReplicaId;

pub(crate) use self::lineage::ReleaseId;
use self::lineage::{Lineage, ValueKind};
#[cfg(feature = "service")]
pub(crate) use self::probe::strip;
pub(crate) use self::probe::without_defaults;
use self::probe::{Loss, LossKind};
use crate::runtime::wire::compat_frame::OBJECTION_BYTES_MAX;
use crate::runtime::wire::payload::{self, Payload};
use crate::types::codec::CodecError;
use crate::types::codec::inspector::{Reencoded, Schema, mix};

/// The most shapes that a node remembers. It then starts over.
const SHAPES_MAX: usize = 8192;

/// The shapes of commands that all reachable members have approved.
#[derive(Debug)]
struct Approved {
    /// Sorted.
    shapes: Vec<u64>,
    /// Changes whenever the approvals lapse.
    generation: NonZeroU32,
}

/// What one replica knows about its own release and those of its peers.
#[derive(Debug)]
pub(crate) struct Checker {
    pub(crate) schema: Schema,
    pub(crate) release: ReleaseId,
    /// Identifies the command type in this executable.
    program: Option<u64>,
    /// The names of the fields that this release has removed on purpose.
    removed: &'static [&'static str],
    lineage: Mutex<Lineage>,
    approved: RwLock<Approved>,
    peers: Mutex<BTreeMap<ReplicaId, ReleaseId>>,
}

impl Checker {
    /// `stored` is the result of [`Checker::lineage`] before the restart, or empty.
    pub(crate) fn new(schema: Schema, level: u32, stored: &[u8]) -> Self {
        let release = ReleaseId(lineage::shorten(mix((schema.fingerprint)(), level.into())));
        let mut lineage = Lineage::decode(stored).unwrap_or_default();
        lineage.start(release);
        Self {
            schema,
            release,
            program: None,
            removed: &[],
            lineage: Mutex::new(lineage),
            approved: RwLock::new(Approved { shapes: Vec::new(), generation: NonZeroU32::MIN }),
            peers: Mutex::default(),
        }
    }

    pub(crate) fn without_fields(self, removed: &'static [&'static str]) -> Self {
        Self { removed, ..self }
    }

    pub(crate) fn lineage(&self) -> Bytes {
        self.lineage.lock().encode()
    }

    #[cfg(feature = "service")]
    pub(crate) fn in_program(self, program: Option<u64>) -> Self {
        Self { program, ..self }
    }

    /// Returns the lineage as it is sent, followed by the program.
    pub(crate) fn lineage_and_program(&self) -> Bytes {
        self.lineage()
            .into_iter()
            .chain(self.program.into_iter().flat_map(u64::to_le_bytes))
            .collect()
    }

    /// Returns whether the peer that sent this runs the same executable.
    pub(crate) fn is_own_program(&self, release: ReleaseId, sent: &[u8]) -> bool {
        release == self.release
            && self.program.is_some_and(|own| sent.ends_with(&own.to_le_bytes()))
    }

    /// Records a peer's release, and adds its lineage to this replica's.
    pub(crate) fn merge(&self, peer: ReplicaId, release: ReleaseId, lineage: &[u8]) {
        self.peers.lock().insert(peer, release);
        if let Some(lineage) = Lineage::decode(lineage) {
            self.lineage.lock().merge(lineage, self.release);
        }
    }

    /// Returns whether the peer ran this release when it was last connected.
    pub(crate) fn is_alike(&self, peer: ReplicaId) -> bool {
        self.peers.lock().get(&peer) == Some(&self.release)
    }

    /// Returns the generation of the approved shapes, if they satisfy `suffice`.
    pub(crate) fn approval(&self, suffice: impl FnOnce(&[u64]) -> bool) -> Option<NonZeroU32> {
        let approved = self.approved.read();
        suffice(&approved.shapes).then_some(approved.generation)
    }

    pub(crate) fn approve(&self, new: &BTreeSet<u64>) {
        let shapes = &mut self.approved.write().shapes;
        if shapes.len() + new.len() > SHAPES_MAX {
            shapes.clear();
        }

        for shape in new.iter().take(SHAPES_MAX) {
            if let Err(index) = shapes.binary_search(shape) {
                shapes.insert(index, *shape);
            }
        }
    }

    /// Forgets the approved shapes, and returns the next generation.
    pub(crate) fn forget_approvals(&self) -> NonZeroU32 {
        let mut approved = self.approved.write();
        approved.shapes.clear();
        approved.generation = approved.generation.checked_add(1).unwrap_or(NonZeroU32::MIN);
        approved.generation
    }

    /// Returns the shapes of commands that this node is about to propose, and records their fields.
    pub(crate) fn shapes(&self, payload: &Payload) -> Result<BTreeSet<u64>, CodecError> {
        let mut shapes = BTreeSet::new();
        for command in payload::parts(&payload.bytes, payload.is_group) {
            self.record_fields(&(self.schema.reencode)(&command?)?, &mut shapes);
        }
        Ok(shapes)
    }

    /// Adds the command's fields to the lineage, unless its shapes are among those `seen`.
    fn record_fields(&self, command: &Reencoded, seen: &mut BTreeSet<u64>) {
        if command.outline.shapes.is_subset(seen) {
            return;
        }
        seen.extend(&command.outline.shapes);

        let is_new = |path: &str| !self.lineage.lock().has_field(self.release, path);
        for (path, default) in probe::defaults(self.schema, command, is_new) {
            self.lineage.lock().add_field(self.release, &path, default);
        }
    }

    /// Reads a command from another process. The error is an objection.
    fn reencode(&self, command: &[u8]) -> Result<Reencoded, String> {
        (self.schema.reencode)(command).map_err(|error| {
            let near =
                probe::failed_at(self.schema, command).map(|path| format!(", near `{path}`"));
            truncated(error.0 + &near.unwrap_or_default())
        })
    }

    fn kind_of(&self, loss: &Loss) -> ValueKind {
        self.lineage.lock().kind_of(self.release, &loss.path, loss.digest)
    }

    /// Returns whether this release has given up a field on purpose, if no later release has it.
    fn has_removed(&self, loss: &Loss, is_of_earlier: bool) -> bool {
        is_listed(loss, self.removed)
            || is_of_earlier
                && loss.kind == LossKind::Field
                && !self.lineage.lock().lists_removals(self.release)
    }

    /// Checks the commands that a peer of release `sender` wants to propose, and records their
    /// fields. The error says what this release lacks. Rule U6.
    pub(crate) fn check_proposed(
        &self,
        payload: &Payload,
        sender: ReleaseId,
    ) -> Result<(), String> {
        let is_later = self.lineage.lock().follows(self.release, sender);
        let mut shapes = BTreeSet::new();
        let mut losses = BTreeSet::new();
        for command in payload::parts(&payload.bytes, payload.is_group) {
            let command = command.map_err(|error| error.0)?;
            let copy = self.reencode(&command)?;
            self.record_fields(&copy, &mut shapes);
            losses.extend(probe::losses(self.schema, &command, &copy));
        }

        losses.retain(|loss| !(is_later && self.has_removed(loss, true)));
        refuse(&losses)
    }

    /// Checks a remote client's commands, and returns them as this release encodes them. A client
    /// that cannot remove defaults is assumed to have empty ones. Rule U7.
    pub(crate) fn check_remote(
        &self,
        payload: &Payload,
        removes_defaults: bool,
    ) -> Result<Payload, String> {
        let mut commands = Vec::new();
        let mut losses = BTreeSet::new();
        for command in payload::parts(&payload.bytes, payload.is_group) {
            let command = command.map_err(|error| error.0)?;
            let copy = self.reencode(&command)?;
            losses.extend(probe::losses(self.schema, &command, &copy));
            commands.push(copy.bytes.into());
        }
        if losses.is_empty() {
            // Older members may know only the client's names, which are aliases here.
            return Ok(payload.clone());
        }

        losses.retain(|loss| match self.kind_of(loss) {
            ValueKind::Default => removes_defaults,
            ValueKind::Needed => true,
            kind @ (ValueKind::Earlier | ValueKind::Unknown) => {
                !self.has_removed(loss, kind == ValueKind::Earlier)
                    && (removes_defaults || !loss.is_empty)
            }
        });
        refuse(&losses).map(|()| payload.with_commands(commands))
    }

    /// Checks a command in the log. Returns whether a value is ignored that other replicas may have
    /// used, and fails unless this release has removed its field. Rule U8.
    pub(crate) fn check_logged(&self, command: &[u8]) -> Result<bool, CodecError> {
        // Only a command beyond the nesting limit fails here, and no node of this release sends one.
        let Ok(copy) = (self.schema.reencode)(command) else { return Ok(false) };
        let mut ignores_value = false;
        for loss in probe::losses(self.schema, command, &copy) {
            match self.kind_of(&loss) {
                ValueKind::Default => {}
                kind @ (ValueKind::Earlier | ValueKind::Unknown) => {
                    // Without a recorded default, an empty value most likely is one.
                    let is_needed = !loss.is_empty || self.lineage.lock().has_default(&loss.path);
                    if is_needed && !self.has_removed(&loss, kind == ValueKind::Earlier) {
                        return Err(CodecError(format!(
                            "this release would ignore `{}`, which another release has used. If \
                             this is a rollback, run that release, and first take a snapshot and trim \
                             the log on every member. If the field was renamed, add `#[serde(alias)]`. \
                             If it was removed on purpose, list it in `REMOVED_FIELDS` or `removed_fields`",
                            loss.path
                        )));
                    }
                    ignores_value |= !loss.is_empty;
                }
                ValueKind::Needed => {
                    return Err(CodecError(format!(
                        "this release would ignore `{}`, which a later release has used; run that \
                         release, and take a snapshot and trim the log on every member before \
                         rolling back. If this release removes \
                         the field on purpose, list it in `REMOVED_FIELDS` and increase its `level`",
                        loss.path
                    )));
                }
            }
        }
        Ok(ignores_value)
    }
}

/// Returns whether a loss is that of a field with one of these names.
fn is_listed(loss: &Loss, names: &[&str]) -> bool {
    let name = loss.path.rsplit('.').next();
    loss.kind != LossKind::Value && name.is_some_and(|name| names.contains(&name))
}

/// Fails with an objection if this release ignores a part of a query that it has not `removed`.
#[cfg(feature = "service")]
pub(crate) fn check_query(schema: Schema, query: &[u8], removed: &[&str]) -> Result<(), String> {
    // A node need not be able to serialize its queries.
    let Ok(copy) = (schema.reencode)(query) else { return Ok(()) };
    let mut losses = probe::losses(schema, query, &copy);
    losses.retain(|loss| !is_listed(loss, removed));
    refuse(&losses)
}

/// Returns whether every command is valid CBOR, so that some release may be able to decode it.
pub(crate) fn is_well_formed(payload: &Payload) -> bool {
    payload::parts(&payload.bytes, payload.is_group)
        .all(|part| part.is_ok_and(|command| items::Items::parse(&command).is_some()))
}

/// Fails with an objection that names the losses, if there are any.
fn refuse(losses: &BTreeSet<Loss>) -> Result<(), String> {
    let mut paths: Vec<_> = losses.iter().map(|loss| loss.path.as_str()).collect();
    paths.dedup();
    if paths.is_empty() {
        return Ok(());
    }
    Err(truncated(format!("`{}` would be lost", paths.join("`, `"))))
}

fn truncated(mut objection: String) -> String {
    let end = (0..=OBJECTION_BYTES_MAX).rfind(|end| objection.is_char_boundary(*end));
    objection.truncate(end.unwrap_or(0));
    objection
}

#[cfg(all(test, feature = "service"))]
mod tests;
