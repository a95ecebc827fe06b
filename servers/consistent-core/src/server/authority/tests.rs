use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// `www.example.com`, from RFC 7541, C.4.1.
const CODED: &[u8] = b"\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
const CODED_ZEROS: &[u8] = b"\x8a\0\0\0\0\0\0\0\0\0\x1f";

fn frame(kind: u8, flags: u8, parts: &[&[u8]]) -> Vec<u8> {
    let payload = parts.concat();
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], &payload].concat()
}

fn filtered(input: &[u8], read_size: usize) -> Vec<u8> {
    let mut filter = Filter::default();
    for part in input.chunks(read_size) {
        if filter.skip(part.len()) {
            filter.output.extend_from_slice(part);
        } else {
            filter.push(part);
        }
        assert!(filter.held.len() <= FRAME_HEADER_BYTES + PAYLOAD_BYTES_MAX);
    }
    filter.output.to_vec()
}

#[test]
fn every_form_of_authority_is_overwritten_at_any_read_size() {
    let connection = |plain: &[u8], coded: &[u8]| {
        let other: &[u8] = b"\x20\x83\x86\x44\x02/x\x00\x01a\x01b";
        [
            PREFACE.to_vec(),
            frame(4, 0, &[]),
            frame(HEADERS, 4, &[other, b"\x41", coded, other]),
            frame(0, 0, &[b"\x41\x03a/b"]),
            frame(HEADERS, 4, &[b"\x01", plain]),
            frame(HEADERS, 4, &[b"\x40", AUTHORITY_NAMES[0], plain]),
            frame(HEADERS, 4, &[b"\x10", AUTHORITY_NAMES[1], coded]),
            frame(HEADERS, PADDED | PRIORITY, &[b"\x02\0\0\0\0\x41", b"\x41", coded, b"\0\0"]),
            frame(HEADERS, 4, &[]),
        ]
        .concat()
    };

    let sent = connection(b"\x03a/b", CODED);
    let expected = connection(b"\x03000", CODED_ZEROS);
    for read_size in 1..=sent.len() {
        assert_eq!(filtered(&sent, read_size), expected, "reads of {read_size} bytes");
    }
}

#[test]
fn long_codes_and_long_values_keep_their_decoded_length() {
    assert_eq!(huffman_symbols(b"\xff\xc7\xff\xff\xdd\xff\xff\xff\xe7"), Some(3));
    let plain = |byte| [&b"\x7f\xad\x01"[..], &[byte; 300]].concat();
    assert_eq!(zeros_like(&plain(b'/')), Some(plain(b'0')));
}

#[test]
fn http1_and_malformed_frames_pass_unchanged() {
    let http2 = |frame: Vec<u8>| [PREFACE, &frame].concat();
    for input in [
        b"POST / HTTP/1.1\r\n\r\n\0\0\x05\x01\x04\0\0\0\x01\x41\x03a/b".to_vec(),
        http2(frame(HEADERS, 0, &[b"\x41\x09a/b"])),
        http2(frame(HEADERS, 4, &[b"\x41\x81\x00"])),
        http2(frame(HEADERS, PADDED, &[b"\xff\x41\x03a/b"])),
        http2(frame(HEADERS, 4, &[b"\x41\x03a/b", &[0x83; PAYLOAD_BYTES_MAX]])),
    ] {
        assert_eq!(filtered(&input, 7), input);
    }
}

proptest! {
    #[test]
    fn arbitrary_headers_never_grow_or_disturb_the_next_frame(
        flags: u8,
        start in prop_oneof![Just(vec![]), (0x80..0x90_u8).prop_map(|length| vec![0x41, length])],
        rest in vec(any::<u8>(), 0..64),
    ) {
        let next = frame(0, 0, &[b"data"]);
        let input = [PREFACE, &frame(HEADERS, flags, &[&start, &rest]), &next].concat();
        let output = filtered(&input, 5);
        prop_assert!(output.len() <= input.len() && output.ends_with(&next));
        let length = usize::from(output[PREFACE.len() + 2]);
        prop_assert_eq!(output.len(), PREFACE.len() + FRAME_HEADER_BYTES + length + next.len());
    }
}
