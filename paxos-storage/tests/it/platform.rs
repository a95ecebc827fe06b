//! What the libraries assume of real files and sockets, on every platform.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::io::{self, ErrorKind, Write as _};

use paxos_env::fs::{self, File, Permissions, TryLockError};
use paxos_env::platform::socket;
use paxos_storage::private;

#[test]
fn access_at_an_offset_keeps_the_position() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("file");
    let mut file = File::create_new(&path).unwrap();

    file.write_all(b"ab").unwrap();
    file.write_all_at(b"de", 3).unwrap();
    file.write_all(b"c").unwrap();
    assert_eq!(file.read_exact_at(&mut [0; 2], 4).unwrap_err().kind(), ErrorKind::UnexpectedEof);

    assert_eq!(io::read_to_string(file).unwrap(), "de");
    assert_eq!(fs::read(&path).unwrap(), b"abcde");
}

#[test]
fn lock_follows_a_rename_and_excludes_only_other_locks() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    fs::write(dir.join("file"), "text").unwrap();
    fs::create_dir(dir.join("directory")).unwrap();

    for path in ["file", "directory"].map(|name| dir.join(name)) {
        let holder = File::open(&path).unwrap();
        holder.try_lock().unwrap();
        holder.sync_all().unwrap();
        let renamed = path.with_extension("renamed");
        fs::rename(&path, &renamed).unwrap();

        let other = File::open(&renamed).unwrap();
        assert!(matches!(other.try_lock(), Err(TryLockError::WouldBlock)));
        assert_eq!(fs::read(dir.join("file.renamed")).unwrap(), b"text");

        drop(holder);
        // A child of another test may share the descriptor for a moment.
        testkit::wait_for("the release of the lock", || other.try_lock().ok());
    }
}

#[test]
fn identity_tells_links_from_other_files() {
    let scratch = tempfile::tempdir().unwrap();
    let path = |name| scratch.path().join(name);
    let first = private::create_env_file(&path("first")).unwrap().metadata().unwrap();
    let second = private::create_env_file(&path("second")).unwrap().metadata().unwrap();
    fs::hard_link(path("first"), path("link")).unwrap();

    let link = fs::metadata(path("link")).unwrap();
    assert_eq!((link.ino(), link.nlink()), (first.ino(), 2));
    assert_ne!(link.ino(), second.ino());
}

#[test]
fn existing_file_can_be_made_private() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("file");
    fs::write(&path, "secret").unwrap();

    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);

    // Every user may read these.
    let public = std::env::var_os("SystemRoot").unwrap_or_else(|| "/".into());
    assert_ne!(fs::metadata(public).unwrap().mode() & 0o077, 0);
}

#[test]
fn socket_is_private_and_refuses_without_its_listener() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("d".repeat(if socket::ALLOWS_LONG_PATHS { 120 } else { 1 }));
    private::create_dir(&dir).unwrap();
    let path = dir.join("s");
    drop(socket::bind(&path).unwrap());

    assert!(socket::is_socket(&path, &path.metadata().unwrap()));
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    let error = testkit::wait_for("a refusal", || socket::connect(&path).err());
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);

    let other = dir.join("other");
    fs::write(&other, "text").unwrap();
    assert!(!socket::is_socket(&other, &other.metadata().unwrap()));
}

#[test]
#[cfg(windows)]
fn client_accepts_only_a_server_that_has_the_token() {
    use std::io::Read as _;

    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("s");
    let listener = socket::bind(&path).unwrap();
    let address = &listener.address;

    for (answer, is_accepted) in [(address.server, true), (address.client, false)] {
        std::thread::scope(|scope| {
            let client = scope.spawn(|| socket::connect(&path));
            let (mut stream, _) = listener.tcp.accept().unwrap();
            stream.read_exact(&mut [0; socket::TOKEN_BYTES]).unwrap();
            stream.write_all(&answer.0).unwrap();
            assert_eq!(client.join().unwrap().is_ok(), is_accepted);
        });
    }

    assert!(!socket::is_abandoned(&path));
    drop(listener);
    assert!(socket::is_abandoned(&path));
}
