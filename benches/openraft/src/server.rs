//! One node: starts openraft, and answers its peers and its clients.

use std::collections::BTreeSet;
use std::future::ready;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc::{self, UnboundedSender};
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _};
use openraft::raft::{StreamAppendResult, WriteOption};
use openraft::{Config, ReadPolicy, SnapshotPolicy};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};

use crate::log::Log;
use crate::machine::{Machine, Put, Snapshot};
use crate::network::Peers;
use crate::wire::{self, Answer, ClientId, Request};
use crate::{Error, Node, Types};

/// The most calls of one connection that share a request to openraft.
const TOGETHER_MAX: usize = 1024;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The addresses of all nodes. The first founds the cluster
    #[arg(long, value_name = "IP:PORT,...", value_delimiter = ',', required = true)]
    peers: Vec<SocketAddr>,
    /// The address of this node, which is one of those
    #[arg(long, value_name = "IP:PORT")]
    listen: SocketAddr,
    /// The directory for the node's files, which must not exist yet
    #[arg(long)]
    dir: PathBuf,
    /// Commands between two snapshots. As many stay in the log below a snapshot
    #[arg(long, value_name = "N", default_value = "200000")]
    snapshot_every: u64,
    /// How long the log collects appends before a sync. With 0, each has a sync of its own
    #[arg(long, value_name = "US", default_value = "1000")]
    sync_wait_micros: u64,
}

pub(crate) async fn run(options: Options) -> Result<(), Error> {
    let Options { peers, listen, dir, snapshot_every, sync_wait_micros } = options;
    let id = peers.iter().position(|peer| *peer == listen).ok_or("--peers lacks --listen")?;
    let members: BTreeSet<u64> = (0..peers.len() as u64).collect();
    std::fs::create_dir(&dir)
        .map_err(|error| format!("cannot create {}: {error}", dir.display()))?;

    let config = Config {
        // With the defaults, a busy machine would cause elections.
        heartbeat_interval: 100,
        election_timeout_min: 1000,
        election_timeout_max: 2000,
        install_snapshot_timeout: 30_000,
        // As in the benchmark of openraft's authors.
        max_payload_entries: 1024,
        purge_batch_size: 1024,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_every),
        max_in_snapshot_log_to_keep: snapshot_every,
        ..Config::default()
    };
    let config = Arc::new(config.validate()?);
    let log = Log::create(&dir.join("log"), Duration::from_micros(sync_wait_micros))?;
    let machine = Machine::new(dir);

    let listener = TcpListener::bind(listen).await?;
    let node = Node::new(id as u64, config, Peers(peers), log, machine.clone()).await?;
    if id == 0 {
        node.initialize(members).await?;
    }

    loop {
        let (socket, _) = listener.accept().await?;
        let server = Server { node: node.clone(), machine: machine.clone() };
        tokio::spawn(async move {
            if let Err(error) = server.serve(socket).await {
                eprintln!("a connection ended: {error}");
            }
        });
    }
}

#[derive(Clone)]
struct Server {
    node: Node,
    machine: Machine,
}

type Answers = UnboundedSender<Vec<(ClientId, Answer)>>;

impl Server {
    async fn serve(self, mut socket: TcpStream) -> Result<(), Error> {
        socket.set_nodelay(true)?;
        match socket.read_u8().await? {
            wire::APPENDS => {
                let (answers, requests) =
                    wire::framed::<_, StreamAppendResult<Types>>(socket).split();
                let requests = requests.filter_map(|request| ready(request.ok()));
                let appended = self.node.stream_append(requests).map_err(std::io::Error::other);
                appended.map_ok(|answer| answer.map_err(Into::into)).forward(answers).await?;
            }
            wire::VOTES => {
                let mut connection = wire::framed(socket);
                let request = connection.try_next().await?.ok_or("no vote came")?;
                connection.send(self.node.vote(request).await?).await?;
            }
            wire::SNAPSHOTS => {
                let mut connection = wire::framed(socket);
                let (vote, meta, snapshot) = connection.try_next().await?.ok_or("none came")?;
                let installing = self.node.install_full_snapshot(vote, Snapshot { meta, snapshot });
                connection.send(installing.await?).await?;
            }
            wire::CALLS => self.serve_calls(socket).await?,
            purpose => return Err(format!("{purpose} is no purpose").into()),
        }
        Ok(())
    }

    /// The calls that arrive together share one request to openraft, and one write to the socket.
    async fn serve_calls(self, socket: TcpStream) -> Result<(), Error> {
        let (sink, calls) = wire::framed::<(ClientId, Request), _>(socket).split();
        let (answers_tx, answers_rx): (Answers, _) = mpsc::unbounded();
        tokio::spawn(answers_rx.flat_map(futures::stream::iter).map(Ok).forward(sink));

        let mut calls = calls.ready_chunks(TOGETHER_MAX);
        while let Some(together) = calls.next().await {
            let mut puts = Vec::new();
            let mut gets = Vec::new();
            for call in together {
                match call? {
                    (client, Request::Put(put)) => puts.push((client, put)),
                    (client, Request::Get(key)) => gets.push((client, key)),
                }
            }

            if !puts.is_empty() {
                tokio::spawn(self.clone().write(puts, answers_tx.clone()));
            }
            if !gets.is_empty() {
                tokio::spawn(self.clone().read(gets, answers_tx.clone()));
            }
        }
        Ok(())
    }

    async fn write(self, puts: Vec<(ClientId, Put)>, answers: Answers) {
        let (clients, puts): (Vec<_>, Vec<_>) = puts.into_iter().unzip();
        let written = async {
            let mut replies = self.node.client_write_many(puts, WriteOption::default()).await?;
            while let Some(reply) = replies.try_next().await? {
                reply?;
            }
            Ok::<_, Error>(None)
        };

        let answer = written.await.map_err(|error| error.to_string());
        let all = clients.into_iter().map(|client| (client, answer.clone()));
        drop(answers.unbounded_send(all.collect()));
    }

    /// Like our default reads, these wait for a round trip to a quorum, and trust no clock.
    async fn read(self, gets: Vec<(ClientId, u64)>, answers: Answers) {
        let round = self.node.ensure_linearizable(ReadPolicy::ReadIndex).await;
        let round = round.map(drop).map_err(|error| error.to_string());

        let answer = |(client, key)| (client, round.clone().map(|()| self.machine.get(key)));
        drop(answers.unbounded_send(gets.into_iter().map(answer).collect()));
    }
}
