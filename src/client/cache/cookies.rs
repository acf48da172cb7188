//! The order in which listings return a directory's names, as far as this client knows it.
//!
//! A name's position is its cookie. The masters give each new name a higher cookie than all earlier
//! ones, and the name keeps it until it is removed. So a range of cookies that was read once never
//! gains a name, and new names come after all older ones.

use bytes::Bytes;
use mooseng_core::pb::ReaddirResult;
use std::collections::BTreeMap;

/// What a listing finds after a cookie.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next<T> {
    /// The next names, without a gap.
    Names(Vec<T>),
    /// No further names.
    End,
    /// Not known: the masters must be asked for the names after this cookie. There are none between
    /// the cookie that the search began with and this one.
    Ask(u64),
}

/// Names by cookie, and where no name is missing.
#[derive(Debug, Default)]
pub struct Order {
    names: BTreeMap<u64, Bytes>,
    /// Ranges of cookies in which all names are known: after the key, up to and including the
    /// value. They do not touch.
    known: BTreeMap<u64, u64>,
    /// No name has a later cookie than this; `None` if that is not known.
    last: Option<u64>,
}

/// The last cookie that a name can have had when the masters returned this page, which begins after
/// the cookie `after`.
pub fn last_cookie(after: u64, page: &ReaddirResult) -> Option<u64> {
    match page.next_cookie {
        // Older masters do not send `next_cookie`. Then the last cookie is known only from the last
        // page.
        0 => page.end.then(|| page.entries.last().map_or(after, |entry| entry.cookie)),
        next => Some(next - 1),
    }
}

impl Order {
    /// An empty directory.
    pub fn of_empty_directory() -> Order {
        Order { last: Some(0), known: BTreeMap::from([(0, 0)]), names: BTreeMap::new() }
    }

    /// Records a name and its cookie.
    pub fn put(&mut self, cookie: u64, name: Bytes) {
        self.names.insert(cookie, name);
    }

    /// The name with this cookie was removed.
    pub fn remove(&mut self, cookie: u64) {
        self.names.remove(&cookie);
    }

    /// A name was added whose cookie this client does not know yet.
    pub fn name_added(&mut self) {
        self.last = None;
    }

    /// All names of this page, which begins after the cookie `after`, were recorded.
    pub fn read(&mut self, after: u64, page: &ReaddirResult) {
        let upto = self.end_of(after, page);
        self.join(after, upto);
    }

    /// Notes the last cookie of the directory from such a page, and returns the last one that the
    /// page covers.
    pub fn end_of(&mut self, after: u64, page: &ReaddirResult) -> u64 {
        let last = last_cookie(after, page);
        self.last = last.or(self.last);
        let seen = page.entries.last().map_or(after, |entry| entry.cookie);
        if page.end { last.unwrap_or(seen).max(seen) } else { seen }
    }

    /// Adds a range of known cookies, and merges it with those that it touches.
    pub fn join(&mut self, mut after: u64, mut upto: u64) {
        let before = self.known.range(..=after).next_back();
        if let Some((&start, _)) = before.filter(|(_, end)| **end >= after) {
            after = start;
        }
        while let Some((&start, &end)) = self.known.range(after..=upto).next() {
            upto = upto.max(end);
            self.known.remove(&start);
        }
        self.known.insert(after, upto);
    }

    /// All names up to this cookie are known, so the first page that is missing begins after it.
    pub fn read_to(&self) -> u64 {
        self.known.get(&0).copied().unwrap_or(0)
    }

    /// Whether all names are known with their cookies.
    pub fn is_whole(&self) -> bool {
        self.known.contains_key(&0) && self.last.is_some_and(|last| self.read_to() >= last)
    }

    /// No name has a later cookie than this; `None` if that is not known.
    pub fn last(&self) -> Option<u64> {
        self.last
    }

    /// At most `count` names after `cookie` for a listing that ends with the cookie `last`.
    pub fn after(&self, cookie: u64, last: u64, count: usize) -> Next<(u64, &Bytes)> {
        let last = self.last.map_or(last, |known| known.min(last));
        if cookie >= last {
            return Next::End;
        }
        let range = self.known.range(..=cookie).next_back();
        let Some((_, &upto)) = range.filter(|(_, upto)| **upto > cookie) else {
            return Next::Ask(cookie);
        };
        let names = self.names.range(cookie + 1..=upto.min(last)).take(count);
        let names: Vec<_> = names.map(|(cookie, name)| (*cookie, name)).collect();
        if !names.is_empty() {
            Next::Names(names)
        } else if upto >= last {
            Next::End
        } else {
            Next::Ask(upto)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::pb::DirEntry;

    fn page(cookies: &[u64], next_cookie: u64, end: bool) -> ReaddirResult {
        let entry = |cookie: &u64| DirEntry { cookie: *cookie, ..DirEntry::default() };
        let entries = cookies.iter().map(entry).collect();
        ReaddirResult { entries, next_cookie, end, ..ReaddirResult::default() }
    }

    fn read(order: &mut Order, after: u64, cookies: &[u64], next_cookie: u64, end: bool) {
        cookies.iter().for_each(|cookie| order.put(*cookie, format!("n{cookie}").into()));
        order.read(after, &page(cookies, next_cookie, end));
    }

    fn cookies(order: &Order, cookie: u64, last: u64) -> Next<u64> {
        match order.after(cookie, last, 3) {
            Next::Names(names) => {
                Next::Names(names.into_iter().map(|(cookie, _)| cookie).collect())
            }
            Next::End => Next::End,
            Next::Ask(from) => Next::Ask(from),
        }
    }

    #[test]
    fn pages_join_whatever_their_order() {
        let mut order = Order::default();
        assert_eq!(cookies(&order, 0, 99), Next::Ask(0));
        read(&mut order, 6, &[7, 9], 12, true);
        assert_eq!(cookies(&order, 0, 99), Next::Ask(0));
        assert_eq!(cookies(&order, 6, 99), Next::Names(vec![7, 9]));
        assert_eq!(cookies(&order, 8, 99), Next::Names(vec![9]), "a position between two names");
        assert_eq!(cookies(&order, 9, 99), Next::End);
        assert_eq!(order.read_to(), 0);
        read(&mut order, 0, &[3, 4], 12, false);
        assert_eq!((order.read_to(), order.is_whole()), (4, false));
        assert_eq!(cookies(&order, 4, 99), Next::Ask(4));
        read(&mut order, 4, &[5, 6], 12, false);
        assert_eq!((order.read_to(), order.is_whole()), (11, true));
        assert_eq!(cookies(&order, 4, 99), Next::Names(vec![5, 6, 7]));
    }

    #[test]
    fn a_listing_has_no_names_that_were_added_after_it_began() {
        let mut order = Order::default();
        read(&mut order, 0, &[3, 4, 5], 6, true);
        let last = order.last().expect("the page tells the last cookie");
        order.name_added();
        assert_eq!(order.last(), None);
        assert_eq!(cookies(&order, 0, last), Next::Names(vec![3, 4, 5]));
        assert_eq!(cookies(&order, 5, last), Next::End);
        assert_eq!(cookies(&order, 5, 99), Next::Ask(5), "a listing that began later");
        order.remove(4);
        order.remove(5);
        assert_eq!(cookies(&order, 3, last), Next::End, "nothing is left before the end");
    }

    #[test]
    fn the_last_page_of_older_masters_tells_the_last_cookie() {
        let mut order = Order::default();
        read(&mut order, 0, &[3, 4], 0, false);
        assert_eq!(order.last(), None);
        read(&mut order, 4, &[8], 0, true);
        assert_eq!((order.last(), order.is_whole()), (Some(8), true));
    }

    #[test]
    fn a_new_directory_is_empty() {
        let order = Order::of_empty_directory();
        assert!(order.is_whole());
        assert_eq!(cookies(&order, 0, u64::MAX), Next::End);
    }
}
