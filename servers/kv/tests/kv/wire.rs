//! The Redis server on a real socket, backed by an unreplicated map.

use std::future::{Future, ready};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use kv_server::backend::{Backend, Executed, Failure};
use kv_server::command::InfoSection;
use kv_server::handler::serve;
use kv_server::limits::{
    ARGUMENTS_MAX, BUFFERS_BYTES_MAX, CONNECTIONS_MAX, GROUP_COMMANDS_MAX, KEY_BYTES_MAX,
    REQUEST_BYTES_MAX, VALUE_BYTES_MAX,
};
use kv_server::store::{Command, Op, Query, Read, Store};
use resp_server::access::Access;
use resp_server::budget::Budget;
use resp_server::expiry::wall_clock;
use resp_server::server::Shared;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::support::client::{Answer, Client, encode};

const PATIENCE: Duration = Duration::from_secs(20);

/// An in-process map with failure injection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Local {
    store: Arc<Mutex<Store>>,
    pub(crate) failure: Arc<Mutex<Option<Failure>>>,
    /// The number of operations in each group.
    pub(crate) groups: Arc<Mutex<Vec<usize>>>,
    /// The state that stale reads see, if it is not the current one.
    lagging: Arc<Mutex<Option<Store>>>,
    /// The time for which the next command blocks its thread.
    pub(crate) delay: Arc<Mutex<Duration>>,
}

impl Local {
    /// Makes stale reads see the present state from now on.
    pub(crate) fn start_lagging(&self) {
        *self.lagging.lock().unwrap() = Some(self.store.lock().unwrap().clone());
    }

    fn refusal(&self) -> Option<Failure> {
        self.failure.lock().unwrap().clone()
    }
}

impl Backend for Local {
    fn execute(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<Executed<Op>, Failure>> + Send {
        thread::sleep(std::mem::take(&mut *self.delay.lock().unwrap()));
        if let Command::Many(ops) | Command::Guarded { ops, .. } = &command {
            self.groups.lock().unwrap().push(ops.len());
        }
        ready(match self.refusal() {
            Some(failure) => Err(failure),
            None => Ok(self.store.lock().unwrap().apply(command, wall_clock())),
        })
    }

    fn read(&self, query: Query) -> impl Future<Output = Result<Executed<Read>, Failure>> + Send {
        ready(match self.refusal() {
            Some(failure) => Err(failure),
            None => Ok(self.store.lock().unwrap().query(query, 0..wall_clock())),
        })
    }

    async fn read_stale(&self, query: Query) -> Result<Executed<Read>, Failure> {
        let lagging = self.lagging.lock().unwrap().clone();
        match lagging {
            Some(store) => Ok(store.query(query, 0..wall_clock())),
            None => self.read(query).await,
        }
    }

    fn info(&self, section: InfoSection) -> String {
        format!("{section:?} {}", self.store.lock().unwrap().keys())
    }
}

pub(crate) struct Server {
    pub(crate) local: Local,
    address: std::net::SocketAddr,
    shared: Arc<Shared>,
    closing: watch::Sender<bool>,
    task: tokio::task::JoinHandle<()>,
    runtime: Runtime,
}

impl Server {
    pub(crate) fn start() -> Self {
        Self::with_budget(BUFFERS_BYTES_MAX)
    }

    pub(crate) fn with_budget(bytes: usize) -> Self {
        let runtime = Runtime::new().unwrap();
        let local = Local::default();
        let shared = Shared::new(Budget::new(bytes), 0, CONNECTIONS_MAX, Access::default());
        let (closing, closed) = watch::channel(false);
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let serving = serve(listener, local.clone(), Arc::clone(&shared), closed);
        let task = runtime.spawn(serving);
        Self { local, address, shared, closing, task, runtime }
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(self.address, PATIENCE).unwrap()
    }

    /// Stops the server and checks that the whole buffer budget was released.
    pub(crate) fn stop(self, budget: usize) {
        self.closing.send_replace(true);
        self.runtime.block_on(self.task).unwrap();
        assert_eq!(self.shared.connections(), 0);
        assert_eq!(self.shared.budget.free(), budget);
    }
}

#[test]
fn a_pipeline_takes_effect_in_order_as_few_groups() {
    let server = Server::start();
    let mut client = server.client();
    let mut stream = Vec::new();
    for round in 0..500 {
        stream.extend(encode(&["SET", "a", &round.to_string()]));
        stream.extend(encode(&["PING"]));
        stream.extend(encode(&["GET", "a"]));
        stream.extend(encode(&["INCR", "a"]));
    }
    stream.extend_from_slice(b"INFO keyspace\r\n");
    let mut sender = Client::connect(server.address, PATIENCE).unwrap();
    sender.send_raw(&stream).unwrap();
    for round in 0..500 {
        assert_eq!(sender.receive().unwrap(), Answer::ok());
        assert_eq!(sender.receive().unwrap(), Answer::Simple("PONG".into()));
        assert_eq!(sender.receive().unwrap(), Answer::bulk(round.to_string()));
        assert_eq!(sender.receive().unwrap(), Answer::Integer(round + 1));
    }
    assert_eq!(sender.receive().unwrap(), Answer::bulk("Keyspace 1"));
    assert_eq!(client.say("GET a").unwrap(), Answer::bulk("500"));
    let groups = server.local.groups.lock().unwrap().clone();
    assert_eq!(groups.iter().sum::<usize>(), 1500);
    assert!(groups.len() < 100, "{} groups", groups.len());
    assert!(groups.iter().all(|&group| group <= GROUP_COMMANDS_MAX));
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn a_request_arrives_in_single_bytes() {
    let server = Server::start();
    let mut client = server.client();
    for byte in encode(&["SET", "key", "value"]) {
        client.send_raw(&[byte]).unwrap();
    }
    assert_eq!(client.receive().unwrap(), Answer::ok());
    assert_eq!(client.say("STRLEN key").unwrap(), Answer::Integer(5));
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn protocol_violation_gets_an_error_and_closes_the_connection() {
    let server = Server::start();
    let mut client = server.client();
    let mut stream = encode(&["SET", "a", "1"]);
    stream.extend_from_slice(b"*1\r\n:5\r\n");
    // Further input in flight must not turn the reply into a TCP reset.
    stream.extend(encode(&["SET", "b", &"x".repeat(100_000)]));
    client.send_raw(&stream).unwrap();
    assert_eq!(client.receive().unwrap(), Answer::ok());
    assert_eq!(
        client.receive().unwrap(),
        Answer::Error("ERR Protocol error: expected '$', got ':'".into())
    );
    assert!(client.is_at_end());
    let mut client = server.client();
    assert_eq!(client.say("DBSIZE").unwrap(), Answer::Integer(1));
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn sizes_up_to_the_limits_work_and_larger_ones_get_toolarge() {
    let server = Server::start();
    let mut client = server.client();
    let key = vec![b'k'; KEY_BYTES_MAX];
    let value: Vec<u8> = (0..VALUE_BYTES_MAX).map(|at| at as u8).collect();
    let set = [b"SET".as_slice(), &key, &value];
    assert_eq!(client.call(&set).unwrap(), Answer::ok());
    let get = [b"GET".as_slice(), &key];
    assert_eq!(client.call(&get).unwrap(), Answer::Bulk(value.clone()));
    let append = [b"APPEND".as_slice(), &key, b"x"];
    assert_eq!(client.call(&append).unwrap().error_word(), "TOOLARGE");

    let long_key = [b"GET".as_slice(), &vec![b'k'; KEY_BYTES_MAX + 1]];
    assert_eq!(client.call(&long_key).unwrap().error_word(), "TOOLARGE");
    let long_value = [b"SET".as_slice(), b"k", &vec![0; VALUE_BYTES_MAX + 1]];
    assert_eq!(client.call(&long_value).unwrap().error_word(), "TOOLARGE");
    // Three of these exceed the limit of one reply, but a pipeline returns them as three replies.
    let mget = [b"MGET".as_slice(), &key, &key, &key];
    assert_eq!(client.call(&mget).unwrap().error_word(), "TOOLARGE");
    for _ in 0..20 {
        client.send(&get).unwrap();
    }
    for _ in 0..20 {
        assert_eq!(client.receive().unwrap(), Answer::Bulk(value.clone()));
    }
    let oversized = [b"SET".as_slice(), b"k", &vec![0; 3 * REQUEST_BYTES_MAX]];
    assert_eq!(client.call(&oversized).unwrap().error_word(), "TOOLARGE");
    assert_eq!(client.call(&vec!["DEL"; ARGUMENTS_MAX + 1]).unwrap().error_word(), "TOOLARGE");
    assert_eq!(client.say("GET k").unwrap(), Answer::Nil);
    let huge = format!("*2\r\n$3\r\nGET\r\n${}\r\n", u32::MAX);
    client.send_raw(huge.as_bytes()).unwrap();
    assert_eq!(client.receive().unwrap().error_word(), "TOOLARGE");
    assert!(client.is_at_end());
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn a_mixed_pipeline_of_large_replies_loses_and_repeats_nothing() {
    let server = Server::start();
    let mut client = server.client();
    let value = vec![b'v'; VALUE_BYTES_MAX];
    client.call(&[b"SET".as_slice(), b"big", &value]).unwrap();
    let mut stream = Vec::new();
    for _ in 0..12 {
        stream.extend(encode(&["GET", "big"]));
        stream.extend(encode(&["INCR", "n"]));
    }
    client.send_raw(&stream).unwrap();
    for round in 1..=12 {
        assert_eq!(client.receive().unwrap(), Answer::Bulk(value.clone()));
        assert_eq!(client.receive().unwrap(), Answer::Integer(round));
    }
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn each_failure_has_its_error_code() {
    let server = Server::start();
    let mut client = server.client();
    let failures = [
        (Failure::Busy("x".into()), "BUSY"),
        (Failure::NoLeader("x".into()), "NOLEADER"),
        (Failure::TooLarge("x".into()), "TOOLARGE"),
        (Failure::Unknown("x".into()), "UNKNOWN"),
        (Failure::Fault("x".into()), "ERR"),
    ];
    for (failure, word) in failures {
        *server.local.failure.lock().unwrap() = Some(failure);
        client.send(&["SET", "a", "1"]).unwrap();
        client.send(&["PING"]).unwrap();
        client.send(&["GET", "a"]).unwrap();
        assert_eq!(client.receive().unwrap().error_word(), word);
        assert_eq!(client.receive().unwrap(), Answer::Simple("PONG".into()));
        assert_eq!(client.receive().unwrap().error_word(), word);
    }
    *server.local.failure.lock().unwrap() = None;
    assert_eq!(client.say("GET a").unwrap(), Answer::Nil);
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn connections_together_hold_no_more_than_their_budget() {
    let budget = 256 << 10;
    let server = Server::with_budget(budget);
    let mut patient = server.client();
    assert_eq!(patient.say("PING").unwrap(), Answer::Simple("PONG".into()));
    let mut greedy = server.client();
    greedy.send_raw(format!("*2\r\n$4\r\nECHO\r\n${}\r\n", 900 << 10).as_bytes()).unwrap();
    greedy.send_raw(&vec![b'x'; 900 << 10]).unwrap();
    assert_eq!(greedy.receive().unwrap().error_word(), "BUSY");
    drop(greedy);
    assert_eq!(patient.say("PING").unwrap(), Answer::Simple("PONG".into()));
    server.stop(budget);
}

#[test]
fn shutdown_answers_received_requests_and_closes() {
    let server = Server::start();
    let mut clients: Vec<_> = (0..20).map(|_| server.client()).collect();
    for client in &mut clients {
        assert_eq!(client.say("INCR n").unwrap().error_word(), "");
    }
    let address = server.address;
    let waiting: Vec<_> =
        clients.into_iter().map(|mut client| thread::spawn(move || client.is_at_end())).collect();
    server.stop(BUFFERS_BYTES_MAX);
    for client in waiting {
        assert!(client.join().unwrap());
    }
    assert!(Client::connect(address, PATIENCE).is_err());
}

#[test]
fn quit_answers_and_closes() {
    let server = Server::start();
    let mut client = server.client();
    client.send_raw(b"SET a 1\r\nQUIT\r\nSET a 2\r\n").unwrap();
    assert_eq!(client.receive().unwrap(), Answer::ok());
    assert_eq!(client.receive().unwrap(), Answer::ok());
    assert!(client.is_at_end());
    assert_eq!(server.client().say("GET a").unwrap(), Answer::bulk("1"));
    server.stop(BUFFERS_BYTES_MAX);
}

/// A web page can send HTTP requests to a local port.
#[test]
fn lines_of_an_http_request_are_not_executed() {
    let server = Server::start();
    let mut client = server.client();
    client.send_raw(b"POST / HTTP/1.1\r\nHost: x\r\nSET a 1\r\n").unwrap();
    assert!(matches!(client.receive().unwrap(), Answer::Error(_)));
    assert!(client.is_at_end());
    assert_eq!(server.client().say("GET a").unwrap(), Answer::Nil);
    server.stop(BUFFERS_BYTES_MAX);
}

/// redis-py reads no reply until it has sent the whole pipeline.
#[test]
fn a_pipeline_larger_than_the_socket_buffers_does_not_deadlock() {
    let server = Server::start();
    let mut client = server.client();
    let values: Vec<_> = (0..100).map(|round| vec![round; 400_000]).collect();
    for value in &values {
        client.send(&[b"ECHO".as_slice(), value]).unwrap();
    }
    for value in values {
        assert_eq!(client.receive().unwrap(), Answer::Bulk(value));
    }
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn a_stop_during_a_pipeline_answers_every_write_that_was_applied() {
    let server = Server::start();
    let store = Arc::clone(&server.local.store);
    let mut client = server.client();
    let value = [0; 10_000];

    for number in 0..1000 {
        if number == 100 {
            testkit::wait_for("a write", || (store.lock().unwrap().keys() > 0).then_some(()));
            server.closing.send_replace(true);
        }
        client.send(&[b"SET".as_slice(), number.to_string().as_bytes(), &value]).unwrap();
    }

    let replies = std::iter::from_fn(|| client.receive().ok()).count() as u64;
    drop(client);
    server.stop(BUFFERS_BYTES_MAX);
    assert_eq!(store.lock().unwrap().keys(), replies);
}

#[test]
fn keys_reads_one_state_while_a_key_moves() {
    let server = Server::start();
    let mut client = server.client();
    let filler: Vec<_> = (0..5000).map(|number| format!("k{number}")).collect();
    client.say(&format!("MSET moving0 v {} v", filler.join(" v "))).unwrap();

    let mut mover = server.client();
    thread::scope(|scope| {
        let moving = scope.spawn(move || {
            for step in 0..300 {
                let writes = [format!("DEL moving{step}"), format!("SET moving{} v", step + 1)];
                for request in ["MULTI", &writes[0], &writes[1], "EXEC"] {
                    mover.say(request).unwrap();
                }
            }
        });
        while !moving.is_finished() {
            let found = client.say("KEYS moving*").unwrap();
            assert!(matches!(&found, Answer::Array(keys) if keys.len() == 1), "{found:?}");
        }
    });
}
