//! The host process: `paxos::Opener::host` behind a line protocol, with its settings in `PAXOS_*`.
//!
//! | Request | Reply |
//! |---|---|
//! | `call GROUP KEY CALL` | the outcome, as in a history file |
//! | `create FIRST COUNT` | `ok`, `retired` or `error: ...` |
//! | `retire GROUP` | the same |
//! | `status` | the numbers of groups that run, lead and are quiescent, and that have failed |

use std::collections::BTreeMap;
use std::error::Error;

use futures::future::try_join_all;
use paxos::core::output::Role;
use paxos::{App, ClientError, Context, GroupError, GroupId, HostService, Kinds, Settings};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::history::{Call, Outcome};

/// The argument that runs this program as a host. `serve DIR CLIENT_ADDRESS` follow it.
pub(crate) const ARGUMENT: &str = "--host-of-groups";
const KIND: &str = "lists";

/// The state of one group: a string for each key.
#[derive(Default, Deserialize, Serialize)]
struct Lists(BTreeMap<String, String>);

impl App for Lists {
    /// A key, and the text to append to its value.
    type Command = (String, String);
    /// The value's new length.
    type Reply = i64;

    fn apply(&mut self, _: &Context, (key, text): Self::Command) -> i64 {
        let value = self.0.entry(key).or_default();
        value.push_str(&text);
        i64::try_from(value.len()).unwrap_or(i64::MAX)
    }
}

/// Serves until the host stops by itself, which is an error.
pub(crate) fn run(arguments: &[String]) -> Result<(), Box<dyn Error>> {
    let [_, dir, clients] = arguments else { return Err("expected serve DIR ADDRESS".into()) };
    let logs = tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr);
    logs.with_max_level(tracing::Level::WARN).init();
    let mut settings = Settings::default().with_env()?;
    settings.dir = Some(dir.into());
    tokio::runtime::Runtime::new()?.block_on(async {
        let kinds = Kinds::new().app(KIND, |_: GroupId| Lists::default());
        let host = paxos::Opener::new(settings).kinds(kinds).host().await?;
        let listener = TcpListener::bind(clients).await?;
        loop {
            tokio::select! {
                accepted = listener.accept() => drop(tokio::spawn(serve(host.clone(), accepted?.0))),
                reason = host.stopped() => return Err(format!("the host stopped: {reason:?}").into()),
            }
        }
    })
}

async fn serve(host: HostService, stream: TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let (reader, mut writer) = stream.into_split();
    let mut lines = BufReader::new(reader).lines();
    while let Some(line) = lines.next_line().await? {
        let reply = answer(&host, &line).await.unwrap_or_else(|| "error: bad request".to_owned());
        writer.write_all(format!("{}\n", reply.replace('\n', " ")).as_bytes()).await?;
    }
    Ok(())
}

async fn answer(host: &HostService, line: &str) -> Option<String> {
    let words: Vec<_> = line.splitn(4, ' ').collect();
    let id = |word: &str| word.parse().ok().map(GroupId::new);
    let changed = match words[..] {
        ["call", group, key, text] => {
            return Some(
                call(host, id(group)?, key.to_owned(), Call::parse(text)?).await?.to_string(),
            );
        }
        ["status"] => return Some(status(host)),
        ["create", first, count] => {
            let ids = (id(first)?.number()..).take(count.parse().ok()?).map(GroupId::new);
            try_join_all(ids.map(|id| host.create(id, KIND))).await.map(drop)
        }
        ["retire", group] => host.retire(id(group)?).await,
        _ => return None,
    };
    Some(match changed {
        Ok(()) => "ok".to_owned(),
        Err(GroupError::Retired(_)) => "retired".to_owned(),
        Err(error) => format!("error: {error}"),
    })
}

async fn call(host: &HostService, id: GroupId, key: String, call: Call) -> Option<Outcome> {
    let rejected = || Outcome::Rejected("NOLEADER".to_owned());
    let Ok(group) = host.app::<Lists>(id).await else { return Some(rejected()) };
    let outcome = if let Call::Append(text) = call {
        group.execute((key, text)).await.map(Outcome::Integer)
    } else if call == Call::Get {
        group.read(move |lists| lists.0.get(&key).cloned()).await.map(Outcome::Value)
    } else {
        return None;
    };
    Some(outcome.unwrap_or_else(|error| {
        if matches!(error, ClientError::Rejected(_)) { rejected() } else { Outcome::Unknown }
    }))
}

/// Counts the groups other than the catalog.
fn status(host: &HostService) -> String {
    let groups = host.host().map(paxos::low_level::host::Host::status).unwrap_or_default();
    let [mut running, mut leading, mut quiescent, mut failed] = [0; 4];
    for group in groups.iter().filter(|group| group.group != GroupId::default()) {
        let Some(node) = &group.node else { continue };
        if node.stopped.is_some() {
            failed += 1;
            continue;
        }
        running += 1;
        leading += usize::from(node.replica.role == Role::Leader);
        quiescent += usize::from(group.is_quiescent);
    }
    format!("{running} {leading} {quiescent} {failed}")
}
