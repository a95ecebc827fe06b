//! The macro that declares a set of calls.

/// Declares `Call`, `CALLS`, `Request` and the functions that take them, from a table of calls.
///
/// Only one table may name flexible versions, which then hold for all.
macro_rules! calls {
    ($($key:literal $name:ident [$min:literal..=$max:literal] $request:ty => $response:ty,)*) => {
        /// The request of a supported call.
        pub trait Call: Wire {
            /// The call's number.
            const API_KEY: i16;
            /// The supported versions.
            const VERSIONS: RangeInclusive<i16>;
            /// The answer.
            type Response: Wire;
        }

        /// The supported calls and their versions.
        pub const CALLS: &[ApiVersion] =
            &[$(ApiVersion { api_key: $key, min_version: $min, max_version: $max },)*];

        /// The request of any supported call.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Request {
            $(#[doc = concat!("API key ", $key, ".")] $name($request),)*
        }

        impl Request {
            /// Returns the call's name in Kafka's protocol guide.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$name(_) => stringify!($name),)*
                }
            }

            /// Encodes the request, as [`encode_request`] does.
            pub fn encode(&self, header: &RequestHeader) -> Frame {
                match self {
                    $(Self::$name(request) => encode_request(header, request),)*
                }
            }

            fn read(api_key: i16, reader: &mut Reader) -> Result<Self, DecodeError> {
                match (api_key, reader.version) {
                    $(($key, $min..=$max) => {
                        // The header's tagged fields.
                        reader.end_struct()?;
                        reader.read().map(Self::$name)
                    })*
                    // A client cannot know the supported versions before this call's answer.
                    (ApiVersionsRequest::API_KEY, _) => reader.read().map(Self::ApiVersions),
                    (_, version) => Err(DecodeError::Unsupported { api_key, version }),
                }
            }
        }

        $(impl Call for $request {
            const API_KEY: i16 = $key;
            const VERSIONS: RangeInclusive<i16> = $min..=$max;
            type Response = $response;
        })*

        /// Decodes the bytes after a request's length prefix. Like Kafka, it ignores trailing bytes.
        pub fn decode_request(frame: Bytes) -> Result<(RequestHeader, Request), DecodeError> {
            let (header, mut reader) = read_header(frame)?;
            let mut request = Request::read(header.api_key, &mut reader)?;
            if let Request::Metadata(request) = &mut request {
                // Version 0 has no null array, and asks for all topics with an empty one.
                request.topics.take_if(|topics| header.version == 0 && topics.is_empty());
            }
            Ok((header, request))
        }

        /// Encodes a request, for a client.
        pub fn encode_request(header: &RequestHeader, request: &impl Call) -> Frame {
            write_request(header, request)
        }
    };
    ($(
        $key:literal $name:ident [$min:literal..=$max:literal $(, flexible $flexible:literal)?]
        $request:ty => $response:ty,
    )*) => {
        impl RequestHeader {
            fn is_flexible(&self) -> bool {
                [$($(($key, $flexible..=$max),)?)*]
                    .iter()
                    .any(|(key, versions)| *key == self.api_key && versions.contains(&self.version))
            }
        }

        calls! { $($key $name [$min..=$max] $request => $response,)* }
    };
}

pub(crate) use calls;
