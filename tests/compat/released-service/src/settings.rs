//! A settings file of the release.

use std::time::Duration;

use paxos::Settings;
use paxos::settings::{AdminSocket, Codec};

use crate::site::SECRET;

#[test]
fn settings_come_from_toml_and_variables() {
    let settings = Settings::from_toml(include_str!("settings.toml")).unwrap();
    let variables = [("PAXOS_SECRET", SECRET), ("PAXOS_CODEC", "postcard"), ("PAXOS_ADMIN", "off")];
    let settings = settings.with_vars(variables).unwrap();

    settings.check().unwrap();
    assert_eq!(settings.peers, ["127.0.0.1:7101", "127.0.0.1:7102"]);
    assert_eq!(settings.config.election_timeout, Duration::from_millis(500));
    assert_eq!(settings.codec, Codec::Postcard);
    assert_eq!(settings.admin, AdminSocket::Off);
    assert!(Settings::from_toml("no_such_key = 1").is_err());
}
