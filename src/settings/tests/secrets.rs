//! Weak secrets are refused, random ones are accepted, and none is ever printed.

use paxos_core::sim::Rng;

use super::{SECRET, message, vars, write};
use crate::settings::{Secret, Settings, keys};

const BASE64: &str = "/k3Zr+8Qw1LxT7vB/m0YcN5hJd2Gs9AeUo4Pi6FtRqE=";

#[test]
fn weak_secret_is_refused_with_the_commands_that_make_a_good_one() {
    for weak in [
        "",
        "changeme",
        "$(openssl rand -hex 32)",
        &SECRET[..31],
        &"0".repeat(64),
        "01101001100101101001011001101001",
        "passwordpasswordpasswordpassword",
        "secretsecretsecretsecretsecret-1",
        &SECRET[..16].repeat(2),
        &"0123456789abcdef".repeat(4),
        "00112233445566778899aabbccddeeff",
        "abcdefghijklmnopqrstuvwxyz123456",
        "zyxwvutsrqponmlkjihgfedcba987654",
        "qwertyuiopasdfghjklzxcvbnm123456",
    ] {
        let error = weak.parse::<Secret>().expect_err(weak).to_string();
        assert!(error.contains("`paxosctl secret` or `openssl rand -hex 32`"), "{error}");
        assert!(weak.is_empty() || !error.contains(weak), "{error}");
    }
}

#[test]
#[ignore = "slow"]
fn random_secrets_are_accepted() {
    let base64 = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ+/";
    let mut rng = Rng::new(1);
    for (digits, length, count) in [(16, 32, 20_000), (16, 64, 1000), (64, 43, 1000)] {
        for _ in 0..count {
            let digit = |_| char::from(base64[rng.below(digits) as usize]);
            let text: String = (0..length).map(digit).collect();
            assert!(text.parse::<Secret>().is_ok(), "{text}");
        }
    }

    let text = Secret::generate_text();
    assert!(text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit()), "{text}");
    assert_eq!(format!("\u{feff} {text}\r\n").parse::<Secret>().unwrap().expose(), text.as_bytes());
    assert_ne!(Secret::generate(), Secret::generate());
}

#[track_caller]
fn assert_hidden(secret: &str, output: &str) {
    assert!(!output.contains(&secret[4..16]), "{output}");
}

#[test]
fn debug_output_hides_secrets() {
    let settings = vars(&[("PAXOS_SECRET", SECRET), ("PAXOS_PREVIOUS_SECRET", BASE64)]).unwrap();
    for secret in [SECRET, BASE64] {
        assert_hidden(secret, &format!("{settings:?} {settings:#?}"));
    }
}

#[test]
fn misplaced_secret_is_not_in_the_error() {
    let dir = tempfile::tempdir().unwrap();
    for secret in [SECRET, &SECRET[..32], BASE64] {
        for text in [
            format!("secret = {secret}"),
            format!("secret = \"{secret}"),
            format!("secret: '{secret}'"),
            format!("secret = ['{secret}']"),
            format!("secert = '{secret}'"),
            format!("secret = '{secret}'\nsecret = '{secret}'"),
            format!("'{secret}' = 1"),
            format!("[wal]\n'{secret}' = 1"),
            secret.to_owned(),
        ] {
            assert_hidden(secret, &message(Settings::from_toml(&text)));
            let path = write(dir.path(), "paxos.toml", text);
            assert_hidden(secret, &message(vars(&[("PAXOS_CONFIG", path.to_str().unwrap())])));
        }

        let others = ["PAXOS_CONFIG", "PAXOS_SECERT"].map(String::from);
        let names = keys::all().map(|key| keys::variable_of(key.name)).chain(others);
        let errors: Vec<_> = names.filter_map(|name| vars(&[(&name, secret)]).err()).collect();
        assert!(errors.iter().any(|error| error.to_string().starts_with("PAXOS_SECRET_FILE: ")));
        assert_hidden(secret, &format!("{errors:?}"));

        for json in [format!("\"{secret}\""), format!(r#"{{"secert": "{secret}"}}"#)] {
            let error = serde_json::from_str::<Settings>(&json).unwrap_err();
            assert_hidden(secret, &format!("{error} {error:?}"));
        }
    }
}

#[test]
fn kept_secret_is_private_and_the_same_for_all_who_ask_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("new/data/secret");
    let load = || Secret::load_or_create(&path).unwrap();
    let secrets = std::thread::scope(|scope| {
        [(); 8].map(|()| scope.spawn(load)).map(|thread| thread.join().unwrap())
    });

    assert!(secrets.iter().all(|secret| *secret == load()));
    assert_eq!(std::fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
    #[cfg(unix)]
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap()) & 0o777, 0o600);
}

#[test]
fn file_with_a_weak_secret_is_named_and_not_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("secret");
    std::fs::write(&path, "changeme").unwrap();

    let error = Secret::load_or_create(&path).unwrap_err().to_string();
    assert!(error.contains("too weak") && error.contains(path.to_str().unwrap()), "{error}");
    assert_eq!(std::fs::read(&path).unwrap(), b"changeme");
}
