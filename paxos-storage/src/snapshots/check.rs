//! Finds all damage in the finished snapshots, for reports.
//!
//! Unfinished snapshots are skipped, as losing one is harmless.

use std::path::Path;

use bytes::Buf;
use paxos_core::port::StorageError;

use super::block::{BLOCK_HEADER_LEN, Blocks, Found};
use super::footer;
use super::manifest::{MANIFEST_BYTES_MAX, Manifest, ManifestError, Name, State};
use crate::damage::{Damage, Loss, WrongBit};
use crate::error::failed;
use crate::flip::{find_before_checksum, find_in};
use crate::fs::{FileSystem, OpenExt as _, read_up_to};
use crate::layout::Owner;

/// The totals read and the damage found.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    pub(crate) damage: Vec<Damage>,
}

/// Checks every finished snapshot in `dir`.
pub(crate) fn images<F: FileSystem>(
    fs: &F,
    dir: &Path,
    owner: Owner,
) -> Result<Checked, StorageError> {
    let mut checked = Checked::default();
    for name in fs.list(dir).map_err(failed("cannot list", dir))? {
        let Some(Name::Manifest { state: State::Finished, at }) = Name::parse(&name) else {
            continue;
        };

        let path = dir.join(&name);
        let file = fs.open_file(&path).map_err(failed("cannot open", &path))?;
        let mut bytes =
            read_up_to(&file, 0, MANIFEST_BYTES_MAX + 1).map_err(failed("cannot read", &path))?;
        checked.files += 1;
        checked.bytes += bytes.len() as u64;

        if let Err(ManifestError::Damaged(_)) = Manifest::decode(&bytes) {
            let what = format!("the manifest of the snapshot of {}", at.slot);
            let mut damage = Damage::new(&path, 0, what, Loss::Snapshot);
            if let Some((byte, mask)) = find_before_checksum(&bytes) {
                damage.bit = WrongBit::of(&bytes, byte as u64, mask);
                bytes[byte] ^= mask;
            }
            if let Some(copy) = footer::manifest(fs, dir, at).and_then(|copy| copy.encode()) {
                damage.loss = Loss::Nothing;
                bytes = copy;
            }
            checked.damage.push(damage);
        }

        if let Ok(manifest @ Manifest { head: None, .. }) = Manifest::decode(&bytes) {
            let blocks =
                Blocks::new(owner, manifest.meta.group, manifest.number, manifest.block_bytes);
            checked.check_image(fs, dir, &manifest, blocks)?;
        }
    }
    Ok(checked)
}

impl Checked {
    fn check_image<F: FileSystem>(
        &mut self,
        fs: &F,
        dir: &Path,
        manifest: &Manifest,
        blocks: Blocks,
    ) -> Result<(), StorageError> {
        let path = dir.join(Name::Image(manifest.number).to_string());
        let slot = manifest.meta.slot;
        let image_bytes = manifest.meta.bytes;
        if !fs.exists(&path).map_err(failed("cannot access", &path))? {
            let what = format!("the file is missing: the snapshot of {slot}");
            self.damage.push(Damage::new(&path, 0, what, Loss::Snapshot));
            return Ok(());
        }

        let file = fs.open_file(&path).map_err(failed("cannot open", &path))?;
        self.files += 1;
        for index in 0..blocks.count(image_bytes) {
            let found = blocks.take(&file, index, image_bytes);
            let why = match found.map_err(failed("cannot read", &path))? {
                Found::Whole(bytes) => {
                    self.bytes += (BLOCK_HEADER_LEN + bytes.len()) as u64;
                    continue;
                }
                Found::Damaged(why) => why,
            };

            let looked = blocks.look(&file, index, image_bytes);
            let (offset, bytes) = looked.map_err(failed("cannot read", &path))?;
            self.bytes += bytes.len() as u64;

            let what = format!("block {index} of the snapshot of {slot}: {why}");
            let loss = match blocks.take_or_restore(&file, &path, index, image_bytes) {
                Ok(Found::Whole(_)) => Loss::Nothing,
                Ok(Found::Damaged(_)) | Err(_) => Loss::Snapshot,
            };
            let mut damage = Damage::new(&path, offset, what, loss);
            if let Some((mut checksum, covered)) = bytes.split_at_checked(4)
                && let Some((byte, mask)) = find_in(covered, blocks.salt(), checksum.get_u32_le())
            {
                let bit = WrongBit::of(&bytes, byte as u64, mask);
                damage.bit = bit.map(|bit| WrongBit { offset: offset + bit.offset, ..bit });
            }
            self.damage.push(damage);
        }
        Ok(())
    }
}
