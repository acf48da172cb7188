//! Decides when reading a page of a directory costs less than looking its names up one by one.
//!
//! For the masters a page costs as much as some tens of lookups. The client reads the first page
//! after a few lookups that missed the cache. If the cache then answers many lookups from that
//! page, the client reads another page after the next miss. If not, it waits for twice as many
//! misses as before. Until a page was useful, the masters read less from their disk for it than
//! they did for the misses.

use mooseng_core::seam::Mono;
use std::cell::Cell;
use std::time::Duration;

/// Misses before the first page is read.
const NEEDED_FIRST: u32 = 3;
/// Most misses before the next page is read.
const NEEDED_MAX: u32 = 1024;
/// A page was useful if it answered more than one lookup for every so many of its names.
const NAMES_FOR_ONE_HIT: usize = 16;
/// Most reads of the masters' disk for a page. That is enough for a whole page of files that were
/// made together.
const READS_MAX: u32 = 128;

/// Statistics of the lookups in one directory.
#[derive(Debug)]
pub struct Misses {
    /// Lookups since the last page for which the masters had to be asked.
    count: u32,
    /// When the last of them was.
    last: Mono,
    /// Lookups since the last page that the cache answered.
    hits: Cell<usize>,
    /// Misses before the next page is read, unless the last page was useful.
    needed: u32,
    /// Whether a page is being read.
    reading: bool,
    /// Most reads of the masters' disk for that page.
    pub reads_max: u32,
}

impl Default for Misses {
    fn default() -> Misses {
        let last = Mono::default();
        let hits = Cell::default();
        Misses { count: 0, last, hits, needed: NEEDED_FIRST, reading: false, reads_max: 0 }
    }
}

impl Misses {
    /// The cache answered a lookup.
    pub fn hit(&self) {
        self.hits.set(self.hits.get().saturating_add(1));
    }

    /// Counts a lookup for which the masters had to be asked. Returns whether the caller must read
    /// a page of `names` names now, and then call [`Misses::read_done`].
    pub fn missed(&mut self, now: Mono, ttl: Duration, names: usize) -> bool {
        if now.since(self.last) > ttl * 2 {
            self.count = 0;
            self.needed = NEEDED_FIRST;
        }
        self.last = now;
        self.count = self.count.saturating_add(1);
        // A cached name whose attributes have expired counts as a hit and as a miss.
        let answered = self.hits.get().saturating_sub(self.count as usize);
        let useful = answered > names / NAMES_FOR_ONE_HIT;
        if self.reading || self.count < if useful { 1 } else { self.needed } {
            return false;
        }
        self.needed = if useful { NEEDED_FIRST } else { (self.needed * 2).min(NEEDED_MAX) };
        self.reads_max = if useful { READS_MAX } else { self.count.div_ceil(3).min(READS_MAX) };
        self.count = 0;
        self.hits.set(0);
        self.reading = true;
        true
    }

    /// Begins to read a page for another reason. Returns false if one is being read.
    pub fn begin_read(&mut self) -> bool {
        !std::mem::replace(&mut self.reading, true)
    }

    /// The page has arrived, or reading it has failed.
    pub fn read_done(&mut self) {
        self.reading = false;
    }

    /// Whether a page is being read.
    pub fn is_reading(&self) -> bool {
        self.reading
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(1);

    /// How many misses it takes until a page is read.
    fn until_read(misses: &mut Misses, now: Mono) -> u32 {
        let needed = (1..5_000).find(|_| misses.missed(now, TTL, 1024)).expect("a page is read");
        misses.read_done();
        needed
    }

    #[test]
    fn after_useless_pages_it_takes_more_misses() {
        let mut misses = Misses::default();
        let needed: Vec<u32> = (0..4).map(|_| until_read(&mut misses, Mono(1))).collect();
        assert_eq!(needed, [3, 6, 12, 24]);
        (0..10).for_each(|_| _ = until_read(&mut misses, Mono(1)));
        assert_eq!(until_read(&mut misses, Mono(1)), NEEDED_MAX);
        let later = Mono(10_000_000_000);
        assert_eq!(until_read(&mut misses, later), 3, "after a pause all begins anew");
    }

    #[test]
    fn after_a_useful_page_one_miss_is_enough() {
        let mut misses = Misses::default();
        assert_eq!(until_read(&mut misses, Mono(1)), 3);
        (0..1000).for_each(|_| misses.hit());
        assert_eq!(until_read(&mut misses, Mono(1)), 1);
        assert_eq!(until_read(&mut misses, Mono(1)), 3, "the second page answered nothing");
    }

    #[test]
    fn one_page_at_a_time() {
        let mut misses = Misses::default();
        let read: Vec<bool> = (0..4).map(|_| misses.missed(Mono(1), TTL, 1024)).collect();
        assert_eq!(read, [false, false, true, false]);
        assert!(misses.is_reading());
        misses.read_done();
        assert!(!misses.is_reading());
    }
}
