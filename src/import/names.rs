//! Brings one name up to date that is no directory. A copy gets its name by a rename, which the
//! masters apply only after its bytes.

use crate::attributes::{self, differs, looks_alike, shape, vet_unchanged};
use crate::content;
use crate::ledger::{Key, Record};
use crate::origin::Entry;
use crate::pass::{Pass, Place};
use mooseng_core::posix::xattrs::CLASS;
use mooseng_core::seam::paths::{Purpose, Stat, system};
use mooseng_trees::{Xattrs, present, reach};
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

impl Pass<'_> {
    /// Whether the ledger says that the target's inode is a copy of the source's, as that is now.
    /// It says nothing about ACLs.
    pub fn is_recorded(&self, found: &Stat, is: &Stat) -> bool {
        // MooseFS leaves both times as they are when a file with an mtime in the future is written.
        let times_tell = found.mtime_ns <= found.ctime_ns && !self.options.exact;
        times_tell
            && looks_alike(found, is)
            && self
                .ledger
                .get(Key::Copy(is.ino))
                .is_some_and(|it| (it.source, it.ctime_ns) == (found.ino, found.ctime_ns))
    }

    fn record(&self, found: &Stat, copy: u64, is_moved: bool) {
        self.ledger.put(
            Key::Copy(copy),
            Record { source: found.ino, ctime_ns: found.ctime_ns, is_moved, ..Record::default() },
        );
    }

    /// Whether an inode of the target has the source's content. If so, it gets the source's
    /// attributes.
    fn adopt(&self, dir: &Place, entry: &Entry, (target, is): (&Path, &Stat)) -> io::Result<bool> {
        let source = dir.source.path.join(&entry.name);
        let found = &entry.found;
        if self.is_recorded(found, is) {
            if !attributes::has_same_acls((&source, found), (target, is))? {
                self.conflicts.copy_attributes((&source, found), (target, is))?;
            }
            return Ok(true);
        }
        let known = self.ledger.get(Key::Copy(is.ino));
        let is_own = is.nlink == 1
            || known
                .as_ref()
                .map_or(found.nlink > 1 || dir.own.is_moved, |it| it.source == found.ino);
        if !is_own || shape(found) != shape(is) || !self.has_content((&source, entry), target)? {
            return Ok(false);
        }
        self.conflicts.copy_attributes((&source, found), (target, is))?;
        if let Some(class) = self.own_class(dir, entry) {
            self.origin.convert(target, &class)?;
        }
        vet_unchanged(&source, found)?;
        self.record(found, is.ino, known.map_or(dir.own.is_moved, |it| it.is_moved));
        Ok(true)
    }

    /// A file's class, unless it has that of its directory.
    fn own_class(&self, dir: &Place, entry: &Entry) -> Option<String> {
        let own = entry.class.as_ref().unwrap_or(&dir.own.class);
        self.origin.class_of(own, &entry.found).filter(|it| {
            entry.found.is_file()
                && Some(it) != self.origin.class_of(&dir.own.class, &dir.own.found).as_ref()
        })
    }

    /// Returns how many of the file's bytes have moved the bar.
    pub fn update(&self, dir: &Place, entry: &Entry) -> io::Result<u64> {
        // The last name that is left to move may belong to a copy with several.
        let linked =
            (entry.found.nlink > 1 || dir.own.is_moved).then_some(Key::Linked(entry.found.ino, 0));
        let chunks = entry.chunks.iter().filter(|id| **id != 0).map(|id| Key::Chunk(*id));
        self.turns.with(&Vec::from_iter(chunks.chain(linked)), || {
            self.update_in_turn(dir, entry, linked.is_some())
        })
    }

    fn update_in_turn(&self, dir: &Place, entry: &Entry, is_linked: bool) -> io::Result<u64> {
        let target = dir.own.target.path.join(&entry.name);
        let path = dir.path.join(&entry.name);
        let old = if dir.own.is_new { None } else { self.of_same_kind(dir, entry)? };
        let is_right =
            old.as_ref().map_or(Ok(false), |old| self.adopt(dir, entry, (&target, old)))?;
        if old.as_ref().is_some_and(|old| {
            !is_right
                && dir.own.is_moved
                && self.ledger.get(Key::Copy(old.ino)).is_none_or(|it| it.is_moved)
        }) {
            return Err(io::Error::other(
                "it would replace a file that --move may have moved: rename or remove one of the two",
            ));
        }
        if let Some(old) = old.as_ref().filter(|_| !is_right) {
            self.conflicts.vet_with_bytes((&target, old), Some(&entry.found))?;
        }
        let mut slot = None;
        for key in (0..).map(|nth| Key::Linked(entry.found.ino, nth)).take_while(|_| is_linked) {
            let Some(first) = self.ledger.get(key) else {
                slot.get_or_insert(key);
                break;
            };
            match self.link(dir, entry, Path::new(OsStr::from_bytes(&first.data)), old.as_ref()) {
                Ok(true) => return Ok(0),
                Ok(false) => _ = slot.get_or_insert(key),
                Err(error) if error.kind() != ErrorKind::CrossesDevices => return Err(error),
                Err(_) if is_right => {}
                Err(_) => self.tally.list(
                    "note",
                    &path,
                    "no longer hard-linked to its other paths, which are in a different volume",
                ),
            }
        }
        let put = || self.put(dir, entry, old.is_some(), |new| self.make(dir, entry, new));
        let copy = match old.as_ref().filter(|_| is_right).map_or_else(put, |it| Ok(it.ino)) {
            // The source's quota has room for only one of the two versions.
            Err(error)
                if error.kind() == ErrorKind::QuotaExceeded
                    && old
                        .as_ref()
                        .is_some_and(|it| self.ledger.get(Key::Copy(it.ino)).is_some()) =>
            {
                self.conflicts.vet((&target, &system().stat(&target)?), Some(&entry.found))?;
                system().remove(&target, false).and_then(|()| put())?
            }
            copy => copy?,
        };
        self.offer(entry, &path, copy);
        if let Some(key) = slot.filter(|_| entry.found.nlink > 1) {
            self.ledger.put(
                key,
                Record { data: path.into_os_string().into_encoded_bytes(), ..Record::default() },
            );
        }
        Ok(if is_right { 0 } else { entry.found.size })
    }

    /// Makes the name a link of an earlier copy, if that is still right.
    fn link(
        &self,
        dir: &Place,
        entry: &Entry,
        first: &Path,
        old: Option<&Stat>,
    ) -> io::Result<bool> {
        let Ok(first) = reach(&self.target, first) else { return Ok(false) };
        let is_of_it = |is: &Stat| {
            self.ledger.get(Key::Copy(is.ino)).is_some_and(|it| it.source == entry.found.ino)
        };
        let Some(is) = present(&first)?.filter(is_of_it) else { return Ok(false) };
        let is_right = self.adopt(dir, entry, (&first, &is))?;
        if is_right && old.is_none_or(|old| old.ino != is.ino) {
            self.put(dir, entry, old.is_some(), |new| system().link(&first, new))?;
        }
        Ok(is_right)
    }

    /// Gives the entry's name to what `make` has made under another one.
    fn put<T>(
        &self,
        dir: &Place,
        entry: &Entry,
        had_copy: bool,
        make: impl FnOnce(&Path) -> io::Result<T>,
    ) -> io::Result<T> {
        let serial = self.next_name.fetch_add(1, Relaxed);
        let name = crate::half_copies::name(&dir.path, self.options.part.0, serial);
        let new = dir.own.target.path.join(name);
        let target = dir.own.target.path.join(&entry.name);
        // A user may have made or changed the name while the bytes were copied.
        let rename = || {
            let old = if had_copy { present(&target)? } else { None };
            if let Some(old) = &old {
                self.conflicts.vet((&target, old), Some(&entry.found))?;
            }
            system().rename(&new, &target, old.is_some())
        };
        let made = make(&new).and_then(|it| rename().map(|()| it));
        made.inspect(|_| self.tally.counts.lock().copied += 1)
            .inspect_err(|_| drop(system().remove(&new, false)))
    }

    /// Returns the inode of the new copy.
    fn make(&self, dir: &Place, entry: &Entry, new: &Path) -> io::Result<u64> {
        let source = dir.source.path.join(&entry.name);
        let found = &entry.found;
        let from = found.is_file().then(|| content::open(&source)).transpose()?;
        let mut sum = None;
        let is = if let Some(from) = from.as_deref() {
            // No other user can enter a new directory before it is finished, so the final mode
            // shows no bytes too early.
            let mode = 0o600
                | if dir.own.is_new && !dir.own.passes_acl_on { found.mode & 0o777 } else { 0 };
            let to = system().open(new, Purpose::Create(mode))?;
            let is = to.stat()?;
            if let Some(class) = self.own_class(dir, entry) {
                system().set_xattr(new, CLASS.as_bytes(), Some(class.as_bytes()))?;
            }
            sum = self.fill((from, entry), &*to)?;
            to.close().map(|()| is)?
        } else {
            if found.is_symlink() {
                system().symlink(&system().read_link(&source)?, new)
            } else {
                system().mknod(new, found)
            }?;
            system().stat(new)?
        };
        let is_bare = from.as_ref().is_some_and(|it| it.has_no_xattrs());
        let wanted = if is_bare { Xattrs::new() } else { attributes::xattrs(&source, found)? };
        let inherited =
            if dir.own.passes_acl_on { attributes::xattrs(new, &is)? } else { Xattrs::new() };
        attributes::set(new, (&is, &inherited), (found, &wanted))?;
        from.map_or_else(
            || vet_unchanged(&source, found),
            |from| attributes::vet_open(&*from, found),
        )?;
        self.conflicts.claim(is.ino, found, &wanted, sum.map(|it| it.0))?;
        self.record(found, is.ino, false);
        Ok(is.ino)
    }

    /// Fails unless the target equals the source in all but the atime. Returns the target's
    /// attributes.
    pub fn compare(&self, (source, entry): (&Path, &Entry), target: &Path) -> io::Result<Stat> {
        let found = &entry.found;
        let is = present(target)?.ok_or_else(|| differs("missing from the target"))?;
        let firsts = Vec::from_iter(
            (0..)
                .take_while(|_| found.nlink > 1 && !found.is_dir())
                .map_while(|nth| self.ledger.get(Key::Linked(found.ino, nth))),
        );
        let is_first = |it: &Record| {
            reach(&self.target, Path::new(OsStr::from_bytes(&it.data)))
                .is_ok_and(|at| system().stat(&at).is_ok_and(|it| it.ino == is.ino))
        };
        Err(differs(if !looks_alike(found, &is) {
            "the target has a different type, size, mtime, owner or mode"
        } else if attributes::xattrs(source, found)? != attributes::xattrs(target, &is)? {
            "the target has different ACLs or extended attributes"
        } else if !self.has_content((source, entry), target)? {
            "the target has different contents"
        } else if !(firsts.is_empty() || is.nlink == found.nlink || firsts.iter().any(is_first)) {
            "the target is not hard-linked to the file's other paths"
        } else {
            return Ok(is);
        }))
    }

    /// Removes these entries from the source, each only when its copy is durable, and after that
    /// has compared equal.
    pub fn move_out(&self, dir: &Place, entries: &[Entry]) -> io::Result<()> {
        let mut before = Vec::new();
        for entry in entries {
            let copy = system().stat(&dir.own.target.path.join(&entry.name))?.ino;
            before.push((copy, self.ledger.get(Key::Copy(copy)).is_none_or(|it| it.is_moved)));
            self.record(&entry.found, copy, true);
        }
        self.commit()?;
        for (entry, (copy, was_moved)) in entries.iter().zip(before) {
            let source = dir.source.path.join(&entry.name);
            let remove = || {
                let compared = self
                    .compare((&source, entry), &dir.own.target.path.join(&entry.name))
                    .and_then(|_| vet_unchanged(&source, &entry.found));
                // The next pass must neither trust this copy nor take it for the only one.
                compared.inspect_err(|_| {
                    self.record(&Stat { ctime_ns: 0, ..entry.found }, copy, was_moved)
                })?;
                system().remove(&source, false).map(|()| self.tally.counts.lock().moved += 1)
            };
            remove().unwrap_or_else(|error| self.tally.failed(&dir.path.join(&entry.name), error));
        }
        Ok(())
    }
}
