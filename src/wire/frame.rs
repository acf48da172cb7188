//! Encodes and decodes frames, without I/O.
//!
//! A frame is a header of fixed size and two sections: the body (an encoded message) and the
//! payload (raw bytes). All integers are little-endian. docs/internals/protocol.md shows the layout
//! under "Frames".

use super::calls;
use bytes::buf::Limit;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use mooseng_core::checksum::{crc32c, crc32c_parts};
use mooseng_core::limits::{
    FRAME_BODY_BYTES_MAX, FRAME_PAYLOAD_BYTES_MAX, REQUEST_BODY_BYTES_MAX,
    REQUEST_PAYLOAD_BYTES_MAX,
};
use mooseng_core::mark;
use mooseng_core::seam::DIRECT_ALIGN;

/// First bytes of every frame.
pub const MAGIC: [u8; 4] = *b"MNGw";
/// Version of the protocol that this code speaks; peers with another are refused.
pub const VERSION: u16 = 1;
/// Size of a header, bytes.
pub const HEADER_BYTES: usize = 44;
/// Longest body of a hello, bytes. It is short because any process can connect and send one.
pub const HELLO_BODY_BYTES_MAX: usize = 4096;

/// The code of a pong that says that more bytes of the request with its id have arrived.
pub const ARRIVING: u16 = 1;

/// If more than this is still to come of a section, it is read from the socket straight into its
/// own buffer, bytes.
const DIRECT_BYTES: usize = 8 << 10;
/// Memory reserved for a section at first, bytes. More is reserved only as bytes arrive, because
/// the peer may send less than the length it claims.
const FIRST_RESERVE_BYTES: usize = 1 << 20;
/// Sections from this length on are aligned in memory, bytes.
const ALIGNED_BYTES: usize = 64 << 10;
/// Size of the buffer for headers and short sections, bytes.
const READ_BYTES: usize = 32 << 10;
/// Flag: the header's payload CRC is set.
const FLAG_PAYLOAD_CRC: u8 = 1;
/// Flag: the payload is compressed by zstd. Its CRC is that of the original bytes.
const FLAG_PACKED: u8 = 2;
/// Shorter payloads are not compressed, bytes.
const PACKED_FROM_BYTES: usize = 256;
/// zstd's fastest regular level. It compresses faster than links between regions carry.
const PACK_LEVEL: i32 = 1;
/// The original is at most so many times as long, so that a peer must send bytes to make the
/// receiver take memory.
const PACK_RATIO_MAX: usize = 12;
/// Begins a frame that zstd skips (RFC 8878, 3.1.2).
const ZSTD_PADDING: u32 = 0x184d_2a50;
/// Offsets of the flags and of the payload's length in a header.
const FLAGS_AT: usize = 7;
const PAYLOAD_LEN_AT: usize = 28;

/// What a frame is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A call.
    Request = 1,
    /// The reply to a call.
    Reply = 2,
    /// The refusal of a call, or of the connection (id 0).
    Refusal = 3,
    /// First frame in each direction.
    Hello = 4,
    /// The caller no longer waits for the reply.
    Cancel = 5,
    /// Asks for a sign of life.
    Ping = 6,
    /// A sign of life. It answers a ping and has its payload, or comes unasked: with id 0, or with
    /// [`ARRIVING`].
    Pong = 7,
}

impl Kind {
    fn from_wire(value: u8) -> Option<Kind> {
        use Kind::*;
        [Request, Reply, Refusal, Hello, Cancel, Ping, Pong]
            .into_iter()
            .find(|kind| *kind as u8 == value)
    }
}

/// Why bytes are not a valid frame. The connection must be closed, as the start of the next frame
/// is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The bytes belong to another protocol.
    #[error("not a MooseNG frame")]
    BadMagic,
    /// The frame has another protocol version.
    #[error("the peer uses protocol version {0}, but this process uses version {VERSION}")]
    Version(u16),
    /// The header is damaged.
    #[error("frame header checksum mismatch")]
    HeaderCrc,
    /// The kind or a flag is unknown.
    #[error("unknown frame type {0} or flags {1}")]
    Kind(u8, u8),
    /// A section is longer than allowed.
    #[error("frame {0} of {1} bytes exceeds the limit of {2}")]
    TooLong(&'static str, usize, usize),
    /// The body is damaged.
    #[error("frame body checksum mismatch")]
    BodyCrc,
    /// The payload is damaged, or has no CRC although the call needs one.
    #[error("frame payload checksum is wrong or missing")]
    PayloadCrc,
    /// The compressed payload is malformed, or its original is longer than allowed.
    #[error("frame payload cannot be decompressed")]
    Packed,
}

/// A received frame.
#[derive(Clone, Debug)]
pub struct Frame {
    /// Its kind.
    pub kind: Kind,
    /// The call's number.
    pub method: u16,
    /// The code of a refusal.
    pub code: u16,
    /// How long the caller of a request will still wait for the reply, milliseconds. In a reply:
    /// how long the handler has taken; older programs send 0.
    pub deadline_ms: u32,
    /// A reply has the id of its request.
    pub id: u64,
    /// An encoded message, or the text of a refusal.
    pub body: Bytes,
    /// Raw bytes, for instance file data.
    pub payload: Bytes,
}

#[derive(Clone, Copy)]
struct Header {
    kind: Kind,
    flags: u8,
    method: u16,
    code: u16,
    deadline_ms: u32,
    id: u64,
    body_len: usize,
    payload_len: usize,
    body_crc: u32,
    payload_crc: u32,
}

impl Header {
    fn parse(mut raw: &[u8]) -> Result<Header, FrameError> {
        debug_assert_eq!(raw.len(), HEADER_BYTES);
        let crc = crc32c(&raw[..HEADER_BYTES - 4]);
        if raw[..4] != MAGIC {
            return Err(FrameError::BadMagic);
        }
        raw.advance(4);
        let version = raw.get_u16_le();
        if version != VERSION {
            return Err(FrameError::Version(version));
        }
        let kind = raw.get_u8();
        let flags = raw.get_u8();
        let header = Header {
            // The true kind follows below, when the CRC has proved that the header is intact.
            kind: Kind::Request,
            flags,
            method: raw.get_u16_le(),
            code: raw.get_u16_le(),
            deadline_ms: raw.get_u32_le(),
            id: raw.get_u64_le(),
            body_len: raw.get_u32_le() as usize,
            payload_len: raw.get_u32_le() as usize,
            body_crc: raw.get_u32_le(),
            payload_crc: raw.get_u32_le(),
        };
        if raw.get_u32_le() != crc {
            return Err(FrameError::HeaderCrc);
        }
        let packed = calls::may_be_packed(header.method, kind == Kind::Request as u8);
        let known = FLAG_PAYLOAD_CRC | if packed { FLAG_PACKED } else { 0 };
        match Kind::from_wire(kind) {
            Some(kind) if flags & !known == 0 => Ok(Header { kind, ..header }),
            _ => Err(FrameError::Kind(kind, flags)),
        }
    }

    fn check(&self, limits: FrameLimits) -> Result<(), FrameError> {
        if self.body_len > limits.body {
            return Err(FrameError::TooLong("body", self.body_len, limits.body));
        }
        if self.payload_len > limits.payload {
            return Err(FrameError::TooLong("payload", self.payload_len, limits.payload));
        }
        let unprotected = self.flags & FLAG_PAYLOAD_CRC == 0;
        if unprotected && self.payload_len > 0 && calls::payload_crc(self.method) {
            return Err(FrameError::PayloadCrc);
        }
        Ok(())
    }
}

/// What the decoder accepts, bytes.
#[derive(Clone, Copy, Debug)]
pub struct FrameLimits {
    /// Longest body.
    pub body: usize,
    /// Longest payload.
    pub payload: usize,
}

impl FrameLimits {
    /// Before the handshake is over.
    pub const HELLO: FrameLimits = FrameLimits { body: HELLO_BODY_BYTES_MAX, payload: 0 };
    /// After the handshake, for replies.
    pub const FULL: FrameLimits =
        FrameLimits { body: FRAME_BODY_BYTES_MAX, payload: FRAME_PAYLOAD_BYTES_MAX };
    /// After the handshake, for requests.
    pub const REQUESTS: FrameLimits =
        FrameLimits { body: REQUEST_BODY_BYTES_MAX, payload: REQUEST_PAYLOAD_BYTES_MAX };
}

/// The fields of a header that the sender chooses.
#[derive(Clone, Copy, Debug)]
pub struct Head {
    /// The frame's kind.
    pub kind: Kind,
    /// The call's number.
    pub method: u16,
    /// The code of a refusal.
    pub code: u16,
    /// How long the caller of a request will still wait for the reply, milliseconds. In a reply:
    /// how long the handler has taken.
    pub deadline_ms: u32,
    /// A reply has the id of its request.
    pub id: u64,
}

impl Head {
    /// A head without method, code and deadline.
    pub fn bare(kind: Kind, id: u64) -> Head {
        Head { kind, method: 0, code: 0, deadline_ms: 0, id }
    }
}

/// A buffer that begins with room for the header. The caller encodes the body behind it.
pub fn body_buffer(body_len: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(HEADER_BYTES + body_len);
    buffer.put_bytes(0, HEADER_BYTES);
    buffer
}

/// Writes the header into the room that [`body_buffer`] left. The caller has checked the lengths.
pub fn finish(mut buffer: BytesMut, head: Head, payload: &[Bytes]) -> Bytes {
    let payload_len: usize = payload.iter().map(Bytes::len).sum();
    debug_assert!(payload_len <= FRAME_PAYLOAD_BYTES_MAX);
    let with_crc = payload_len > 0 && calls::payload_crc(head.method);
    let payload_crc = if with_crc {
        crc32c_parts(&payload.iter().map(Bytes::as_ref).collect::<Vec<_>>())
    } else {
        0
    };
    let (mut room, body) = buffer.split_at_mut(HEADER_BYTES);
    let body_crc = if body.is_empty() { 0 } else { crc32c(body) };
    let mut header = [0u8; HEADER_BYTES];
    let mut out = &mut header[..];
    out.put_slice(&MAGIC);
    out.put_u16_le(VERSION);
    out.put_u8(head.kind as u8);
    out.put_u8(if with_crc { FLAG_PAYLOAD_CRC } else { 0 });
    out.put_u16_le(head.method);
    out.put_u16_le(head.code);
    out.put_u32_le(head.deadline_ms);
    out.put_u64_le(head.id);
    out.put_u32_le(body.len() as u32);
    out.put_u32_le(payload_len as u32);
    out.put_u32_le(body_crc);
    out.put_u32_le(payload_crc);
    let crc = crc32c(&header[..HEADER_BYTES - 4]);
    header[HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
    room.put_slice(&header);
    buffer.freeze()
}

/// Compresses the payload of a finished frame for a peer in another region, if its call allows that
/// and an eighth of the bytes is saved. Otherwise changes nothing.
pub fn pack(head: &mut Bytes, payload: &mut Vec<Bytes>) {
    let len: usize = payload.iter().map(Bytes::len).sum();
    let allows = |header: Header| calls::may_be_packed(header.method, header.kind == Kind::Request);
    if len < PACKED_FROM_BYTES || !Header::parse(&head[..HEADER_BYTES]).is_ok_and(allows) {
        return;
    }
    let packed = match &payload[..] {
        [whole] => zstd::bulk::compress(whole, PACK_LEVEL),
        parts => zstd::bulk::compress(&parts.concat(), PACK_LEVEL),
    };
    let Some(mut packed) = packed.ok().filter(|packed| packed.len() <= len - len / 8) else {
        return;
    };
    if let Some(lacking) = len.div_ceil(PACK_RATIO_MAX).checked_sub(packed.len()) {
        packed.extend([ZSTD_PADDING, lacking as u32].map(u32::to_le_bytes).as_flattened());
        packed.resize(packed.len() + lacking, 0);
    }
    mark!("payload compressed");
    let mut changed = head.to_vec();
    changed[FLAGS_AT] |= FLAG_PACKED;
    changed[PAYLOAD_LEN_AT..][..4].copy_from_slice(&(packed.len() as u32).to_le_bytes());
    let crc = crc32c(&changed[..HEADER_BYTES - 4]);
    changed[HEADER_BYTES - 4..][..4].copy_from_slice(&crc.to_le_bytes());
    (*head, *payload) = (changed.into(), vec![packed.into()]);
}

/// The original of a compressed payload, which must say how long that is.
fn unpack(packed: &[u8], bytes_max: usize) -> Option<Bytes> {
    let len = zstd::zstd_safe::get_frame_content_size(packed).ok()??;
    let len = usize::try_from(len)
        .ok()
        .filter(|len| *len <= bytes_max.min(packed.len() * PACK_RATIO_MAX))?;
    zstd::bulk::decompress(packed, len).ok().map(Bytes::from)
}

/// A frame without payload, for a body that is already encoded.
pub fn encode(head: Head, body: &[u8]) -> Bytes {
    let mut buffer = body_buffer(body.len());
    buffer.put_slice(body);
    finish(buffer, head, &[])
}

/// A frame whose header has arrived, but not all of its sections.
struct Partial {
    header: Header,
    body: BytesMut,
    payload: BytesMut,
    /// Whether the caller has set memory for the whole frame aside ([`Decoder::grant`]).
    granted: bool,
}

/// Splits a stream of bytes into frames. Read from the stream into [`Decoder::target`], then call
/// [`Decoder::next_frame`] until it returns `None`.
pub struct Decoder {
    buffer: BytesMut,
    partial: Option<Partial>,
    limits: FrameLimits,
}

impl Decoder {
    /// An empty decoder.
    pub fn new(limits: FrameLimits) -> Decoder {
        Decoder { buffer: BytesMut::new(), partial: None, limits }
    }

    /// Sets the limits for all frames whose header has not been decoded yet.
    pub fn set_limits(&mut self, limits: FrameLimits) {
        self.limits = limits;
    }

    /// Whether a part of a frame has arrived.
    pub fn mid_frame(&self) -> bool {
        self.partial.is_some() || !self.buffer.is_empty()
    }

    /// Length of the unfinished frame according to its header; 0 if the header has not arrived
    /// completely.
    pub fn unfinished(&self) -> usize {
        self.partial
            .as_ref()
            .map_or(0, |partial| partial.header.body_len + partial.header.payload_len)
    }

    /// Id of the unfinished frame; `None` if its header has not arrived completely.
    pub fn unfinished_id(&self) -> Option<u64> {
        self.partial.as_ref().map(|partial| partial.header.id)
    }

    /// Deadline of the unfinished request, milliseconds; 0 if its header has not arrived
    /// completely.
    pub fn deadline_ms(&self) -> u32 {
        self.partial.as_ref().map_or(0, |partial| partial.header.deadline_ms)
    }

    /// Lets the decoder reserve the whole length of the unfinished frame at once, because the
    /// caller has set the memory aside. Growing in steps would copy the bytes that have arrived and
    /// take twice the memory.
    pub fn grant(&mut self) {
        if let Some(partial) = &mut self.partial {
            partial.granted = true;
        }
    }

    /// The buffer into which the caller reads the next bytes of the stream. In the middle of a long
    /// section this is the section's own buffer, so that its bytes need not be copied.
    pub fn target(&mut self) -> Limit<&mut BytesMut> {
        if let Some(partial) = &mut self.partial {
            let Partial { header, body, payload, granted } = partial;
            let (section, len) = if body.len() < header.body_len {
                (body, header.body_len)
            } else {
                (payload, header.payload_len)
            };
            if len - section.len() > DIRECT_BYTES {
                if section.len() == section.capacity() {
                    let twice = section.len().saturating_mul(2);
                    let mut longer =
                        aligned(if *granted { len } else { twice.clamp(FIRST_RESERVE_BYTES, len) });
                    longer.extend_from_slice(section);
                    *section = longer;
                }
                let room = (section.capacity() - section.len()).min(len - section.len());
                return section.limit(room);
            }
        }
        self.buffer.reserve(READ_BYTES);
        let room = self.buffer.capacity() - self.buffer.len();
        (&mut self.buffer).limit(room)
    }

    /// The next complete frame; `None` until more bytes have arrived.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        if self.partial.is_none() {
            if self.buffer.len() < HEADER_BYTES {
                return Ok(None);
            }
            let header = Header::parse(&self.buffer[..HEADER_BYTES])?;
            header.check(self.limits)?;
            self.buffer.advance(HEADER_BYTES);
            let room = |len: usize| BytesMut::with_capacity(len.min(FIRST_RESERVE_BYTES));
            let body = room(header.body_len);
            let payload = BytesMut::new();
            self.partial = Some(Partial { header, body, payload, granted: false });
        }
        let Some(partial) = &mut self.partial else { return Ok(None) };
        if !fill(&mut self.buffer, &mut partial.body, partial.header.body_len) {
            return Ok(None);
        }
        if partial.payload.capacity() == 0 && partial.header.payload_len > 0 {
            partial.payload = aligned(partial.header.payload_len.min(FIRST_RESERVE_BYTES));
        }
        if !fill(&mut self.buffer, &mut partial.payload, partial.header.payload_len) {
            return Ok(None);
        }
        self.partial.take().map(|partial| partial.finish(self.limits)).transpose()
    }
}

impl Partial {
    fn finish(self, limits: FrameLimits) -> Result<Frame, FrameError> {
        let Partial { header, body, payload, granted: _ } = self;
        if !body.is_empty() && crc32c(&body) != header.body_crc {
            return Err(FrameError::BodyCrc);
        }
        let payload = match header.flags & FLAG_PACKED {
            0 => payload.freeze(),
            _ => unpack(&payload, limits.payload).ok_or(FrameError::Packed)?,
        };
        let with_crc = header.flags & FLAG_PAYLOAD_CRC != 0;
        if with_crc && crc32c(&payload) != header.payload_crc {
            return Err(FrameError::PayloadCrc);
        }
        Ok(Frame {
            kind: header.kind,
            method: header.method,
            code: header.code,
            deadline_ms: header.deadline_ms,
            id: header.id,
            body: body.freeze(),
            payload,
        })
    }
}

/// An empty buffer. A long one is aligned to [`DIRECT_ALIGN`], so that a direct write can take the
/// payload from it.
fn aligned(capacity: usize) -> BytesMut {
    if capacity < ALIGNED_BYTES {
        return BytesMut::with_capacity(capacity);
    }
    let mut buffer = BytesMut::with_capacity(capacity + DIRECT_ALIGN - 1);
    let skip = buffer.as_ptr().addr().next_multiple_of(DIRECT_ALIGN) - buffer.as_ptr().addr();
    buffer.put_bytes(0, skip);
    buffer.advance(skip);
    buffer
}

/// Moves the bytes of a section from the buffer into the section. Returns whether the section is
/// complete.
fn fill(buffer: &mut BytesMut, section: &mut BytesMut, len: usize) -> bool {
    let take = (len - section.len()).min(buffer.len());
    section.extend_from_slice(&buffer[..take]);
    buffer.advance(take);
    section.len() == len
}
