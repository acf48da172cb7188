//! Random numbers and waits for unit tests.

/// Random numbers that follow from a seed.
pub struct Dice(pub u64);

impl Dice {
    /// A number below `bound`, or 0.
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) as usize % bound.max(1)
    }
}

/// Bytes that differ from place to place and from seed to seed. Tests compare hashes of them, so
/// they never change.
pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = vec![0; len];
    for byte in &mut bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *byte = state as u8;
    }
    bytes
}

/// Waits up to 10 s until the condition holds.
pub async fn eventually(what: &str, holds: impl FnMut() -> bool) {
    within(10, what, holds).await;
}

/// Waits up to so many seconds until the condition holds.
pub async fn within(seconds: u64, what: &str, mut holds: impl FnMut() -> bool) {
    let until = super::now() + std::time::Duration::from_secs(seconds);
    while !holds() {
        assert!(super::now() < until, "this did not happen in time: {what}");
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}
