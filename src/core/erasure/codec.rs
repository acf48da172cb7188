//! Reed-Solomon over GF(2^8). Shards are processed in columns that stay in the first-level caches,
//! which is 1.3 to 1.8 times as fast as processing large shards whole.

use super::Layout;
use super::field::Field;
use reed_solomon_erasure::Field as _;

type ReedSolomon = reed_solomon_erasure::ReedSolomon<Field>;

/// Bytes of each shard that are processed at a time.
const COLUMN_BYTES: usize = 16 << 10;

/// Why shards could not be computed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ErasureError {
    /// Fewer than `k` shards were given.
    #[error("got {present} shards, but {needed} are needed")]
    TooFew {
        /// Number of shards that were given.
        present: usize,
        /// `k`.
        needed: usize,
    },
    /// The number of shards does not fit the layout, or their lengths differ.
    #[error("wrong number of shards for layout {0}, or shards of different lengths")]
    Shape(Layout),
}

/// The codec of one layout. Several threads may use it at the same time.
pub struct Codec {
    layout: Layout,
    /// `None` if there is nothing to compute: for copies, and for layouts without parity.
    code: Option<ReedSolomon>,
}

/// How one shard is computed from `k` others: each is multiplied by its coefficient, and the
/// products are added.
#[derive(Clone, Debug)]
pub struct Combination {
    coefficients: Vec<u8>,
}

impl Combination {
    /// The combination of a single source that is the target's shard itself.
    pub fn identity() -> Combination {
        Combination { coefficients: vec![1] }
    }
}

impl Codec {
    /// The codec of `layout`.
    pub fn new(layout: Layout) -> Codec {
        let code = (!layout.is_copies() && layout.parity() > 0).then(|| {
            ReedSolomon::new(layout.data(), layout.parity()).expect("layouts are within GF(2^8)")
        });
        Codec { layout, code }
    }

    /// The layout of this codec.
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// Computes the `m` parity shards of `k` data shards of equal length; single cells work too, or
    /// any other range that is the same in all shards. For copies each parity shard is the data
    /// itself.
    ///
    /// # Panics
    /// If there are not `k` cells of one length.
    pub fn encode(&self, cells: &[&[u8]]) -> Vec<Vec<u8>> {
        let len = cells.first().map_or(0, |cell| cell.len());
        let mut parity = vec![vec![0; len]; self.layout.parity()];
        let mut outputs: Vec<&mut [u8]> = parity.iter_mut().map(Vec::as_mut_slice).collect();
        self.encode_into(cells, &mut outputs);
        parity
    }

    /// [`Codec::encode`] into existing buffers: `m` of them, each as long as a cell.
    ///
    /// # Panics
    /// If the numbers or lengths do not fit the layout.
    pub fn encode_into(&self, cells: &[&[u8]], parity: &mut [&mut [u8]]) {
        assert_eq!(cells.len(), self.layout.data());
        assert_eq!(parity.len(), self.layout.parity());
        let len = cells[0].len();
        assert!(cells.iter().all(|cell| cell.len() == len));
        assert!(parity.iter().all(|cell| cell.len() == len));
        let Some(code) = &self.code else {
            parity.iter_mut().for_each(|out| out.copy_from_slice(cells[0]));
            return;
        };
        for from in (0..len).step_by(COLUMN_BYTES) {
            let to = (from + COLUMN_BYTES).min(len);
            let inputs: Vec<&[u8]> = cells.iter().map(|cell| &cell[from..to]).collect();
            let mut outputs: Vec<&mut [u8]> =
                parity.iter_mut().map(|cell| &mut cell[from..to]).collect();
            code.encode_sep(&inputs, &mut outputs).expect("the shape was asserted");
        }
    }

    /// Computes every missing shard from any `k` others, all of one length.
    pub fn reconstruct(&self, shards: &mut [Option<Vec<u8>>]) -> Result<(), ErasureError> {
        let k = self.layout.data();
        let shape = ErasureError::Shape(self.layout);
        if shards.len() != self.layout.shards() {
            return Err(shape);
        }
        let present = shards.iter().flatten().count();
        let Some(len) = shards.iter().flatten().map(Vec::len).next().filter(|_| present >= k)
        else {
            return Err(ErasureError::TooFew { present, needed: k });
        };
        if shards.iter().flatten().any(|shard| shard.len() != len) {
            return Err(shape);
        }
        if len == 0 {
            shards.iter_mut().for_each(|shard| *shard = Some(Vec::new()));
            return Ok(());
        }
        let Some(code) = &self.code else {
            let whole = shards.iter().flatten().next().cloned();
            shards.iter_mut().for_each(|shard| *shard = shard.take().or_else(|| whole.clone()));
            return Ok(());
        };
        let given: Vec<bool> = shards.iter().map(Option::is_some).collect();
        let whole: Vec<&mut Vec<u8>> =
            shards.iter_mut().map(|shard| shard.get_or_insert_with(|| vec![0; len])).collect();
        reconstruct_columns(code, whole, &given).map_err(|_| shape)
    }

    /// How to compute shard `target` from the `k` different shards `sources`, in that order. This
    /// rebuilds one shard without computing others that are missing too.
    pub fn combination(
        &self,
        sources: &[usize],
        target: usize,
    ) -> Result<Combination, ErasureError> {
        let k = self.layout.data();
        let mut shards: Vec<Option<Vec<u8>>> = vec![None; self.layout.shards()];
        if sources.len() != k || target >= shards.len() {
            return Err(ErasureError::Shape(self.layout));
        }
        // Byte j is 1 in source j and 0 in the other sources. So byte j of the reconstructed target
        // is the coefficient of source j.
        for (j, source) in sources.iter().enumerate() {
            let slot = shards.get_mut(*source).filter(|slot| slot.is_none());
            let mut unit = vec![0; k];
            unit[j] = 1;
            *slot.ok_or(ErasureError::Shape(self.layout))? = Some(unit);
        }
        self.reconstruct(&mut shards)?;
        let coefficients = shards.swap_remove(target).expect("reconstruction fills every shard");
        Ok(Combination { coefficients })
    }
}

fn reconstruct_columns(
    code: &ReedSolomon,
    mut shards: Vec<&mut Vec<u8>>,
    given: &[bool],
) -> Result<(), reed_solomon_erasure::Error> {
    let len = shards[0].len();
    for from in (0..len).step_by(COLUMN_BYTES) {
        let to = (from + COLUMN_BYTES).min(len);
        let mut columns: Vec<(&mut [u8], bool)> = shards
            .iter_mut()
            .zip(given)
            .map(|(shard, given)| (&mut shard[from..to], *given))
            .collect();
        code.reconstruct(&mut columns)?;
    }
    Ok(())
}

impl Combination {
    /// Computes the target's bytes from the same range of each source, in the order given to
    /// [`Codec::combination`].
    ///
    /// # Panics
    /// If there are not `k` sources of `out`'s length.
    pub fn apply(&self, sources: &[&[u8]], out: &mut [u8]) {
        assert_eq!(sources.len(), self.coefficients.len());
        assert!(sources.iter().all(|source| source.len() == out.len()));
        for from in (0..out.len()).step_by(COLUMN_BYTES) {
            let to = (from + COLUMN_BYTES).min(out.len());
            let column = &mut out[from..to];
            for (j, (source, factor)) in sources.iter().zip(&self.coefficients).enumerate() {
                if j == 0 {
                    Field::mul_slice(*factor, &source[from..to], column);
                } else {
                    Field::mul_slice_add(*factor, &source[from..to], column);
                }
            }
        }
    }
}
