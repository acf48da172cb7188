//! Directory listings.
//!
//! A name's position in listings is its cookie. The masters give every new name a higher cookie
//! than all earlier ones. A listing begins with the first read after opendir or rewinddir. The
//! client notes the last cookie at that time, and the listing ends there. So it has no names that
//! are added or renamed later. Positions stay valid as long as the directory exists. The client
//! lists from its cache where that has no gaps.

use crate::Client;
use crate::cache::cookies::{Next, last_cookie};
use crate::cache::dirs::{Dir, Listed};
use crate::cache::validity::Fact;
use crate::cause::Cause;
use crate::masters::query::Answer;
use futures_util::future::join;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::query::Query;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::pb::{self, Attr, FileKind};
use mooseng_core::seam::{Mutex, MutexGuard};
use mooseng_core::{guard, mark, seam, shrunk};
use mooseng_wire::Direction;
use std::sync::Arc;

/// `.` and `..` have the offsets 1 and 2. The offset of any other entry is its cookie plus this.
const DOTS: u64 = 2;
/// A listing that wants only names reads so many pages at a time after its first.
const PAGES_AT_ONCE: usize = 4;
/// Most names on such a page, and a guess at the bytes of each.
const PAGE_NAMES: usize = 4096;
const ENTRY_BYTES: usize = 32;

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq)]
pub struct ListedEntry {
    /// The offset to pass for the entries after this one.
    pub offset: u64,
    pub name: bytes::Bytes,
    /// The inode that it leads to.
    pub inode: InodeId,
    /// A file, a directory, ...
    pub kind: FileKind,
    /// Its attributes, if the caller wants them; never for `.` and `..`.
    pub attr: Option<Attr>,
}

/// Where a listing ends, and the parent that it shows as `..`.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    parent: InodeId,
    /// Last cookie of the listing; later ones belong to newer names. `u64::MAX` if it is not known,
    /// because masters of an older version do not send it.
    last: u64,
}

/// An open directory.
#[derive(Debug)]
pub struct OpenDir {
    inode: InodeId,
    state: Mutex<Reading>,
    /// It has yet to report the losses of changes from this time on.
    pub(crate) owes_since: Mutex<seam::Mono>,
    /// As long as this lives, the directory counts as open; see [`crate::handles::open_dirs`].
    _open: Option<Arc<()>>,
}

#[derive(Debug, Default)]
struct Reading {
    /// `None` until the masters were asked.
    bounds: Option<Bounds>,
    /// Whether offset 0 was read since the bounds were set. If it is read again, the application
    /// has rewound the directory.
    begun: bool,
}

impl OpenDir {
    /// An open directory that gets its bounds at the first read.
    pub fn new(inode: InodeId) -> OpenDir {
        OpenDir { inode, state: Mutex::default(), owes_since: Mutex::new(seam::now()), _open: None }
    }

    /// The directory.
    pub fn inode(&self) -> InodeId {
        self.inode
    }

    /// For a successor, without the handle.
    pub(crate) fn handed(&self) -> pb::HandedDir {
        let Reading { bounds, begun } = *self.lock();
        let (parent, last) = bounds.map_or((0, 0), |it| (it.parent.get(), it.last));
        pb::HandedDir { inode: self.inode.get(), parent, last, begun, ..Default::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Reading> {
        self.state.lock()
    }

    /// The bounds for a read from `offset` on; `None` if the masters must be asked for them
    /// (again).
    fn bounds(&self, offset: u64) -> Option<Bounds> {
        let state = self.lock();
        state.bounds.filter(|_| offset > 0 || !state.begun)
    }

    fn set_bounds(&self, bounds: Bounds) {
        *self.lock() = Reading { bounds: Some(bounds), begun: false };
    }
}

impl Client {
    /// opendir(3). Asks the masters unless this mount shares or holds the directory, because
    /// another mount may have removed it.
    pub async fn open_dir(&self, ino: InodeId) -> Result<OpenDir, Errno> {
        self.permit(ino, mooseng_core::posix::rights::READ).await?;
        let bounds = self.bounds_now(ino).await?;
        Ok(self.opened_dir(ino, bounds))
    }

    /// [`Client::open_dir`] from the cache, without a check of permissions; `None` if the masters
    /// must be asked.
    pub(crate) fn open_dir_cached(&self, ino: InodeId) -> Option<OpenDir> {
        let (parent, last) = self.cache.names_of(ino, Dir::end).flatten()?;
        self.is_current(ino).then(|| self.opened_dir(ino, Bounds { parent, last }))
    }

    /// The reverse of [`OpenDir::handed`].
    pub(crate) fn taken_dir(&self, from: &pb::HandedDir) -> OpenDir {
        let bounds = Bounds { parent: InodeId(from.parent), last: from.last };
        let dir = self.opened_dir(InodeId(from.inode), bounds);
        *dir.lock() = Reading { bounds: (from.parent != 0).then_some(bounds), begun: from.begun };
        dir
    }

    fn opened_dir(&self, ino: InodeId, bounds: Bounds) -> OpenDir {
        let open = self.handles.dirs.open(self.cache.table.get_or_new(ino), seam::now());
        let dir = OpenDir { _open: Some(open), ..OpenDir::new(ino) };
        dir.set_bounds(bounds);
        dir
    }

    /// About `count` entries after `offset`. Offset 0 begins the listing or rewinds it; afterwards
    /// pass the offset of the last entry that was used. An empty answer means the end.
    pub async fn list(
        &self,
        dir: &OpenDir,
        offset: u64,
        count: usize,
        with_attrs: bool,
    ) -> Result<Vec<ListedEntry>, Errno> {
        let bounds = match self.known_bounds(dir, offset) {
            Some(bounds) => bounds,
            None => {
                let bounds = self.bounds_now(dir.inode).await?;
                dir.set_bounds(bounds);
                bounds
            }
        };
        let cookie = offset.saturating_sub(DOTS);
        let mut next = self.next_names(dir.inode, (cookie, bounds.last), count, with_attrs);
        if let Next::Names(_) = &next
            && !self.names_are_fresh(dir.inode)
        {
            // The answer with the directory's attributes renews all cached names. If the directory
            // has changed, the cache gives none of them any more.
            self.loader.getattr_nearest(dir.inode).await?;
            next = self.next_names(dir.inode, (cookie, bounds.last), count, with_attrs);
        }
        let names = match next {
            Next::Names(names) => names,
            Next::End => Vec::new(),
            Next::Ask(from) => {
                let page = match with_attrs || from == 0 {
                    true => self.page(dir.inode, from, usize::MAX, with_attrs).await?,
                    false => self.pages_of_names(dir.inode, from, bounds.last).await?,
                };
                let within = page.entries.into_iter().filter(|entry| entry.cookie <= bounds.last);
                within
                    .take(count)
                    .map(|entry| self.asked_entry(dir.inode, entry, with_attrs))
                    .collect()
            }
        };
        dir.lock().begun |= offset == 0;
        self.lists_names(dir.inode);
        Ok(dots(dir.inode, bounds.parent, offset).chain(names).collect())
    }

    /// [`Client::list`] from the cache; `None` if the masters must be asked.
    pub fn list_cached(
        &self,
        dir: &OpenDir,
        offset: u64,
        count: usize,
        with_attrs: bool,
    ) -> Option<Vec<ListedEntry>> {
        let bounds = self.known_bounds(dir, offset)?;
        let range = (offset.saturating_sub(DOTS), bounds.last);
        let names = match self.next_names(dir.inode, range, count, with_attrs) {
            Next::Names(names) if self.names_are_fresh(dir.inode) => names,
            Next::End => Vec::new(),
            _ => return None,
        };
        dir.lock().begun |= offset == 0;
        self.lists_names(dir.inode);
        Some(dots(dir.inode, bounds.parent, offset).chain(names).collect())
    }

    /// The bounds for a read from `offset` on; `None` if the masters must be asked for them.
    fn known_bounds(&self, dir: &OpenDir, offset: u64) -> Option<Bounds> {
        let bounds = dir.bounds(offset)?;
        if offset > 0 {
            return Some(bounds);
        }
        // The program may have rewound the directory since it was opened, which the kernel does not
        // report. So the listing also has the names that were added between opendir and this read.
        let (parent, last) = self.cache.names_of(dir.inode, Dir::end).flatten()?;
        let bounds = Bounds { parent, last };
        self.names_are_fresh(dir.inode).then(|| {
            dir.set_bounds(bounds);
            bounds
        })
    }

    /// The bounds of a listing that begins now.
    async fn bounds_now(&self, ino: InodeId) -> Result<Bounds, Errno> {
        let end = || self.cache.names_of(ino, Dir::end).flatten();
        if end().is_some() {
            // After the answer with the directory's attributes, the cached bounds are still there
            // only if they are valid.
            if !self.is_current(ino) {
                self.loader.getattr_nearest(ino).await?;
            }
            if let Some((parent, last)) = end() {
                return Ok(Bounds { parent, last });
            }
        }
        // Any page brings the last cookie of the directory. The first page that is not cached will
        // be needed anyway.
        let from = self.cache.names_of(ino, Dir::read_to).unwrap_or(0);
        match self.page(ino, from, usize::MAX, true).await {
            Ok(page) => {
                let last = last_cookie(from, &page).unwrap_or(u64::MAX);
                Ok(Bounds { parent: InodeId(page.parent), last })
            }
            Err(Errno::ESTALE) if !self.never_empties(ino) => {
                // The directory was removed. If it may still be in use here, it is listed as empty.
                self.loader.getattr_fresh(ino).await?;
                Ok(Bounds { parent: ino, last: 0 })
            }
            Err(errno) => Err(errno),
        }
    }

    /// Whether a listing must fail when the directory is gone. A program that restores from a
    /// deleted snapshot would take a short listing for the truth, and remove the other names from
    /// its target.
    pub(crate) fn never_empties(&self, dir: InodeId) -> bool {
        guard!(DELETED_SNAPSHOT_LISTS_EMPTY, self.queries.views.is_in_snapshot(dir))
    }

    /// Whether the cached names of the directory have not expired.
    fn names_are_fresh(&self, ino: InodeId) -> bool {
        self.cache.reasons(ino, Fact::Names).is_valid(seam::now())
    }

    /// Whether this mount shares or holds the directory, so that no other mount can have changed or
    /// removed it.
    fn is_current(&self, ino: InodeId) -> bool {
        self.cache.reasons(ino, Fact::Attributes).is_current(seam::now())
    }

    /// Cached entries after the first cookie, for a listing that ends with the second one. With
    /// attributes, ends before the first entry whose attributes have expired, because a page from
    /// the masters renews those of many entries.
    fn next_names(
        &self,
        ino: InodeId,
        (cookie, last): (u64, u64),
        count: usize,
        with_attrs: bool,
    ) -> Next<ListedEntry> {
        if cookie >= last {
            return Next::End;
        }
        let names = match self.cache.names_of(ino, |dir| dir.after(cookie, last, count)) {
            Some(Next::Names(names)) => names,
            Some(Next::End) => return Next::End,
            Some(Next::Ask(from)) => return Next::Ask(from),
            None => return Next::Ask(cookie),
        };
        let entry = |listed: Listed| {
            let attr = if with_attrs { self.getattr_cached(listed.target.inode) } else { None };
            if let Some(attr) = &attr {
                self.found_dir(ino, &listed.name, attr);
            }
            (!with_attrs || attr.is_some()).then_some(ListedEntry {
                offset: listed.cookie + DOTS,
                name: listed.name,
                inode: listed.target.inode,
                kind: listed.target.kind,
                attr,
            })
        };
        let entries: Vec<ListedEntry> = names.into_iter().map_while(entry).collect();
        if entries.is_empty() { Next::Ask(cookie) } else { Next::Names(entries) }
    }

    /// Turns an entry from the masters into one for programs. Its attributes come from the cache if
    /// they are there, because these include uncommitted writes, and may be newer.
    fn asked_entry(&self, dir: InodeId, entry: pb::DirEntry, with_attrs: bool) -> ListedEntry {
        let inode = InodeId(entry.inode);
        let kind = entry.kind();
        let bare = Attr { inode: entry.inode, kind: entry.kind, ..Attr::default() };
        let attr = with_attrs.then(|| self.known_attr(inode).or(entry.attr).unwrap_or(bare));
        if let Some(attr) = &attr {
            self.found_dir(dir, &entry.name, attr);
        }
        ListedEntry { offset: entry.cookie + DOTS, name: entry.name, inode, kind, attr }
    }

    /// If [`Client::maybe_prefetch`] is reading a page of the directory, waits for it, and then
    /// looks the name up in the cache. `None` if no page is being read, or if the cache still does
    /// not know the name.
    pub(super) async fn lookup_in_prefetch(
        &self,
        parent: InodeId,
        name: &[u8],
    ) -> Option<Result<Attr, Errno>> {
        if !self.cache.names_of(parent, Dir::is_reading)? {
            return None;
        }
        let inode = self.cache.table.get(parent)?;
        let done = inode.wait_until(|state| (!state.dir().is_reading()).then_some(()));
        // If the page takes longer, the caller asks the masters for this one name.
        tokio::time::timeout(self.limits.attr_ttl, done).await.ok()?;
        self.lookup_cached(parent, name)
    }

    /// Must be called after a lookup that missed the cache. If there were several such lookups in
    /// this directory, this starts to read a page of it, with the attributes of its entries.
    pub(super) fn maybe_prefetch(&self, parent: InodeId, name: &[u8]) {
        let Some(inode) = self.cache.table.get(parent) else { return };
        let now = seam::now();
        let names = self.cache.page_entries();
        let cookie = inode.lock().dir().missed(name, now, self.limits.attr_ttl, names);
        let (Some(cookie), Some(me)) = (cookie, self.me.upgrade()) else { return };
        mark!("directory read ahead");
        let reads_max = inode.lock().dir().reads_max();
        let query = pb::ReaddirQuery {
            inode: parent.get(),
            cookie,
            limit: names as u32,
            with_attrs: true,
            reads_max,
        };
        self.runtime.spawn(async move {
            let answer = me.loader.ask_nearest(Query::Readdir(query)).await;
            let _ = answer.and_then(|answer| me.record_page(parent, cookie, answer));
            inode.lock().dir().read_done();
            inode.changed.notify_waiters();
        });
    }

    /// At most `limit` entries after `cookie` (0 to begin) as the masters have them now, with their
    /// attributes. Also returns whether these are the last ones. `.` and `..` are not among them.
    pub async fn readdir(
        &self,
        ino: InodeId,
        cookie: u64,
        limit: usize,
    ) -> Result<(Vec<pb::DirEntry>, bool), Errno> {
        let mut page = self.page(ino, cookie, limit, true).await?;
        for entry in &mut page.entries {
            entry.attr = self.known_attr(InodeId(entry.inode)).or(entry.attr);
        }
        Ok((page.entries, page.end))
    }

    /// Asks the masters for the page of a directory that begins after `cookie`, and records it in
    /// the caches.
    async fn page(
        &self,
        ino: InodeId,
        cookie: u64,
        limit: usize,
        with_attrs: bool,
    ) -> Result<pb::ReaddirResult, Errno> {
        self.record_page(ino, cookie, self.ask_page(ino, cookie, limit, with_attrs).await?)
    }

    /// [`Client::page`] without attributes, and the next pages up to the cookie `last` for the
    /// caches. The masters read each page while this client records the one before.
    async fn pages_of_names(
        &self,
        ino: InodeId,
        mut cookie: u64,
        last: u64,
    ) -> Result<pb::ReaddirResult, Errno> {
        let mut answer = self.ask_page(ino, cookie, usize::MAX, false).await?;
        let mut first = None;
        for _ in 1..shrunk!(PAGES_AT_ONCE, 2).min(self.limits.inodes_cached_max / self.page_names())
        {
            let Some(Found::Readdir(page)) = &answer.result.result else { break };
            let end = page.entries.last().map(|entry| entry.cookie);
            let Some(end) = end.filter(|end| !page.end && *end < last) else { break };
            mark!("names read ahead");
            let record = async { self.record_page(ino, cookie, answer) };
            let (next, page) = join(self.ask_page(ino, end, usize::MAX, false), record).await;
            let page = first.take().map_or(page, Ok)?;
            // The listing gets the error when it asks for that page again.
            let Ok(next) = next else { return Ok(page) };
            first = Some(page);
            answer = next;
            cookie = end;
        }
        let page = self.record_page(ino, cookie, answer);
        first.map_or(page, Ok)
    }

    /// Most entries on a page without attributes.
    pub(super) fn page_names(&self) -> usize {
        let mut names = shrunk!(PAGE_NAMES, 2).min(self.limits.inodes_cached_max / 2).max(1);
        while !self.masters.carries(Direction::In, names * ENTRY_BYTES) {
            names /= 2;
        }
        names
    }

    async fn ask_page(
        &self,
        ino: InodeId,
        cookie: u64,
        limit: usize,
        with_attrs: bool,
    ) -> Result<Answer, Errno> {
        let most = if with_attrs { self.cache.page_entries() } else { self.page_names() };
        let limit = limit.clamp(1, most) as u32;
        let query = pb::ReaddirQuery { inode: ino.get(), cookie, limit, with_attrs, reads_max: 0 };
        self.loader.ask_nearest(Query::Readdir(query)).await
    }

    fn record_page(
        &self,
        ino: InodeId,
        cookie: u64,
        answer: Answer,
    ) -> Result<pb::ReaddirResult, Errno> {
        let dir = answer.result.dir;
        let Some(Found::Readdir(page)) = answer.result.result else {
            return Err(Cause::UnexpectedAnswer.into());
        };
        self.cache.listed(ino, cookie, dir.as_ref(), &page, answer.basis);
        Ok(page)
    }
}

/// Those of `.` and `..` that come after `offset`.
fn dots(dir: InodeId, parent: InodeId, offset: u64) -> impl Iterator<Item = ListedEntry> {
    let dot = |(offset, name, inode): (u64, &'static str, InodeId)| ListedEntry {
        offset,
        name: name.into(),
        inode,
        kind: FileKind::Directory,
        attr: None,
    };
    [(1, ".", dir), (2, "..", parent)].into_iter().filter(move |(at, ..)| *at > offset).map(dot)
}
