//! Builds record batches as a producer does, and reads them as a consumer does.

use std::io::Write;

use bytes::{BufMut, Bytes};
use topics::records::{self, Compression, HEADER_BYTES};

/// A batch under construction.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Batch {
    producer: Option<(i64, i16, i32)>,
    compression: Option<Compression>,
    timestamps: Vec<i64>,
    /// The encoded records, before compression.
    pub records: Vec<u8>,
}

impl Batch {
    /// Starts an uncompressed batch of a producer that is not idempotent.
    pub fn new() -> Self {
        Self::default()
    }

    /// Names the idempotent producer, and the first record's sequence number.
    pub fn producer(self, id: i64, epoch: i16, sequence: i32) -> Self {
        Self { producer: Some((id, epoch, sequence)), ..self }
    }

    /// Sets the codec.
    pub fn compression(self, compression: Compression) -> Self {
        Self { compression: Some(compression), ..self }
    }

    /// Adds a record without a key or headers.
    pub fn record(mut self, timestamp: i64, value: impl AsRef<[u8]>) -> Self {
        let offset_delta = self.timestamps.len().try_into().unwrap();
        self.timestamps.push(timestamp);

        let mut body = vec![0];
        put_varint(&mut body, timestamp - self.timestamps[0]);
        put_varint(&mut body, offset_delta);
        put_varint(&mut body, -1);
        put_bytes(&mut body, value.as_ref());
        put_varint(&mut body, 0);

        put_bytes(&mut self.records, &body);
        self
    }

    /// Encodes the batch.
    pub fn build(&self) -> Bytes {
        self.with_payload(&compress(self.compression.unwrap_or(Compression::None), &self.records))
    }

    /// Encodes the batch's header, followed by `payload` in place of the compressed records.
    pub fn with_payload(&self, payload: &[u8]) -> Bytes {
        let (producer_id, epoch, sequence) = self.producer.unwrap_or((-1, -1, -1));
        let count = i32::try_from(self.timestamps.len()).unwrap();

        let mut batch = Vec::new();
        batch.put_i64(0); // base offset
        batch.put_u32((HEADER_BYTES - 12 + payload.len()) as u32);
        batch.put_i32(-1); // leader epoch
        batch.put_u8(2); // format
        batch.put_u32(0); // checksum
        batch.put_u16(self.compression.unwrap_or(Compression::None) as u16);
        batch.put_i32(count - 1);
        batch.put_i64(self.timestamps.first().copied().unwrap_or(-1));
        batch.put_i64(self.timestamps.iter().copied().max().unwrap_or(-1));
        batch.put_i64(producer_id);
        batch.put_i16(epoch);
        batch.put_i32(sequence);
        batch.put_i32(count);
        batch.put_slice(payload);

        records::set_checksum(&mut batch);
        batch.into()
    }
}

/// Compresses encoded records.
pub fn compress(compression: Compression, records: &[u8]) -> Vec<u8> {
    match compression {
        Compression::None => records.to_vec(),
        Compression::Gzip => {
            let mut encoder =
                flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(records).unwrap();
            encoder.finish().unwrap()
        }
        Compression::Snappy => snap::raw::Encoder::new().compress_vec(records).unwrap(),
        Compression::Lz4 => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            encoder.write_all(records).unwrap();
            encoder.finish().unwrap()
        }
        Compression::Zstd => {
            ruzstd::encoding::compress_to_vec(records, ruzstd::encoding::CompressionLevel::Fastest)
        }
    }
}

/// Returns the offset and value of each record in a sequence of whole batches.
pub fn values(mut batches: &[u8]) -> Vec<(i64, Vec<u8>)> {
    let mut values = Vec::new();
    while !batches.is_empty() {
        let header = records::verify(batches).unwrap();
        records::for_each_record(batches, |record| {
            values.push((record.offset, record.value.unwrap_or_default().to_vec()));
        })
        .unwrap();
        batches = &batches[header.size..];
    }
    values
}

fn put_bytes(output: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(output, bytes.len().try_into().unwrap());
    output.extend_from_slice(bytes);
}

fn put_varint(output: &mut Vec<u8>, value: i64) {
    let mut zigzag = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while zigzag >= 0x80 {
        output.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    output.push(zigzag as u8);
}
