//! Reads of an app's state: closures in the same process, and [`Query`] values from remote clients.

use core::any::{Any, TypeId};
use core::fmt;
use core::time::Duration;
use std::sync::{Arc, PoisonError, RwLock as StdRwLock};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use paxos_core::ids::Slot;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use super::query::{self, QueryType};
use super::reply::ByteString;
use crate::low_level::node::client::Client;
use crate::low_level::node::client::closures::{Place, timed};
use crate::runtime::pipeline::timeline::Kind;
use crate::types::codec::{Cbor, CodecError, CommandCodec as _, DEFAULT_NESTING_MAX, cbor};
use crate::types::error::{ClientError, Incompatibility, Rejection};
use crate::types::machine::StateMachine;
use crate::types::request::Consistency;

/// Marks a [`Failure::Unread`] on the wire, whose released format has only a text.
const UNREAD_QUERY: &str = "this node's release cannot read the query: ";

/// Precedes a query that also asks for its state's slot. No CBOR item begins with it.
const WITH_SLOT: u8 = 0xff;

/// A read-only request that a remote client can send. Code in the node's own process reads with a
/// closure instead.
///
/// A node answers it as the registered type that has the same name for serde. It refuses a query
/// of any other name, and one with a field that its own type lacks, unless the field holds its default
/// or is in [`super::App::REMOVED_FIELDS`]. The client then gets [`Rejection::Unsupported`].
pub trait Query<A>: Serialize + DeserializeOwned + Send + 'static {
    /// The result of the query.
    type Answer: Serialize + DeserializeOwned;

    /// Answers from the current state. The commands of an `App` wait meanwhile, so it should
    /// return quickly.
    fn answer(self, state: &A) -> Self::Answer;
}

/// The query type of [`super::Replicated`]: a function of the state, or a remote client's [`Query`].
pub struct Read<A>(Source<A>);

enum Source<A> {
    Local(Arc<dyn LocalRead<A>>),
    /// An encoded [`Query`].
    Remote(ByteString),
}

trait LocalRead<A>: Send + Sync {
    fn run(&self, state: &A) -> Answer;
}

impl<A, F: Fn(&A) -> Answer + Send + Sync> LocalRead<A> for F {
    fn run(&self, state: &A) -> Answer {
        self(state)
    }
}

/// A closure until it has run, and then its result. The caller takes that once the read is answered,
/// which saves a channel for each read.
struct Once<F, T>(Mutex<(Option<F>, Option<T>)>);

impl<A, F: FnOnce(&A) -> T + Send, T: Send> LocalRead<A> for Once<F, T> {
    fn run(&self, state: &A) -> Answer {
        let (read, result) = &mut *self.0.lock();
        if let Some(read) = read.take() {
            *result = Some(read(state));
        }
        Answer::of(Ok(Bytes::new()))
    }
}

impl<A> Read<A> {
    /// Creates a read that answers with the result of `read`, for a simulation's workload.
    pub fn new<T: Serialize>(read: impl Fn(&A) -> T + Send + Sync + 'static) -> Self {
        Self(Source::Local(Arc::new(move |state: &A| {
            let value = read(state);
            let digest = cbor::digest::of(&value).ok().map(Box::new);
            Answer { digest, ..Answer::new(cbor::encode_one_way(&value)) }
        })))
    }

    /// Encodes `query` for a node whose [`QueryHandler`] has its type.
    pub(crate) fn of_query(query: impl Query<A>) -> Result<Self, ClientError> {
        let encoded = query::encode(&query);
        drop(query);

        let encoded = encoded.map_err(|error| ClientError::Rejected(Rejection::Codec(error.0)))?;
        Ok(Self(Source::Remote(encoded)))
    }

    /// Gives a query its own allocation, so that keeping it for long keeps no shared block in memory.
    pub(crate) fn long_lived(mut self) -> Self {
        if let Source::Remote(ByteString(query)) = &mut self.0 {
            *query = Bytes::copy_from_slice(query);
        }
        self
    }

    /// Returns the read to send next, if `answer` is a refusal that another form of it may avoid.
    pub(crate) fn revised<Q: Query<A>>(&self, answer: &Answer) -> Option<Self> {
        let Source::Remote(ByteString(bytes)) = &self.0 else { return None };
        let Some(Failure::Unread(objection)) = answer.failure() else { return None };
        let revised = query::revise::<Q>(bytes, objection)?;
        Some(Self(Source::Remote(ByteString(revised.into()))))
    }

    /// Returns a query whose answer is a pair: the slot of its state, and the answer to this one.
    pub(crate) fn with_slot(&self) -> Self {
        let Source::Remote(ByteString(query)) = &self.0 else { unreachable!("it is a query") };
        Self(Source::Remote(ByteString([&[WITH_SLOT], &query[..]].concat().into())))
    }

    /// Answers from `state`, which has exactly the commands through `slot`.
    pub(crate) fn answer(&self, state: &A, slot: Slot, queries: &QueryHandler<A>) -> Answer {
        match &self.0 {
            Source::Local(read) => read.run(state),
            Source::Remote(ByteString(query)) => match &query[..] {
                [WITH_SLOT, query @ ..] => Answer::of(queries.answer(state, query)).with_slot(slot),
                query => Answer::of(queries.answer(state, query)),
            },
        }
    }

    /// Makes this read enter `span`, on whichever thread answers it.
    #[cfg(feature = "tables")]
    pub(crate) fn in_span(self, span: tracing::Span, slot: Slot, queries: QueryHandler<A>) -> Self
    where
        A: 'static,
    {
        Self(Source::Local(Arc::new(move |state: &A| {
            span.in_scope(|| self.answer(state, slot, &queries))
        })))
    }
}

impl<A> Clone for Read<A> {
    fn clone(&self) -> Self {
        Self(match &self.0 {
            Source::Local(read) => Source::Local(Arc::clone(read)),
            Source::Remote(query) => Source::Remote(query.clone()),
        })
    }
}

impl<A> fmt::Debug for Read<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Source::Local(_) => f.write_str("Read(closure)"),
            Source::Remote(query) => write!(f, "Read({} bytes)", query.0.len()),
        }
    }
}

impl<A> Serialize for Read<A> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Source::Local(_) => Err(ser::Error::custom(
                "a closure cannot be sent to another process; implement `paxos::app::Query`",
            )),
            Source::Remote(query) => query.serialize(serializer),
        }
    }
}

impl<'de, A> Deserialize<'de> for Read<A> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        ByteString::deserialize(deserializer).map(|query| Self(Source::Remote(query)))
    }
}

/// The reason why a read has no value.
#[derive(Clone, Deserialize, PartialEq, Serialize)]
#[serde(from = "String", into = "String")]
enum Failure {
    /// The node cannot decode the query, which a later release may.
    Unread(String),
    Other(String),
}

impl From<CodecError> for Failure {
    fn from(error: CodecError) -> Self {
        Self::Other(error.0)
    }
}

impl From<String> for Failure {
    fn from(sent: String) -> Self {
        let unread = sent.strip_prefix(UNREAD_QUERY).map(str::to_owned);
        unread.map_or(Self::Other(sent), Self::Unread)
    }
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Unread(why) => format!("{UNREAD_QUERY}{why}"),
            Failure::Other(why) => why,
        }
    }
}

/// The result of a [`Read`]: an encoded value, or the reason why there is none.
///
/// Two results of [`Read::new`] are equal if their values have the same [`digest`](super::digest).
// The rare parts are boxed, because each read allocates a channel for this, and glibc takes a lock to
// free more than 120 bytes.
#[derive(Clone, Deserialize, Serialize)]
pub struct Answer {
    encoded: Result<ByteString, Box<Failure>>,
    #[serde(skip)]
    digest: Option<Box<u128>>,
}

impl Answer {
    pub(crate) fn new(encoded: Result<Vec<u8>, CodecError>) -> Self {
        Self::of(encoded.map(Bytes::from).map_err(Failure::from))
    }

    fn of(encoded: Result<Bytes, Failure>) -> Self {
        Self { encoded: encoded.map(ByteString).map_err(Box::new), digest: None }
    }

    /// Returns the answer to the same query [with its slot](Read::with_slot).
    fn with_slot(self, slot: Slot) -> Self {
        Self::new(cbor::encode_one_way(&(slot.number(), self)))
    }

    fn failure(&self) -> Option<&Failure> {
        self.encoded.as_ref().err().map(Box::as_ref)
    }

    pub(crate) fn into_value<T: DeserializeOwned>(self) -> Result<T, ClientError> {
        if let Some(Failure::Unread(what)) = self.failure() {
            let incompatibility = Incompatibility { what: what.clone(), members: Vec::new() };
            return Err(ClientError::Rejected(Rejection::Unsupported(Box::new(incompatibility))));
        }
        self.decode().map_err(|error| ClientError::Rejected(Rejection::Answer(error.0)))
    }

    /// Decodes the value. Fails if the read failed, or if its result is not a `T`.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, CodecError> {
        let bytes = self.encoded.as_ref().map_err(|why| CodecError(Failure::clone(why).into()))?;
        cbor::decode(&bytes.0, DEFAULT_NESTING_MAX)
    }
}

impl PartialEq for Answer {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest && (self.digest.is_some() || self.encoded == other.encoded)
    }
}

impl fmt::Debug for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.decode::<ciborium::Value>() {
            Ok(value) => value.fmt(f),
            Err(error) => error.fmt(f),
        }
    }
}

/// Answers a query's value. It also takes the names of the fields that the release has removed.
type Handler<A> = fn(&A, &[u8], &[&str]) -> Result<Bytes, Failure>;

/// Like a [`Handler`], but only decodes the value.
type Decoder = fn(&[u8], &[&str]) -> Result<Box<dyn Any>, Failure>;

fn decode_as<Q: Serialize + DeserializeOwned>(
    value: &[u8],
    removed: &[&str],
) -> Result<Q, Failure> {
    query::decode(value, removed).map_err(|error| Failure::Unread(error.to_string()))
}

/// The [`Query`] types that a node answers. More can be added while the node runs.
pub(crate) struct QueryHandler<A>(Arc<RwLock<ServedTypes<A>>>);

type ServedTypes<A> = Vec<(QueryType, Served<A>)>;

struct Served<A> {
    id: TypeId,
    handler: Handler<A>,
    decoder: Decoder,
    removed: &'static [&'static str],
}

impl<A> QueryHandler<A> {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    /// Answers the remote queries that have the name of `Q`, and ignores their `removed` fields.
    pub(crate) fn add<Q: Query<A>>(&self, removed: &'static [&'static str]) {
        let handler: Handler<A> = |state, value, removed| {
            Ok(Cbor.encode_short_lived(&decode_as::<Q>(value, removed)?.answer(state))?)
        };
        let decoder: Decoder = |value, removed| Ok(Box::new(decode_as::<Q>(value, removed)?));
        let id = TypeId::of::<Q>();

        let mut all = self.0.write();
        if all.iter().all(|(_, served)| served.id != id) {
            all.push((QueryType::of::<Q>(), Served { id, handler, decoder, removed }));
        }
    }

    /// Returns a remote read as the [`Query`] that would answer it, or else the answer that says why
    /// none would.
    pub(crate) fn decode(&self, read: &Read<A>) -> Result<Box<dyn Any>, Answer> {
        let Source::Remote(ByteString(bytes)) = &read.0 else { unreachable!("it was received") };
        let decode = |query| {
            let decoded = self.select(query);
            let decoded =
                decoded.and_then(|(served, value)| (served.decoder)(value, served.removed));
            decoded.map_err(|failure| Answer::of(Err(failure)))
        };
        match &bytes[..] {
            [WITH_SLOT, query @ ..] => decode(query).map_err(|answer| answer.with_slot(Slot::ZERO)),
            query => decode(query),
        }
    }

    fn answer(&self, state: &A, query: &[u8]) -> Result<Bytes, Failure> {
        let (served, value) = self.select(query)?;
        (served.handler)(state, value, served.removed)
    }

    /// Returns the query's type and value. It keeps no lock, because a slow query must not keep the
    /// program from adding a type.
    fn select<'a>(&self, query: &'a [u8]) -> Result<(Served<A>, &'a [u8]), Failure> {
        let all = self.0.read();
        if all.is_empty() {
            let unset = "this node answers no remote queries; give it a `paxos::app::Query` type \
                         with `serve_queries` or, for a created group, `Kinds::queries`";
            return Err(Failure::Other(unset.to_owned()));
        }

        let selected = query::select(&all, query);
        let (served, value) =
            selected.map_err(|unmatched| Failure::Unread(unmatched.to_string()))?;
        Ok((Served { ..*served }, value))
    }
}

impl<A> Clone for QueryHandler<A> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<A> fmt::Debug for QueryHandler<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueryHandler").finish_non_exhaustive()
    }
}

/// Runs `read` on the node's state once that is as fresh as `consistency` requires.
pub(crate) async fn read_with<
    A: 'static,
    T: Send + 'static,
    F: FnOnce(&A) -> T + Send + 'static,
>(
    client: &Client<impl StateMachine<Query = Read<A>>>,
    consistency: Consistency,
    read: F,
) -> Result<T, ClientError> {
    let site = client.site(TypeId::of::<F>());
    let event = client.begin(Kind::Read(consistency));
    let place = match site {
        Some(site) => event.check(client.place_read(site, consistency, &event).await)?,
        None => Place::Queue(consistency, client.deadline()),
    };
    let (consistency, deadline) = match place {
        Place::Queue(consistency, deadline) => (consistency, deadline),
        Place::Here(state) => {
            let read = |state: &dyn Any| {
                let state: &StdRwLock<A> =
                    state.downcast_ref().expect("an app lends its own state");
                // This never blocks, because nothing writes to a state that is lent.
                read(&state.read().unwrap_or_else(PoisonError::into_inner))
            };
            let outcome = client.read_here(site, state, read).await;
            event.finish(&outcome);
            return outcome;
        }
    };

    let is_timed = site.is_some();
    let read = move |state: &A| {
        if is_timed { timed(|| read(state)) } else { (read(state), Duration::ZERO) }
    };
    let once = Arc::new(Once(Mutex::new((Some(read), None))));
    client
        .queue_read(consistency, Read(Source::Local(once.clone())), None, deadline, event)
        .await?;

    let (value, took) = once.0.lock().1.take().expect("an answered read has run its closure");
    site.inspect(|site| site.on_run(took));
    Ok(value)
}

/// Has `send` take `query` to a node whose [`QueryHandler`] has `Q`.
pub(crate) async fn query_through<
    A,
    Q: Query<A>,
    F: Future<Output = Result<Answer, ClientError>>,
>(
    send: impl Fn(Read<A>) -> F,
    query: Q,
) -> Result<Q::Answer, ClientError> {
    let mut read = Read::of_query(query)?;
    loop {
        let answer = send(read.clone()).await?;
        match read.revised::<Q>(&answer) {
            Some(revised) => read = revised,
            None => return answer.into_value(),
        }
    }
}
