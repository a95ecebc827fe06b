//! The checksums of a state machine's append-only files, by which a recovery verifies them without
//! the program (docs/formats/state.md). Every function blocks on the disk.

use core::fmt::Write as _;
use core::ops::Range;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use paxos_env::fs::{self, File};

pub(crate) const CHECKSUMS: &str = "paxos-checksums";
const FIRST_LINE: &str = "version 1\n";
const READ_BYTES: u64 = 1 << 20;

/// The length and the checksum of the first bytes of a file.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Prefix {
    pub(crate) bytes: u64,
    checksum: u32,
}

impl Prefix {
    /// Continues it with the bytes of the file at `path`, up to the length `end`.
    pub(crate) fn extended(self, path: &Path, end: u64) -> io::Result<Self> {
        let mut checksum = self.checksum;
        for_each_piece(path, self.bytes..end, |_, piece| {
            checksum = crc32c::crc32c_append(checksum, piece);
            Ok(())
        })?;
        Ok(Self { bytes: end, checksum })
    }

    pub(crate) fn matches(self, path: &Path) -> bool {
        Self::default().extended(path, self.bytes).is_ok_and(|found| found == self)
    }

    /// Returns how many of the first bytes of `source` make the file at `path` match, if they do.
    #[cfg(feature = "service")]
    pub(crate) fn repaired_by(self, path: &Path, source: &Path) -> Option<u64> {
        let bytes = fs::metadata(source).ok()?.len().min(self.bytes);
        let start = Self::default().extended(source, bytes).ok()?;
        (start.extended(path, self.bytes).ok()? == self).then_some(bytes)
    }
}

/// Reads a range of a file, and passes on each piece with its offset. An empty range needs no file.
pub(crate) fn for_each_piece(
    path: &Path,
    range: Range<u64>,
    mut consume: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    if range.is_empty() {
        return Ok(());
    }

    let file = File::open(path)?;
    let mut buffer = vec![0; READ_BYTES.min(range.end - range.start) as usize];
    for offset in range.clone().step_by(READ_BYTES as usize) {
        let piece = &mut buffer[..READ_BYTES.min(range.end - offset) as usize];
        file.read_exact_at(piece, offset)?;
        consume(offset, piece)?;
    }
    Ok(())
}

/// The recorded prefixes of the files in one directory, by their names.
#[derive(Debug, Default, Eq, PartialEq)]
pub(crate) struct Checksums(pub(crate) BTreeMap<String, Prefix>);

/// Returns whether a name fits on a line, and cannot lead out of its directory.
pub(crate) fn is_plain(name: &str) -> bool {
    Path::new(name).file_name().is_some_and(|last| last == name) && !name.contains('\n')
}

impl Checksums {
    /// A record that is missing or damaged lists no file.
    pub(crate) fn read(dir: &Path) -> Self {
        let text = fs::read_to_string(dir.join(CHECKSUMS)).unwrap_or_default();
        Self::parse(&text).unwrap_or_default()
    }

    fn parse(text: &str) -> Option<Self> {
        let (_, last_line) = text.strip_suffix('\n')?.rsplit_once('\n')?;
        let body = &text[..text.len() - last_line.len() - 1];
        if u32::from_str_radix(last_line, 16) != Ok(crc32c::crc32c(body.as_bytes())) {
            return None;
        }

        let parse_line = |line: &str| {
            let mut words = line.splitn(3, ' ');
            let bytes = words.next()?.parse().ok()?;
            let checksum = u32::from_str_radix(words.next()?, 16).ok()?;
            let name = words.next().filter(|name| is_plain(name))?;
            Some((name.to_owned(), Prefix { bytes, checksum }))
        };
        let lines = body.strip_prefix(FIRST_LINE)?.split_terminator('\n');
        lines.map(parse_line).collect::<Option<_>>().map(Self)
    }

    #[cfg_attr(not(feature = "service"), expect(dead_code, reason = "only a service records"))]
    pub(crate) fn to_text(&self) -> String {
        let mut body = FIRST_LINE.to_owned();
        for (name, Prefix { bytes, checksum }) in &self.0 {
            writeln!(body, "{bytes} {checksum:08x} {name}").expect("a string has room");
        }
        format!("{body}{:08x}\n", crc32c::crc32c(body.as_bytes()))
    }
}

#[cfg(all(test, feature = "service"))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use paxos_core::sim::Rng;

    use super::*;

    #[test]
    fn prefix_that_grows_in_steps_equals_one_checksum_and_finds_a_flipped_bit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a file");
        let mut rng = Rng::new(1);

        for length in [1, 100, READ_BYTES - 1, READ_BYTES, READ_BYTES + 1, 2 * READ_BYTES + 7] {
            let mut contents = rng.bits().to_le_bytes().repeat(length as usize / 8 + 2);
            std::fs::write(&path, &contents).unwrap();
            let first = Prefix::default().extended(&path, rng.below(length)).unwrap();
            let prefix = first.extended(&path, length).unwrap();
            assert_eq!(prefix.checksum, crc32c::crc32c(&contents[..length as usize]));
            assert!(prefix.matches(&path));

            contents[rng.below(length) as usize] ^= 1;
            std::fs::write(&path, &contents).unwrap();
            assert!(!prefix.matches(&path));
        }
    }

    #[test]
    fn record_reads_back_and_any_damage_empties_it() {
        let prefix = Prefix { bytes: 7, checksum: 9 };
        let record = Checksums(["a b", "c\r"].map(|name| (name.to_owned(), prefix)).into());
        let text = record.to_text();
        assert_eq!(Checksums::parse(&text), Some(record));
        assert_eq!(Checksums::parse(&Checksums::default().to_text()), Some(Checksums::default()));

        for index in 0..text.len() {
            let mut damaged = text.clone().into_bytes();
            damaged[index] ^= 1;
            assert_eq!(Checksums::parse(&String::from_utf8(damaged).unwrap()), None);
            assert_eq!(Checksums::parse(&text[..index]), None);
        }

        let outside = Checksums([("../a".to_owned(), prefix)].into());
        assert_eq!(Checksums::parse(&outside.to_text()), None);
    }
}
