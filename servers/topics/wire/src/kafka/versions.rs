//! `ApiVersions`, which has its own encoding: it answers any version, under a header without tags.

use super::wire::{Reader, Wire, Writer, messages};
use super::{CALLS, Call, DecodeError, ErrorCode};

/// From this version on, lengths are varints that count from 1, and structs end in tagged fields.
const FIRST_FLEXIBLE: i16 = 3;
const NO_TAGGED_FIELDS: u8 = 0;

/// Asks which calls a broker supports. The body only names the client's software, and is ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiVersionsRequest {}

impl Wire for ApiVersionsRequest {
    fn read(_: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {})
    }

    fn write(&self, writer: &mut Writer) {
        if writer.version >= FIRST_FLEXIBLE {
            // The header's tagged fields, the software's name and version, and the body's.
            writer.write_raw(b"\0\x07topics\x021\0");
        }
    }
}

messages! {
    /// The supported versions of one call.
    struct ApiVersion {
        api_key: i16,
        min_version: i16,
        max_version: i16,
    }
}

/// The calls that a broker supports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiVersionsResponse {
    /// `UNSUPPORTED_VERSION` if the request itself was too new.
    pub error_code: ErrorCode,
    /// Fewer than 127 entries, so that their number is a one-byte varint.
    pub api_keys: Vec<ApiVersion>,
}

impl ApiVersionsResponse {
    /// Returns the answer to a request of `version`.
    pub fn new(version: i16) -> Self {
        let error_code = if ApiVersionsRequest::VERSIONS.contains(&version) {
            ErrorCode::NONE
        } else {
            ErrorCode::UNSUPPORTED_VERSION
        };
        Self { error_code, api_keys: CALLS.to_vec() }
    }
}

/// A request that is too new is answered in version 0, which every client can read (KIP-511).
fn response_version(requested: i16) -> i16 {
    if ApiVersionsRequest::VERSIONS.contains(&requested) { requested } else { 0 }
}

impl Wire for ApiVersionsResponse {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let error_code = reader.read()?;
        if response_version(reader.version) < FIRST_FLEXIBLE {
            return Ok(Self { error_code, api_keys: reader.read()? });
        }

        let mut api_keys = Vec::new();
        for _ in 1..reader.read::<i8>()? {
            api_keys.push(reader.read()?);
            let _tagged_fields: i8 = reader.read()?;
        }
        Ok(Self { error_code, api_keys })
    }

    fn write(&self, writer: &mut Writer) {
        let version = response_version(writer.version);
        let throttle_time_ms = 0_i32;
        self.error_code.write(writer);

        if version < FIRST_FLEXIBLE {
            self.api_keys.write(writer);
            if version >= 1 {
                throttle_time_ms.write(writer);
            }
            return;
        }

        i8::try_from(self.api_keys.len() + 1).expect("there are under 127 calls").write(writer);
        for api_key in &self.api_keys {
            api_key.write(writer);
            writer.write_raw(&[NO_TAGGED_FIELDS]);
        }
        throttle_time_ms.write(writer);
        writer.write_raw(&[NO_TAGGED_FIELDS]);
    }
}
