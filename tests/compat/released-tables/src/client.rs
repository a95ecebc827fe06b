//! A remote client that sets a key, and sees the new value with a token and by waiting.

use std::error::Error;
use std::process::ExitCode;

use paxos::process::block_on;
use paxos::tables::Tables;
use paxos::{SessionToken, Settings};

use crate::store::{Command, Get, Store};

pub fn run(key: &str, value: &str) -> ExitCode {
    match block_on(Some(1), write(key, value)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn write(key: &str, value: &str) -> Result<(), Box<dyn Error>> {
    let client = paxos::connect::<Tables<Store>>(Settings::from_env()?).await?;
    let get = Get(key.into());
    let expected = Some(value.to_owned());
    let mut changes = client.query_changes(get.clone());
    let mut seen = changes.next().await?;

    let mut token = SessionToken::new();
    let command = Command::Set { key: key.into(), value: value.into() };
    assert!(matches!(client.execute_with_token(&mut token, command).await?, Ok(None)));

    assert_eq!(client.query_with_token(&mut token, get.clone()).await?, expected);
    client.query_until(get, |answer| (answer == expected).then_some(())).await?;
    while seen != expected {
        seen = changes.next().await?;
    }

    println!("{token}");
    Ok(())
}
