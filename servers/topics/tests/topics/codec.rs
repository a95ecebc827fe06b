//! The encoding of requests and responses, and its limits.

use std::io::IoSlice;

use bytes::{Buf, Bytes};
use topics::kafka::*;

pub(crate) fn from_hex(hex: &str) -> Bytes {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// Returns the columns of each line of a golden file.
pub(crate) fn rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines().filter(|line| !line.starts_with('#')).map(|line| line.split(' ').collect())
}

pub(crate) fn body(mut frame: Frame) -> Bytes {
    let length = frame.get_u32() as usize;
    assert_eq!(length, frame.remaining());
    frame.copy_to_bytes(length)
}

fn header<C: Call>(version: i16) -> RequestHeader {
    RequestHeader { api_key: C::API_KEY, version, ..Default::default() }
}

fn round_trip<C: Call>(version: i16, request: &C) -> Result<Request, DecodeError> {
    Ok(decode_request(body(encode_request(&header::<C>(version), request)))?.1)
}

/// Decodes and encodes the response to a request.
fn reencode_response(header: &RequestHeader, request: &Request, response: Bytes) -> Bytes {
    fn reencode<C: Call>(header: &RequestHeader, _: &C, response: Bytes) -> Bytes {
        body(encode_response(header, &decode_response::<C::Response>(header, response).unwrap()))
    }

    macro_rules! dispatch {
        ($($call:ident)*) => {
            match request { $(Request::$call(request) => reencode(header, request, response),)* }
        };
    }
    dispatch!(
        Produce Fetch ListOffsets Metadata OffsetCommit OffsetFetch FindCoordinator JoinGroup
        Heartbeat LeaveGroup SyncGroup DescribeGroups ListGroups ApiVersions CreateTopics
        DeleteTopics DeleteRecords InitProducerId DescribeConfigs CreatePartitions DeleteGroups
        IncrementalAlterConfigs AlterConfigs OffsetForLeaderEpoch DescribeLogDirs OffsetDelete
        DescribeCluster
    )
}

#[test]
fn every_version_has_the_layout_of_kafkas_schema() {
    let mut covered = Vec::new();
    for row in rows(include_str!("../golden/messages.txt")) {
        let encoded = from_hex(row[2]);
        let (header, request) = decode_request(encoded.clone()).unwrap();
        assert_eq!(request.name(), row[0]);
        assert_eq!(body(request.encode(&header)), encoded, "{row:?}");
        for length in 0..encoded.len() {
            assert_eq!(decode_request(encoded.slice(..length)), Err(DecodeError::Truncated));
        }

        let response = from_hex(row[3]);
        assert_eq!(reencode_response(&header, &request, response.clone()), response, "{row:?}");
        covered.push((header.api_key, header.version));
    }

    for call in CALLS.iter().filter(|call| call.api_key != ApiVersionsRequest::API_KEY) {
        let mut versions = call.min_version..=call.max_version;
        assert!(versions.all(|version| covered.contains(&(call.api_key, version))), "{call:?}");
    }
}

#[test]
fn api_versions_is_answered_in_a_layout_that_the_client_knows() {
    for (version, expected) in [
        (0, "0000 00000001 000000000009"),
        (2, "0000 00000001 000000000009 00000000"),
        (3, "0000 02 000000000009 00 00000000 00"),
        (5, "0023 00000001 000000000009"),
    ] {
        assert!(round_trip(version, &ApiVersionsRequest {}).is_ok());

        let mut response = ApiVersionsResponse::new(version);
        response.api_keys.truncate(1);
        let header = header::<ApiVersionsRequest>(version);
        let encoded = body(encode_response(&header, &response));
        assert_eq!(encoded.slice(4..), from_hex(&expected.replace(' ', "")));
        assert_eq!(decode_response(&header, encoded), Ok(response));
    }
}

#[test]
fn an_empty_list_means_all_topics_only_in_version_0() {
    let none = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
    assert_eq!(round_trip(0, &none), Ok(Request::Metadata(MetadataRequest::default())));
    assert_eq!(round_trip(1, &none), Ok(Request::Metadata(none)));
}

#[test]
fn lengths_are_limited() {
    let limit = i32::try_from(REQUEST_BYTES_MAX).unwrap();
    assert_eq!(request_length(limit), Ok(REQUEST_BYTES_MAX));
    assert!(request_length(limit + 1).is_err() && request_length(-1).is_err());

    let two_billion_topics = from_hex("0003000100000000ffff7fffffff");
    assert_eq!(decode_request(two_billion_topics), Err(DecodeError::Truncated));

    let decode = |topics, partitions| {
        let topic = ByTopic { name: String::new(), partitions: vec![0; partitions] };
        let request =
            OffsetFetchRequest { topics: Some(vec![topic; topics]), ..Default::default() };
        round_trip(5, &request).err()
    };
    let too_long = ARRAY_LENGTH_MAX + 1;
    assert_eq!(decode(1, ARRAY_LENGTH_MAX), None);
    assert_eq!(decode(1, too_long), Some(DecodeError::ArrayTooLong(too_long)));
    assert_eq!(decode(8, ELEMENTS_MAX / 8 - 1), None);
    assert_eq!(decode(8, ELEMENTS_MAX / 8), Some(DecodeError::TooManyElements));
}

#[test]
fn flexible_versions_skip_tagged_fields_and_limit_lengths() {
    // DeleteGroups 2, with a tagged field in its header.
    let decode =
        |body: &str| decode_request(from_hex(&format!("002a000200000000ffff010502abcd{body}")));
    let request = |name: &str| DeleteGroupsRequest { groups: vec![name.into()] };
    assert_eq!(decode("020267010701ff").unwrap().1, Request::DeleteGroups(request("g")));

    assert_eq!(decode("ffffffff07"), Err(DecodeError::Truncated));
    for body in ["ffffffff0f", "808080808000", "02818002"] {
        assert!(matches!(decode(body), Err(DecodeError::Malformed(_))), "{body}");
    }
    for length in [126, 127, 16_383] {
        let request = request(&"g".repeat(length));
        assert_eq!(round_trip(2, &request), Ok(Request::DeleteGroups(request)));
    }
}

#[test]
fn unsupported_calls_name_a_remedy() {
    for (call, remedy) in
        [("00110001", "SASL"), ("001a0000", "transactions"), ("0001000d", "negotiate")]
    {
        let error = decode_request(from_hex(&format!("{call}00000000ffff"))).unwrap_err();
        assert!(error.to_string().contains(remedy), "{error}");
    }
}

#[test]
fn a_long_string_is_cut_between_characters() {
    let request = |chars| DeleteGroupsRequest { groups: vec!["\u{e9}".repeat(chars)] };
    assert_eq!(round_trip(0, &request(20_000)), Ok(Request::DeleteGroups(request(16_383))));
}

#[test]
fn records_are_not_copied() {
    let records = Bytes::from(vec![7; 10_000]);
    let partitions = vec![ProducePartition { index: 0, records: records.clone() }];
    let topics = vec![ByTopic { name: "t".to_owned(), partitions }];
    let request = ProduceRequest { topics, ..Default::default() };

    let frame = encode_request(&header::<ProduceRequest>(8), &request);
    let mut slices = [IoSlice::new(&[]); 4];
    let count = frame.chunks_vectored(&mut slices);
    assert_eq!(slices[count - 1].as_ptr(), records.as_ptr());

    let encoded = body(frame);
    let Ok((_, Request::Produce(decoded))) = decode_request(encoded.clone()) else { panic!() };
    assert!(encoded.as_ptr_range().contains(&decoded.topics[0].partitions[0].records.as_ptr()));
    assert_eq!(decoded, request);
}
