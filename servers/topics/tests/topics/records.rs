//! The validation and decompression of record batches.

use bytes::{BufMut, Bytes};
use topics::kafka::ErrorCode;
use topics::records::{
    self, BatchError, Compression, DECOMPRESSED_BYTES_MAX, HEADER_BYTES, validate,
};

use crate::batch::{Batch, compress, values};
use crate::codec::{from_hex, rows};

fn sample() -> Batch {
    Batch::new().producer(5, 1, 9).record(1000, "a").record(3000, "b").record(2000, "c")
}

/// Returns the sample with some bytes replaced, and a valid checksum.
fn patched(at: usize, bytes: &[u8]) -> Bytes {
    let mut batch = sample().build().to_vec();
    batch[at..at + bytes.len()].copy_from_slice(bytes);
    records::set_checksum(&mut batch);
    batch.into()
}

#[test]
fn a_real_producers_batches_are_read_exactly() {
    let rows: Vec<_> = rows(include_str!("../golden/batches.txt")).collect();
    for compression in Compression::ALL {
        let sent = from_hex(rows[compression as usize][1]);
        assert_eq!(validate(sent.clone()).unwrap().as_ptr(), sent.as_ptr());

        let mut batch = sent.to_vec();
        records::set_base_offset(&mut batch, 40);
        let header = records::verify(&batch).unwrap();
        assert_eq!((header.compression, header.next_offset()), (compression, 43));
        assert_eq!((header.producer_id, header.producer_epoch, header.last_sequence()), (5, 1, 11));
        assert_eq!(values(&batch), [40, 41, 42].map(|offset| (offset, b"value".repeat(10))));

        let find = |timestamp, from| records::find_timestamp(&batch, timestamp, from).unwrap();
        assert_eq!(find(1000, 0), Some((40, 1000)));
        assert_eq!(find(1001, 0), Some((41, 3000)));
        assert_eq!(find(1001, 42), Some((42, 2000)));
        assert_eq!(find(3001, 0), None);
    }
}

#[test]
fn damage_in_transit_is_detected() {
    let batch = sample().build();
    for at in 16..batch.len() {
        let mut damaged = batch.to_vec();
        damaged[at] ^= 0x40;
        assert!(validate(damaged.into()).is_err(), "byte {at}");
        assert_eq!(validate(batch.slice(..at)), Err(BatchError::Truncated));
    }
}

#[test]
fn inconsistent_and_unsupported_batches_are_refused() {
    let invalid = ErrorCode::INVALID_RECORD;
    let records = sample().records;
    for (what, batch, code) in [
        ("format 1", patched(16, &[1]), ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT),
        ("codec 5", patched(22, &[5]), ErrorCode::UNSUPPORTED_COMPRESSION_TYPE),
        ("append time", patched(22, &[8]), ErrorCode::INVALID_TIMESTAMP),
        ("transactional", patched(22, &[16]), invalid),
        ("control", patched(22, &[32]), invalid),
        ("last offset", patched(26, &[3]), invalid),
        ("negative time", patched(27, &[0x80]), ErrorCode::INVALID_TIMESTAMP),
        (
            "overflowing time",
            patched(27, &from_hex("7fffffffffffffff")),
            ErrorCode::INVALID_TIMESTAMP,
        ),
        ("negative sequence", patched(53, &[0x80]), invalid),
        ("offset delta", patched(HEADER_BYTES + 3, &[2]), invalid),
        ("endless varint", patched(HEADER_BYTES, &[0xff; 12]), invalid),
        ("no records", Batch::new().build(), invalid),
        ("too few records", sample().record(0, "").with_payload(&records), invalid),
        ("too many records", Batch::new().record(0, "").with_payload(&records), invalid),
        ("two batches", sample().build().repeat(2).into(), invalid),
    ] {
        assert_eq!(validate(batch).map_err(|error| error.code()), Err(code), "{what}");
    }
}

#[test]
fn a_wrong_greatest_timestamp_is_corrected() {
    assert_eq!(validate(patched(35, &[0xff; 8])), Ok(sample().build()));
}

#[test]
fn sequence_numbers_wrap() {
    let batch = sample().producer(1, 0, i32::MAX).build();
    assert_eq!(records::verify(&batch).unwrap().last_sequence(), 1);
}

#[test]
fn a_compressed_stream_must_be_complete_and_alone() {
    for compression in Compression::ALL {
        let batch = sample().compression(compression);
        let payload = compress(compression, &batch.records);
        assert!(validate(batch.with_payload(&payload)).is_ok(), "{compression:?}");

        assert!(validate(batch.with_payload(&payload.repeat(2))).is_err(), "{compression:?}");
        for length in 0..payload.len() {
            let truncated = batch.with_payload(&payload[..length]);
            assert!(validate(truncated).is_err(), "{length} bytes of {compression:?}");
        }
    }
}

#[test]
fn a_stream_that_ends_after_an_empty_block_is_incomplete() {
    let records = sample().records;
    let gzip = compress(Compression::Gzip, &records);
    let lz4 = compress(Compression::Lz4, &records);
    let size = records.len() as u16;
    let stored = [&[0][..], &size.to_le_bytes(), &(!size).to_le_bytes(), &records].concat();
    let raw = [&(u32::from(size) << 3).to_le_bytes()[..3], &records].concat();

    // Each has its records, and lacks its end. That follows the empty block.
    let lz4_blocks = lz4[..lz4.len() - 4].to_vec();
    let gzip_end = [&from_hex("010000ffff")[..], &gzip[gzip.len() - 8..]].concat();
    for (compression, blocks, empty_block, end) in [
        (Compression::Gzip, [&gzip[..10], &stored].concat(), "000000ffff", gzip_end),
        (Compression::Lz4, lz4_blocks.clone(), "0100000000", vec![0; 4]),
        (Compression::Lz4, lz4_blocks, "00000080", vec![0; 4]),
        (
            Compression::Zstd,
            [&from_hex("28b52ffd0000")[..], &raw].concat(),
            "000000",
            vec![1, 0, 0],
        ),
    ] {
        let batch = sample().compression(compression);
        let complete = batch.with_payload(&[&blocks[..], &end].concat());
        assert!(validate(complete).is_ok(), "{compression:?}");

        let unfinished = batch.with_payload(&[&blocks[..], &from_hex(empty_block)].concat());
        assert!(validate(unfinished).is_err(), "{compression:?}");
    }
}

#[test]
fn a_header_that_consumers_refuse_is_refused() {
    let records = sample().records;
    let last_raw = [&((records.len() as u32) << 3 | 1).to_le_bytes()[..3], &records].concat();
    let block = compress(Compression::Snappy, &records);
    let mut framed = Vec::new();
    framed.put_u32(block.len() as u32);
    framed.put_slice(&block);

    let xerial = |versions| format!("82534e4150505900{versions}");
    for (compression, header, body, is_valid) in [
        (Compression::Zstd, "28b52ffd0000".to_owned(), &last_raw, true),
        // The reserved bit, and a declared size of zero.
        (Compression::Zstd, "28b52ffd0800".to_owned(), &last_raw, false),
        (Compression::Zstd, "28b52ffd800000000000".to_owned(), &last_raw, false),
        (Compression::Snappy, xerial("0000000100000001"), &framed, true),
        (Compression::Snappy, xerial("0000000000000000"), &framed, false),
    ] {
        let payload = [&from_hex(&header)[..], body].concat();
        let outcome = validate(sample().compression(compression).with_payload(&payload));
        assert_eq!(outcome.is_ok(), is_valid, "{header}");
    }
}

#[test]
fn decompression_stops_at_the_limit() {
    let zeros = vec![0; DECOMPRESSED_BYTES_MAX + 1];
    let block = compress(Compression::Snappy, &zeros[..1 << 20]);
    let mut xerial = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    for _ in 0..=DECOMPRESSED_BYTES_MAX >> 20 {
        xerial.put_u32(block.len() as u32);
        xerial.put_slice(&block);
    }
    // A window of 128 MiB, and 1 GiB in run-length blocks of 128 KiB.
    let zstd = from_hex(&format!("28b52ffd0088{}", "02001000".repeat(8192)));

    for (compression, payload) in [
        (Compression::Gzip, compress(Compression::Gzip, &zeros)),
        (Compression::Lz4, compress(Compression::Lz4, &zeros)),
        (Compression::Snappy, vec![0xff, 0xff, 0xff, 0xff, 0x0f]),
        (Compression::Snappy, xerial),
        (Compression::Zstd, zstd.to_vec()),
    ] {
        let batch = sample().compression(compression).with_payload(&payload);
        assert_eq!(validate(batch), Err(BatchError::TooLarge), "{compression:?}");
    }

    let huge_window =
        sample().compression(Compression::Zstd).with_payload(&from_hex("28b52ffd0090010000"));
    assert!(matches!(validate(huge_window), Err(BatchError::Decompression(_))));
}
