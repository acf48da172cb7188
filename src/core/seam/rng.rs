//! Random numbers from the operating system. In a simulation madsim derives them from the seed.

/// 64 random bits. Outside of simulations this is a system call: use it for ids and jitter, not on
/// hot paths.
#[expect(clippy::disallowed_methods, reason = "the seam itself")]
pub fn random_u64() -> u64 {
    getrandom::u64().expect("the operating system gives random numbers")
}

/// A random number in `[low, high)`; `low` if the range is empty.
pub fn random_range(low: u64, high: u64) -> u64 {
    if high <= low { low } else { low + random_u64() % (high - low) }
}

/// 16 random bytes.
pub fn random_uuid() -> crate::ids::Uuid {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&random_u64().to_le_bytes());
    bytes[8..].copy_from_slice(&random_u64().to_le_bytes());
    crate::ids::Uuid(bytes)
}

/// Random bytes that are fit for secrets.
#[expect(clippy::disallowed_methods, reason = "the seam itself")]
pub fn random_bytes(len: usize) -> bytes::Bytes {
    let mut bytes = vec![0; len];
    getrandom::fill(&mut bytes).expect("the operating system gives random numbers");
    bytes.into()
}
