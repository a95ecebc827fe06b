//! The bytes of a remote query: its CBOR, and then the name of its type. See docs/formats/app.md.
//!
//! # Invariants
//!
//! - A node answers no query of which it would ignore a part. Only the client knows the defaults of
//!   its fields, so it repeats a refused query without those that hold them.
//! - Another name may be a client's own declaration of the same query, so it only causes a warning.
//! - A revised query is shorter, so revisions end.

use core::sync::atomic::{AtomicBool, Ordering};
use std::sync::OnceLock;

use serde::Serialize;
use serde::de::{self, DeserializeOwned, Visitor};

use super::reply::ByteString;
use crate::base::problem::{Problem, Problems};
use crate::runtime::compat;
use crate::types::codec::cbor::item::Item;
use crate::types::codec::cbor::named::outer_name;
use crate::types::codec::cbor::{self, inspect, scratch};
use crate::types::codec::{Cbor, CodecError, CommandCodec as _, DEFAULT_NESTING_MAX};

/// The warning of one replica. It is given once, because finding it costs more than the query.
#[derive(Default)]
pub(super) struct Warnings {
    /// Absent until the replica has started.
    pub(super) problems: OnceLock<Problems>,
    is_given: AtomicBool,
}

impl Warnings {
    fn give(&self, find: impl FnOnce() -> Option<Problem>) {
        if let Some(problems) =
            self.problems.get().filter(|_| !self.is_given.load(Ordering::Relaxed))
            && let Some(problem) = find()
        {
            self.is_given.store(true, Ordering::Relaxed);
            problems.report(problem);
        }
    }
}

/// Returns whether `Q` is an enum with `tag`. It serializes as a struct, but names its variant.
fn is_tagged_enum<Q: DeserializeOwned>() -> bool {
    // Serde tells this only in the description of the derived visitor.
    let kinds = ["internally tagged enum ", "adjacently tagged enum "];
    Q::deserialize(Describer)
        .is_err_and(|expected| kinds.iter().any(|kind| expected.to_string().starts_with(kind)))
}

/// Fails with the description of what a type expects.
struct Describer;

impl<'de> de::Deserializer<'de> for Describer {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        let expected: &dyn de::Expected = &visitor;
        Err(de::Error::custom(expected))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

pub(super) fn encode<Q: Serialize + DeserializeOwned>(query: &Q) -> Result<ByteString, CodecError> {
    let value = Cbor.encode_short_lived(query)?;
    // An enum needs no name, because its bytes name the variant.
    let name = outer_name(query, None);

    scratch::with(|bytes| {
        bytes.extend_from_slice(&value);
        cbor::append(&name, DEFAULT_NESTING_MAX, bytes)?;
        Ok(ByteString::copy_of(bytes))
    })
}

pub(super) fn decode<Q: Serialize + DeserializeOwned>(
    bytes: &[u8],
    warnings: &Warnings,
) -> Result<Q, CodecError> {
    let (Item(value), Item(name)) = Item::split_first(bytes);
    let (query, may_have_loss) = inspect::decode::<Q>(value, DEFAULT_NESTING_MAX)?;
    if may_have_loss {
        compat::check_query(inspect::schema::<Q>(), value).map_err(|lost| {
            CodecError(format!("{lost}; upgrade this node, or declare that in its query type"))
        })?;
    }

    // A client of release 0.1.5 or earlier sends no name.
    if !name.is_empty()
        && let Some(sent) = cbor::decode::<Option<String>>(name, DEFAULT_NESTING_MAX)?
    {
        warnings.give(|| other_name(&query, &sent));
    }
    Ok(query)
}

/// Two structs can have the same fields and answer type, so only the name tells them apart.
fn other_name<Q: Serialize + DeserializeOwned>(query: &Q, sent: &str) -> Option<Problem> {
    let served = outer_name(query, Some(sent));
    let served = served.filter(|served| *served != sent && !is_tagged_enum::<Q>())?;

    let cause = format!("a client's query `{sent:.100}` was answered as a `{served}`");
    let remedy = format!(
        "if they are different queries, make both variants of one enum; otherwise nothing is wrong, \
         and `#[serde(rename = \"{served}\")]` on the client's type avoids this warning"
    );
    Some(Problem::warning("query_name_differs", cause, remedy))
}

/// Returns the same query in a form that may meet a node's objection: without fields that hold
/// their defaults.
pub(super) fn revise<Q: Serialize + DeserializeOwned>(
    bytes: &[u8],
    objection: &str,
) -> Option<Vec<u8>> {
    let (Item(value), Item(name)) = Item::split_first(bytes);
    // After an unknown field, serde lists those that the node needs.
    let objection = objection.split_once(", expected ").map_or(objection, |(start, _)| start);
    let revised =
        [&compat::strip(inspect::schema::<Q>(), value, objection).ok()?[..], name].concat();
    (revised.len() < bytes.len()).then_some(revised)
}

#[cfg(test)]
mod tests {
    use core::cell::RefCell;
    use core::future::ready;

    use futures::FutureExt as _;
    use serde::Deserialize;

    use super::super::read::{Answer, Query, Read, query_through};
    use super::*;

    /// How release 0.1.5 encodes any struct whose only field `n` is 3.
    const UNNAMED: &[u8] = b"\xa1\x61n\x03";
    const NAMED: &[u8] = b"\xa1\x61n\x03\x64Plus";

    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Plus {
        n: u64,
    }

    impl Query<u64> for Plus {
        type Answer = u64;

        fn answer(self, state: &u64) -> u64 {
            state + self.n
        }
    }

    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Add {
        n: u64,
    }

    /// Returns the query, if a node decodes it, and the node's warnings.
    fn read<Q: Serialize + DeserializeOwned>(bytes: &[u8]) -> (Option<Q>, Vec<Problem>) {
        let warnings = Warnings::default();
        let problems = warnings.problems.get_or_init(Problems::default);
        let query = decode(bytes, &warnings).ok();
        (query, problems.list())
    }

    fn receive<Q: Serialize + DeserializeOwned>(
        sent: &(impl Serialize + DeserializeOwned),
    ) -> (Option<Q>, Vec<Problem>) {
        read(&encode(sent).expect("the query is valid").0)
    }

    /// Returns the client's result for `Plus { n: 3 }`, and all that it has sent to `node`.
    fn ask(node: impl Fn(&[u8]) -> Result<Vec<u8>, CodecError>) -> (Option<u64>, Vec<Vec<u8>>) {
        let requests = RefCell::new(Vec::new());
        let send = |read: Read<u64>| {
            let frame = postcard::to_vec(&read).expect("the read is remote");
            let bytes: &[u8] = postcard::from_bytes(&frame).expect("it is a byte string");
            requests.borrow_mut().push(bytes.to_vec());
            assert!(requests.borrow().len() < 10, "the client keeps asking");
            ready(Ok(Answer::new(node(bytes))))
        };
        let outcome = query_through(send, Plus { n: 3 }).now_or_never().expect("nothing waits");
        (outcome.ok(), requests.take())
    }

    #[test]
    fn node_that_serves_another_struct_answers_the_first_request() {
        let warnings = Warnings::default();
        let (answer, requests) = ask(|bytes| cbor::encode(&decode::<Add>(bytes, &warnings)?.n));
        assert_eq!(answer, Some(3));
        assert_eq!(requests, [NAMED]);
    }

    #[test]
    fn client_of_0_1_5_is_served_under_any_name() {
        assert_eq!(read(UNNAMED), (Some(Plus { n: 3 }), Vec::new()));
        assert_eq!(read(UNNAMED), (Some(Add { n: 3 }), Vec::new()));
    }

    #[test]
    fn warning_of_a_renamed_struct_names_the_line_that_avoids_it() {
        #[derive(Deserialize, Serialize)]
        #[serde(rename = "Plus")]
        struct Corrected {
            n: u64,
        }

        let (query, warnings) = receive(&Add { n: 3 });
        assert_eq!(query, Some(Plus { n: 3 }));
        assert!(warnings[0].remedy.contains(r#"#[serde(rename = "Plus")]"#), "{warnings:?}");
        assert_eq!(receive(&Corrected { n: 3 }), (Some(Plus { n: 3 }), Vec::new()));
    }

    #[test]
    fn enum_is_identified_by_its_variant_unless_it_is_untagged() {
        macro_rules! warnings_of_answered {
            ($($form:tt)*) => {{
                #[derive(Deserialize, Serialize)]
                #[serde($($form)*)]
                enum Sent {
                    Plus { n: u64 },
                    Times { n: u64 },
                }

                #[derive(Deserialize, Serialize)]
                #[serde($($form)*)]
                enum Served {
                    Plus { n: u64 },
                }

                let queries = [Sent::Plus { n: 3 }, Sent::Times { n: 3 }];
                let received = queries.map(|query| receive::<Served>(&query));
                received.map(|(query, warnings)| query.map(|_| warnings.len()))
            }};
        }

        assert_eq!(warnings_of_answered!(tag = "kind"), [Some(0), None]);
        assert_eq!(warnings_of_answered!(tag = "kind", content = "of"), [Some(0), None]);
        assert_eq!(warnings_of_answered!(untagged), [Some(1), Some(1)]);
    }
}
