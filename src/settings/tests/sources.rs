//! Valid settings from each source, and the precedence between sources.

use core::time::Duration;
use std::path::Path;

use super::{SECRET, message, vars, write};
use crate::settings::{AdminSocket, Codec, Credentials, Secret, Settings};

const FILE: &str = r#"dir = "data" # Relative to the file.
peers = [
  "db1:7101",
  "[::1]:7101",
]
secret_file = "secret"
codec = "postcard"
admin = "run/admin.sock"
election_timeout = "1s 500ms"
snapshot_interval = "10m"
priority = 3

[wal]
segment_bytes = "16 MiB"
prewrite = false

[network]
backoff_max = "3s"
stream_window = 0x20_0000
"#;

fn secret() -> Credentials {
    SECRET.parse::<Secret>().unwrap().into()
}

fn encodings(text: &str) -> Vec<Vec<u8>> {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let little: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big = little.chunks(2).flat_map(|pair| [pair[1], pair[0]]).collect();
    vec![text.into(), text.trim_end().into(), windows.into(), little, big]
}

#[test]
fn file_and_secret_file_are_read_in_every_encoding() {
    let dir = tempfile::tempdir().unwrap();
    for (file, secret_file) in encodings(FILE).into_iter().zip(encodings(&format!("{SECRET}\n"))) {
        write(dir.path(), "secret", secret_file);
        let settings = Settings::from_file(write(dir.path(), "paxos.toml", file)).unwrap();
        settings.check().unwrap();
        assert_eq!(settings.dir, Some(dir.path().join("data")));
        assert_eq!(settings.peers, ["db1:7101", "[::1]:7101"]);
        assert_eq!(settings.credentials, Some(secret()));
        assert_eq!(settings.codec, Codec::Postcard);
        assert_eq!(settings.admin, AdminSocket::At(dir.path().join("run/admin.sock")));
        assert_eq!(settings.config.election_timeout, Duration::from_millis(1500));
        assert_eq!(settings.config.priority.number(), 3);
        assert_eq!(settings.node.snapshot_interval, Some(Duration::from_secs(600)));
        assert_eq!((settings.wal.segment_bytes, settings.wal.prewrite), (16 << 20, false));
        assert_eq!(settings.network.backoff.1, Duration::from_secs(3));
        assert_eq!(settings.network.stream_window, 2 << 20);
    }
}

#[test]
fn variables_override_the_config_file_which_overrides_code() {
    let dir = tempfile::tempdir().unwrap();
    let path = write(dir.path(), "paxos.toml", "dir = 'data'\npeers = 'a:1'\nlisten = '[::]:1'");
    let settings = Settings::new("code", ["code:1"], Secret::generate()).advertise("me:1");
    let variables = [
        ("PAXOS_PEERS", " b:1, c:1,\r"),
        ("PAXOS_CONFIG", path.to_str().unwrap()),
        ("PAXOS_LISTEN", ""),
        ("PAXOS_SECRET", SECRET),
        ("PAXOS_PREVIOUS_SECRET", &SECRET[..32]),
        ("PAXOS_ADMIN", "off"),
        ("PAXOS_REMOTE_REQUESTS_MAX", "7"),
    ];

    let settings = settings.with_vars(variables).unwrap();
    assert_eq!(settings.dir, Some(dir.path().join("data")));
    assert_eq!(settings.peers, ["b:1", "c:1"]);
    assert_eq!(settings.listen.as_deref(), Some("[::]:1"));
    assert_eq!(settings.advertise.as_deref(), Some("me:1"));
    assert_eq!(settings.credentials, Some(secret()));
    assert_eq!(settings.previous_secret.unwrap().expose(), &SECRET.as_bytes()[..32]);
    assert_eq!(settings.admin, AdminSocket::Off);
    assert_eq!((settings.remote.requests_max, settings.node.requests_max), (7, 65_536));
}

#[test]
fn kubernetes_and_unrelated_variables_are_ignored() {
    let settings = vars(&[
        ("PAXOS_SERVICE_HOST", "10.0.0.1"),
        ("PAXOS_SERVICE_PORT", "7101"),
        ("PAXOS_SERVICE_PORT_PEERS", "7101"),
        ("PAXOS_PORT", "udp://10.0.0.1:7101"),
        ("PAXOS_PORT_7101_UDP", "udp://10.0.0.1:7101"),
        ("PAXOS_PORT_7101_UDP_PORT", "7101"),
        ("PAXOS_ADMIN_PORT", "tcp://10.0.0.2:80"),
        ("PAXOS_ADMIN_PORT_80_TCP_ADDR", "10.0.0.2"),
        ("PAXOS_SIM_PRINT_HASHES", "1"),
        ("PAXOS_UNKNOWN", ""),
        ("HOME", "/home"),
    ]);
    assert_eq!(format!("{:?}", settings.unwrap()), format!("{:?}", Settings::default()));
}

#[test]
fn preset_changes_only_what_is_not_set() {
    let mut settings = Settings::from_toml("heartbeat_interval = '100ms'").unwrap();
    settings.config.disk_stall = Duration::from_secs(9);
    let wan = settings.with_vars([("PAXOS_PRESET", "wan")]).unwrap();
    wan.check().unwrap();

    let config = crate::Config {
        heartbeat_interval: Duration::from_millis(100),
        disk_stall: Duration::from_secs(9),
        ..crate::Config::wan()
    };
    assert_eq!((&wan.config, &wan.network), (&config, &crate::quic::Limits::wan()));
    assert_eq!(wan.node.request_timeout, Duration::from_secs(15));

    let lan = wan.with_vars([("PAXOS_PRESET", "lan")]).unwrap();
    assert_eq!(lan.config.election_timeout, Duration::from_millis(500));
    assert_eq!(lan.config.disk_stall, Duration::from_secs(9));
}

#[test]
fn variables_complete_the_credentials_of_a_file_but_cannot_change_their_kind() {
    let partial = Settings::from_toml("[tls]\nauthority = 'ca.pem'").unwrap();
    assert!(message(Ok(partial.clone())).contains("set PAXOS_TLS_CERTIFICATE, or `tls.cert"));

    let rest = [("PAXOS_TLS_KEY", "a.key"), ("PAXOS_TLS_CERTIFICATE", "a.pem")];
    let complete = partial.with_vars(rest).unwrap();
    complete.check().unwrap();

    let authority = "ca.pem".into();
    let certificate = "a.pem".into();
    let key = "a.key".into();
    let expected = Credentials::Certificates { authority, certificate, key };
    assert_eq!(complete.credentials, Some(expected));

    let error = message(complete.with_vars([("PAXOS_SECRET", SECRET)]));
    assert!(error.starts_with("PAXOS_SECRET: ") && error.contains("gives certif"), "{error}");
    let error = message(vars(&[("PAXOS_SECRET", SECRET)]).unwrap().with_vars(rest));
    assert!(error.starts_with("PAXOS_TLS_KEY: ") && error.contains("gives a secret"), "{error}");
}

#[test]
fn previous_secret_needs_a_secret() {
    for text in ["", "[tls]\nauthority = 'a'\ncertificate = 'b'\nkey = 'c'"] {
        let settings = Settings::from_toml(text).unwrap();
        let error = message(settings.with_vars([("PAXOS_PREVIOUS_SECRET", SECRET)]));
        assert!(error.starts_with("previous_secret: "), "{error}");
    }
}

#[test]
fn settings_can_be_a_table_of_the_applications_config() {
    #[derive(Debug, serde::Deserialize)]
    struct Own {
        paxos: Settings,
    }

    let toml = "port = 80\n[paxos]\ndir = 'd'\npeers = ['a:1']\n[paxos.wal]\nspares = 3";
    let json = r#"{"paxos": {"dir": "d", "peers": ["a:1"], "listen": null, "wal": {"spares": 3}}}"#;
    for own in [toml::from_str::<Own>(toml).unwrap(), serde_json::from_str(json).unwrap()] {
        assert_eq!(own.paxos.dir.as_deref(), Some(Path::new("d")));
        assert_eq!((own.paxos.peers, own.paxos.wal.spares), (vec!["a:1".to_owned()], 3));
    }

    for (json, expected) in [
        (r#"{"wal": {"spare": 3}}"#, "unknown key `wal.spare`; did you mean `wal.spares`?"),
        (r#"{"disk_stall": 3}"#, "disk_stall: 3 has no unit"),
        (r#"{"dir": "a", "dir": "b"}"#, "dir is set twice"),
        ("[]", "expected a table of settings"),
    ] {
        let error = serde_json::from_str::<Settings>(json).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}
