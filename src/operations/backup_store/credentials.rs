//! A bucket's access key, whose files may change at any time.

use std::path::Path;

use paxos_env::fs;

use super::{BackupOptions, SecretText};

/// The most bytes of a file with a part of a key.
const FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, Eq, PartialEq)]
pub(super) struct AccessKey {
    pub(super) id: SecretText,
    pub(super) secret: SecretText,
    pub(super) token: Option<SecretText>,
}

impl AccessKey {
    /// Returns the key of the options, if they have a whole one.
    pub(super) fn of(options: &BackupOptions) -> Option<Self> {
        let id = SecretText {
            text: options.access_key_id.clone()?,
            file: options.access_key_id_file.clone(),
        };
        Some(Self {
            id,
            secret: options.secret_access_key.clone()?,
            token: options.session_token.clone(),
        })
    }

    /// Reads its files again. A part stays as it is while its file is missing or empty, as in the
    /// middle of a change. Blocks on the disk.
    pub(super) fn reload(&mut self) {
        for part in [&mut self.id, &mut self.secret].into_iter().chain(&mut self.token) {
            if let Some(text) = part.file.as_deref().and_then(read) {
                part.text = text;
            }
        }
    }
}

fn read(path: &Path) -> Option<String> {
    // A pipe can be read only once.
    fs::metadata(path).ok().filter(|file| file.is_file() && file.len() <= FILE_BYTES_MAX)?;
    Some(fs::read_to_string(path).ok()?.trim_start_matches('\u{feff}').trim().to_owned())
        .filter(|text| !text.is_empty())
}
