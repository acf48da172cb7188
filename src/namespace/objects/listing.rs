//! Lists the keys below a directory in the order of their bytes (invariant W3). A page costs one
//! search for each directory that it enters and each object that it shows, however many names there
//! are.

use super::Seeker;
use crate::state::{Fault, Inode, Outcome};
use crate::tables::Dentries;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{FileKind, KeyEntry, KeysQuery, KeysResult};
use mooseng_core::posix::RESCUE_DIR;
use mooseng_core::posix::objects::{KEY_BYTES_MAX, PAGE_KEYS_MAX, UPLOADS, after, common_prefix};
use mooseng_core::posix::rights::{READ, SEARCH};
use mooseng_core::{guard, shrunk};
use mooseng_tables::{Read, Scan};
use std::iter::Peekable;

/// Most names that one query looks at. Not every name is a key.
const NAMES_MAX: usize = 8 * PAGE_KEYS_MAX;
/// A page ends when its descriptions are longer, bytes.
const ABOUT_BYTES_MAX: usize = 1 << 20;
/// A page names so many of the directories that it skips.
const SKIPPED_MAX: usize = 8;

/// A name as the end of a key, so with a slash for a directory; its inode; and its kind.
type Name = (Vec<u8>, InodeId, FileKind);

/// A directory on the way to the present key.
struct Level<'a> {
    dir: InodeId,
    /// How the keys in it begin.
    base: String,
    names: Peekable<Scan<'a, Dentries>>,
    /// The directory `a` sorts as `a/`, so it waits here until `a-1` and `a.b` have passed. The
    /// last one is due first.
    waiting: Vec<Name>,
}

impl<'a> Level<'a> {
    /// Begins with the first name that may lead to a key from `from` on.
    fn open(read: &'a impl Read, dir: InodeId, base: String, from: &[u8]) -> Outcome<Level<'a>> {
        let rest = from.strip_prefix(base.as_bytes()).unwrap_or_default();
        let first = rest.split_inclusive(|byte| *byte == b'/').next().unwrap_or_default();
        let mut waiting = Vec::new();
        for (at, _) in first.iter().enumerate().filter(|(_, byte)| **byte <= b'/') {
            if let Some(entry) = read.get::<Dentries>(&(dir, first[..at].to_vec()))?
                && entry.kind() == FileKind::Directory
            {
                waiting.push(([&first[..at], b"/"].concat(), InodeId(entry.inode), entry.kind()));
            }
        }
        let end = (InodeId(dir.get() + 1), Vec::new());
        let names = read.range::<Dentries>(&(dir, first.to_vec()), Some(&end)).peekable();
        Ok(Level { dir, base, names, waiting })
    }

    fn next(&mut self) -> Outcome<Option<Name>> {
        loop {
            let is_first = |name| {
                self.waiting
                    .last()
                    .is_none_or(|(dir, ..)| guard!(DIR_SORTS_WITHOUT_SLASH, name < dir))
            };
            if self
                .names
                .peek()
                .is_none_or(|row| row.as_ref().is_ok_and(|(key, _)| !is_first(&key.1)))
            {
                return Ok(self.waiting.pop());
            }
            let Some(((_, mut name), entry)) = self.names.next().transpose()? else { continue };
            if entry.kind() != FileKind::Directory {
                return Ok(Some((name, InodeId(entry.inode), entry.kind())));
            }
            name.push(b'/');
            self.waiting.push((name, InodeId(entry.inode), entry.kind()));
        }
    }
}

/// One query under way.
struct Walk<'a, R> {
    seeker: &'a Seeker<'a, R>,
    query: &'a KeysQuery,
    /// Keys before this one are not wanted.
    from: Vec<u8>,
    levels: Vec<Level<'a>>,
    page: KeysResult,
    about_bytes: usize,
}

impl<R: Read> Seeker<'_, R> {
    /// One page of keys. If other sessions hold some of its inodes, the error names one and `held`
    /// the others. EACCES if a directory with wanted keys may not be read, because a program that
    /// mirrors a shorter list would delete files.
    pub(crate) fn list(&self, query: &KeysQuery, held: &mut Vec<u64>) -> Outcome<KeysResult> {
        let mut from = query.prefix.as_bytes().max(&query.from).to_vec();
        refuse_if(from.len() > 2 * KEY_BYTES_MAX, Errno::EINVAL)?;
        // The tables of a snapshot end a name with the byte 0.
        if let Some(at) = from.iter().position(|byte| *byte == 0) {
            from.splice(at.., [1]);
        }
        let (levels, page) = Default::default();
        let mut walk = Walk { seeker: self, query, from, levels, page, about_bytes: 0 };
        walk.enter(&self.asker.inode(self.read, InodeId(query.inode))?, String::new())?;
        walk.run(held)?;
        held.pop().map_or(Ok(walk.page), |inode| Err(Fault::Held(InodeId(inode))))
    }
}

impl<R: Read> Walk<'_, R> {
    fn run(&mut self, held: &mut Vec<u64>) -> Outcome<()> {
        let prefix = self.query.prefix.as_bytes();
        let mut seen = 0;
        while self.page.next.is_empty()
            && held.len() < PAGE_KEYS_MAX
            && let Some(level) = self.levels.last_mut()
        {
            let Some((name, id, kind)) = level.next()? else {
                self.levels.pop();
                continue;
            };
            let key = [level.base.as_bytes(), &name].concat();
            if !key.starts_with(prefix) && !prefix.starts_with(&key) {
                break;
            }
            seen += 1;
            let is_hidden = name.strip_suffix(b"/").is_some_and(|dir| {
                dir == UPLOADS.as_bytes() || dir.starts_with(RESCUE_DIR.as_bytes())
            }) || key.len() > KEY_BYTES_MAX;
            if (seen > shrunk!(NAMES_MAX) || self.about_bytes > ABOUT_BYTES_MAX) && key > self.from
            {
                self.page.next = key.into();
            } else if let (Ok(key), FileKind::Regular | FileKind::Directory, false) =
                (String::from_utf8(key), kind, is_hidden)
            {
                match self.visit(key, id, kind) {
                    Err(Fault::Held(inode)) => held.push(inode.get()),
                    other => other?,
                }
            }
        }
        Ok(())
    }

    fn visit(&mut self, key: String, id: InodeId, kind: FileKind) -> Outcome<()> {
        let seeker = self.seeker;
        let is_wanted = key.as_bytes() >= &self.from[..];
        let common =
            common_prefix(&key, &self.query.prefix, &self.query.delimiter).filter(|_| is_wanted);
        if let (Some(common), FileKind::Regular) = (common, kind) {
            return self.roll_up(common);
        }
        let inode = seeker.asker.inode(seeker.read, id)?;
        let etag = inode.etag();
        match common {
            Some(common) if !etag.is_empty() || seeker.may(&inode, READ | SEARCH).is_err() => {
                return self.roll_up(common);
            }
            None if is_wanted && !etag.is_empty() => {
                let about =
                    if self.query.with_about { seeker.about(&inode)? } else { Default::default() };
                let mooseng_core::pb::Attr { size, mtime_ns, uid, .. } = inode.attr;
                let is_bare = inode.is_dir() && inode.is_bare();
                self.add(KeyEntry { key: key.clone(), etag, size, mtime_ns, uid, about, is_bare });
            }
            _ => {}
        }
        let is_passed = self.from.strip_prefix(key.as_bytes()) == Some(&[255]);
        if inode.row.entries > 0 && !is_passed { self.enter(&inode, key) } else { Ok(()) }
    }

    fn enter(&mut self, dir: &Inode, base: String) -> Outcome<()> {
        let is_only_passed =
            self.query.prefix.strip_prefix(&base).is_some_and(|rest| rest.contains('/'));
        match self.seeker.may(dir, if is_only_passed { SEARCH } else { READ | SEARCH }) {
            Err(_) if self.query.skips_closed => {
                if self.page.skipped.len() < SKIPPED_MAX {
                    self.page.skipped.push(base);
                }
                return Ok(());
            }
            allowed => allowed?,
        }
        self.levels.push(Level::open(self.seeker.read, dir.id(), base, &self.from)?);
        Ok(())
    }

    /// Adds an entry, or lets the next page begin with it.
    fn add(&mut self, entry: KeyEntry) {
        if self.page.entries.len() < (self.query.limit as usize).min(PAGE_KEYS_MAX) {
            self.about_bytes += entry.about.len();
            self.page.entries.push(entry);
        } else {
            self.page.next = entry.key.into();
        }
    }

    /// Adds a common prefix, and skips all keys that have it.
    fn roll_up(&mut self, common: &str) -> Outcome<()> {
        self.add(KeyEntry { key: common.to_owned(), ..Default::default() });
        self.from = after(common, &self.query.prefix, &self.query.delimiter);
        self.levels.retain(|level| !level.base.starts_with(common));
        if let Some(Level { dir, base, .. }) = self.levels.pop_if(|_| !common.ends_with('/')) {
            self.levels.push(Level::open(self.seeker.read, dir, base, &self.from)?);
        }
        Ok(())
    }
}
