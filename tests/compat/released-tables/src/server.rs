//! The node's process. A request is one line, and the replies have the form of Redis's.
//!
//! | Request | Does |
//! |---|---|
//! | `SET KEY VALUE`, `DEL KEY`, `INCR KEY`, `INCRBY KEY AMOUNT` | Writes, and updates the connection's session token. |
//! | `SLOWINCR KEY` | Like `INCR`, but takes 200 ms to apply. |
//! | `PANIC KEY` | Writes the key and panics. Releases from 0.1.6 on undo that, and earlier ones stop. |
//! | `FAULTY KEY` | Writes the key, and panics unless the process has the variable `TABLE_STORE_CORRECTED`. |
//! | `GET KEY`, `DBSIZE` | Reads linearizably. |
//! | `KEYS FIRST END` | Lists the keys in that range. |
//! | `HISTORY KEY` | Lists the amounts that were added, newest first. |
//! | `ADDSAMPLES`, `SAMPLES` | Writes the sample keys, and lists the positions of those that are intact. |
//! | `TOKEN`, `RESUME TOKEN`, `PEEK KEY` | Returns the token, merges another into it, and reads with it. |
//! | `UNTIL KEY VALUE` | Waits for that value. |
//! | `WATCH KEY`, `NEXT` | Follows the changes of a key, and waits for the next value. |
//! | `INFO all` | Returns the replica's id, role and digest. |
//! | `QUIT` | Closes the connection. |

use std::error::Error;
use std::io;
use std::process::ExitCode;

use paxos::process::{self, Connection, Listener, Stopping};
use paxos::tables::{Tables, View};
use paxos::{AppNode, Changes, SessionToken, TableApp};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::task::JoinSet;

use crate::keys::samples;
use crate::store::{Command, Get, HISTORY, SAMPLES, Store, VALUES};

type Node = AppNode<Tables<Store>>;
type Reply = Result<String, Box<dyn Error + Send + Sync>>;

const OK: &str = "+OK";

pub fn run(address: &str) -> ExitCode {
    process::run(async |process| {
        let listener = process.listen("clients", address, None).await?;
        let node = paxos::open_tables::<Store>(process.settings()).await?;
        node.serve_queries::<Get>();

        process.spawn(accept(listener, node.clone(), process.stopping()));
        Ok(node.host())
    })
}

async fn accept(mut listener: Listener, node: Node, stopping: Stopping) -> io::Result<()> {
    let mut clients = JoinSet::new();
    loop {
        tokio::select! {
            (connection, _) = listener.accept() => {
                let client = Client { node: node.clone(), token: SessionToken::new(), changes: None };
                clients.spawn(client.serve(connection));
            }
            Some(_) = clients.join_next() => {}
            () = stopping.begun() => return Ok(()),
        }
    }
}

struct Client {
    node: Node,
    token: SessionToken,
    changes: Option<Changes<Option<String>>>,
}

impl Client {
    async fn serve(mut self, connection: Connection) -> io::Result<()> {
        let mut lines = BufReader::new(connection).lines();
        while let Some(line) = lines.next_line().await? {
            let words: Vec<_> = line.split(' ').collect();
            let reply = self.answer(&words).await.unwrap_or_else(|error| format!("-ERR {error}"));
            lines.get_mut().write_all(format!("{reply}\r\n").as_bytes()).await?;
            if line == "QUIT" {
                break;
            }
        }
        Ok(())
    }

    async fn answer(&mut self, words: &[&str]) -> Reply {
        let key = words.get(1).copied().unwrap_or_default().to_owned();
        match *words {
            ["SET", _, value] => self.write(Command::Set { key, value: value.into() }).await,
            ["DEL", _] => self.write(Command::Remove { key }).await,
            ["INCR", _] => self.write(Command::Add { key, amount: 1 }).await,
            ["INCRBY", _, amount] => {
                self.write(Command::Add { key, amount: amount.parse()? }).await
            }
            ["SLOWINCR", _] => self.write(Command::AddSlowly { key }).await,
            ["ADDSAMPLES"] => self.write(Command::AddSamples).await,
            ["PANIC", _] => self.write(Command::Panic { key }).await,
            ["FAULTY", _] => self.write(Command::Faulty { key }).await,

            ["GET", _] => self.read(move |view| bulk(view.get(VALUES, &key))).await,
            ["DBSIZE"] => self.read(|view| format!(":{}", view.len(VALUES))).await,
            ["KEYS", _, end] => {
                let range = key..end.to_owned();
                self.read(|view| list(view.range(VALUES, range).map(|(key, _)| key))).await
            }
            ["HISTORY", _] => self.read(move |view| history(view, &key)).await,
            ["SAMPLES"] => self.read(intact_samples).await,
            ["INFO", "all"] => self.info().await,

            ["TOKEN"] => Ok(format!("+{}", self.token)),
            ["RESUME", token] => {
                self.token.merge(&token.parse()?)?;
                Ok(OK.into())
            }
            ["PEEK", _] => {
                let read = move |view: &View| view.get(VALUES, &key);
                Ok(bulk(self.node.read_with_token(&mut self.token, read).await?))
            }

            ["UNTIL", _, value] => {
                let value = value.to_owned();
                let check = move |view: &View| (view.get(VALUES, &key)? == value).then_some(OK);
                Ok(self.node.wait_until(check).await?.into())
            }
            ["WATCH", _] => {
                self.changes = Some(self.node.changes(move |view| view.get(VALUES, &key)));
                Ok(OK.into())
            }
            ["NEXT"] => Ok(bulk(self.changes.as_mut().ok_or("send WATCH first")?.next().await?)),

            ["QUIT"] => Ok(OK.into()),
            _ => Err("unknown request".into()),
        }
    }

    async fn write(&mut self, command: Command) -> Reply {
        Ok(match self.node.execute_with_token(&mut self.token, command).await? {
            Ok(None) => OK.into(),
            Ok(Some(number)) => format!(":{number}"),
            Err(refusal) => format!("-REFUSED {refusal:?}"),
        })
    }

    async fn read(&mut self, read: impl FnOnce(&View) -> String + Send + 'static) -> Reply {
        Ok(self.node.read(read).await?)
    }

    async fn info(&mut self) -> Reply {
        let digest = self.read(|view| format!("{:x}", view.digest(Store::TABLES))).await?;
        let status = self.node.status().ok_or("the node is not a member")?.replica;
        let id = status.replica.number();
        Ok(bulk(Some(format!("replica_id:{id}\r\nrole:{}\r\nstate_hash:{digest}", status.role))))
    }
}

fn history(view: &View, key: &str) -> String {
    list(view.prefix(HISTORY, key).rev().map(|(_, addition)| addition.amount))
}

/// A sample is intact if a scan decodes its key, and a lookup encodes it in the same way.
fn intact_samples(view: &View) -> String {
    let samples = samples();
    let intact = view.range(SAMPLES, ..).filter(|(sample, position)| {
        *sample == samples[*position] && view.contains(SAMPLES, sample)
    });
    list(intact.map(|(_, position)| position))
}

fn bulk(value: Option<String>) -> String {
    value.map_or("$-1".into(), |value| format!("${}\r\n{value}", value.len()))
}

fn list(items: impl Iterator<Item = impl ToString>) -> String {
    format!("+{}", items.map(|item| item.to_string()).collect::<Vec<_>>().join(" "))
}
