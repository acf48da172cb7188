//! An open file with its position and its buffer for writes.
//!
//! Both change in the same moment in which a call is queued, while this thread holds the interpreter's
//! lock and no signal handler can run.
#![expect(clippy::disallowed_types, reason = "a fork must not meet the locks of parking_lot")]

use crate::errors::os_error;
use crate::file_calls::{Buffer, Call, Calls};
use crate::process::{Interrupted, Local, bad_descriptor, run, spawn, wait_in_place};
use crate::stat::Stat;
use mooseng::fs::{File, FileReader, Filesystem};
use pyo3::exceptions::PyValueError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyMemoryView, PySlice};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::RwLock;

/// A long buffer that could change is copied in pieces of this length, to save memory.
const PIECE_BYTES: usize = 4 << 20;

pyo3::import_exception!(io, UnsupportedOperation);

/// How a file was opened.
pub enum Access {
    Read,
    Write,
    Append,
    /// These files publish it.
    Draft(Filesystem),
}

/// The part of a file that a forked child can still use.
#[derive(Default)]
struct Cursor {
    position: u64,
    /// The file has appended, so its position is its end, whatever `position` says.
    is_at_end: bool,
    buffer: Buffer,
    buffer_bytes_max: usize,
    is_closed: bool,
    /// The program has not heard the end of its close.
    is_closing: bool,
    /// The file has no name yet.
    is_draft: bool,
}

/// The part of a file that belongs to the process which has opened it.
struct Opened {
    calls: Calls,
    /// `None` after the close.
    reader: Option<FileReader>,
    draft_of: Option<Filesystem>,
}

#[pyclass(frozen, module = "mooseng._native")]
pub struct OpenFile {
    cursor: Mutex<Cursor>,
    opened: Local<Mutex<Opened>>,
    /// The session's lock for closes that are under way.
    closes: Arc<RwLock<()>>,
    path: PathBuf,
    writes: bool,
    appends: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads into a new `bytes`, so that only a short read copies twice.
pub fn read_bytes<'py>(
    py: Python<'py>,
    reader: Local<FileReader>,
    len: usize,
    offset: u64,
    path: &Path,
) -> PyResult<Bound<'py, PyBytes>> {
    let mut filled = 0;
    let bytes = PyBytes::new_with(py, len, |buffer| {
        let read = async { reader.get()?.read_at(buffer, offset).await };
        wait_in_place(py, &[path], read).map(|count| filled = count)
    })?;
    Ok(if filled < len { PyBytes::new(py, &bytes.as_bytes()[..filled]) } else { bytes })
}

/// The argument of a write.
struct Data<'py> {
    /// Its first piece, which is all of it unless there is a `view`.
    first: Bound<'py, PyBytes>,
    view: Option<Bound<'py, PyAny>>,
    len: usize,
}

impl<'py> Data<'py> {
    fn new(data: &Bound<'py, PyAny>, piece_bytes: usize) -> PyResult<Data<'py>> {
        let py = data.py();
        let whole =
            |first: Bound<'py, PyBytes>| Data { len: first.as_bytes().len(), first, view: None };
        if let Ok(bytes) = data.cast::<PyBytes>() {
            return Ok(whole(bytes.clone()));
        }

        let view = PyMemoryView::from(data)?;
        let len = view.getattr(intern!(py, "nbytes"))?.extract()?;
        if len <= piece_bytes {
            return Ok(whole(view.call_method0(intern!(py, "tobytes"))?.cast_into()?));
        }
        let view = view.call_method1(intern!(py, "cast"), ("B",))?;
        Ok(Data { first: piece(&view, 0)?, view: Some(view), len })
    }
}

fn piece<'py>(view: &Bound<'py, PyAny>, start: usize) -> PyResult<Bound<'py, PyBytes>> {
    let range =
        PySlice::new(view.py(), start.cast_signed(), (start + PIECE_BYTES).cast_signed(), 1);
    Ok(view.get_item(range)?.call_method0(intern!(view.py(), "tobytes"))?.cast_into()?)
}

impl OpenFile {
    pub fn new(
        file: File,
        path: PathBuf,
        access: Access,
        closes: Arc<RwLock<()>>,
    ) -> io::Result<OpenFile> {
        let writes = !matches!(access, Access::Read);
        let appends = matches!(access, Access::Append);
        let draft_of = if let Access::Draft(files) = access { Some(files) } else { None };
        let cursor = Mutex::new(Cursor { is_draft: draft_of.is_some(), ..Cursor::default() });

        let opened = Opened { reader: Some(file.reader()), calls: Calls::new(file), draft_of };
        let opened = Local::new(Mutex::new(opened))?;
        Ok(OpenFile { cursor, opened, closes, path, writes, appends })
    }

    fn open_cursor(&self) -> PyResult<MutexGuard<'_, Cursor>> {
        Some(lock(&self.cursor))
            .filter(|cursor| !cursor.is_closed)
            .ok_or_else(|| PyValueError::new_err("I/O operation on closed file"))
    }

    fn opened(&self) -> PyResult<MutexGuard<'_, Opened>> {
        self.opened.get().map(lock).map_err(|error| os_error(&error, &[&self.path]))
    }

    /// Makes a call after all earlier ones, and after writing this buffer.
    fn call(&self, py: Python<'_>, buffer: Buffer, call: Call) -> PyResult<Option<Stat>> {
        self.try_call(py, buffer, call)?.map_err(|error| os_error(&error, &[&self.path]))
    }

    /// The outer error is that of a signal handler, and the call then goes on.
    fn try_call(
        &self,
        py: Python<'_>,
        buffer: Buffer,
        call: Call,
    ) -> PyResult<io::Result<Option<Stat>>> {
        let mut opened = match self.opened.get() {
            Ok(opened) => lock(opened),
            Err(error) => return Ok(Err(error)),
        };
        let reader = opened.reader.take_if(|_| matches!(call, Call::Close(_)));
        let (call, loss) = (opened.calls.push(buffer, call), opened.calls.loss.clone());
        drop(opened);

        let outcome = run(py, Interrupted::GoesOn, async move {
            drop(reader);
            Ok(call.await)
        })??;
        // A draft that lacks bytes must never get a name.
        if outcome.has_noted && !self.is_draft() {
            loss.forget();
        }
        Ok(outcome.result)
    }

    /// [`OpenFile::call`] with the file's buffer.
    fn call_in_order(&self, py: Python<'_>, call: Call) -> PyResult<()> {
        let buffer = std::mem::take(&mut self.open_cursor()?.buffer);
        self.call(py, buffer, call).map(drop)
    }

    /// Marks the file as closed. Returns its buffer, unless it was closed before or belongs to a parent.
    fn end(&self) -> Option<Buffer> {
        let mut cursor = lock(&self.cursor);
        let was_closed = std::mem::replace(&mut cursor.is_closed, true);
        let buffer = std::mem::take(&mut cursor.buffer);
        (!was_closed && !self.is_inherited()).then_some(buffer)
    }

    fn data<'py>(&self, data: &Bound<'py, PyAny>) -> PyResult<Data<'py>> {
        drop(self.open_cursor()?);
        if !self.writes {
            return Err(UnsupportedOperation::new_err("File not open for writing"));
        }
        drop(self.opened()?);
        // Another thread's append must not get between two pieces.
        Data::new(data, if self.appends { usize::MAX } else { PIECE_BYTES })
    }

    /// Writes past the buffer. `written` counts the bytes that are in the file, or on their way.
    fn write_pieces(&self, data: Data<'_>, offset: u64, written: &mut usize) -> PyResult<()> {
        let py = data.first.py();
        let mut bytes = data.first;
        loop {
            let (start, len) = (*written, bytes.as_bytes().len());
            let call = Call::Write { bytes: bytes.into(), offset: offset + start as u64 };
            let buffer = std::mem::take(&mut self.open_cursor()?.buffer);
            let outcome = self.try_call(py, buffer, call);
            *written += if matches!(outcome, Ok(Err(_))) { 0 } else { len };
            outcome?.map_err(|error| os_error(&error, &[&self.path]))?;

            let Some(view) = data.view.as_ref().filter(|_| *written < data.len) else {
                return Ok(());
            };
            bytes = piece(view, *written)?;
        }
    }

    /// Writes at the position, and keeps fewer than `buffer_bytes_max` bytes in the buffer.
    fn write_at_position(&self, data: &Bound<'_, PyAny>, is_buffered: bool) -> PyResult<usize> {
        let py = data.py();
        let data = self.data(data)?;
        let len = data.len;
        let mut cursor = self.open_cursor()?;
        let offset = cursor.position;
        let end = offset.saturating_add(len as u64);
        cursor.position = end;
        cursor.is_at_end |= self.appends && len > 0;

        let room = if is_buffered { cursor.buffer_bytes_max } else { 0 };
        if len < room && data.view.is_none() {
            let buffer = &mut cursor.buffer;
            let continues = self.appends || buffer.offset + buffer.bytes.len() as u64 == offset;
            let fits = continues && buffer.bytes.len() + len <= room;
            let full = if fits { Buffer::default() } else { std::mem::take(buffer) };
            if buffer.bytes.is_empty() {
                buffer.offset = offset;
            }
            buffer.bytes.extend_from_slice(data.first.as_bytes());
            drop(cursor);
            if !full.bytes.is_empty() {
                self.call(py, full, Call::Drain)?;
            }
            return Ok(len);
        }

        drop(cursor);
        let mut written = 0;
        let outcome = self.write_pieces(data, offset, &mut written);
        let mut cursor = lock(&self.cursor);
        if cursor.position == end {
            cursor.position = offset + written as u64;
        }
        outcome.map(|()| len)
    }
}

#[pymethods]
impl OpenFile {
    fn is_inherited(&self) -> bool {
        self.opened.is_inherited()
    }

    /// Whether the file is neither published nor discarded.
    fn is_draft(&self) -> bool {
        lock(&self.cursor).is_draft
    }

    #[getter]
    fn closed(&self) -> bool {
        lock(&self.cursor).is_closed
    }

    #[getter]
    fn position(&self, py: Python<'_>) -> PyResult<u64> {
        let cursor = self.open_cursor()?;
        if !cursor.is_at_end {
            return Ok(cursor.position);
        }
        let buffered = cursor.buffer.bytes.len() as u64;
        drop(cursor);
        let (_, _, _, _, _, size, ..) = self.stat(py)?;
        Ok(size + buffered)
    }

    #[setter]
    fn set_position(&self, position: u64) {
        let mut cursor = lock(&self.cursor);
        (cursor.position, cursor.is_at_end) = (position, false);
    }

    fn set_buffer_bytes(&self, bytes: usize) {
        lock(&self.cursor).buffer_bytes_max = bytes;
    }

    fn read_at<'py>(
        &self,
        py: Python<'py>,
        len: usize,
        offset: u64,
    ) -> PyResult<Bound<'py, PyBytes>> {
        self.drain(py)?;
        let reader = self.opened()?.reader.clone().ok_or_else(bad_descriptor)?;
        read_bytes(py, Local::new(reader)?, len, offset, &self.path)
    }

    fn write_at(&self, data: &Bound<'_, PyAny>, offset: u64) -> PyResult<usize> {
        let mut written = 0;
        self.write_pieces(self.data(data)?, offset, &mut written).map(|()| written)
    }

    fn write(&self, data: &Bound<'_, PyAny>) -> PyResult<usize> {
        self.write_at_position(data, false)
    }

    fn write_buffered(&self, data: &Bound<'_, PyAny>) -> PyResult<usize> {
        self.write_at_position(data, true)
    }

    /// Hands the buffer to the client, so that this process finds its bytes.
    fn drain(&self, py: Python<'_>) -> PyResult<()> {
        if self.writes { self.call_in_order(py, Call::Drain) } else { self.open_cursor().map(drop) }
    }

    /// The attributes without the bytes in the buffer.
    fn stat(&self, py: Python<'_>) -> PyResult<Stat> {
        drop(self.open_cursor()?);
        let found = self.call(py, Buffer::default(), Call::Stat)?;
        Ok(found.ok_or_else(bad_descriptor)?)
    }

    fn truncate(&self, py: Python<'_>, size: u64) -> PyResult<()> {
        self.call_in_order(py, Call::Truncate(size))
    }

    /// Stores the written bytes in the cluster, so that they outlast this process.
    fn flush(&self, py: Python<'_>) -> PyResult<()> {
        let is_empty = self.open_cursor()?.buffer.bytes.is_empty();
        if !self.writes || (self.is_inherited() && is_empty) {
            return Ok(());
        }
        self.call_in_order(py, if self.is_draft() { Call::Drain } else { Call::Flush })
    }

    fn sync(&self, py: Python<'_>) -> PyResult<()> {
        self.call_in_order(py, Call::Sync)
    }

    /// A draft stays with the session until it is published or discarded.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        let is_closing = lock(&self.cursor).is_closing && !self.is_inherited();
        let (buffer, call) = match self.end() {
            Some(buffer) if self.is_draft() => (buffer, Call::Flush),
            Some(buffer) => (buffer, Call::Close(self.closes.clone())),
            // A signal handler may exit as soon as its own close returns.
            None if is_closing => (Buffer::default(), Call::AwaitClose),
            None => return Ok(()),
        };

        lock(&self.cursor).is_closing = true;
        let outcome = self.try_call(py, buffer, call)?;
        lock(&self.cursor).is_closing = false;
        outcome.map(drop).map_err(|error| os_error(&error, &[&self.path]))
    }

    /// Opens a closed draft again. The result takes the draft over.
    fn reopen(&self) -> PyResult<OpenFile> {
        let mut cursor = lock(&self.cursor);
        if !cursor.is_draft || !cursor.is_closed {
            return Err(os_error(&io::Error::from_raw_os_error(libc::EBUSY), &[&self.path]));
        }

        let mut old = self.opened()?;
        let (reader, draft_of) = (old.reader.take(), old.draft_of.take());
        let opened = Local::new(Mutex::new(Opened { calls: old.calls.take(), reader, draft_of }))?;
        cursor.is_draft = false;
        Ok(OpenFile {
            cursor: Mutex::new(Cursor { is_draft: true, ..Cursor::default() }),
            opened,
            closes: self.closes.clone(),
            path: self.path.clone(),
            writes: true,
            appends: false,
        })
    }

    /// Gives a draft its name, unless it is published or discarded already. One that is still open goes
    /// on as an ordinary file.
    fn publish(&self, py: Python<'_>, is_new: bool) -> PyResult<()> {
        if !self.is_draft() {
            return Ok(());
        }
        let files = self.opened()?.draft_of.clone().ok_or_else(bad_descriptor)?;
        let buffer = std::mem::take(&mut lock(&self.cursor).buffer);
        self.call(py, buffer, Call::Publish { files, path: self.path.clone(), is_new })?;

        let mut cursor = lock(&self.cursor);
        cursor.is_draft = false;
        let was_closed = cursor.is_closed;
        drop(cursor);
        if was_closed {
            self.call(py, Buffer::default(), Call::Close(self.closes.clone()))?;
        }
        Ok(())
    }

    /// Drops a draft. Does not wait for the cluster, whose silence may be the reason.
    fn discard(&self) -> PyResult<()> {
        if !self.is_draft() {
            return Ok(());
        }
        self.end();
        lock(&self.cursor).is_draft = false;
        let Ok(mut opened) = self.opened() else { return Ok(()) };
        let reader = opened.reader.take();
        let discarding = opened.calls.push(Buffer::default(), Call::Discard);
        drop(opened);
        Ok(spawn(async move { drop((discarding.await, reader)) })?)
    }
}
