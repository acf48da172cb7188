//! A simulated connection whose bytes arrive late, and in order, if its ends are in different
//! regions or behind slow ports. If a port drops a large packet, the connection stands still until
//! the port is mended.

use super::hook;
use super::transport::own_address;
use bytes::Bytes;
use std::collections::VecDeque;
use std::io;
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;

/// Bytes that arrive together.
const PACKET_BYTES: usize = 16 << 10;
/// A connection sends no more while its packets would wait longer than this at a port, like TCP
/// behind a router with a deep queue. The packets of all other connections wait as long.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(200);
/// The pause before a dropped packet is sent again.
const SENT_AGAIN_AFTER: Duration = Duration::from_millis(200);

/// Bytes, or with none or an error the end of the connection.
type Packet = io::Result<Bytes>;

/// One end of the connection. It delays what it receives.
pub struct Distant {
    stream: TcpStream,
    /// The addresses of the other end and of this one; `None` if bytes pass at once.
    ends: Option<(IpAddr, IpAddr)>,
    /// What is under way, with its arrival.
    packets: VecDeque<(Option<Pin<Box<Sleep>>>, Packet)>,
    /// The other end sends nothing until then.
    pause: Option<Pin<Box<Sleep>>>,
    /// The packet that a port has dropped. All later ones wait for it.
    dropped: Option<Packet>,
    has_begun: bool,
    /// The address that this machine had when the connection was made.
    own: Option<IpAddr>,
}

fn after(time: Duration) -> Option<Pin<Box<Sleep>>> {
    (!time.is_zero()).then(|| Box::pin(tokio::time::sleep(time)))
}

/// Waits for the time, if there is one.
fn poll_over(time: &mut Option<Pin<Box<Sleep>>>, cx: &mut Context<'_>) -> Poll<()> {
    if let Some(sleep) = time {
        ready!(sleep.as_mut().poll(cx));
    }
    *time = None;
    Poll::Ready(())
}

impl Distant {
    pub fn new(stream: TcpStream) -> Distant {
        let ends = stream.peer_addr().ok().zip(stream.local_addr().ok());
        let ends = ends
            .map(|(peer, own)| (peer.ip(), own.ip()))
            .filter(|(peer, _)| hook::has_ports() || hook::distance(*peer, 0).is_some());
        let packets = VecDeque::new();
        Distant {
            stream,
            ends,
            packets,
            pause: None,
            dropped: None,
            has_begun: false,
            own: own_address(),
        }
    }

    /// Whether this machine has left the connection's address. No byte passes then, in either
    /// direction.
    fn is_stranded(&self) -> bool {
        own_address().is_some_and(|now| Some(now) != self.own)
    }

    /// The next packet that the peer sends.
    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<Packet> {
        ready!(poll_over(&mut self.pause, cx));
        if let Some(packet) = self.dropped.take() {
            return Poll::Ready(packet);
        }
        let mut space = [MaybeUninit::uninit(); PACKET_BYTES];
        let mut read = ReadBuf::uninit(&mut space);
        let outcome = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read));
        Poll::Ready(outcome.map(|()| Bytes::copy_from_slice(read.filled())))
    }

    /// Puts what the peer has sent on its way.
    fn collect(&mut self, (peer, own): (IpAddr, IpAddr), cx: &mut Context<'_>) {
        let len = |packet: &Packet| packet.as_ref().map_or(0, Bytes::len);
        while self.packets.back().is_none_or(|(_, last)| len(last) > 0) {
            let Poll::Ready(packet) = self.poll_sent(cx) else { return };
            let Some(mut time) = hook::through_ports(peer, own, len(&packet)) else {
                self.dropped = Some(packet);
                self.pause = after(SENT_AGAIN_AFTER);
                continue;
            };
            self.pause = after(time.saturating_sub(QUEUE_TIME_MAX));
            time += hook::distance(peer, len(&packet)).unwrap_or_default();
            // The handshakes of TCP and TLS take two round trips, of which each end adds one.
            if !std::mem::replace(&mut self.has_begun, true) {
                time += hook::distance(peer, 0).unwrap_or_default() * 2;
            }
            self.packets.push_back((after(time), packet));
        }
    }
}

impl AsyncRead for Distant {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_stranded() {
            return Poll::Pending;
        }
        let Some(ends) = self.ends else { return Pin::new(&mut self.stream).poll_read(cx, buf) };
        self.collect(ends, cx);
        let Some((arrival, packet)) = self.packets.front_mut() else { return Poll::Pending };
        ready!(poll_over(arrival, cx));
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
        if self.is_stranded() {
            return Poll::Ready(Ok(buf.len()));
        }
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
