//! Reads whole files and parts of files by their paths.

use bytes::{BufMut, Bytes};
use mooseng::fs::{FileReader, Filesystem};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::io;
use std::path::PathBuf;

/// A slice of at most this length is read in one step, and copied only into its Python object.
const SHORT_BYTES: usize = 1 << 20;

/// The bytes of a file from a start to an end. As in Python's slices, a negative number counts from
/// the end of the file.
pub type Slice = (PathBuf, Option<i64>, Option<i64>);

/// A slice whose file has been opened.
pub enum Opened {
    /// Its bytes.
    Short(Vec<Bytes>),
    /// Where its bytes are.
    Long { file: FileReader, offset: u64, len: usize },
}

/// Opens the file of a slice, and reads a short slice at once.
pub async fn open(files: &Filesystem, (path, start, end): &Slice) -> io::Result<Opened> {
    let mut file = files.open(path).await?;
    let size = file.metadata().await?.len();
    let place = |at: i64| u64::try_from(at).unwrap_or(size.saturating_add_signed(at)).min(size);
    let offset = start.map_or(0, place);
    let len = end.map_or(size, place).saturating_sub(offset).try_into().unwrap_or(usize::MAX);

    Ok(match len {
        0 => Opened::Short(Vec::new()),
        1..=SHORT_BYTES => Opened::Short(file.reader().read_pieces(len, offset).await?),
        _ => Opened::Long { file: file.reader(), offset, len },
    })
}

/// Reads a slice of any length.
pub async fn read(files: &Filesystem, slice: Slice) -> io::Result<Vec<Bytes>> {
    let (file, offset, len) = match open(files, &slice).await? {
        Opened::Short(pieces) => return Ok(pieces),
        Opened::Long { file, offset, len } => (file, offset, len),
    };

    let mut bytes = Vec::new();
    bytes.try_reserve_exact(len)?;
    bytes.resize(len, 0);
    let filled = file.read_at(&mut bytes, offset).await?;
    bytes.truncate(filled);
    Ok(vec![bytes.into()])
}

/// Copies the pieces into one `bytes`.
pub fn to_bytes<'py>(py: Python<'py>, pieces: &[Bytes]) -> PyResult<Bound<'py, PyBytes>> {
    if let [whole] = pieces {
        return Ok(PyBytes::new(py, whole));
    }

    PyBytes::new_with(py, pieces.iter().map(Bytes::len).sum(), |mut buffer| {
        pieces.iter().for_each(|piece| buffer.put_slice(piece));
        Ok(())
    })
}
