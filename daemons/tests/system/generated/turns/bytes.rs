//! Steps that read or change a file through a descriptor.

use super::Turns;
use crate::generated::program::{Step, Verb, Way, text};
use crate::generated::trace::Verdict;
use crate::generated::{calls, transfer};
use rustix::fs::SeekFrom;
use rustix::io::Errno;

impl Turns<'_> {
    pub fn read(&mut self, step: &Step) -> Verdict {
        let index = self.pick(step, Some(libc::O_RDONLY))?;
        let way = step.way;
        let at = step.at.offset(self.size(step.file));
        let len = step.len;
        let fds = self.begin(index, transfer::name(way, false), &format!("{len} at {at}"));
        let real = self.trace.result(transfer::read(&fds.real, way, at, len));
        self.compare_bytes(at, real, transfer::read(&fds.local, way, at, len)).map(drop)
    }

    pub fn write(&mut self, step: &Step) -> Verdict {
        let index = self.pick(step, Some(libc::O_WRONLY))?;
        let way = step.way;
        let at = step.at.offset(self.size(step.file));
        let len = step.len;
        let name = transfer::name(way, true);
        let bytes = self.new_bytes(len);
        let write = |fd: &_| transfer::write(fd, way, at, bytes);
        if self.both(index, name, &format!("{len} at {at}"), write)?.is_some() {
            self.wrote(index);
        }
        Ok(())
    }

    pub fn appends(&self, index: usize, way: Way) -> bool {
        way == Way::RwfAppend || self.descriptors[index].flags & libc::O_APPEND != 0
    }

    /// Bytes that differ from those of all other writes.
    pub fn new_bytes(&mut self, len: usize) -> &'static [u8] {
        text(self.next_number() * 997, len)
    }

    fn wrote(&mut self, index: usize) {
        let open = &mut self.descriptors[index];
        open.has_written |= open.flags & libc::O_DSYNC == 0;
    }

    /// Copies from the step's file, mostly to the other one.
    pub fn copy(&mut self, step: &Step) -> Verdict {
        let file = if step.pick.is_multiple_of(5) { step.file } else { 1 - step.file };
        self.hand_over(1 - step.mount(), file, step.handover)?;
        let source = self.pick(step, Some(libc::O_RDONLY))?;
        let target = self.pick(&Step { file, ..*step }, Some(libc::O_WRONLY))?;
        let from = step.at.offset(self.size(step.file));
        let len = step.len;
        let to = [from, 0, self.size(file)][step.pick % 3];
        if file == step.file && from.abs_diff(to) < len {
            return Ok(());
        }
        let target_fds = &self.descriptors[target].fds;
        let arguments =
            format!("{len} at {from}, to fd{} at {to}", self.descriptors[target].number);
        let fds = self.begin(source, "copy_file_range", &arguments);
        let real = transfer::copy((&fds.real, from), (&target_fds.real, to), len);
        let local = transfer::copy((&fds.local, from), (&target_fds.local, to), len);
        if self.compare(self.trace.result(real), &local)?.is_some() {
            self.wrote(target);
        }
        Ok(())
    }

    pub fn truncate(&mut self, step: &Step) -> Verdict {
        let index = self.pick(step, Some(libc::O_WRONLY))?;
        let size = step.at.offset(self.size(step.file)) as u64;
        self.both(index, "ftruncate", &size.to_string(), |fd| rustix::fs::ftruncate(fd, size))?;
        Ok(())
    }

    pub fn allocate(&mut self, step: &Step) -> Verdict {
        let index = self.pick(step, Some(libc::O_WRONLY))?;
        let verb = step.verb;
        let at = step.at.offset(self.size(step.file));
        let len = step.len;
        let fds = self.begin(index, "fallocate", &format!("{verb:?}, {len} at {at}"));
        self.trace.must(calls::allocate(&fds.real, verb, at, len))?;
        // tmpfs has no ZERO_RANGE.
        let local =
            if verb == Verb::ZeroRange { &[Verb::PunchHole, Verb::Allocate][..] } else { &[verb] };
        local.iter().for_each(|verb| calls::allocate(&fds.local, *verb, at, len).unwrap());
        Ok(())
    }

    /// Filesystems differ in which zeros they call a hole. But no hole has other bytes, and the
    /// last one is the end.
    pub fn seek_in_holes(&mut self, step: &Step) -> Verdict {
        let index = self.pick(step, None)?;
        let content = self.content(step.file);
        let size = content.len();
        let mut at = step.at.offset(content.len());
        let seek = |name, to: fn(u64) -> SeekFrom, at: usize| {
            let fd = &self.begin(index, name, &at.to_string()).real;
            let found = match self.trace.result(calls::seek(fd, to(at as u64))) {
                Err(Errno::NXIO) if at >= size || name == "seek_data" => return Ok(at.max(size)),
                found => self.trace.must(found)?,
            };
            let is_inside = at < size && (at..=size).contains(&found);
            self.trace.check(is_inside, "leaves the file", || format!("its size is {size}"))?;
            Ok(found)
        };
        if step.verb == Verb::SeekHole {
            at = seek("seek_hole", SeekFrom::Hole, at)?;
        }
        let data = seek("seek_data", SeekFrom::Data, at)?;
        let hole = content.get(at..data).unwrap_or_default();
        let in_hole = || format!("between {at} and {data}");
        self.trace.check(hole == vec![0; hole.len()], "skips data", in_hole)?;
        let is_no_hole = step.verb == Verb::SeekHole && at < size && data == at;
        self.trace.check(!is_no_hole, "finds data where seek_hole found none", String::new)
    }
}
