#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use etcd_api::messages::{
    Compare, Event, KeyValue, RangeRequest, TargetUnion, TxnRequest, WatchResponse,
};
use prost::Message;
use tonic::Status;

use super::requests::Splitter;
use super::{from_json, to_json};
use crate::api::schema::{RANGE_REQUEST, Schema, TXN_REQUEST, WATCH_RESPONSE};

fn parse<M: Message + Default>(schema: &Schema, json: &str) -> Result<M, Status> {
    let mut wire = Vec::new();
    from_json::convert(schema, json.as_bytes(), &mut wire)?;
    Ok(M::decode(&wire[..]).unwrap())
}

#[test]
fn all_spellings_of_a_request_mean_the_same() {
    let expected = RangeRequest {
        key: vec![0xfb, 0xff].into(),
        limit: 100,
        sort_order: 2,
        keys_only: true,
        ..RangeRequest::default()
    };

    for json in [
        r#"{"key":"+/8=","limit":"100","sort_order":"DESCEND","keys_only":true}"#,
        r#"{"key":"-_8","limit":100,"sortOrder":2,"keysOnly":true,"revision":null}"#,
        r#" {"key":"+/\n8=","limit":1e2,"sort_order":2,"keys_only":true,"retry":{"a":[1]}} "#,
    ] {
        assert_eq!(parse::<RangeRequest>(&RANGE_REQUEST, json).unwrap(), expected, "{json}");
    }

    for json in ["", " \n", "null", "{}"] {
        assert_eq!(parse::<RangeRequest>(&RANGE_REQUEST, json).unwrap(), RangeRequest::default());
    }
}

#[test]
fn oneof_keeps_a_zero_and_integers_keep_all_bits() {
    let json = r#"{"compare":[{"version":0,"value":null},{"lease":-9223372036854775807}]}"#;
    let compare = [TargetUnion::Version(0), TargetUnion::Lease(-i64::MAX)]
        .map(|target| Compare { target_union: Some(target), ..Compare::default() });
    assert_eq!(parse::<TxnRequest>(&TXN_REQUEST, json).unwrap().compare, compare);
}

#[test]
fn invalid_requests_get_an_error_that_names_the_field() {
    let deep = r#"{"success":[{"request_txn":"#.repeat(10_000);
    for (json, expected) in [
        (r#"{"compare":[{"key":"a b"}]}"#, "a base64 string in `key`"),
        (r#"{"compare":[{"target":"mod"}]}"#, "VALUE, LEASE in `target`"),
        (r#"{"compare":[{"lease":9223372036854775808}]}"#, "64-bit integer in `lease`"),
        (r#"{"compare":[{"lease":7.587e18}]}"#, "64-bit integer in `lease`"),
        (r#"{"compare":[{"lease":"1.5"}]}"#, "64-bit integer in `lease`"),
        (r#"{"compare":[{"version":1,"lease":1}]}"#, "`version` and `lease` exclude"),
        (r#"{"compare":[{"range_end":"","rangeEnd":""}]}"#, "duplicate field `range_end`"),
        (r#"{"compare":{}}"#, "an array in `compare`"),
        (r#"{"compare":[null]}"#, "an object in `compare`"),
        (r#"{"success":[{"request_put":{"prev_kv":"true"}}]}"#, "true or false in `prev_kv`"),
        ("[]", "expected an object"),
        ("{}{}", "trailing characters"),
        ("{", "EOF"),
        (&deep, "recursion limit"),
    ] {
        let status = parse::<TxnRequest>(&TXN_REQUEST, json).unwrap_err();
        assert_eq!(status.code(), tonic::Code::InvalidArgument);
        assert!(status.message().contains(expected), "{expected} in {status}");
    }
}

#[test]
fn responses_follow_the_proto3_mapping() {
    let kv = Some(KeyValue { key: vec![0xfb, 0xff].into(), ..KeyValue::default() });
    let response = WatchResponse {
        watch_id: -1,
        canceled: true,
        cancel_reason: "a \"b\"\n{".to_owned(),
        events: vec![Event::default(), Event { r#type: 1, kv, prev_kv: None }],
        ..WatchResponse::default()
    };
    let mut json = String::new();
    to_json::convert(&WATCH_RESPONSE, &response.encode_to_vec(), &mut json).unwrap();

    let expected = concat!(
        r#"{"watch_id":"-1","canceled":true,"cancel_reason":"a \"b\"\n{","#,
        r#""events":[{},{"type":"DELETE","kv":{"key":"+/8="}}]}"#
    );
    assert_eq!(json, expected);
}

#[test]
fn stream_is_split_into_objects_at_any_chunk_size() {
    let objects = [r#"{"a":{"b":"}\"{\\"}}"#, "{}", r#"{"c":[{}]}"#];
    let text = format!(" {}{}\r\n{}\n", objects[0], objects[1], objects[2]);
    for size in 1..=text.len() {
        let mut splitter = Splitter::default();
        let mut found = Vec::new();
        for chunk in text.as_bytes().chunks(size) {
            splitter.text.extend_from_slice(chunk);
            found.extend(std::iter::from_fn(|| splitter.next_object(100).unwrap()));
        }
        assert_eq!(found, objects);
        assert!(splitter.text.is_empty());
    }

    for bad in [b"}".to_vec(), vec![b'{'; 101]] {
        let mut splitter = Splitter::default();
        splitter.text.extend_from_slice(&bad);
        splitter.next_object(100).unwrap_err();
    }
}
