//! Switches the feed of a volume, and reads its changes.

use super::Target;
use super::busiest::User;
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::pb::{self, feed_request::Kind};
use mooseng_core::posix::feed::{Start, XATTR};
use mooseng_process::fail::Fail;
use prost::Message;
use serde::{Serialize, Serializer};
use std::fs::File;
use std::sync::Arc;

/// So long a call waits at the leader for a change, milliseconds.
const WAIT_MS: u32 = 5_000;

/// The feed that has the changes at a path.
#[derive(Serialize)]
pub struct Feed {
    pub on: bool,
    /// The path of its volume, which may lie around that of the path.
    pub volume: Option<String>,
    /// The leader is still recording where the existing names are, and the feed is empty until then.
    pub preparing: bool,
    /// The changes that it has now, and their bytes.
    pub changes: u64,
    pub bytes: u64,
    pub bytes_max: u64,
}

/// One change. [`pb::FeedChange`] explains the fields.
#[derive(Serialize)]
pub struct Change {
    pub time_ns: u64,
    pub kind: &'static str,
    #[serde(serialize_with = "as_text")]
    pub path: Option<Bytes>,
    #[serde(serialize_with = "as_text")]
    pub old_path: Option<Bytes>,
    pub directory: bool,
    pub inode: u64,
    pub size: u64,
    #[serde(flatten)]
    pub user: User,
    pub host: String,
    /// A reader that begins here gets the next change.
    pub cursor: String,
}

fn as_text<S: Serializer>(path: &Option<Bytes>, to: S) -> Result<S::Ok, S::Error> {
    path.as_deref().map(String::from_utf8_lossy).serialize(to)
}

/// What one read has found.
pub enum Found {
    /// There may be none.
    Changes(Vec<Change>),
    /// The directory is gone, and the reader has had all its changes.
    End,
    /// A later read may succeed.
    Nothing(Fail),
}

/// Reads the changes below one directory.
pub struct Reader {
    target: Target,
    /// The directory on a mount. The reader follows it through renames.
    dir: Option<Arc<File>>,
    has_begun: bool,
    /// After the last change that it has returned.
    pub at: Start,
}

impl Target {
    /// Describes the feed at this path, after it has given that of the path's volume this size in bytes.
    /// 0 switches the feed off.
    pub async fn feed(&self, bytes_max: Option<u64>) -> Result<Feed, Fail> {
        let kind = bytes_max.map(Kind::BytesMax);
        let request = pb::FeedRequest { base: self.base, path: self.path.clone(), kind };
        let reply = self.masters.call(request, method!(feed)).await?;
        let row = reply.feed.unwrap_or_default();
        Ok(Feed {
            on: reply.feed.is_some(),
            volume: reply.feed.map(|_| String::from_utf8_lossy(&reply.volume).into_owned()),
            preparing: reply.is_preparing,
            changes: row.next - row.first.max(row.begun),
            bytes: row.bytes,
            bytes_max: row.bytes_max,
        })
    }

    /// A reader of this directory.
    pub fn watch(self, at: Start) -> Result<Reader, Fail> {
        if self.mounted.as_ref().is_some_and(|path| !path.is_dir()) {
            return Err(self.refusal(Errno::ENOTDIR));
        }
        let dir = self.mounted.as_ref().map(File::open).transpose();
        let dir = dir.map_err(|error| Fail::at(&self.typed, error))?.map(Arc::new);
        Ok(Reader { target: self, dir, has_begun: false, at })
    }

    fn refusal(&self, errno: Errno) -> Fail {
        let why = match errno {
            Errno::ENODATA => "the volume has no change feed: enable it with `mooseng feed DIR on`",
            Errno::EPERM | Errno::EACCES => {
                "a change feed reveals all file names: run this as root, on a mount whose export \
                 does not squash root"
            }
            Errno::ENOTDIR => "not a directory: watch the directory that contains the file",
            Errno::EOPNOTSUPP => {
                "the mount or the masters are too old to support change feeds: upgrade them"
            }
            Errno::EBUSY => "the leader is still preparing the change feed",
            Errno::EIO => "the masters are not responding",
            other => return Fail::at(&self.typed, other),
        };
        Fail::at(&self.typed, why)
    }
}

impl Reader {
    /// Waits a moment for changes.
    pub async fn read(&mut self) -> Result<Found, Fail> {
        let reply = match self.dir.clone() {
            Some(dir) => ask_mount(dir, self.at).await,
            None => match self.ask_masters().await {
                Err(fail) if self.has_begun => return Ok(Found::Nothing(fail)),
                answered => answered?,
            },
        };
        match Errno::check(reply.errno) {
            Ok(()) => self.has_begun = true,
            Err(Errno::ENOENT) if self.has_begun => return Ok(Found::End),
            Err(errno @ (Errno::EBUSY | Errno::EIO)) => {
                return Ok(Found::Nothing(self.target.refusal(errno)));
            }
            Err(errno) => return Err(self.target.refusal(errno)),
        }
        let next = reply.next.unwrap_or_default();
        self.at = Start::After(next);
        let change = |it: pb::FeedChange| Change {
            time_ns: it.time_ns,
            kind: it.kind().word(),
            directory: it.inode != 0 && it.file() == pb::FileKind::Directory,
            inode: it.inode,
            size: it.size,
            user: User::new(it.user),
            cursor: pb::FeedCursor { serial: it.next_serial, ..next }.to_string(),
            path: it.path,
            old_path: it.old_path,
            host: it.host,
        };
        Ok(Found::Changes(reply.changes.into_iter().map(change).collect()))
    }

    async fn ask_masters(&self) -> Result<pb::FeedReply, Fail> {
        let (base, path) = match self.at {
            Start::After(cursor) if self.has_begun => (cursor.dir, Bytes::new()),
            _ => (self.target.base, self.target.path.clone()),
        };
        let kind = Some(Kind::Read(self.at.read(WAIT_MS)));
        self.target.masters.call(pb::FeedRequest { base, path, kind }, method!(feed)).await
    }
}

async fn ask_mount(dir: Arc<File>, at: Start) -> pb::FeedReply {
    let asked = tokio::task::spawn_blocking(move || {
        let mut value = Vec::with_capacity(64 << 10);
        let room = rustix::buffer::spare_capacity(&mut value);
        rustix::fs::fgetxattr(&*dir, format!("{XATTR}{at}"), room)
            .map_err(|it| it.raw_os_error())?;
        pb::FeedReply::decode(&value[..]).map_err(|_| Errno::EPROTO.get())
    });
    let answer = asked.await.unwrap_or(Err(Errno::EIO.get()));
    answer.unwrap_or_else(|errno| pb::FeedReply { errno, ..Default::default() })
}
