//! A simulated connection whose bytes arrive late, and in order, if its ends are in different regions.

use super::hook;
use bytes::Bytes;
use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;

/// Bytes that arrive together.
const PACKET_BYTES: usize = 16 << 10;

/// One end of the connection. It delays what it receives.
pub struct Distant {
    stream: TcpStream,
    /// The other end, if it is far.
    peer: Option<IpAddr>,
    /// What is under way. An error or no bytes end the connection.
    packets: VecDeque<(Pin<Box<Sleep>>, io::Result<Bytes>)>,
    has_begun: bool,
}

impl Distant {
    pub fn new(stream: TcpStream) -> Distant {
        let peer = stream
            .peer_addr()
            .ok()
            .map(|peer| peer.ip())
            .filter(|ip| hook::distance(*ip, 0).is_some());
        Distant { stream, peer, packets: VecDeque::new(), has_begun: false }
    }

    /// Puts all that the peer has sent on its way.
    fn collect(&mut self, peer: IpAddr, cx: &mut Context<'_>) {
        let mut space = [0; PACKET_BYTES];
        while self
            .packets
            .back()
            .is_none_or(|(_, last)| last.as_ref().is_ok_and(|bytes| !bytes.is_empty()))
        {
            let mut read = ReadBuf::new(&mut space);
            let Poll::Ready(outcome) = Pin::new(&mut self.stream).poll_read(cx, &mut read) else {
                return;
            };
            let mut time = hook::distance(peer, read.filled().len()).unwrap_or_default();
            // The handshakes of TCP and TLS take two round trips, of which each end adds one.
            if !std::mem::replace(&mut self.has_begun, true) {
                time += hook::distance(peer, 0).unwrap_or_default() * 2;
            }
            let packet = outcome.map(|()| Bytes::copy_from_slice(read.filled()));
            self.packets.push_back((Box::pin(tokio::time::sleep(time)), packet));
        }
    }
}

impl AsyncRead for Distant {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Some(peer) = self.peer else { return Pin::new(&mut self.stream).poll_read(cx, buf) };
        self.collect(peer, cx);
        let Some((arrival, packet)) = self.packets.front_mut() else { return Poll::Pending };
        ready!(arrival.as_mut().poll(cx));
        let bytes = packet.as_mut().map_err(|error| error.kind())?;
        buf.put_slice(&bytes.split_to(bytes.len().min(buf.remaining())));
        if bytes.is_empty() {
            self.packets.pop_front();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Distant {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
