//! What the library rests on has no flaw that is known and that strangers can use.

use crate::source::read;

/// The first versions without a published flaw that a peer, or whoever reaches the port, could use; and where it
/// is described.
const FLOORS: [(&str, [u32; 3], &str); 5] = [
    ("quinn", [0, 11, 12], "RUSTSEC-2026-0185: it asks for a quinn-proto without that flaw"),
    (
        "quinn-proto",
        [0, 11, 15],
        "RUSTSEC-2026-0185: memory without bound, before any key is asked",
    ),
    ("rustls", [0, 23, 18], "RUSTSEC-2024-0399: a panic on a ClientHello in fragments"),
    ("rustls-webpki", [0, 103, 13], "GHSA-82j2-j2ch-gfr8: a panic on malformed revocations"),
    ("ring", [0, 17, 12], "RUSTSEC-2025-0009: a panic on crafted QUIC packets"),
];

/// The versions of this package in a lock file.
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
fn no_dependency_is_below_the_first_version_without_a_known_flaw() {
    let locks = [
        "Cargo.lock",
        "fuzz/Cargo.lock",
        "examples/consistent-core/Cargo.lock",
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
