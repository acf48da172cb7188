//! Tests with bytes that a peer should not have sent.

use super::*;
use crate::frame::{self, FrameError, HEADER_BYTES, body_buffer, finish};
use bytes::BufMut;

/// A frame whose header is valid but claims these lengths, although no bytes follow it.
fn lying(kind: Kind, method: u16, body_len: u32, payload_len: u32) -> Vec<u8> {
    let head = Head { method, deadline_ms: 1000, ..Head::bare(kind, 77) };
    let mut bytes = encode(head, &[]).to_vec();
    bytes[24..28].copy_from_slice(&body_len.to_le_bytes());
    bytes[28..32].copy_from_slice(&payload_len.to_le_bytes());
    let crc = crc32c(&bytes[..HEADER_BYTES - 4]);
    bytes[HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Gives the decoder `input` in steps of at most `step` bytes. Returns all frames.
fn decode_all(
    decoder: &mut Decoder,
    mut input: &[u8],
    step: usize,
) -> Result<Vec<Frame>, FrameError> {
    let mut frames = Vec::new();
    while !input.is_empty() {
        let mut target = decoder.target();
        let take = step.min(input.len()).min(target.remaining_mut());
        assert!(take > 0, "the decoder always has room");
        target.put_slice(&input[..take]);
        input = &input[take..];
        while let Some(frame) = decoder.next_frame()? {
            frames.push(frame);
        }
    }
    Ok(frames)
}

#[test]
fn any_cut_of_the_stream_gives_the_same_frames() {
    let sizes = [(0, 0), (1, 0), (0, 1), (300, 5000), (20_000, 0), (10, 100_000), (9000, 3 << 20)];
    let mut stream = Vec::new();
    for (id, (body, payload)) in sizes.iter().enumerate() {
        let mut buffer = body_buffer(*body);
        buffer.put_bytes(id as u8, *body);
        let payload = Bytes::from((0..*payload).map(|i| ((i * 7) >> 2) as u8).collect::<Vec<_>>());
        let method = if id % 2 == 0 { calls::Append::METHOD } else { calls::RaftAppend::METHOD };
        let head = Head { method, ..Head::bare(Kind::Request, id as u64) };
        stream.extend_from_slice(&finish(buffer, head, std::slice::from_ref(&payload)));
        stream.extend_from_slice(&payload);
    }
    for step in [1, 43, 44, 45, 1000, 32 << 10, 1 << 20, usize::MAX] {
        let mut decoder = Decoder::new(FrameLimits::FULL);
        let frames = decode_all(&mut decoder, &stream, step).unwrap();
        assert!(!decoder.mid_frame());
        let lengths: Vec<_> = frames.iter().map(|f| (f.body.len(), f.payload.len())).collect();
        assert_eq!(lengths, sizes, "step {step}");
        for frame in &frames {
            assert!(frame.body.iter().all(|byte| u64::from(*byte) == frame.id));
            assert!(
                frame.payload.iter().enumerate().all(|(i, byte)| *byte == ((i * 7) >> 2) as u8)
            );
        }
    }
}

#[test]
fn a_compressed_payload_arrives_as_it_was_and_cannot_claim_much_memory() {
    let sent = |method, original: &[u8]| {
        let mut payload: Vec<Bytes> = original.chunks(5_000).map(Bytes::copy_from_slice).collect();
        let mut head =
            finish(body_buffer(0), Head { method, ..Head::bare(Kind::Request, 1) }, &payload);
        frame::pack(&mut head, &mut payload);
        [&head[..], &payload.concat()].concat()
    };
    let received = |bytes: &[u8]| decode_all(&mut Decoder::new(FrameLimits::REQUESTS), bytes, 999);
    let text: Vec<u8> = (0..9_000).flat_map(|n| format!("entry {n};").into_bytes()).collect();
    for original in [text, vec![0; 1 << 20]] {
        let bytes = sent(calls::RaftAppend::METHOD, &original);
        assert!((original.len() / 12..original.len() / 2).contains(&bytes.len()));
        assert!(received(&bytes).unwrap()[0].payload == original);
        assert_eq!(sent(calls::Append::METHOD, &original).len(), HEADER_BYTES + original.len());
    }
    let mut short = sent(calls::RaftAppend::METHOD, &[0; 1 << 20])[..HEADER_BYTES].to_vec();
    let bomb = zstd::bulk::compress(&[0; 1 << 20], 1).unwrap();
    short[28..32].copy_from_slice(&(bomb.len() as u32).to_le_bytes());
    let crc = mooseng_core::checksum::crc32c(&short[..HEADER_BYTES - 4]);
    short[HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
    assert!(matches!(received(&[short, bomb].concat()), Err(FrameError::Packed)));
}

#[test]
fn every_flipped_bit_is_noticed() {
    let payload = Bytes::from_static(b"entries of the log");
    let mut buffer = body_buffer(0);
    buffer.put_slice(b"vote and positions");
    let head = Head { method: calls::RaftAppend::METHOD, ..Head::bare(Kind::Request, 1) };
    let mut bytes = finish(buffer, head, std::slice::from_ref(&payload)).to_vec();
    bytes.extend_from_slice(&payload);
    for bit in 0..bytes.len() * 8 {
        bytes[bit / 8] ^= 1 << (bit % 8);
        let mut decoder = Decoder::new(FrameLimits::FULL);
        assert!(decode_all(&mut decoder, &bytes, usize::MAX).is_err(), "bit {bit}");
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
    assert_eq!(decode_all(&mut Decoder::new(FrameLimits::FULL), &bytes, 9).unwrap().len(), 1);
}

#[test]
fn the_decoder_reserves_little_memory_for_claimed_lengths() {
    let full = FrameLimits::FULL;
    let raft = calls::RaftAppend::METHOD;
    let most = lying(Kind::Request, calls::Append::METHOD, full.body as u32, full.payload as u32);
    let mut decoder = Decoder::new(full);
    assert!(decode_all(&mut decoder, &most, usize::MAX).unwrap().is_empty());
    assert!(decoder.target().remaining_mut() <= 1 << 20);
    for (body, payload) in [(u32::MAX, 0), (0, u32::MAX), (full.body as u32 + 1, 0)] {
        let lie = lying(Kind::Request, raft, body, payload);
        let refused = decode_all(&mut Decoder::new(full), &lie, usize::MAX);
        assert!(matches!(refused, Err(FrameError::TooLong(..))), "{refused:?}");
    }
    let bare = decode_all(&mut Decoder::new(full), &lying(Kind::Request, raft, 0, 5), usize::MAX);
    assert_eq!(bare.unwrap_err(), FrameError::PayloadCrc, "log entries travel with a CRC");
}

#[tokio::test]
async fn another_version_is_refused_on_both_sides() {
    let (_server, address, _) = serve().await;
    let mut hello = hello_bytes();
    hello[4] = 9;
    let mut raw = Raw::new(TcpStream::connect(&address).await.unwrap());
    raw.send(&hello).await.unwrap();
    let refusal = raw.receive().await.unwrap();
    assert_eq!((refusal.kind, refusal.code), (Kind::Refusal, RefusalCode::WrongVersion as u16));
    let text = String::from_utf8_lossy(&refusal.body).into_owned();
    assert!(text.contains("version 9") && text.contains("version 1"), "{text}");
    assert!(raw.closes().await);

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let other = seam::spawn(async move {
        let mut raw = Raw::new(listener.accept().await.unwrap().0);
        raw.receive().await.unwrap();
        raw.send(&hello).await.unwrap();
        raw.receive().await.unwrap()
    });
    let refused = ask(&pool(), &address).await.unwrap_err().to_string();
    assert!(refused.contains("version 9"), "{refused}");
    assert_eq!(other.await.unwrap().code, RefusalCode::WrongVersion as u16);
}

#[tokio::test]
async fn frames_that_break_the_protocol_end_their_connection_only() {
    let (server, address, _) = serve().await;
    let pool = pool();
    ask(&pool, &address).await.unwrap();
    let full = FrameLimits::REQUESTS;
    let bad = [
        lying(Kind::Request, calls::Query::METHOD, u32::MAX, 0),
        lying(Kind::Request, calls::Append::METHOD, 0, u32::MAX),
        lying(Kind::Request, calls::Query::METHOD, full.body as u32 + 1, 0),
        lying(Kind::Hello, 0, 0, 0),
        lying(Kind::Reply, calls::Query::METHOD, 0, 0),
        encode(Head { method: 3, ..Head::bare(Kind::Request, 0) }, &[]).to_vec(),
        b"GET / HTTP/1.1\r\nHost: localhost\r\nAccept: */*\r\n\r\n".to_vec(),
        vec![0; 100],
    ];
    for bytes in bad {
        let mut raw = Raw::greeted(&address).await;
        raw.send(&bytes).await.unwrap();
        assert!(raw.closes().await, "{bytes:?}");
        ask(&pool, &address).await.unwrap();
    }
    let mut silent = Vec::new();
    for _ in 0..20 {
        let mut raw = Raw::greeted(&address).await;
        let claims = (full.body as u32, full.payload as u32);
        raw.send(&lying(Kind::Request, calls::Append::METHOD, claims.0, claims.1)).await.unwrap();
        silent.push(raw);
    }
    ask(&pool, &address).await.unwrap();
    assert_eq!(server.connections(), 21);
}

/// Three peers stop in the middle of a request of the greatest length. The server holds one such
/// request at a time, and gives up each soon. Meanwhile it serves other peers; their short requests
/// do not wait.
#[tokio::test]
async fn long_requests_are_received_in_turn() {
    let most = FrameLimits::REQUESTS;
    let mut tight = Limits::production();
    tight.receive_bytes_max = most.body + most.payload;
    tight.silence_max = ms(200);
    let (server, address, _) = serve_with(Arc::new(tight)).await;
    let mut held = Vec::new();
    for _ in 0..3 {
        let mut raw = Raw::greeted(&address).await;
        let mut bytes = lying(Kind::Request, calls::Append::METHOD, most.body as u32, 2);
        bytes.resize(bytes.len() + 200_000, 7);
        raw.send(&bytes).await.unwrap();
        held.push(raw);
    }
    let pool = pool();
    ask(&pool, &address).await.unwrap();
    let payload = Bytes::from(vec![3; most.payload]);
    let request = pb::AppendRequest { crcs: vec![crc32c(&payload)], ..Default::default() };
    let call = pool.call::<calls::Append>(&address, &request, vec![payload.clone()], LONG);
    assert_eq!(call.await.unwrap().0.length, payload.len() as u64);
    for mut raw in held {
        assert!(raw.closes().await);
    }
    let too_long = vec![payload, Bytes::from_static(b"x")];
    let refused = pool.call::<calls::Append>(&address, &request, too_long, LONG).await;
    assert!(matches!(refused, Err(CallError::NotSent(_))), "{refused:?}");
    assert_eq!(server.connections(), 2);
}

/// A peer that sends a long request byte by byte is not silent. Even so it keeps the memory only
/// for as long as its caller waits for the reply.
#[tokio::test]
async fn a_long_request_that_arrives_too_slowly_ends_the_connection() {
    let most = FrameLimits::REQUESTS;
    let mut tight = Limits::production();
    tight.receive_bytes_max = most.body + most.payload;
    tight.silence_max = ms(500);
    let (_server, address, _) = serve_with(Arc::new(tight)).await;
    let mut raw = Raw::greeted(&address).await;
    // The request has a deadline of 1 s.
    let body = most.body as u32;
    let payload = most.payload as u32;
    raw.send(&lying(Kind::Request, calls::Append::METHOD, body, payload)).await.unwrap();
    let began = seam::now();
    let trickle = async {
        while raw.send(&[7]).await.is_ok() && seam::now().since(began) < ms(6000) {
            tokio::time::sleep(ms(100)).await;
        }
    };
    let payload = Bytes::from(vec![3; most.payload]);
    let request = pb::AppendRequest { crcs: vec![crc32c(&payload)], ..Default::default() };
    let pool = pool();
    let pieces = vec![payload];
    let honest = async {
        tokio::time::sleep(ms(200)).await;
        let answer = pool.call::<calls::Append>(&address, &request, pieces, LONG).await;
        (answer.is_ok(), seam::now().since(began))
    };
    let (_, (answered, took)) = tokio::join!(trickle, honest);
    assert!(answered && took >= ms(1000) && took < ms(4000), "{answered} after {took:?}");
    assert!(raw.closes().await);
}

/// A peer's long request waits for memory, and the peer does not read the replies to earlier
/// requests. The memory goes to another peer that can use it.
#[tokio::test]
async fn a_peer_that_does_not_read_replies_keeps_no_memory_from_others() {
    let most = FrameLimits::REQUESTS;
    let mut tight = Limits::production();
    tight.receive_bytes_max = most.body + most.payload;
    let (_server, address, echo) = serve_with(Arc::new(tight)).await;
    let payload = Bytes::from(vec![3; most.payload]);
    let long = |session: u64, deadline| {
        let pool = pool();
        let address = address.clone();
        let payload = vec![payload.clone()];
        async move {
            let request = pb::KeepaliveRequest { session };
            pool.call::<calls::Keepalive>(&address, &request, payload, deadline).await.map(|_| ())
        }
    };
    let (first, other) = tokio::join!(long(1000, LONG), async {
        while echo.begun.load(Ordering::SeqCst) == 0 {
            tokio::time::sleep(ms(10)).await;
        }
        let mut raw = Raw::greeted(&address).await;
        let read = pb::ReadRequest { len: 8 << 20, offset: 300, ..Default::default() };
        let mut bytes: Vec<u8> = (1..9).flat_map(|id| request::<calls::Read>(id, &read)).collect();
        bytes.extend(lying(Kind::Request, calls::Append::METHOD, most.body as u32, 2));
        bytes.resize(bytes.len() + 100_000, 7);
        raw.send(&bytes).await.unwrap();
        tokio::time::sleep(ms(600)).await;
        let other = long(0, ms(4000)).await;
        drop(raw);
        other
    });
    assert_eq!((first, other), (Ok(()), Ok(())));
}

/// A long request counts until its handler has answered. With memory for one such request, the
/// server has one at a time, while short requests do not wait.
#[tokio::test]
async fn long_requests_hold_their_memory_until_they_are_answered() {
    let most = FrameLimits::REQUESTS;
    let mut tight = Limits::production();
    tight.receive_bytes_max = most.body + most.payload;
    let (_server, address, echo) = serve_with(Arc::new(tight)).await;
    let payload = Bytes::from(vec![3; most.payload]);
    let request = pb::KeepaliveRequest { session: 200 };
    let pools = [pool(), pool(), pool()];
    let long = |of: &Arc<Pool>| {
        let of = of.clone();
        let address = address.clone();
        let payload = payload.clone();
        async move { of.call::<calls::Keepalive>(&address, &request, vec![payload], LONG).await }
    };
    let (one, other) = tokio::join!(long(&pools[0]), long(&pools[1]));
    assert!(one.is_ok() && other.is_ok());
    assert_eq!(echo.begun.load(Ordering::SeqCst), 2);
    assert_eq!(echo.running_max.load(Ordering::SeqCst), 1);
    let (_, asked) = tokio::join!(long(&pools[0]), ask(&pools[2], &address));
    asked.unwrap();
}

/// A handler that passes the bytes on to a queue with its own limit frees their memory before it
/// answers.
#[tokio::test]
async fn memory_that_is_passed_on_is_free_for_others() {
    let most = FrameLimits::REQUESTS;
    let mut tight = Limits::production();
    tight.receive_bytes_max = most.body + most.payload;
    let (_server, address, echo) = serve_with(Arc::new(tight)).await;
    let one = pool();
    let other = pool();
    let payload = Bytes::from(vec![3; most.payload]);
    let request = pb::StatRequest::default();
    let stuck = one.call::<calls::Stat>(&address, &request, vec![payload.clone()], ms(5000));
    let request = pb::AppendRequest { crcs: vec![crc32c(&payload)], ..Default::default() };
    let (stuck, ()) = tokio::join!(stuck, async {
        while echo.begun.load(Ordering::SeqCst) == 0 {
            tokio::time::sleep(ms(10)).await;
        }
        let call = other.call::<calls::Append>(&address, &request, vec![payload], ms(2000));
        assert!(call.await.is_ok());
    });
    assert_eq!(stuck.unwrap_err(), CallError::Deadline);
}

#[tokio::test]
async fn requests_that_are_not_served_are_refused() {
    let (_server, address, _) = serve().await;
    let mut raw = Raw::greeted(&address).await;
    for (id, method) in [(1, 9999), (2, calls::Seal::METHOD)] {
        let head = Head { method, deadline_ms: 1000, ..Head::bare(Kind::Request, id) };
        raw.send(&encode(head, b"?")).await.unwrap();
        let refusal = raw.receive().await.unwrap();
        assert_eq!((refusal.kind, refusal.id), (Kind::Refusal, id));
        assert_eq!(refusal.code, RefusalCode::BadRequest as u16);
    }
    let head = Head {
        method: calls::Keepalive::METHOD,
        deadline_ms: 1000,
        ..Head::bare(Kind::Request, 3)
    };
    raw.send(&encode(head, &[0xff; 30])).await.unwrap();
    assert_eq!(raw.receive().await.unwrap().code, RefusalCode::BadRequest as u16);
}

/// 10 MB of random bytes: as one stream before the handshake, and as the bodies of small frames
/// after it.
#[tokio::test]
async fn random_bytes_do_no_harm() {
    let (server, address, _) = serve().await;
    let pool = pool();
    let noise = mooseng_core::seam::testing::noise(1, 10_000_000);
    let mut raw = Raw::new(TcpStream::connect(&address).await.unwrap());
    let _ = raw.send(&noise).await;
    ask(&pool, &address).await.unwrap();
    for round in 0..200 {
        let mut raw = Raw::greeted(&address).await;
        let mut bytes = lying(Kind::Request, 3, 50_000, 0);
        bytes.extend_from_slice(&noise[round * 50_000..][..50_000]);
        if round % 2 == 0 {
            bytes[round % HEADER_BYTES] ^= 1;
        }
        let _ = raw.send(&bytes).await;
        ask(&pool, &address).await.unwrap();
        assert!(raw.closes().await, "round {round}");
    }
    tokio::time::sleep(ms(100)).await;
    assert_eq!(server.connections(), 1);
}
