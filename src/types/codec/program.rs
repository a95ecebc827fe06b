//! Identifies the running executable, which decides how a type is read and applied.

use core::any::{TypeId, type_name};
use core::hash::{Hash as _, Hasher as _};
use std::fs::File;
use std::io::{self, Read as _};
use std::sync::LazyLock;

use paxos_core::trace::Digest;

use super::cbor::fields;

/// The start of an executable holds its build id and the sizes of its sections.
const EXECUTABLE_HEAD_BYTES: u64 = 256 << 10;

/// Identifies the type `T` in this executable, if that can be read.
pub(crate) fn program<T: 'static>() -> Option<u64> {
    static EXECUTABLE: LazyLock<Option<u64>> = LazyLock::new(|| hash_executable().ok());
    let mut digest = Digest::new();
    // A seed must give the same run in every build.
    if !paxos_env::is_simulated() {
        ((*EXECUTABLE)?, TypeId::of::<T>()).hash(&mut digest);
    }

    type_name::<T>().hash(&mut digest);
    Some(digest.finish())
}

#[expect(clippy::disallowed_methods, reason = "not called in a simulated process")]
fn open_executable() -> io::Result<File> {
    // On Linux this is the running program even if an upgrade has replaced its file.
    File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?))
}

fn hash_executable() -> io::Result<u64> {
    let file = open_executable()?;
    let mut bytes = file.metadata()?.len().to_le_bytes().to_vec();
    file.take(EXECUTABLE_HEAD_BYTES).read_to_end(&mut bytes)?;
    Ok(fields::hash_bytes(&bytes))
}

/// Like [`program`], but reads the whole executable, and so notices even a changed constant.
#[cfg(feature = "tables")]
pub(crate) fn exact_program<T: 'static>() -> Option<u64> {
    static CHECKSUM: LazyLock<Option<u32>> = LazyLock::new(|| {
        let mut writer = crc32c::Crc32cWriter::new(io::sink());
        io::copy(&mut open_executable().ok()?, &mut writer).ok()?;
        Some(writer.crc32c())
    });
    let checksum = if paxos_env::is_simulated() { 0 } else { (*CHECKSUM)? };
    Some(program::<T>()? ^ u64::from(checksum))
}
