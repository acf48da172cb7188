//! The socket by which other processes of its user reach a mount. It is named after the mount's
//! device, which is the same in all containers. `proto/takeover.proto` has its messages, each of
//! which follows its length.

use super::predecessors;
use mooseng_core::backoff::Backoff;
use mooseng_core::pb::Greeting;
use prost::Message;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use std::io::{self, IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

/// See [`Greeting::format`].
const FORMAT: u32 = 1;
/// A mount that does not greet within this time is stopped, or busy with another successor.
const GREETED_WITHIN: Duration = Duration::from_secs(5);

/// The socket with this name in the directory of this user's mounts.
pub fn path(name: &str) -> io::Result<PathBuf> {
    let dir = predecessors::directory()
        .ok_or_else(|| io::Error::other("neither /run nor XDG_RUNTIME_DIR is writable"))?;
    Ok(dir.join(format!("{name}.socket")))
}

/// Listens in place of the socket that is there.
pub fn listen(path: &std::path::Path) -> io::Result<tokio::net::UnixListener> {
    if std::fs::symlink_metadata(path)
        .is_ok_and(|it| std::os::unix::fs::FileTypeExt::is_socket(&it.file_type()))
    {
        std::fs::remove_file(path)?;
    }
    tokio::net::UnixListener::bind(path)
}

/// A listening socket that removes its name when it is dropped, unless another socket has taken that.
///
/// The kernel gives the device number of a mount that has ended to the next one, whose process may
/// listen before the old process exits.
pub struct NamedListener {
    pub listener: tokio::net::UnixListener,
    path: PathBuf,
    /// No other file gets this inode number while the socket is open.
    inode: u64,
}

impl NamedListener {
    /// Listens in place of the socket that is there.
    pub fn bind(path: PathBuf) -> io::Result<NamedListener> {
        let _names = lock_directory(&path)?;
        let listener = listen(&path)?;
        Ok(NamedListener { listener, inode: inode_of(&path)?, path })
    }
}

impl Drop for NamedListener {
    fn drop(&mut self) {
        let _names = lock_directory(&self.path);
        if inode_of(&self.path).is_ok_and(|inode| inode == self.inode) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

fn inode_of(path: &std::path::Path) -> io::Result<u64> {
    std::fs::symlink_metadata(path).map(|it| std::os::unix::fs::MetadataExt::ino(&it))
}

/// Keeps other processes from replacing a socket beside this path, until the file is dropped.
fn lock_directory(path: &std::path::Path) -> io::Result<std::fs::File> {
    let dir = std::fs::File::open(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    dir.lock()?;
    Ok(dir)
}

/// The next connection, for calls that block.
pub async fn accept(listener: &tokio::net::UnixListener) -> UnixStream {
    let mut backoff = Backoff::constant(Duration::from_millis(100));
    loop {
        let stream = listener.accept().await.and_then(|(stream, _)| stream.into_std());
        match stream.and_then(|stream| stream.set_nonblocking(false).map(|()| stream)) {
            Ok(stream) => return stream,
            Err(_) => {
                backoff.wait().await;
            }
        }
    }
}

/// Writes a message after its length.
pub fn send(mut stream: &UnixStream, message: &impl Message) -> io::Result<()> {
    let bytes = message.encode_to_vec();
    stream.write_all(&(bytes.len() as u64).to_le_bytes()).and_then(|()| stream.write_all(&bytes))
}

/// Reads a message that [`send`] has written.
pub fn receive<M: Message + Default>(mut stream: &UnixStream) -> io::Result<M> {
    let mut len = [0; 8];
    let mut bytes = Vec::new();
    stream.read_exact(&mut len)?;
    let len = u64::from_le_bytes(len);
    if stream.take(len).read_to_end(&mut bytes)? as u64 != len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(M::decode(bytes::Bytes::from(bytes))?)
}

/// A mount as its successors know it.
pub struct Greeted {
    pub greeting: Greeting,
    /// While this is open, the mount's requests wait for a process instead of failing.
    pub device: OwnedFd,
}

impl Greeted {
    /// Connects to the mount with this device number.
    pub fn by(device: &str) -> io::Result<(Greeted, UnixStream)> {
        let stream = UnixStream::connect(path(device)?)?;
        Ok((Greeted::receive(&stream)?, stream))
    }

    /// The receiver gets a descriptor of its own, so that the requests which a process has read end
    /// with that process.
    pub fn send(&self, stream: &UnixStream) -> io::Result<()> {
        let device = mooseng_core::seam::real::clone_fuse_device(self.device.as_fd())?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let rights = [device.as_fd()];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&rights));
        sendmsg(stream, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
        send(stream, &Greeting { format: FORMAT, ..self.greeting })
    }

    /// Reads a mount's FUSE descriptor and its greeting.
    pub fn receive(stream: &UnixStream) -> io::Result<Greeted> {
        stream.set_read_timeout(Some(GREETED_WITHIN))?;
        let device =
            mooseng_fuse::receive_descriptor(stream)?.ok_or(io::ErrorKind::UnexpectedEof)?;
        let greeting: Greeting = receive(stream)?;
        if greeting.format > FORMAT {
            return Err(io::Error::other("the mount runs a newer version than this program"));
        }
        // A successor that gave up could miss the handover, which has its own deadline.
        stream.set_read_timeout(None).map(|()| Greeted { greeting, device })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_ended_mount_leaves_the_socket_of_the_next_one() {
        let dir = std::env::temp_dir().join(format!("mooseng-sockets-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("0:50.socket");

        let ended = NamedListener::bind(path.clone()).unwrap();
        let next = NamedListener::bind(path.clone()).unwrap();
        drop(ended);
        UnixStream::connect(&path).unwrap();

        drop(next);
        std::fs::remove_dir(&dir).unwrap();
    }
}
