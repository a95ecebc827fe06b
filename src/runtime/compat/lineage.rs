//! The releases that a group has run, their order, and the fields that their commands had.
//!
//! A field that a release does not know was either removed by it or added after it. The order of the
//! releases cannot tell which, because a rollback may go to one that the group has never run. So a
//! release lists its removals. The layout is in docs/formats/app.md.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes};

use crate::types::codec::inspector::mix_bytes;

const VERSION: u8 = 1;
/// A set of releases is encoded in one byte.
const RELEASES_MAX: usize = 8;
/// As many as fit in the snapshot store's note. The oldest are forgotten first.
const FIELDS_MAX: usize = 280;

/// Identifies a release by its command type and its level.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct ReleaseId(pub(crate) u32);

#[derive(Clone, Debug, Eq, PartialEq)]
struct Field {
    path: u32,
    /// The digest of its default, or zero.
    default: u32,
    /// The releases that have it.
    releases: BTreeSet<ReleaseId>,
}

/// What is known about a value in a field that this release ignores.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ValueKind {
    /// It is the field's default, so nothing is lost.
    Default,
    /// Only earlier releases have the field.
    Earlier,
    /// A later release has the field, or one that cannot be told from this one.
    Needed,
    Unknown,
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Lineage {
    releases: BTreeSet<ReleaseId>,
    /// Pairs of an earlier and a later release. One that must list its removals is paired with itself.
    order: BTreeSet<(ReleaseId, ReleaseId)>,
    fields: Vec<Field>,
}

pub(super) fn shorten(hash: u64) -> u32 {
    (hash >> 32) as u32
}

fn path_hash(path: &str) -> u32 {
    shorten(mix_bytes(0, path.as_bytes()))
}

impl Lineage {
    /// Records the release that this replica starts with. A new one follows all that are known.
    pub(super) fn start(&mut self, own: ReleaseId) {
        if !self.releases.contains(&own) {
            // An empty directory cannot tell whether the release is new to the group.
            let mark = (!self.releases.is_empty()).then_some(&own);
            self.order.extend(self.releases.iter().chain(mark).map(|earlier| (*earlier, own)));
            self.releases.insert(own);
            self.forget_oldest(own);
        }
    }

    /// Returns whether `later` follows `earlier`, and no replica has seen the opposite.
    pub(super) fn follows(&self, later: ReleaseId, earlier: ReleaseId) -> bool {
        self.order.contains(&(earlier, later)) && !self.order.contains(&(later, earlier))
    }

    /// Returns whether a release must list its removals. One that first ran under version 0.1.8 or
    /// earlier need not, because that has already ignored the fields that it lacks.
    pub(super) fn lists_removals(&self, release: ReleaseId) -> bool {
        self.order.contains(&(release, release))
    }

    pub(super) fn has_field(&self, release: ReleaseId, path: &str) -> bool {
        let path = path_hash(path);
        self.fields.iter().any(|field| field.path == path && field.releases.contains(&release))
    }

    pub(super) fn has_default(&self, path: &str) -> bool {
        let path = path_hash(path);
        self.fields.iter().any(|field| field.path == path && field.default != 0)
    }

    pub(super) fn add_field(&mut self, release: ReleaseId, path: &str, default: Option<u64>) {
        let default = default.map_or(0, shorten);
        self.insert(Field { path: path_hash(path), default, releases: [release].into() });
    }

    fn insert(&mut self, new: Field) {
        let is_same = |field: &&mut Field| field.path == new.path && field.default == new.default;
        match self.fields.iter_mut().find(is_same) {
            Some(field) => field.releases.extend(new.releases),
            None => self.fields.push(new),
        }

        if self.fields.len() > FIELDS_MAX {
            // A field without a default is rarely one that a release has added.
            let required = self.fields.iter().position(|field| field.default == 0);
            self.fields.remove(required.unwrap_or(0));
        }
    }

    pub(super) fn kind_of(&self, own: ReleaseId, path: &str, digest: u64) -> ValueKind {
        let path = path_hash(path);
        let fields = || self.fields.iter().filter(|field| field.path == path);
        let releases = || fields().flat_map(|field| field.releases.iter().copied());
        if fields().any(|field| field.default == shorten(digest)) {
            ValueKind::Default
        } else if releases().any(|other| other == own || self.order.contains(&(own, other))) {
            ValueKind::Needed
        } else if releases().any(|other| self.follows(own, other)) {
            ValueKind::Earlier
        } else {
            ValueKind::Unknown
        }
    }

    /// Adds what a peer knows.
    pub(super) fn merge(&mut self, other: Self, own: ReleaseId) {
        self.releases.extend(other.releases);
        self.order.extend(other.order);
        other.fields.into_iter().for_each(|field| self.insert(field));
        self.forget_oldest(own);
    }

    fn forget_oldest(&mut self, own: ReleaseId) {
        while self.releases.len() > RELEASES_MAX {
            let successors = |id: &ReleaseId| {
                self.order.iter().filter(|pair| pair.0 == *id && pair.1 != *id).count()
            };
            let others = self.releases.iter().copied().filter(|id| *id != own);
            let oldest = others.max_by_key(successors).expect("there are several releases");

            self.releases.remove(&oldest);
            self.order.retain(|(earlier, later)| *earlier != oldest && *later != oldest);
            self.fields
                .retain_mut(|field| !field.releases.remove(&oldest) || !field.releases.is_empty());
        }
    }

    fn mask(&self, includes: impl Fn(&ReleaseId) -> bool) -> u8 {
        self.releases.iter().rev().fold(0, |mask, id| mask << 1 | u8::from(includes(id)))
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION, self.releases.len() as u8];
        out.put_u16_le(self.fields.len() as u16);
        self.releases.iter().for_each(|id| out.put_u32_le(id.0));

        for later in &self.releases {
            out.put_u8(self.mask(|earlier| self.order.contains(&(*earlier, *later))));
        }

        for field in &self.fields {
            out.put_u32_le(field.path);
            out.put_u32_le(field.default);
            out.put_u8(self.mask(|id| field.releases.contains(id)));
        }
        out.into()
    }

    /// Returns `None` if the bytes are cut short, exceed a limit or have another version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes.strip_prefix(&[VERSION])?;
        let release_count = usize::from(rest.try_get_u8().ok()?);
        let field_count = usize::from(rest.try_get_u16_le().ok()?);
        let len = 5 * release_count + 9 * field_count;
        if release_count > RELEASES_MAX || field_count > FIELDS_MAX || rest.len() < len {
            return None;
        }

        let ids: Vec<_> = (0..release_count).map(|_| ReleaseId(rest.get_u32_le())).collect();
        let select = |mask: u8| {
            ids.iter().zip(0..).filter(move |(_, bit)| mask >> bit & 1 == 1).map(|(id, _)| *id)
        };
        let mut lineage = Self { releases: ids.iter().copied().collect(), ..Self::default() };
        for later in &ids {
            lineage.order.extend(select(rest.get_u8()).map(|earlier| (earlier, *later)));
        }
        for _ in 0..field_count {
            lineage.fields.push(Field {
                path: rest.get_u32_le(),
                default: rest.get_u32_le(),
                releases: select(rest.get_u8()).collect(),
            });
        }
        Some(lineage)
    }
}
