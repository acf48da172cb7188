//! Steps with mappings. A mapping stays when its descriptor is closed, and when the turn passes.

use super::{MOUNTS, Turns, Twins};
use crate::generated::mapping::Mapping;
use crate::generated::program::{Step, Verb, allows};
use crate::generated::trace::Verdict;

pub struct Mapped {
    number: usize,
    pub mount: usize,
    pub file: usize,
    maps: Twins<Mapping>,
    /// Bytes were stored in it that the other mount need not see yet.
    has_stored: bool,
}

impl Turns<'_> {
    pub fn map(&mut self, step: &Step, access: i32) -> Verdict<usize> {
        let index = self.pick(step, Some(access))?;
        // Most programs ask for the size of a file that they map.
        if !step.pick.is_multiple_of(4) {
            self.stat(index)?;
        }
        let number = self.next_number();
        let is_shared = step.verb != Verb::MapPrivate;
        let kind = if is_shared { "MAP_SHARED" } else { "MAP_PRIVATE" };
        let fds = self.begin(index, &format!("map{number} = mmap"), kind);
        let map = |fd| Mapping::new(fd, self.descriptors[index].flags, is_shared);
        let maps =
            Twins { real: self.trace.must(map(&fds.real))?, local: map(&fds.local).unwrap() };
        let mount = step.mount();
        let file = step.file;
        self.mappings.push(Mapped { number, mount, file, maps, has_stored: false });
        Ok(self.mappings.len() - 1)
    }

    pub fn use_mapping(&mut self, step: &Step) -> Verdict {
        let stores = step.verb == Verb::Store;
        let fits = |mapped: &Mapped| {
            (mapped.mount, mapped.file) == (step.mount(), step.file)
                && (mapped.maps.real.is_writable || !stores)
        };
        let index = match (step.choose(&self.mappings, fits), step.verb) {
            (Some(index), _) => index,
            (None, Verb::Store) => self.map(step, libc::O_RDWR)?,
            (None, Verb::Load) => self.map(step, libc::O_RDONLY)?,
            (None, _) => return Ok(()),
        };
        let size = self.size(step.file);
        let at = step.at.offset(size) % size.max(1);
        match step.verb {
            Verb::Load => self.load(index, at, step.len),
            Verb::Store => self.store(index, at, step.len.min(size - at)),
            Verb::Msync => self.msync(index),
            _ => self.unmap(index),
        }
    }

    pub fn load(&self, index: usize, at: usize, len: usize) -> Verdict {
        let len = len.min(self.size(self.mappings[index].file) - at);
        if len > 0 {
            let maps = self.touch(index, "load", &format!(", {len} at {at}"));
            self.compare_bytes(at, maps.real.load(at, len), maps.local.load(at, len))?;
        }
        Ok(())
    }

    fn store(&mut self, index: usize, at: usize, len: usize) -> Verdict {
        if len > 0 {
            let bytes = self.new_bytes(len);
            let maps = self.touch(index, "store", &format!(", {len} at {at}"));
            self.compare(maps.real.store(at, bytes), &maps.local.store(at, bytes))?;
            self.mappings[index].has_stored = maps.real.is_shared;
        }
        Ok(())
    }

    pub fn msync(&mut self, index: usize) -> Verdict {
        self.mappings[index].has_stored = false;
        self.trace.must(self.touch(index, "msync", "").real.sync())
    }

    fn unmap(&mut self, index: usize) -> Verdict {
        let Mapped { mount, file, has_stored, .. } = self.mappings[index];
        let heir = self.descriptors.iter_mut().find(|open| {
            (open.mount, open.file) == (mount, file) && allows(open.flags, Some(libc::O_WRONLY))
        });
        match heir {
            Some(open) => open.has_stored |= has_stored,
            None if has_stored => self.msync(index)?,
            None => {}
        }
        self.touch(index, "munmap", "");
        self.mappings.remove(index);
        Ok(())
    }

    pub fn sync_mappings(&mut self, of_mount: usize, of_file: usize) -> Verdict {
        for index in 0..self.mappings.len() {
            let Mapped { mount, file, has_stored, .. } = self.mappings[index];
            if has_stored && (mount, file) == (of_mount, of_file) {
                self.msync(index)?;
            }
        }
        Ok(())
    }

    /// Notes the use of a mapping in the trace.
    fn touch(&self, index: usize, name: &str, arguments: &str) -> &Twins<Mapping> {
        let Mapped { mount, number, maps, .. } = &self.mappings[index];
        self.trace.say(&format!("{}: {name}(map{number}{arguments})", MOUNTS[*mount]));
        maps
    }
}
