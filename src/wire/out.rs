//! The queue of frames to write to a socket. It writes many frames with one vectored write and
//! copies no bytes.

use bytes::{Buf, Bytes};
use std::collections::{BTreeSet, VecDeque};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

/// Most pieces in one vectored write.
const SLICES: usize = 64;

/// An encoded frame.
#[derive(Clone, Debug)]
pub struct OutFrame {
    /// The call it belongs to.
    pub id: u64,
    /// Header and body.
    pub head: Bytes,
    /// Payload.
    pub payload: Vec<Bytes>,
}

struct Piece {
    id: u64,
    bytes: Bytes,
    /// Whether this is the first piece of a frame of which no byte has been written yet.
    is_unwritten_head: bool,
}

/// Frames in the order in which they are written.
#[derive(Default)]
pub struct OutQueue {
    pieces: VecDeque<Piece>,
    /// Bytes of all pieces.
    bytes: usize,
    /// Bytes were written to the socket since its last flush.
    unflushed: bool,
}

impl OutQueue {
    /// Appends a frame.
    pub fn push(&mut self, frame: OutFrame) {
        let OutFrame { id, head, payload } = frame;
        self.bytes += head.len();
        self.pieces.push_back(Piece { id, bytes: head, is_unwritten_head: true });
        for bytes in payload.into_iter().filter(|bytes| !bytes.is_empty()) {
            self.bytes += bytes.len();
            self.pieces.push_back(Piece { id, bytes, is_unwritten_head: false });
        }
    }

    /// Bytes that wait to be written.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether everything has been handed to the socket.
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty() && !self.unflushed
    }

    /// Puts the frames of `later` behind these.
    pub fn append(&mut self, later: &mut OutQueue) {
        self.pieces.append(&mut later.pieces);
        self.bytes += std::mem::take(&mut later.bytes);
        self.unflushed |= std::mem::take(&mut later.unflushed);
    }

    /// Puts the frames of `earlier` in front of these.
    pub fn prepend(&mut self, mut earlier: OutQueue) {
        earlier.append(self);
        *self = earlier;
    }

    /// Takes a frame out of the queue. `false` if a part of it has been written, or if it is not in
    /// the queue.
    pub fn remove(&mut self, id: u64) -> bool {
        let is_unwritten =
            self.pieces.iter().any(|piece| piece.id == id && piece.is_unwritten_head);
        if !is_unwritten {
            return false;
        }
        self.pieces.retain(|piece| piece.id != id);
        self.bytes = self.pieces.iter().map(|piece| piece.bytes.len()).sum();
        true
    }

    /// The calls whose frames have not been written completely.
    pub fn unwritten(&self) -> BTreeSet<u64> {
        self.pieces.iter().map(|piece| piece.id).collect()
    }

    /// Writes until the queue is empty (`Ready`) or the socket is full (`Pending`). After `turn_bytes`
    /// it lets other tasks run first.
    pub fn poll_write<W>(
        &mut self,
        io: &mut W,
        cx: &mut Context<'_>,
        turn_bytes: usize,
    ) -> Poll<io::Result<()>>
    where
        W: AsyncWrite + Unpin,
    {
        let before = self.bytes;
        while !self.pieces.is_empty() {
            if before - self.bytes >= turn_bytes {
                return crate::give_way(cx);
            }
            let mut slices = [IoSlice::new(&[]); SLICES];
            let mut count = 0;
            for (slice, piece) in slices.iter_mut().zip(&self.pieces) {
                *slice = IoSlice::new(&piece.bytes);
                count += 1;
            }
            match ready!(Pin::new(&mut *io).poll_write_vectored(cx, &slices[..count]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.advance(written),
            }
        }
        if self.unflushed {
            ready!(Pin::new(io).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    fn advance(&mut self, mut written: usize) {
        self.unflushed = true;
        self.bytes -= written;
        while let Some(front) = self.pieces.front_mut() {
            if written < front.bytes.len() {
                if written > 0 {
                    front.bytes.advance(written);
                    front.is_unwritten_head = false;
                }
                return;
            }
            written -= front.bytes.len();
            self.pieces.pop_front();
        }
    }
}
