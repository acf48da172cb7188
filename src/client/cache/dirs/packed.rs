//! Consecutive pages of a listing without attributes. Most programs that list a large directory in
//! this way look no name up, so the names get an index only when one does.

use super::{Listed, Target};
use crate::cache::cookies::Next;
use bytes::Bytes;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::DirEntry;
use std::ops::Range;

/// The names with the cookies after the start of `range`, up to and including its end.
#[derive(Debug, Default)]
pub struct Packed {
    pub range: Range<u64>,
    /// The names of each page, one after another.
    pages: Vec<Bytes>,
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    cookie: u64,
    target: Target,
    page: u32,
    name: Range<u32>,
}

impl Packed {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Adds the page with this range of cookies. Returns `false` if it is not the next one.
    pub fn push(&mut self, range: Range<u64>, entries: &[DirEntry]) -> bool {
        if self.range.is_empty() {
            self.range = range;
        } else if self.range.end == range.start {
            self.range.end = range.end;
        } else {
            return false;
        }
        let mut names = Vec::with_capacity(entries.iter().map(|entry| entry.name.len()).sum());
        self.entries.extend(entries.iter().map(|entry| {
            let from = names.len() as u32;
            let target = Target { inode: InodeId(entry.inode), kind: entry.kind() };
            names.extend_from_slice(&entry.name);
            Entry {
                cookie: entry.cookie,
                target,
                page: self.pages.len() as u32,
                name: from..names.len() as u32,
            }
        }));
        self.pages.push(names.into());
        true
    }

    /// All names after this cookie.
    pub fn names(&self, after: u64) -> impl Iterator<Item = Listed> {
        let first = self.entries.partition_point(|entry| entry.cookie <= after);
        self.entries[first..].iter().map(|Entry { cookie, target, page, name }| {
            let name = self.pages[*page as usize].slice(name.start as usize..name.end as usize);
            Listed { cookie: *cookie, name, target: *target }
        })
    }

    /// At most `count` names after `cookie`, for a listing that ends with the cookie `last`.
    pub fn after(&self, cookie: u64, last: u64, count: usize) -> Next<Listed> {
        if !self.range.contains(&cookie) {
            return Next::Ask(cookie);
        }
        let names =
            Vec::from_iter(self.names(cookie).take(count).take_while(|it| it.cookie <= last));
        match names.is_empty() {
            false => Next::Names(names),
            true if self.range.end >= last => Next::End,
            true => Next::Ask(self.range.end),
        }
    }
}
