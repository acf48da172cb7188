//! Arithmetic on the messages and rows that count bytes and inodes.

use super::{AccountRow, Amount, OwnerRow, QuotaRequest, QuotaStatus, Rates, SumRow, XattrRow};
use crate::posix::owners::Who;

impl Amount {
    /// Nothing.
    pub const ZERO: Amount = Amount::new(0, 0);

    /// So many bytes and inodes.
    pub const fn new(bytes: u64, inodes: u64) -> Amount {
        Amount { bytes, inodes }
    }

    /// Bytes and inodes, for code that shows or checks both alike.
    pub fn parts(self) -> [u64; 2] {
        [self.bytes, self.inodes]
    }

    /// Combines the bytes of both amounts, and their inodes.
    pub fn with(self, other: Amount, both: impl Fn(u64, u64) -> u64) -> Amount {
        Amount::new(both(self.bytes, other.bytes), both(self.inodes, other.inodes))
    }

    /// The fewer bytes and the fewer inodes.
    pub fn least(self, other: Amount) -> Amount {
        self.with(other, u64::min)
    }

    /// The sum. It wraps around, so that a difference can be added.
    pub fn plus(self, other: Amount) -> Amount {
        self.with(other, u64::wrapping_add)
    }

    /// What is left without `other`; of each part at least 0.
    pub fn without(self, other: Amount) -> Amount {
        self.with(other, u64::saturating_sub)
    }
}

impl AccountRow {
    /// Whether the volume has a quota, or its users and groups may.
    pub fn has_limit(&self) -> bool {
        self.limit.is_some_and(|limit| limit != Amount::ZERO) || self.is_by_owner()
    }

    /// The bytes and inodes that the quota still allows if `taken` is not free.
    pub fn room(&self, taken: Option<Amount>) -> Amount {
        let [limit, used, taken] = [self.limit, self.used, taken].map(Option::unwrap_or_default);
        let left = limit.without(used).without(taken);
        limit.with(left, |limit, left| if limit == 0 { u64::MAX } else { left })
    }

    /// Whether the volume counts for users and groups.
    pub fn is_by_owner(&self) -> bool {
        self.owners_counted_to > 0
    }

    /// The account of a user or group in this volume, with the limit that is in effect.
    pub fn of_owner(&self, who: Who, OwnerRow { used, promised, limit }: OwnerRow) -> AccountRow {
        let usual = self
            .user_limit
            .filter(|_| who == Who::user(who.id()) && who.id() != 0)
            .unwrap_or_default();
        let limit = limit
            .unwrap_or_default()
            .with(usual, |own, usual| if own == 0 { usual } else { own } % u64::MAX);
        AccountRow { used, promised, limit: Some(limit), ..AccountRow::default() }
    }
}

impl Rates {
    /// Calls, read bytes and written bytes, for code that treats all alike.
    pub fn parts(self) -> [u64; 3] {
        [self.calls, self.read_bytes, self.written_bytes]
    }

    /// The reverse of [`Rates::parts`].
    pub fn of([calls, read_bytes, written_bytes]: [u64; 3]) -> Rates {
        Rates { calls, read_bytes, written_bytes }
    }
}

impl SumRow {
    /// The sum. It wraps around, because sparse files can add up to any size, and their removal
    /// must take just as much away.
    pub fn plus(self, other: SumRow) -> SumRow {
        SumRow {
            size: self.size.wrapping_add(other.size),
            bytes: self.bytes.wrapping_add(other.bytes),
            inodes: self.inodes.wrapping_add(other.inodes),
        }
    }

    /// This sum so many times; negative to take it away.
    pub fn times(self, by: i64) -> SumRow {
        SumRow {
            size: self.size.wrapping_mul(by),
            bytes: self.bytes.wrapping_mul(by),
            inodes: self.inodes.wrapping_mul(by),
        }
    }
}

impl XattrRow {
    /// What the attribute counts in a quota. One from before rules 15 counts nothing.
    pub fn counted_bytes(&self, name: &[u8]) -> u64 {
        if self.counted { (name.len() + self.value.len()) as u64 } else { 0 }
    }
}

impl QuotaRequest {
    /// Whether the call sets a limit.
    pub fn is_change(&self) -> bool {
        self.bytes.or(self.inodes).is_some() || self.owner.is_some() || self.rates.is_some()
    }
}

impl QuotaStatus {
    /// How much of the limits on bytes and inodes is used, per cent; `None` for no limit.
    pub fn percents(&self) -> [Option<u128>; 2] {
        percents(self.used, self.limit)
    }
}

/// How much of the limits on bytes and inodes is used, per cent; `None` for no limit.
pub fn percents(used: Option<Amount>, limit: Option<Amount>) -> [Option<u128>; 2] {
    let [used, limit] = [used, limit].map(|it| it.unwrap_or_default().parts().map(u128::from));
    [0, 1].map(|nth| (used[nth] * 100).checked_div(limit[nth]))
}
