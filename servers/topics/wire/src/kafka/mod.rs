//! The Kafka wire protocol: requests, responses and their encoding.
//!
//! A message is one struct for all of its versions. Decoding allocates at most [`ELEMENTS_MAX`]
//! array elements and a copy of the strings. Byte fields, such as records, are not copied.

pub(crate) mod calls;
mod cluster;
mod error_code;
mod groups;
mod partitions;
mod versions;
pub(crate) mod wire;

use std::ops::RangeInclusive;

use bytes::Bytes;

use self::calls::calls;
pub use self::cluster::*;
pub use self::error_code::ErrorCode;
pub use self::groups::*;
pub use self::partitions::*;
pub use self::versions::{ApiVersion, ApiVersionsRequest, ApiVersionsResponse};
pub use self::wire::{Frame, Reader, Wire, Writer};

/// The largest request, without its length prefix.
pub const REQUEST_BYTES_MAX: usize = 32 << 20;
/// The most elements in one array.
pub const ARRAY_LENGTH_MAX: usize = 32_768;
/// The most elements in all arrays of a message together.
pub const ELEMENTS_MAX: usize = 131_072;

/// Why a message could not be decoded. The protocol has no answer but to close the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The length prefix is negative or above [`REQUEST_BYTES_MAX`].
    #[error(
        "a request of {0} bytes is outside the limit of {REQUEST_BYTES_MAX}; check the client's \
         request size and security protocol"
    )]
    RequestLength(i32),
    /// A field extends past the end of the message.
    #[error("the message ends in the middle of a field")]
    Truncated,
    /// A field has a value that its type does not allow.
    #[error("the message is malformed: {0}")]
    Malformed(&'static str),
    /// An array is longer than [`ARRAY_LENGTH_MAX`].
    #[error("an array has {0} elements, above the limit of {ARRAY_LENGTH_MAX}; split the request")]
    ArrayTooLong(usize),
    /// The arrays have more than [`ELEMENTS_MAX`] elements together.
    #[error("the message has more than {ELEMENTS_MAX} array elements; split the request")]
    TooManyElements,
    /// The call or its version is not in [`CALLS`].
    #[error("version {version} of API key {api_key} is not supported; {}", remedy(*api_key))]
    Unsupported {
        /// The call's number.
        api_key: i16,
        /// The requested version.
        version: i16,
    },
}

fn remedy(api_key: i16) -> &'static str {
    match api_key {
        17 | 36 => "configure the client without SASL",
        24..=28 => "configure the client without transactions",
        _ => "let the client negotiate versions with ApiVersions",
    }
}

/// The fields that precede every request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestHeader {
    /// The call's number.
    pub api_key: i16,
    /// The version of the request, and of its response.
    pub version: i16,
    /// A number that the response repeats.
    pub correlation_id: i32,
    /// The name that the client gives itself.
    pub client_id: String,
}

calls! {
    // librdkafka compresses only if version 0 is listed. The record formats that versions 0 to 2
    // carry are refused when the batch is validated.
    0 Produce [0..=9, flexible 9] ProduceRequest => ProduceResponse,
    1 Fetch [4..=12, flexible 12] FetchRequest => FetchResponse,
    2 ListOffsets [1..=6, flexible 6] ListOffsetsRequest => ListOffsetsResponse,
    3 Metadata [0..=11, flexible 9] MetadataRequest => MetadataResponse,
    8 OffsetCommit [1..=8, flexible 8] OffsetCommitRequest => OffsetCommitResponse,
    9 OffsetFetch [1..=7, flexible 6] OffsetFetchRequest => OffsetFetchResponse,
    10 FindCoordinator [0..=3, flexible 3] FindCoordinatorRequest => FindCoordinatorResponse,
    11 JoinGroup [0..=7, flexible 6] JoinGroupRequest => JoinGroupResponse,
    12 Heartbeat [0..=4, flexible 4] HeartbeatRequest => HeartbeatResponse,
    13 LeaveGroup [0..=4, flexible 4] LeaveGroupRequest => LeaveGroupResponse,
    14 SyncGroup [0..=5, flexible 4] SyncGroupRequest => SyncGroupResponse,
    15 DescribeGroups [0..=5, flexible 5] DescribeGroupsRequest => DescribeGroupsResponse,
    16 ListGroups [0..=4, flexible 3] ListGroupsRequest => ListGroupsResponse,
    18 ApiVersions [0..=4] ApiVersionsRequest => ApiVersionsResponse,
    19 CreateTopics [2..=7, flexible 5] CreateTopicsRequest => CreateTopicsResponse,
    20 DeleteTopics [1..=6, flexible 4] DeleteTopicsRequest => DeleteTopicsResponse,
    21 DeleteRecords [0..=2, flexible 2] DeleteRecordsRequest => DeleteRecordsResponse,
    22 InitProducerId [0..=4, flexible 2] InitProducerIdRequest => InitProducerIdResponse,
    23 OffsetForLeaderEpoch [2..=4, flexible 4]
        OffsetForLeaderEpochRequest => OffsetForLeaderEpochResponse,
    32 DescribeConfigs [1..=4, flexible 4] DescribeConfigsRequest => DescribeConfigsResponse,
    33 AlterConfigs [0..=2, flexible 2] AlterConfigsRequest => IncrementalAlterConfigsResponse,
    35 DescribeLogDirs [0..=2, flexible 2] DescribeLogDirsRequest => DescribeLogDirsResponse,
    37 CreatePartitions [0..=3, flexible 2] CreatePartitionsRequest => CreatePartitionsResponse,
    42 DeleteGroups [0..=2, flexible 2] DeleteGroupsRequest => DeleteGroupsResponse,
    44 IncrementalAlterConfigs [0..=1, flexible 1]
        IncrementalAlterConfigsRequest => IncrementalAlterConfigsResponse,
    47 OffsetDelete [0..=0] OffsetDeleteRequest => OffsetDeleteResponse,
    60 DescribeCluster [0..=0, flexible 0] DescribeClusterRequest => DescribeClusterResponse,
}

/// Checks a request's length prefix, and returns the number of bytes that follow it.
pub fn request_length(prefix: i32) -> Result<usize, DecodeError> {
    let length = usize::try_from(prefix).ok().filter(|length| *length <= REQUEST_BYTES_MAX);
    length.ok_or(DecodeError::RequestLength(prefix))
}

/// Decodes a request's header up to its tagged fields, and returns a reader of the rest.
fn read_header(frame: Bytes) -> Result<(RequestHeader, Reader), DecodeError> {
    let mut reader = Reader::new(frame, 0);
    let header = RequestHeader {
        api_key: reader.read()?,
        version: reader.read()?,
        correlation_id: reader.read()?,
        client_id: reader.read::<Option<String>>()?.unwrap_or_default(),
    };

    reader.version = header.version;
    reader.is_flexible = header.is_flexible();
    Ok((header, reader))
}

/// Encodes the response to the request that had `header`.
pub fn encode_response(header: &RequestHeader, response: &impl Wire) -> Frame {
    let mut writer = Writer::new(header.version);
    header.correlation_id.write(&mut writer);
    writer.is_flexible = header.is_flexible();
    writer.end_struct();

    response.write(&mut writer);
    writer.finish()
}

fn write_request(header: &RequestHeader, request: &impl Wire) -> Frame {
    let mut writer = Writer::new(header.version);
    header.api_key.write(&mut writer);
    header.version.write(&mut writer);
    header.correlation_id.write(&mut writer);
    header.client_id.write(&mut writer);
    writer.is_flexible = header.is_flexible();
    writer.end_struct();

    request.write(&mut writer);
    writer.finish()
}

/// Decodes the bytes after the length prefix of the response to the request that had `header`.
pub fn decode_response<R: Wire>(header: &RequestHeader, frame: Bytes) -> Result<R, DecodeError> {
    let mut reader = Reader::new(frame, header.version);
    if reader.read::<i32>()? != header.correlation_id {
        return Err(DecodeError::Malformed("the correlation id belongs to another request"));
    }

    reader.is_flexible = header.is_flexible();
    reader.end_struct()?;
    reader.read()
}

/// Decodes the topics from the metadata with which a consumer joins a group.
pub fn subscribed_topics(metadata: Bytes) -> Result<Vec<String>, DecodeError> {
    let mut reader = Reader::new(metadata, 0);
    let _version: i16 = reader.read()?;
    reader.read()
}

/// Decodes the partitions from a consumer's assignment. An empty one has none.
pub fn assigned_partitions(assignment: Bytes) -> Result<Vec<ByTopic<i32>>, DecodeError> {
    if assignment.is_empty() {
        return Ok(Vec::new());
    }

    let mut reader = Reader::new(assignment, 0);
    let _version: i16 = reader.read()?;
    reader.read()
}
