//! Fuzzes the requests and record batches of servers/topics. The first byte selects which.
//!
//! A decoded request must survive encoding, and an accepted batch must agree with its header.

use bytes::{Buf, BufMut, Bytes};
use kafka_wire::kafka::{assigned_partitions, decode_request, subscribed_topics};
use kafka_wire::records::{self, HEADER_BYTES};

pub(super) fn run(data: &[u8]) {
    match data.split_first() {
        Some((selector, rest)) if selector % 2 == 0 => check_request(Bytes::copy_from_slice(rest)),
        Some((_, rest)) => check_batch(rest.to_vec()),
        None => {}
    }
}

fn check_request(input: Bytes) {
    let _ = subscribed_topics(input.clone());
    let _ = assigned_partitions(input.clone());
    let Ok((header, request)) = decode_request(input) else { return };

    let mut frame = request.encode(&header);
    let length = frame.get_u32() as usize;
    assert_eq!(length, frame.remaining(), "the prefix is the frame's length");
    assert_eq!(decode_request(frame.copy_to_bytes(length)), Ok((header, request)));
}

fn check_batch(mut input: Vec<u8>) {
    let _ = records::verify(&input);
    if input.len() >= HEADER_BYTES {
        // With a wrong length or checksum, hardly any input would reach the records.
        let length = input.len() as u32 - 12;
        (&mut input[8..]).put_u32(length);
        records::set_base_offset(&mut input, 0);
        records::set_checksum(&mut input);
    }
    let Ok(batch) = records::validate(input.into()) else { return };

    let header = records::verify(&batch).expect("an accepted batch matches its checksum");
    let mut offsets = Vec::new();
    records::for_each_record(&batch, |record| offsets.push(record.offset)).expect("it is valid");
    assert!(offsets.into_iter().eq(0..header.next_offset()), "the offsets are consecutive");

    let newest = records::find_timestamp(&batch, header.max_timestamp, 0).expect("it is valid");
    assert_eq!(newest.map(|(_, timestamp)| timestamp), Some(header.max_timestamp));
}
