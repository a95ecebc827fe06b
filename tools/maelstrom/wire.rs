//! Converts between Maelstrom's JSON lines and [`Incoming`] or [`Answer`].
//!
//! Parsing never panics, and an invalid request gets the matching Maelstrom error code. Core
//! messages travel unchanged, hex-encoded.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A request on one key. Its JSON is also the command payload in the log.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum Ask {
    Read {
        key: Value,
    },
    Write {
        key: Value,
        value: Value,
    },
    /// Sets the key to `to` if it holds `from`.
    Cas {
        key: Value,
        from: Value,
        to: Value,
    },
}

/// Maelstrom error codes. [`Code::Timeout`] and [`Code::Crash`] leave the outcome unknown. All
/// others mean that the request was not executed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Code {
    Timeout = 0,
    NotSupported = 10,
    Unavailable = 11,
    Malformed = 12,
    Crash = 13,
    NoSuchKey = 20,
    Mismatch = 22,
}

/// An answer to a request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Answer {
    Init,
    Read(Value),
    Written,
    Swapped,
    Error(Code, String),
}

impl Answer {
    pub(crate) fn error(code: Code, text: &str) -> Self {
        Self::Error(code, text.to_owned())
    }

    /// Returns the message body that answers request `in_reply_to`.
    pub(crate) fn body(&self, in_reply_to: u64) -> Value {
        match self {
            Self::Init => json!({"type": "init_ok", "in_reply_to": in_reply_to}),
            Self::Read(value) => {
                json!({"type": "read_ok", "in_reply_to": in_reply_to, "value": value})
            }
            Self::Written => json!({"type": "write_ok", "in_reply_to": in_reply_to}),
            Self::Swapped => json!({"type": "cas_ok", "in_reply_to": in_reply_to}),
            Self::Error(code, text) => json!({
                "type": "error", "in_reply_to": in_reply_to, "code": *code as u16, "text": text,
            }),
        }
    }
}

/// A parsed message body.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Body {
    Init {
        node_id: String,
        node_ids: Vec<String>,
    },
    /// A request of a client.
    Ask(Ask),
    /// A client request forwarded by a peer.
    Forward(Ask),
    /// An encoded message of the core.
    Paxos(Vec<u8>),
    /// The whole body of an answer.
    Reply {
        in_reply_to: u64,
        body: Value,
    },
}

/// A message whose body may be invalid.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Incoming {
    pub(crate) src: String,
    pub(crate) dest: String,
    /// `None` if the sender expects no answer.
    pub(crate) msg_id: Option<u64>,
    pub(crate) body: Result<Body, Answer>,
}

impl Incoming {
    /// Parses a line. An error can only be logged, since the sender is unknown.
    pub(crate) fn parse(line: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Envelope {
            src: String,
            dest: String,
            body: serde_json::Map<String, Value>,
        }
        let Envelope { src, dest, body } =
            serde_json::from_slice(line).map_err(|error| error.to_string())?;
        let msg_id = body.get("msg_id").and_then(Value::as_u64);
        Ok(Self { src, dest, msg_id, body: parse_body(Value::Object(body)) })
    }
}

fn parse_body(body: Value) -> Result<Body, Answer> {
    if let Some(in_reply_to) = body.get("in_reply_to").and_then(Value::as_u64) {
        return Ok(Body::Reply { in_reply_to, body });
    }
    let malformed = |why: &str| Answer::error(Code::Malformed, why);
    let ask = |body| serde_json::from_value(body).map_err(|error| malformed(&error.to_string()));
    match body.get("type").and_then(Value::as_str) {
        Some("init") => {
            #[derive(Deserialize)]
            struct Init {
                node_id: String,
                node_ids: Vec<String>,
            }
            let init = serde_json::from_value(body);
            let Init { node_id, node_ids } = init.map_err(|error| malformed(&error.to_string()))?;
            Ok(Body::Init { node_id, node_ids })
        }
        Some("read" | "write" | "cas") => ask(body).map(Body::Ask),
        Some("forward") => ask(body["ask"].clone()).map(Body::Forward),
        Some("paxos") => {
            let bytes = body["bytes"].as_str().and_then(from_hex);
            bytes.map(Body::Paxos).ok_or_else(|| malformed("bytes must be hexadecimal"))
        }
        Some(other) => {
            Err(Answer::error(Code::NotSupported, &format!("unsupported request type {other:?}")))
        }
        None => Err(malformed("the body has no type")),
    }
}

/// Returns the body that forwards a client's request to the leader.
pub(crate) fn forward(ask: &Ask, msg_id: u64) -> Value {
    json!({"type": "forward", "msg_id": msg_id, "ask": ask})
}

/// Returns the body that carries an encoded core message.
pub(crate) fn paxos<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> Value {
    let bytes = chunks.into_iter().flatten();
    let digits = bytes.flat_map(|byte| [byte >> 4, byte & 15]);
    let text: String = digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect();
    json!({"type": "paxos", "bytes": text})
}

/// Formats a message as a newline-terminated line.
pub(crate) fn line(src: &str, dest: &str, body: &Value) -> String {
    format!("{}\n", json!({"src": src, "dest": dest, "body": body}))
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let (pairs, rest) = text.as_bytes().as_chunks::<2>();
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let bytes = pairs.iter().map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?));
    if rest.is_empty() { bytes.collect() } else { None }
}
