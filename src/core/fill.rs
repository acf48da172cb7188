//! How full a server or a disk is, and from which difference on replicas move (invariant U4).

/// Moves begin when a server or a disk is this much fuller than another, in millionths.
pub const BEGIN_PPM: u64 = 50_000;
/// They end at this difference.
pub const END_PPM: u64 = 20_000;

/// How full a server is, or several together; bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    /// In use, by replicas or by anything else on the disks.
    pub used: u64,
    /// The size of the disks.
    pub total: u64,
}

impl Fill {
    /// All of these together.
    pub fn sum(all: impl Iterator<Item = Fill>) -> Fill {
        all.fold(Fill::default(), |sum, one| Fill {
            used: sum.used.saturating_add(one.used),
            total: sum.total.saturating_add(one.total),
        })
    }

    /// The part that is used, in millionths.
    pub fn ppm(self) -> u64 {
        (u128::from(self.used) * 1_000_000 / u128::from(self.total.max(1))) as u64
    }

    /// The bytes that would be in use if the server were as full as `mean`.
    pub fn share_of(self, mean: Fill) -> u64 {
        (u128::from(self.total) * u128::from(mean.used) / u128::from(mean.total.max(1))) as u64
    }
}
