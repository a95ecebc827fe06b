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

/// Names the build of the current simulated process, unless that is the first. The simulator
/// supplies the function, which has no state.
#[cfg(feature = "sim")]
pub(crate) static SIMULATED_BUILD: std::sync::OnceLock<fn() -> Option<&'static str>> =
    std::sync::OnceLock::new();

/// Identifies the type `T` in this executable, if that can be read.
pub(crate) fn program<T: 'static>() -> Option<u64> {
    static EXECUTABLE: LazyLock<Option<u64>> = LazyLock::new(|| hash_executable().ok());
    let mut digest = Digest::new();
    // A seed must give the same run in every build.
    if !paxos_env::is_simulated() {
        ((*EXECUTABLE)?, TypeId::of::<T>()).hash(&mut digest);
    }
    #[cfg(feature = "sim")]
    if let Some(build) = SIMULATED_BUILD.get().and_then(|current| current()) {
        build.hash(&mut digest);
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

/// Like [`program`], but `None` unless this code is known to be a part of the executable. A shared
/// library can change while the executable that loads it stays the same.
pub(crate) fn linked_program<T: 'static>() -> Option<u64> {
    static IS_LINKED: LazyLock<bool> =
        LazyLock::new(|| is_in_executable(hash_executable as *const ()) == Some(true));
    program::<T>().filter(|_| paxos_env::is_simulated() || *IS_LINKED)
}

#[expect(clippy::disallowed_methods, reason = "not called in a simulated process")]
fn is_in_executable(code: *const ()) -> Option<bool> {
    let line = std::fs::read_to_string("/proc/self/stat").ok()?;
    // `startcode` and `endcode` are fields 26 and 27 in proc(5). The name is the second.
    let mut fields = line.rsplit_once(')')?.1.split_whitespace().skip(23);
    let start: usize = fields.next()?.parse().ok()?;
    let end: usize = fields.next()?.parse().ok()?;
    Some((start..end).contains(&code.addr()))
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_code_of_the_executable_counts_as_linked() {
        assert!(linked_program::<u8>().is_some());
        assert_ne!(linked_program::<u8>(), linked_program::<u16>());

        let elsewhere = Box::new(0_u8);
        assert_eq!(is_in_executable((&raw const *elsewhere).cast()), Some(false));
    }
}
