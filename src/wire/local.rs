//! Moves a connection between two processes of one machine from TLS to a Unix socket, which needs
//! no encryption.
//!
//! Both ends derive the socket's abstract name and a password from their TLS session (RFC 8446,
//! 7.5). No other process can know the name before the listener has bound it, and none has the
//! password. So the Unix socket has the same two ends as the TLS session, whichever users they run
//! as. If the addresses only look local, as through a tunnel, the dialler finds no socket and both
//! ends stay with TLS.

use super::tls::Stream;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

/// Size of a socket's buffer, so that a whole append fits. The default of 208 KiB costs five
/// wake-ups for each.
const BUFFER_BYTES: usize = 2 << 20;

/// The socket's name and the password.
fn derive(stream: &Stream) -> io::Result<(String, blake3::Hash)> {
    let label = b"EXPORTER-mooseng-local";
    let secret = match stream {
        Stream::Client(stream) => stream.get_ref().1.export_keying_material([0; 32], label, None),
        Stream::Server(stream) => stream.get_ref().1.export_keying_material([0; 32], label, None),
    };
    let secret = secret.map_err(io::Error::other)?;
    Ok((format!("\0mooseng-{}", blake3::hash(&secret)), secret.into()))
}

async fn say(stream: &mut Stream, yes: bool) -> io::Result<()> {
    stream.write_u8(yes.into()).await?;
    stream.flush().await
}

/// The dialler's side; `None` if the connection stays with TLS.
pub async fn connect(stream: &mut Stream) -> io::Result<Option<UnixStream>> {
    if stream.read_u8().await? == 0 {
        return Ok(None);
    }
    let (name, password) = derive(stream)?;
    let mut socket = UnixStream::connect(name).await.ok();
    if let Some(socket) = &mut socket {
        socket.write_all(password.as_bytes()).await?;
    }
    say(stream, socket.is_some()).await?;
    // If the listener had given up before the dialler connected, another process could have taken
    // the name.
    let is_confirmed = socket.is_some() && stream.read_u8().await? != 0;
    Ok(socket.filter(|_| is_confirmed).inspect(enlarge))
}

/// The listener's side; `None` if the connection stays with TLS.
pub async fn accept(stream: &mut Stream) -> io::Result<Option<UnixStream>> {
    let (name, password) = derive(stream)?;
    let listener = UnixListener::bind(name);
    say(stream, listener.is_ok()).await?;
    let Ok(listener) = listener else { return Ok(None) };
    if stream.read_u8().await? == 0 {
        return Ok(None);
    }
    let (socket, _) = listener.accept().await?;
    // The dialler has written the password already, so the listener need not wait for a process
    // that came between.
    let mut shown = [0; 32];
    let is_dialler = rustix::io::read(&socket, &mut shown) == Ok(32) && password == shown;
    say(stream, is_dialler).await?;
    Ok(is_dialler.then_some(socket).inspect(enlarge))
}

/// Only root may exceed `net.core.wmem_max`. A smaller buffer is only slower.
fn enlarge(socket: &UnixStream) {
    use rustix::net::sockopt;
    if sockopt::set_socket_send_buffer_size_force(socket, BUFFER_BYTES).is_err() {
        let _ = sockopt::set_socket_send_buffer_size(socket, BUFFER_BYTES);
    }
}
