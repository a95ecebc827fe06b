//! A cluster of `topics run` processes. Brokers are numbered from 0, whatever their ids.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::process::Command;

use paxos::operations::admin::{Answer, Request};
use tempfile::TempDir;
use testkit::{Servers, eventually};
use tokio::sync::{Semaphore, SemaphorePermit};
use topics::kafka::{
    Call, CreatableConfig, CreatableTopic, CreateTopicsRequest, DeletableTopic,
    DeleteTopicsRequest, ErrorCode, MetadataRequest, MetadataResponse, WantedTopic,
};

use crate::client::Client;

const SECRET: &str = "3f9c1e7ab2d84c56e01f7b93a6d2c8e45b1f0a97d3c6e284";

/// Limits the clusters that run at once, because a loaded machine causes elections.
static TURNS: Semaphore = Semaphore::const_new(3);

/// Returns a command for the binary, with a secret.
pub fn program() -> Command {
    let mut command = testkit::command(env!("CARGO_BIN_EXE_topics"));
    command.env("PAXOS_SECRET", SECRET);
    command
}

/// Describes a topic for `CreateTopics`.
pub fn new_topic(name: &str, partitions: i32, configs: &[(&str, &str)]) -> CreatableTopic {
    let config = |&(name, value): &(&str, &str)| CreatableConfig {
        name: name.into(),
        value: Some(value.into()),
    };
    let configs = configs.iter().map(config).collect();
    CreatableTopic { name: name.into(), num_partitions: partitions, configs, ..Default::default() }
}

/// Asks for one topic, without creating it.
pub fn metadata_request(topic: &str) -> MetadataRequest {
    MetadataRequest {
        topics: Some(vec![WantedTopic { name: topic.into(), topic_id: 0 }]),
        allow_auto_topic_creation: false,
        ..Default::default()
    }
}

/// Deletes one topic by its name.
pub fn delete_request(topic: &str) -> DeleteTopicsRequest {
    let topics = vec![DeletableTopic { name: Some(topic.into()), topic_id: 0 }];
    DeleteTopicsRequest { topics, ..Default::default() }
}

/// The brokers, which are killed on drop.
#[derive(Debug)]
pub struct Cluster {
    /// Their directories, ports and processes.
    pub brokers: Servers,
    /// The further flags of each broker that starts from now on.
    pub flags: Vec<String>,
    size: usize,
    _turn: SemaphorePermit<'static>,
}

impl Cluster {
    /// Starts brokers, and waits until they are ready.
    pub async fn start(brokers: usize) -> Self {
        Self::start_with(brokers, &[]).await
    }

    /// Like [`Cluster::start`], with further flags.
    pub async fn start_with(brokers: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::stopped(TempDir::new().unwrap(), brokers, flags).await;
        (0..brokers).for_each(|broker| cluster.restart(broker));
        cluster.ready().await;
        cluster
    }

    /// Returns brokers whose directories are in `root`, and starts none.
    pub async fn stopped(root: TempDir, brokers: usize, flags: &[&str]) -> Self {
        Self {
            _turn: TURNS.acquire().await.unwrap(),
            brokers: Servers::new(0..brokers).with_root(root),
            flags: flags.iter().map(ToString::to_string).collect(),
            size: brokers,
        }
    }

    /// Waits until each broker that was started has been ready.
    pub async fn ready(&mut self) {
        for broker in self.brokers.started() {
            let is_ready = async || self.brokers[broker].is_ready("topics: ready").then_some(());
            eventually("the ready line", is_ready).await;
        }
    }

    /// Returns a broker's address for clients.
    pub fn address(&self, broker: usize) -> String {
        self.brokers.client_address(broker).to_string()
    }

    /// Returns a broker's address for peers.
    pub fn peer_address(&self, broker: usize) -> String {
        self.brokers.peer_address(broker).to_string()
    }

    /// Returns the broker that has this client port.
    pub fn index_of(&self, port: i32) -> usize {
        usize::try_from(port - i32::from(self.brokers.client_address(0).port())).unwrap()
    }

    /// Kills a broker if it runs, and starts it without waiting.
    pub fn restart(&mut self, broker: usize) {
        let mut command = program();
        command.args(["run", "--peers", &self.brokers.peer_list(0..self.size)]);
        command.args(["--listen", &self.peer_address(broker), "--clients", &self.address(broker)]);
        command.args(["--status", &self.brokers.status_address(broker).to_string()]);
        command.arg("--dir").arg(self.brokers.dir(broker)).args(&self.flags);
        if self.size == 1 {
            // A lone broker has no elections, so only a slow disk could fail a request.
            command.env("PAXOS_REQUEST_TIMEOUT", "60s");
        }
        self.brokers.start(broker, &mut command);
    }

    /// Connects to a broker, once it listens.
    pub async fn client(&self, broker: usize) -> Client {
        eventually("a connection", async || Client::connect(self.address(broker)).await.ok()).await
    }

    /// Sends a request on a new connection, until there is a response.
    pub async fn call<C: Call>(&self, broker: usize, request: &C) -> C::Response {
        eventually("a response", async || self.client(broker).await.call(request).await.ok()).await
    }

    /// Sends a request to a broker's admin socket.
    pub fn admin(&self, broker: usize, request: &Request) -> Answer {
        let mut stream = UnixStream::connect(self.brokers.dir(broker).join("admin.sock")).unwrap();
        stream.write_all(request.to_line().as_bytes()).unwrap();

        let lines = BufReader::new(stream).lines();
        let mut answers = lines.map(|line| Answer::from_line(line.unwrap().as_bytes()).unwrap());
        answers.find(|answer| !matches!(answer, Answer::Progress(_))).unwrap()
    }

    /// Creates a topic unless it exists.
    pub async fn create_topic(&self, name: &str, partitions: i32, configs: &[(&str, &str)]) {
        let topics = vec![new_topic(name, partitions, configs)];
        let request = CreateTopicsRequest { topics, ..Default::default() };
        let create = async || {
            let result = self.call(self.brokers.started()[0], &request).await.topics.remove(0);
            match result.error_code {
                ErrorCode::NONE | ErrorCode::TOPIC_ALREADY_EXISTS => Some(()),
                ErrorCode::REQUEST_TIMED_OUT => None,
                _ => panic!("{result:?}"),
            }
        };
        eventually("the topic", create).await;
    }

    /// Returns a running broker that says that it leads a partition. That may change at any time.
    pub async fn leader(&self, topic: &str, index: i32) -> usize {
        let ask = async |broker| {
            let MetadataResponse { topics, brokers, .. } =
                self.call(broker, &metadata_request(topic)).await;
            let partition =
                topics[0].partitions.iter().find(|partition| partition.index == index)?;
            let leader = brokers.iter().find(|broker| broker.node_id == partition.leader_id)?;
            Some(self.index_of(leader.port)).filter(|leader| self.brokers.is_started(*leader))
        };
        let confirm = async || {
            let leader = ask(self.brokers.started()[0]).await?;
            (ask(leader).await? == leader).then_some(leader)
        };
        eventually("a leader", confirm).await
    }
}
