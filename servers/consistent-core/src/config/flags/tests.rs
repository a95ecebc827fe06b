#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use super::*;
use crate::program::cli::{self, Invocation};

const FILE: &str = "# A member.
name: 01
data-dir: '/var/lib/\u{e9}'
wal-dir:
cors: ~
listen-client-urls: &urls https://a:1, https://b:1
advertise-client-urls: *urls
watch-progress-notify-interval: 2000000000
log-outputs: [stdout, stderr]
client-transport-security: &tls
  cert-file: a.crt
  key-file: a.key
  trusted-ca-file: ca.crt
  client-cert-auth: yes
peer-transport-security:
  <<: *tls
  key-file: b.key
  allowed-hostname:
  - a
  - b
";

/// Parses a command line, in which the words that start with `ETCD_` are variables.
fn parsed(line: &str) -> Result<Flags, String> {
    let (variables, arguments): (Vec<_>, _) =
        line.split_whitespace().partition(|word| word.starts_with("ETCD_"));
    let variables = variables.iter().map(|word| word.split_once('=').unwrap());
    let variables: Vec<_> = variables.map(|(name, value)| (name.into(), value.into())).collect();

    match cli::parse("etcd", arguments.into_iter().map(str::to_owned), &variables)? {
        Invocation::Run(flags) => Ok(*flags),
        other => panic!("{line} parsed as {other:?}"),
    }
}

fn with_file(contents: impl AsRef<[u8]>, line: &str) -> Result<Flags, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, contents).unwrap();
    parsed(&format!("--config-file {} {line}", file.path().display()))
}

#[test]
fn harmless_settings_change_nothing_and_get_a_log_line_each() {
    let flags = parsed(
        "--pre-vote -max-wals 5 --experimental-corrupt-check-time=1h --force-new-cluster=0 \
         --cert-file= ETCD_PROXY=off ETCD_METRICS=basic ETCD_IMAGE=x",
    )
    .unwrap();

    assert_eq!(flags.notes.len(), 7, "{:?}", flags.notes);
    assert_eq!(Flags { notes: Vec::new(), ..flags }, parsed("").unwrap());
    assert_eq!(
        parsed("--max-request-bytes=33554432").unwrap().options.max_request_bytes,
        Some(6 << 20)
    );
}

#[test]
fn invalid_settings_and_those_unsafe_to_ignore_are_refused_by_name() {
    for setting in [
        "--peer-cert-allowed-cn=false",
        "--peer-crl-file=x",
        "--force-new-cluster=true",
        "--discovery-srv=x",
        "--max-wals=many",
        "--tls-min-version=TLS1.1",
        "--cipher-suites=ECDHE-RSA",
        "--data-dir=",
        "--client-cert-auth=",
        "--no-such-flag=1",
        "ETCD_ROOT_PASSWORD=x",
        "ETCD_DATADIR=x",
        "ETCD_PROXY=on",
    ] {
        let (name, _) = setting.split_once('=').unwrap();
        assert!(parsed(setting).is_err_and(|error| error.contains(name)), "{setting}");
    }
}

#[test]
fn file_means_the_same_as_flags_however_it_was_saved() {
    let expected = parsed(
        "--name=01 --data-dir=/var/lib/é --listen-client-urls=https://a:1,https://b:1 \
         --advertise-client-urls=https://a:1,https://b:1 --watch-progress-notify-interval=2s \
         --log-outputs=stdout,stderr --cert-file=a.crt --key-file=a.key --trusted-ca-file=ca.crt \
         --client-cert-auth --peer-cert-file=a.crt --peer-key-file=b.key --peer-client-cert-auth \
         --peer-trusted-ca-file=ca.crt --peer-cert-allowed-hostname=a,b",
    )
    .unwrap();

    let windows = format!("\u{feff}---\n{FILE}---\n").replace('\n', " \r\n");
    let utf16: Vec<_> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin1_comment = [b"# caf\xe9\n", FILE.as_bytes()].concat();
    for contents in [FILE.as_bytes(), windows.as_bytes(), &utf16, &latin1_comment] {
        assert_eq!(with_file(contents, "").unwrap(), expected);
    }
    assert_eq!(with_file("{\n\t\"name\":\"a\"}", ""), parsed("--name=a"));
}

#[test]
fn file_replaces_flags_and_variables_unless_they_restrict_access() {
    let flags = with_file("name: a", "--name=b ETCD_DATA_DIR=c").unwrap();
    assert_eq!((&flags.name[..], flags.data_dir, flags.notes.len()), ("a", None, 2));

    for line in ["--client-cert-auth", "--enable-grpc-gateway=false", "ETCD_TRUSTED_CA_FILE=x"] {
        assert!(with_file("name: a", line).unwrap_err().contains("into the file"), "{line}");
    }
}

#[test]
fn unclear_file_is_refused_with_the_cause() {
    let aliases = format!("a: &a {}\nb: [{}]", "x".repeat(10_000), "*a,".repeat(200));
    for (contents, expected) in [
        ("# nothing\n", "no settings"),
        ("ETCD_NAME=a\n", "key: value"),
        ("name: a\nname: b\n", "line 2"),
        ("name: “a”\n", "straight quotes"),
        ("name: a\0\ncors: b", "not text"),
        ("name: [[a]]\n", "nested"),
        ("name: {{ host }}\n", "nested"),
        ("client-transport-security:\n  allowed-cn: [a]\n", "allowed-cn (line 2"),
        ("client-transport-securty:\n  trusted-ca-file: a\n", "unsafe to ignore"),
        (&aliases, "1 MiB"),
    ] {
        let error = with_file(contents, "").unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
