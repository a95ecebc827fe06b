//! Identifies the running build, which decides how a type is read and applied.

use core::any::{TypeId, type_name};
use core::hash::{Hash as _, Hasher as _};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::sync::LazyLock;

use paxos_core::trace::Digest;

/// Names the build of the current simulated process, unless that is the first. The simulator
/// supplies the function, which has no state.
#[cfg(feature = "sim")]
pub(crate) static SIMULATED_BUILD: std::sync::OnceLock<fn() -> Option<String>> =
    std::sync::OnceLock::new();

/// Identifies the type `T` in this build, by the whole executable or shared library that contains
/// the code. Returns `None` if that cannot be read. The first call reads the file.
pub(crate) fn program<T: 'static>() -> Option<u64> {
    static CHECKSUM: LazyLock<Option<(u64, u32)>> =
        LazyLock::new(|| open_code_at((checksum as *const ()).addr()).and_then(checksum).ok());
    let mut digest = Digest::new();
    // A seed must give the same run in every build.
    if !paxos_env::is_simulated() {
        ((*CHECKSUM)?, TypeId::of::<T>()).hash(&mut digest);
    }
    #[cfg(feature = "sim")]
    if let Some(build) = SIMULATED_BUILD.get().and_then(|current| current()) {
        build.hash(&mut digest);
    }

    type_name::<T>().hash(&mut digest);
    Some(digest.finish())
}

/// Returns whether [`program`] is known to cover the code. Outside Linux it reads the executable,
/// which stays the same when a shared library changes.
pub(crate) fn covers_shared_libraries() -> bool {
    cfg!(target_os = "linux") || paxos_env::is_simulated()
}

/// Returns the length and the CRC-32C.
fn checksum(file: Box<dyn Read>) -> io::Result<(u64, u32)> {
    // Each start waits for this, and small reads are slower.
    let mut file = BufReader::with_capacity(256 << 10, file);
    let mut writer = crc32c::Crc32cWriter::new(io::sink());
    let len = io::copy(&mut file, &mut writer)?;
    Ok((len, writer.crc32c()))
}

/// Opens the file that is mapped at `address`. Fails if that is a library which has been replaced.
#[expect(clippy::disallowed_methods, reason = "not called in a simulated process")]
fn open_code_at(address: usize) -> io::Result<Box<dyn Read>> {
    let executable = std::env::current_exe()?;
    if !cfg!(target_os = "linux") {
        return Ok(Box::new(File::open(executable)?));
    }

    let maps = std::fs::read("/proc/self/maps")?;
    let maps = String::from_utf8_lossy(&maps);
    let path = maps.lines().find_map(|line| path_at(line, address));
    let path = path.ok_or(io::ErrorKind::NotFound)?;

    // Linux appends " (deleted)" to both paths once an upgrade has replaced the file. This link
    // still leads to the running executable.
    let path = if path == executable.to_string_lossy() { "/proc/self/exe" } else { path };
    Ok(Box::new(File::open(path)?))
}

/// Returns the path in a line of `/proc/self/maps`, if the line covers `address`.
fn path_at(line: &str, address: usize) -> Option<&str> {
    let (start, rest) = line.split_once('-')?;
    let (end, rest) = rest.split_once(' ')?;
    let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
    // The columns before the path have no slash.
    range.contains(&address).then_some(&rest[rest.find('/')?..])
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    fn checksum_of(path: &str) -> io::Result<(u64, u32)> {
        checksum(Box::new(io::Cursor::new(paxos_env::fs::read(path)?)))
    }

    #[test]
    fn each_type_has_its_own_identity() {
        assert!(program::<u8>().is_some());
        assert_ne!(program::<u8>(), program::<u16>());
    }

    #[test]
    #[cfg(target_env = "gnu")]
    fn code_in_a_shared_library_is_identified_by_all_of_that_library() -> io::Result<()> {
        let maps = paxos_env::fs::read_to_string("/proc/self/maps")?;
        let line = maps.lines().find(|line| line.contains("/libc.so") || line.contains("/libc-"));
        let line = line.expect("the test is linked to the C library");
        let (start, _) = line.split_once('-').expect("a line begins with its range");
        let address = usize::from_str_radix(start, 16).expect("the range is hexadecimal");

        let path = line.split_whitespace().last().expect("the line has a path");
        assert_eq!(checksum(open_code_at(address)?)?, checksum_of(path)?);
        Ok(())
    }

    #[test]
    fn path_may_have_spaces_and_memory_has_none() {
        let line = "1000-2000 r-xp 00000000 fe:00 77     /opt/my app/libshop.so";
        let paths = [0xfff, 0x1000, 0x1fff, 0x2000].map(|address| path_at(line, address));
        let path = Some("/opt/my app/libshop.so");
        assert_eq!(paths, [None, path, path, None]);

        assert_eq!(path_at("1000-2000 rw-p 00000000 00:00 0      [heap]", 0x1000), None);
    }
}
