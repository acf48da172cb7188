//! Decodes a stream of frames and the message in each frame, with the limits that hold before or
//! after a handshake.

use super::bytes::{set_u32, u32_at};
use super::{messages, split, with_first};
use bytes::{BufMut, Bytes};
use mooseng_core::checksum::crc32c;
use mooseng_wire::frame::{
    Decoder, FrameLimits, HEADER_BYTES, Head, Kind, MAGIC, body_buffer, encode, finish, pack,
};
use mooseng_wire::{Call, calls};
use prost::Message;

/// The first byte of an input chooses one of these.
const LIMITS: [FrameLimits; 3] = [FrameLimits::HELLO, FrameLimits::REQUESTS, FrameLimits::FULL];

/// Offsets of fields in a frame's header.
const BODY_LEN: usize = 24;
const PAYLOAD_LEN: usize = 28;
const BODY_CRC: usize = 32;
const PAYLOAD_CRC: usize = 36;

pub(super) fn run(input: &[u8]) {
    let (corrects, number, rest) = split(input);
    let limits = LIMITS[usize::from(number) % LIMITS.len()];
    let mut bytes = rest.to_vec();
    if corrects {
        correct_checksums(&mut bytes);
    }
    decode(&bytes, limits);
}

/// Number of valid frames at the beginning of a stream of requests.
pub fn frame_count(stream: &[u8]) -> usize {
    decode(stream, FrameLimits::REQUESTS)
}

/// Decodes frames until the input ends or a frame is refused. Returns the number of valid frames.
fn decode(mut input: &[u8], limits: FrameLimits) -> usize {
    let mut decoder = Decoder::new(limits);
    let mut found = 0;
    while !input.is_empty() {
        let mut target = decoder.target();
        let len = target.remaining_mut().min(input.len());
        target.put_slice(&input[..len]);
        input = &input[len..];
        loop {
            match decoder.next_frame() {
                Ok(Some(frame)) => {
                    found += 1;
                    messages::of_frame(frame.kind, frame.method, &frame.body);
                }
                Ok(None) => break,
                Err(_) => return found,
            }
        }
    }
    found
}

/// Corrects the checksums of all frames in the stream.
fn correct_checksums(bytes: &mut [u8]) {
    let mut at = 0;
    while bytes[at..].starts_with(&MAGIC) && bytes.len() - at >= HEADER_BYTES {
        let length = |field| u32_at(bytes, at + field).unwrap_or(0);
        let body = length(BODY_LEN);
        let payload = length(PAYLOAD_LEN);
        let begins = at + HEADER_BYTES;
        let crc_of = |from: usize, len: usize| bytes.get(from..from.checked_add(len)?).map(crc32c);
        let crcs = [crc_of(begins, body), crc_of(begins.saturating_add(body), payload)];
        for (field, crc) in [BODY_CRC, PAYLOAD_CRC].into_iter().zip(crcs) {
            // A section that the input cuts short has no CRC.
            set_u32(bytes, at + field, crc.unwrap_or(0));
        }
        let crc = crc32c(&bytes[at..at + HEADER_BYTES - 4]);
        set_u32(bytes, at + HEADER_BYTES - 4, crc);
        let end = begins.saturating_add(body).saturating_add(payload);
        at = end.min(bytes.len());
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let hello = mooseng_core::pb::Hello {
        cluster: vec![7; 16].into(),
        role: 3,
        node: 4,
        incarnation: 5,
        expect_role: 1,
        expect_node: 2,
        rules: mooseng_core::posix::RULES_0_2,
        ..Default::default()
    };
    let hello = encode(Head::bare(Kind::Hello, 0), &hello.encode_to_vec());
    let refusal = encode(Head { code: 3, ..Head::bare(Kind::Refusal, 9) }, b"not the leader");
    let bare = [Kind::Cancel, Kind::Ping, Kind::Pong].map(|kind| encode(Head::bare(kind, 8), &[]));
    let mut stream = Vec::new();
    for (method, message) in messages::requests() {
        let mut buffer = body_buffer(message.len());
        buffer.put_slice(&message);
        let head = Head { method, deadline_ms: 900, ..Head::bare(Kind::Request, method.into()) };
        let payload = Bytes::from(vec![method as u8; usize::from(method) % 50]);
        stream.extend_from_slice(&finish(buffer, head, std::slice::from_ref(&payload)));
        stream.extend_from_slice(&payload);
    }
    vec![
        with_first(true, 0, &hello),
        with_first(false, 1, &[&hello[..], &refusal].concat()),
        with_first(true, 2, &bare.concat()),
        with_first(true, 1, &stream),
        with_first(false, 2, &stream),
        with_first(true, 1, &packed()),
    ]
}

/// A frame with a compressed payload.
fn packed() -> Vec<u8> {
    let head = Head { method: calls::RaftAppend::METHOD, ..Head::bare(Kind::Request, 1) };
    let mut payload = vec![Bytes::from(b"entry ".repeat(500))];
    let mut head = finish(body_buffer(0), head, &payload);
    pack(&mut head, &mut payload);
    [head, payload.concat().into()].concat()
}
