//! Rejects dependency versions with known, remotely exploitable vulnerabilities.

use crate::source::read;

/// Each package with its first fixed version and the advisory.
const FLOORS: [(&str, [u32; 3], &str); 5] = [
    ("quinn", [0, 11, 12], "RUSTSEC-2026-0185: requires a fixed quinn-proto"),
    ("quinn-proto", [0, 11, 15], "RUSTSEC-2026-0185: unbounded memory use before authentication"),
    ("rustls", [0, 23, 18], "RUSTSEC-2024-0399: a panic on a fragmented ClientHello"),
    ("rustls-webpki", [0, 103, 13], "GHSA-82j2-j2ch-gfr8: a panic on malformed revocations"),
    ("ring", [0, 17, 12], "RUSTSEC-2025-0009: a panic on crafted QUIC packets"),
];

/// Returns the versions of `package` in a lock file.
fn versions(lock: &str, package: &str) -> Vec<[u32; 3]> {
    let named = format!("name = \"{package}\"\nversion = \"");
    let found = lock.split(&named).skip(1).map(|rest| {
        let version = rest.split(['"', '-', '+']).next().unwrap();
        let parts: Vec<_> = version.split('.').map(|part| part.parse().unwrap()).collect();
        parts.try_into().unwrap()
    });
    found.collect()
}

#[test]
fn lock_files_have_no_known_vulnerable_versions() {
    let locks = [
        "Cargo.lock",
        "verify/fuzz/Cargo.lock",
        "benches/hiqlite/Cargo.lock",
        "benches/openraft/Cargo.lock",
        "benches/peers/Cargo.lock",
    ];
    for lock in locks.map(read) {
        for (package, floor, why) in FLOORS {
            let versions = versions(&lock, package);
            assert!(versions.iter().all(|version| *version >= floor), "{package}: {why}");
        }
    }
    let lock = read("Cargo.lock");
    assert!(FLOORS.iter().all(|(package, ..)| !versions(&lock, package).is_empty()));
}
