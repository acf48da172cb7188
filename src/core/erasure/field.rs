//! GF(2^8) for the codec: the field of [`galois_8`], but products of whole slices use the widest
//! instructions of the processor.
//!
//! Multiplication by a constant is linear, so the product with a byte is the sum of the products
//! with its two halves. Each half has 16 values, so their products fit into one register, and a
//! shuffle looks up a whole register of bytes at a time.

use reed_solomon_erasure::galois_8;
use std::sync::LazyLock;

/// The field that the codec computes in.
#[derive(Debug)]
pub(super) struct Field;

impl reed_solomon_erasure::Field for Field {
    const ORDER: usize = <galois_8::Field as reed_solomon_erasure::Field>::ORDER;

    type Elem = u8;

    fn add(a: u8, b: u8) -> u8 {
        galois_8::add(a, b)
    }

    fn mul(a: u8, b: u8) -> u8 {
        galois_8::mul(a, b)
    }

    fn div(a: u8, b: u8) -> u8 {
        galois_8::div(a, b)
    }

    fn exp(a: u8, n: usize) -> u8 {
        galois_8::exp(a, n)
    }

    fn zero() -> u8 {
        0
    }

    fn one() -> u8 {
        1
    }

    fn nth_internal(n: usize) -> u8 {
        n as u8
    }

    fn mul_slice(factor: u8, input: &[u8], out: &mut [u8]) {
        Path::chosen().multiply::<false>(factor, input, out);
    }

    fn mul_slice_add(factor: u8, input: &[u8], out: &mut [u8]) {
        Path::chosen().multiply::<true>(factor, input, out);
    }
}

/// The instructions that multiply slices. All give the same bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    #[cfg(target_arch = "x86_64")]
    Avx2,
    #[cfg(target_arch = "x86_64")]
    Ssse3,
    /// Instructions of every processor.
    Plain,
}

impl Path {
    /// The paths that this processor supports, the fastest first. No other path may be constructed,
    /// because `multiply` uses the instructions of its path without a check.
    pub(super) fn possible() -> Vec<Path> {
        let mut paths = Vec::new();
        #[cfg(target_arch = "x86_64")]
        {
            paths.extend(is_x86_feature_detected!("avx2").then_some(Path::Avx2));
            paths.extend(is_x86_feature_detected!("ssse3").then_some(Path::Ssse3));
        }
        paths.push(Path::Plain);
        paths
    }

    /// The path in use, chosen at the first call.
    fn chosen() -> Path {
        static FASTEST: LazyLock<Path> = LazyLock::new(|| Path::possible()[0]);
        #[cfg(test)]
        if let Some(forced) = super::tests::FORCED.get() {
            return forced;
        }
        *FASTEST
    }

    /// `out = factor * input`, or `out += factor * input` with `ADD`.
    ///
    /// # Panics
    /// If the lengths differ.
    pub(super) fn multiply<const ADD: bool>(self, factor: u8, input: &[u8], out: &mut [u8]) {
        assert_eq!(input.len(), out.len());
        let done = match self {
            #[cfg(target_arch = "x86_64")]
            // SAFETY: `possible` gives this path only if the processor has AVX2.
            Path::Avx2 => unsafe { x86::avx2::<ADD>(&HALVES[usize::from(factor)], input, out) },
            #[cfg(target_arch = "x86_64")]
            // SAFETY: `possible` gives this path only if the processor has SSSE3.
            Path::Ssse3 => unsafe { x86::ssse3::<ADD>(&HALVES[usize::from(factor)], input, out) },
            Path::Plain => 0,
        };
        let input = &input[done..];
        let out = &mut out[done..];
        if ADD {
            galois_8::mul_slice_xor(factor, input, out);
        } else {
            galois_8::mul_slice(factor, input, out);
        }
    }
}

/// Products of one factor with each value of a byte's low half, and of its high half.
#[cfg(target_arch = "x86_64")]
struct Halves {
    low: [u8; 16],
    high: [u8; 16],
}

#[cfg(target_arch = "x86_64")]
static HALVES: LazyLock<[Halves; 256]> = LazyLock::new(|| {
    std::array::from_fn(|factor| {
        let product = |half: usize| galois_8::mul(factor as u8, half as u8);
        Halves {
            low: std::array::from_fn(product),
            high: std::array::from_fn(|half| product(half << 4)),
        }
    })
});

#[cfg(target_arch = "x86_64")]
mod x86 {
    use super::Halves;
    use std::arch::x86_64::*;

    /// Processes whole registers only; returns the number of bytes done.
    #[target_feature(enable = "avx2")]
    pub(super) fn avx2<const ADD: bool>(halves: &Halves, input: &[u8], out: &mut [u8]) -> usize {
        // SAFETY: both tables have the 16 bytes that are read.
        let (low, high) = unsafe {
            (
                _mm_loadu_si128((&raw const halves.low).cast()),
                _mm_loadu_si128((&raw const halves.high).cast()),
            )
        };
        let low = _mm256_broadcastsi128_si256(low);
        let high = _mm256_broadcastsi128_si256(high);
        let mask = _mm256_set1_epi8(0x0f);
        let input = input.as_chunks::<32>().0;
        let out = out.as_chunks_mut::<32>().0;
        for (from, to) in input.iter().zip(&mut *out) {
            let to: *mut __m256i = (&raw mut *to).cast();
            // SAFETY: a chunk has the 32 bytes that are read.
            let bytes = unsafe { _mm256_loadu_si256((&raw const *from).cast()) };
            let lows = _mm256_shuffle_epi8(low, _mm256_and_si256(bytes, mask));
            let highs = _mm256_and_si256(_mm256_srli_epi64::<4>(bytes), mask);
            let mut product = _mm256_xor_si256(lows, _mm256_shuffle_epi8(high, highs));
            if ADD {
                // SAFETY: `to` has the 32 bytes that are read.
                product = _mm256_xor_si256(product, unsafe { _mm256_loadu_si256(to) });
            }
            // SAFETY: `to` has the 32 bytes that are written, and is borrowed for that.
            unsafe { _mm256_storeu_si256(to, product) };
        }
        out.len() * 32
    }

    /// Processes whole registers only; returns the number of bytes done.
    #[target_feature(enable = "ssse3")]
    pub(super) fn ssse3<const ADD: bool>(halves: &Halves, input: &[u8], out: &mut [u8]) -> usize {
        // SAFETY: both tables have the 16 bytes that are read.
        let (low, high) = unsafe {
            (
                _mm_loadu_si128((&raw const halves.low).cast()),
                _mm_loadu_si128((&raw const halves.high).cast()),
            )
        };
        let mask = _mm_set1_epi8(0x0f);
        let input = input.as_chunks::<16>().0;
        let out = out.as_chunks_mut::<16>().0;
        for (from, to) in input.iter().zip(&mut *out) {
            let to: *mut __m128i = (&raw mut *to).cast();
            // SAFETY: a chunk has the 16 bytes that are read.
            let bytes = unsafe { _mm_loadu_si128((&raw const *from).cast()) };
            let lows = _mm_shuffle_epi8(low, _mm_and_si128(bytes, mask));
            let highs = _mm_and_si128(_mm_srli_epi64::<4>(bytes), mask);
            let mut product = _mm_xor_si128(lows, _mm_shuffle_epi8(high, highs));
            if ADD {
                // SAFETY: `to` has the 16 bytes that are read.
                product = _mm_xor_si128(product, unsafe { _mm_loadu_si128(to) });
            }
            // SAFETY: `to` has the 16 bytes that are written, and is borrowed for that.
            unsafe { _mm_storeu_si128(to, product) };
        }
        out.len() * 16
    }
}
