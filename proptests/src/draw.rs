//! Where generators take their choices from: a seed, or a list of numbers that proptest can shrink.

/// A source of choices. Every method is based on [`Draw::draw`].
pub trait Draw {
    /// The next number. It may have any value.
    fn draw(&mut self) -> u64;

    /// One of `0..n` (0 if `n` is 0).
    fn below(&mut self, n: u64) -> u64 {
        if n == 0 { 0 } else { self.draw() % n }
    }

    /// True in `num` of `den` cases.
    fn chance(&mut self, num: u64, den: u64) -> bool {
        self.below(den) < num
    }

    /// One of the items; `None` if there are none.
    fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        let at = usize::try_from(self.below(items.len() as u64)).ok()?;
        items.get(at)
    }
}

/// Pseudo-random choices from a 64-bit seed, the same on every machine.
#[derive(Clone, Debug)]
pub struct SplitMix(pub u64);

impl Draw for SplitMix {
    fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// Choices from a list of numbers, and zeros after its end. Each operation takes its choices from a
/// list of its own. So when proptest removes an operation or shortens its list, the other
/// operations make the same choices as before.
#[derive(Clone, Debug)]
pub struct Tape<'a>(pub &'a [u32]);

impl Draw for Tape<'_> {
    fn draw(&mut self) -> u64 {
        match self.0.split_first() {
            Some((first, rest)) => {
                self.0 = rest;
                u64::from(*first)
            }
            None => 0,
        }
    }
}

impl<F: FnMut() -> u64> Draw for F {
    fn draw(&mut self) -> u64 {
        self()
    }
}
