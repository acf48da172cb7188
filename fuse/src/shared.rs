//! The state that all requests of a mount share, and functions that translate the client's results
//! to replies.

use crate::answering::{self, Orphans, Outcome};
use crate::attach::Place;
use crate::convert::{Root, errno, file_attr, open_flags, statx_attr};
use crate::locks::LockWaits;
use crate::notifier::KernelNotifier;
use crate::syncing::Refusal;
use bytes::Bytes;
use fuser::{FileHandle, Generation, ReplyAttr, ReplyCreate, ReplyData, ReplyEmpty};
use fuser::{ReplyEntry, ReplyOpen, ReplyStatx, ReplyWrite, ReplyXattr};
use mooseng_client::Client;
use mooseng_client::kernel::{Cacheable, Call, Frontend, OpenedFile};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::{Mutex, Spawner};
use std::io::IoSlice;
use std::sync::{Arc, OnceLock};

/// Inode ids are never reused, so one generation is enough.
const GENERATION: Generation = Generation(0);

pub(crate) struct Shared {
    pub(crate) client: Arc<Client>,
    pub(crate) frontend: Frontend,
    pub(crate) root: Root,
    pub(crate) last_root: crate::service_manager::LastRoot,
    /// What the kernel granted at INIT.
    pub(crate) granted: OnceLock<Granted>,
    /// JSON for [`crate::MOUNT`].
    pub(crate) about: String,
    /// Whether the masters keep this mount's locks on files.
    pub(crate) locks: bool,
    /// The option `allow_idmap`.
    pub(crate) allow_idmap: bool,
    pub(crate) kernel: Arc<KernelNotifier>,
    pub(crate) orphans: Orphans,
    /// Runs short reads while streams keep the network threads busy.
    pub(crate) short_reads: Spawner,
    pub(crate) gate: crate::gate::Gate,
    pub(crate) lock_waits: LockWaits,
    /// Where the filesystem is mounted, as soon as it is.
    pub(crate) place: OnceLock<Place>,
    /// Set for a moment after umount(8) has found that not all is durable.
    pub(crate) refusal: Mutex<Option<Refusal>>,
}

/// The result of [`crate::init::negotiate`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Granted {
    pub(crate) flags: Vec<&'static str>,
    pub(crate) max_write: u32,
    pub(crate) max_background: u16,
    pub(crate) protocol: String,
    /// Has the fields that describe the kernel.
    pub(crate) greeting: mooseng_core::pb::Greeting,
}

impl Shared {
    /// JSON for [`crate::STATS`].
    pub(crate) fn stats(&self) -> String {
        let granted = self.granted.get().cloned().unwrap_or_default();
        let requests: serde_json::Map<String, serde_json::Value> = self
            .frontend
            .counters
            .snapshot()
            .into_iter()
            .map(|(name, count)| (name.to_owned(), count.into()))
            .collect();
        serde_json::json!({
            "requests": requests,
            "client": self.client.stats(),
            "open_files": self.client.open_files(),
            "init": {
                "flags": granted.flags,
                "max_write": granted.max_write,
                "max_background": granted.max_background,
                "protocol": granted.protocol,
            },
        })
        .to_string()
    }
}

impl Outcome for () {}
impl Outcome for Cacheable {}
impl Outcome for usize {}
impl Outcome for u64 {}
impl Outcome for Bytes {}
impl Outcome for Vec<Bytes> {}

impl Outcome for OpenedFile {
    fn opened(&self, call: Call) -> Option<answering::OpenHandle> {
        Some(answering::OpenHandle::File(call.ino, self.handle))
    }
}

impl Outcome for (Cacheable, OpenedFile) {
    fn opened(&self, _: Call) -> Option<answering::OpenHandle> {
        Some(answering::OpenHandle::File(InodeId(self.0.attr.inode), self.1.handle))
    }
}

/// Answers a request for an attribute's value or for the list of names. The number is the room that
/// the kernel has, in bytes. With 0 it requests only the length.
pub(crate) fn xattr((reply, size): (ReplyXattr, u32), outcome: Result<Bytes, Errno>) {
    match outcome {
        Ok(value) if size == 0 => reply.size(value.len() as u32),
        Ok(value) if value.len() <= size as usize => reply.data(&value),
        Ok(_) => reply.error(errno(Errno::ERANGE)),
        Err(error) => reply.error(errno(error)),
    }
}

pub(crate) fn done(reply: ReplyEmpty, outcome: Result<(), Errno>) {
    match outcome {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(errno(error)),
    }
}

pub(crate) fn entry(reply: ReplyEntry, outcome: Result<Cacheable, Errno>) {
    match outcome {
        Ok(found) => reply.entry_with_ttls(
            &found.ttl_beside_name(),
            &found.name_ttl,
            &file_attr(&found.attr),
            GENERATION,
        ),
        Err(error) => reply.error(errno(error)),
    }
}

pub(crate) fn attr(reply: ReplyAttr, outcome: Result<Cacheable, Errno>) {
    match outcome {
        Ok(found) => reply.attr(&found.ttl, &file_attr(&found.attr)),
        Err(error) => reply.error(errno(error)),
    }
}

pub(crate) fn attr_with_birth(reply: ReplyStatx, outcome: Result<Cacheable, Errno>) {
    match outcome {
        Ok(found) => reply.statx(&found.ttl, &statx_attr(&found.attr)),
        Err(error) => reply.error(errno(error)),
    }
}

pub(crate) fn opened(reply: ReplyOpen, outcome: Result<OpenedFile, Errno>) {
    match outcome {
        Ok(file) => reply.opened(FileHandle(file.handle.0), open_flags(&file)),
        Err(error) => reply.error(errno(error)),
    }
}

pub(crate) fn created(reply: ReplyCreate, outcome: Result<(Cacheable, OpenedFile), Errno>) {
    match outcome {
        Ok((new, file)) => {
            let handle = FileHandle(file.handle.0);
            let flags = open_flags(&file);
            reply.created(&new.ttl, &file_attr(&new.attr), GENERATION, handle, flags);
        }
        Err(error) => reply.error(errno(error)),
    }
}

pub(crate) fn written(reply: ReplyWrite, outcome: Result<usize, Errno>) {
    match outcome {
        Ok(count) => reply.written(count as u32),
        Err(error) => reply.error(errno(error)),
    }
}

/// Answers a read.
pub(crate) fn pieces(reply: ReplyData, outcome: Result<Vec<Bytes>, Errno>) {
    match outcome.as_deref() {
        Ok([]) => reply.data(&[]),
        Ok([one]) => reply.data(one),
        Ok(several) => {
            reply.data_vectored(&Vec::from_iter(several.iter().map(|it| IoSlice::new(it))))
        }
        Err(error) => reply.error(errno(*error)),
    }
}
