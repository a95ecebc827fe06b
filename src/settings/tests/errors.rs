//! The messages for unknown, malformed and inconsistent settings.

use core::time::Duration;

use super::{SECRET, message, vars, write};
use crate::settings::{Secret, Settings, SettingsError};

#[track_caller]
fn assert_third_line_refused(cases: &[(&str, &str)]) {
    for (line, expected) in cases {
        let message = message(Settings::from_toml(&format!("\u{feff}# é\r\n\r\n{line}\r\n")));
        assert!(message.starts_with("line 3: ") && message.contains(expected), "{line}: {message}");
    }
}

#[test]
fn unknown_key_is_named_with_its_line_and_a_suggestion() {
    assert_third_line_refused(&[
        ("peer = []", "unknown key `peer`; did you mean `peers`?"),
        ("election-timeout = '1s'", "did you mean `election_timeout`?"),
        ("Dir = 'x'", "did you mean `dir`?"),
        ("data_dir = 'x'", "did you mean `dir`?"),
        ("directory = 'x'", "did you mean `dir`?"),
        ("heartbeat = '1s'", "did you mean `heartbeat_interval`?"),
        ("segment_bytes = 1", "did you mean `wal.segment_bytes`?"),
        ("netwrok.keep_alive = 1", "did you mean `network.keep_alive`?"),
        ("wal.peers = []", "did you mean `peers`, above the first table?"),
        ("paxos.dir = 'x'", "did you mean `dir`, above the first table?"),
        ("wal = 1", "wal must be a table"),
        ("[colour]", "unknown key `colour`; docs/settings.md lists the keys"),
        ("\"a\\nb\" = 1", "unknown key `a\\nb`"),
    ]);
}

#[test]
fn malformed_value_is_named_with_its_line() {
    assert_third_line_refused(&[
        ("election_timeout = 500", "election_timeout: 500 has no unit: write \"500ms\""),
        ("election_timeout = '500'", "500 has no unit"),
        ("election_timeout = 500ms", "invalid TOML"),
        ("election_timeout = 0.5", "found a decimal number"),
        ("election_timeout = '-1s'", "expected a duration such as \"500ms\""),
        ("session_ttl = '5M'", "found \"5M\""),
        ("session_ttl = '500000000000years'", "at most ten years"),
        ("tail_bytes_max = '1,5MiB'", "expected a size such as \"64MiB\""),
        ("tail_bytes_max = -1", "found -1"),
        ("tail_bytes_max = '99999EiB'", "expected a size"),
        ("network.stream_window = '4GiB'", "at most 4294967295 bytes"),
        ("priority = 256", "from 0 to 255, found 256"),
        ("wal.prewrite = 'maybe'", "wal.prewrite: expected true or false"),
        ("transport = 'udp'", "expected \"quic\", \"tcp\" or"),
        ("transport = 'quic,tcp-plain'", "expected \"quic\", \"tcp\" or"),
        ("transport = []", "expected \"quic\", \"tcp\" or"),
        ("codec = 'json'", "expected \"cbor\" or \"postcard\""),
        ("preset = 'moon'", "expected \"lan\" or \"wan\""),
        ("admin = 'disabled'", "expected \"on\", \"off\" or a path"),
        ("dir =\u{a0}'data'", "replace the no-break space"),
        ("dir = \u{201c}data\u{201d}", "replace the curly quotes"),
        ("dir = ''", "expected a path"),
        ("dir = '~/data'", "~ is not expanded"),
        ("dir = \"C:\\temp\"", "control character"),
        ("dir = { a = 1 }", "found a table"),
    ]);
}

#[test]
fn malformed_address_is_refused() {
    assert_third_line_refused(&[
        ("peers = ['a:1', 'b']", "address 2: \"b\" is not HOST:PORT: the port is missing"),
        ("peers = 'a:1 b:1'", "lists use commas"),
        ("peers = ['a:1,b:1']", "lists use commas"),
        ("peers = 'http://a:1'", "remove the scheme"),
        ("peers = '::1:7101'", "write an IPv6 address as"),
        ("peers = 'a:70000'", "up to 65535"),
        ("peers = 'a:0'", "port 0"),
        ("peers = '0.0.0.0:1'", "valid only for `listen`"),
        ("peers = '10.0.0.300:1'", "neither a DNS name nor an IP address"),
        ("peers = '${HOST}:1'", "neither a DNS name nor an IP address"),
        ("peers = 'db:1,DB.:1'", "DB.:1 is listed twice"),
        ("peers = '[::1]:1,[0::1]:1'", "listed twice"),
        ("peers = [7101]", "expected \"HOST:PORT\", found 7101"),
        ("listen = ':7101'", "the host is missing"),
        ("advertise = '[::]:7101'", "names no host"),
    ]);
}

#[test]
fn value_out_of_range_is_named_with_its_line() {
    assert_third_line_refused(&[
        ("election_timeout = '100ms'", "heartbeat_interval must be at most a third of election_"),
        ("election_timeout = '10s'", "request_timeout must be above election_timeout"),
        ("requests_max = 0", ": requests_max must be above zero"),
        ("remote.requests_max = 0", ": remote.requests_max must be above zero"),
        ("wal.segment_bytes = '1MB'", "wal.segment_bytes must be a multiple of 4096"),
        ("network.keep_alive = '5s'", "below a third of network.idle_timeout"),
        ("network.backoff_max = '1ms'", "network.backoff_min and network.backoff_max must"),
        ("network.frame_bytes_max = '64KiB'", "network.frame_bytes_max must be at least"),
    ]);

    let mut settings = Settings::from_toml("disk_stall = '1s'").unwrap();
    settings.config.disk_stall = Duration::ZERO;
    assert_eq!(message(Ok(settings)), "disk_stall must be above zero");
}

#[test]
fn batch_must_hold_an_empty_command() {
    assert_third_line_refused(&[
        ("batch_bytes_max = 4", "batch_bytes_max is too small for any command"),
        ("batch_bytes_max = 43", "a size without a unit is in bytes"),
        ("batch_bytes_max = '8MiB'", "batch_bytes_max must be above zero and at most 7 MiB"),
    ]);
    Settings::from_toml("batch_bytes_max = 44").unwrap().check().unwrap();
}

#[test]
fn bad_variable_is_named() {
    for (name, value, expected) in [
        ("PAXOS_PEER", "a:1", "unknown environment variable PAXOS_PEER; did you mean PAXOS_PEERS?"),
        ("PAXOS_SEGMENT_BYTES", "1", "did you mean PAXOS_WAL_SEGMENT_BYTES?"),
        ("PAXOS_CONFIG_FILE", "a", "did you mean PAXOS_CONFIG?"),
        (
            "PAXOS_SNAPSHOT_SEND_BYTES_PER_SECONDS",
            "1",
            "_SECONDS; did you mean PAXOS_SNAPSHOT_SEND",
        ),
        ("PAXOS_PORT", "7101", "unknown environment variable PAXOS_PORT"),
        ("PAXOS_DISK_STALL", "2", "PAXOS_DISK_STALL: 2 has no unit"),
        ("PAXOS_WAL_SPARES", "0", "PAXOS_WAL_SPARES: wal.spares must be 1 to 16"),
        ("PAXOS_CONFIG", "absent.toml", "PAXOS_CONFIG: cannot read absent.toml"),
    ] {
        let message = message(vars(&[(name, value)]));
        assert!(message.contains(expected), "{message}");
    }

    let both = message(vars(&[("PAXOS_SECRET", SECRET), ("PAXOS_SECRET_FILE", "secret")]));
    assert_eq!(both, "PAXOS_SECRET_FILE: PAXOS_SECRET is also set; remove one of them");
}

#[test]
fn bad_file_is_named() {
    let dir = tempfile::tempdir().unwrap();
    for (bytes, expected) in [
        (b"\ndir = 1".to_vec(), "paxos.toml:2: dir: expected a path"),
        (b"dir = 'a'\ndir = 'b'".to_vec(), "paxos.toml:2: invalid TOML: duplicate key"),
        (b"\n# caf\xe9".to_vec(), "paxos.toml: line 2 is not UTF-8 text"),
        (b"d\0i\0r\0".to_vec(), "save the file as UTF-8"),
        (b"\xff\xfed".to_vec(), "save the file as UTF-8"),
        (vec![b'\n'; (1 << 20) + 1], "paxos.toml: it is larger than 1 MiB"),
        (format!("a = {}", "[".repeat(100_000)).into(), "paxos.toml:1: invalid TOML"),
    ] {
        let message = message(Settings::from_file(write(dir.path(), "paxos.toml", bytes)));
        assert!(message.contains(expected), "{message}");
    }
    assert!(message(Settings::from_file(dir.path())).starts_with("cannot read "));
}

#[test]
fn check_validates_settings_from_code() {
    let with_peers = |count: u16| {
        Settings::new("data", (1..=count).map(|port| format!("db:{port}")), Secret::generate())
    };
    Settings::default().check().unwrap();
    with_peers(31).listen("0.0.0.0:0").advertise("q-0.q_1.svc.:7101").check().unwrap();
    assert_eq!(message(Ok(with_peers(32))), "peers: 32 addresses are listed, but the limit is 31");
    assert!(message(Ok(with_peers(1).listen("7101"))).starts_with("listen: \"7101\" is not"));
    assert!(message(Ok(with_peers(1).advertise("a:0"))).starts_with("advertise: a:0 has port 0"));
}

#[test]
fn missing_setting_names_its_key_and_its_variable() {
    for (key, variable) in
        [("dir", "PAXOS_DIR"), ("peers", "PAXOS_PEERS"), ("secret", "PAXOS_SECRET")]
    {
        let message = message(Err(SettingsError::missing(key)));
        assert!(message.contains(&format!("`{key}`")) && message.contains(variable), "{message}");
    }
}
