"""Open files."""

from __future__ import annotations

import errno
import io
import operator
import os
import threading
from typing import TYPE_CHECKING, Any, NoReturn, cast

from ._native import Forward, OpenFile
from ._sessions import Scope

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer, WriteableBuffer

    from ._native import _Stat

# A long read is copied in pieces of this length, so that it needs little further memory.
_PIECE_BYTES = 4 << 20
# The client reads ahead by itself, and a larger buffer would make each random read longer.
READ_BUFFER_BYTES = 16 << 10
_OFFSET_MAX = 2**63 - 1


def stat_result(found: _Stat) -> os.stat_result:
    """Return the attributes as `os.stat` would."""
    mode, inode, links, uid, gid, size, *times_ns = found
    exact: dict[str, float] = {}
    for name, ns in zip(("st_atime", "st_mtime", "st_ctime"), times_ns, strict=True):
        exact[name] = ns / 10**9
        exact[name + "_ns"] = ns
    seconds = (ns // 10**9 for ns in times_ns)
    return os.stat_result((mode, inode, 0, links, uid, gid, size, *seconds), exact)


def os_error(code: int, path: str) -> OSError:
    """Return the exception for this errno."""
    return OSError(code, os.strerror(code), path)


class _Stream:
    """What unbuffered and buffered files share. The native file has the position and the buffer.

    A read moves the position last, so that an exception of a signal handler skips no bytes.
    """

    name: str
    mode: str
    _native: OpenFile

    closed: Any = property(operator.attrgetter("_native.closed"))
    flush: Any = Forward("flush", "Wait until the written data is stored in the cluster.")
    close: Any = Forward("close", "Close the file. Raise OSError if written data was lost.")

    def _open_file(self) -> OpenFile:
        return self._native

    def _offset(self, offset: int) -> int:
        if not 0 <= operator.index(offset) <= _OFFSET_MAX:
            raise os_error(errno.EINVAL, self.name)
        return operator.index(offset)

    def _size(self) -> int:
        file = self._open_file()
        file.drain()
        return stat_result(file.stat()).st_size

    def _read_at(self, size: int, offset: int) -> bytes:
        file = self._open_file()
        if not self.readable():
            file.drain()
            raise io.UnsupportedOperation("File not open for reading")
        if size > _PIECE_BYTES:
            size = min(size, max(self._size() - offset, 0))
        return file.read_at(self._offset(size), offset)

    def readable(self) -> bool:
        """Return whether the file was opened for reading."""
        return "r" in self.mode or "+" in self.mode

    def writable(self) -> bool:
        """Return whether the file was opened for writing."""
        return "r" not in self.mode or "+" in self.mode

    def seekable(self) -> bool:
        """Return True."""
        return True

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        """Read into the buffer and return the byte count, which is short only at end of file."""
        start, filled = self._native.position, 0
        with memoryview(buffer) as whole:
            while filled < whole.nbytes:
                wanted = min(whole.nbytes - filled, _PIECE_BYTES)
                piece = self._read_at(wanted, start + filled)
                whole.cast("B")[filled : filled + len(piece)] = piece
                filled += len(piece)
                if len(piece) < wanted:
                    break
        self._native.position = start + filled
        return filled

    def read(self, size: int | None = -1, /) -> bytes:
        """Read `size` bytes (fewer only at end of file), or all the rest if no size is given."""
        start = self._native.position
        data = self._read_at(_OFFSET_MAX if size is None or size < 0 else size, start)
        self._native.position = start + len(data)
        return data

    def tell(self) -> int:
        """Return the current position."""
        return self._native.position

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        """Change the position, and return the new position."""
        if self.closed:
            raise ValueError("I/O operation on closed file")
        if whence == os.SEEK_CUR:
            offset += self._native.position
        elif whence == os.SEEK_END:
            offset += self._size()
        elif whence != os.SEEK_SET:
            raise os_error(errno.EINVAL, self.name)
        self._native.position = position = self._offset(offset)
        return position

    def truncate(self, size: int | None = None, /) -> int:
        """Truncate or zero-extend the file (default: to the current position). Return the size."""
        position = self._native.position
        if not self.writable():
            raise io.UnsupportedOperation("File not open for writing")
        size = self._offset(position if size is None else size)
        self._native.position = position
        self._native.truncate(size)
        return size


class File(_Stream, io.RawIOBase):
    """An unbuffered binary file, like `io.FileIO` but without a file descriptor.

    `Filesystem.open` returns it for `buffering=0`. A buffered file exposes it as `raw`.

    After a fork, the child reopens a read-only file and has its own position. This fails with
    ESTALE if the path now refers to a different file. A file that is open for writing fails with
    EBADF in the child.
    """

    write: Any = Forward(
        "write", "Write all of the data, and return its length. `flush` stores it in the cluster."
    )

    def __init__(self, scope: Scope, native: OpenFile, path: str, mode: str) -> None:
        self.name = path
        self.mode = mode
        self._scope = scope
        self._native = native
        found = stat_result(native.stat())
        self._inode = found.st_ino
        native.position = found.st_size if "a" in mode else 0

    def __repr__(self) -> str:
        return f"<mooseng.File name={self.name!r} mode={self.mode!r}>"

    def _open_file(self) -> OpenFile:
        old = self._native
        if old.is_inherited() and not old.closed and not self.writable():
            new = self._scope.session().open(self.name, self.mode, 0)
            if stat_result(new.stat()).st_ino != self._inode:
                raise os_error(errno.ESTALE, self.name)
            new.position = old.position
            self._native = new
        return self._native

    def pread(self, size: int, offset: int) -> bytes:
        """Read `size` bytes at `offset` (fewer only at end of file).

        The file position does not change, so threads can share the file.
        """
        return self._read_at(size, self._offset(offset))

    def pwrite(self, data: ReadableBuffer, offset: int) -> int:
        """Write all of `data` at `offset`, or at the end in append mode. Return its length.

        The file position does not change, so threads can share the file.
        """
        return self._native.write_at(data, self._offset(offset))

    def readall(self) -> bytes:
        """Read up to the end of the file."""
        return self.read()

    def stat(self) -> os.stat_result:
        """Return the attributes, as `os.fstat` does."""
        return stat_result(self._open_file().stat())

    def sync(self) -> None:
        """Make the written data durable, as `os.fsync` does."""
        self._open_file().sync()


class Writer(_Stream, io.BufferedIOBase):
    """A buffered binary file that is open for writing.

    It is no `io.BufferedWriter`, because pandas takes the name of such a file for a local path.
    """

    write: Any = Forward("write_buffered", "Write all of the data, and return its length.")

    def __init__(self, raw: File, buffer_bytes: int) -> None:
        self.raw = raw
        self.name = raw.name
        self.mode = raw.mode
        self._native = raw._native
        self._native.set_buffer_bytes(buffer_bytes)
        # Threads must not read the same bytes.
        self._reading = threading.RLock()

    def __repr__(self) -> str:
        return f"<mooseng.Writer name={self.name!r} mode={self.mode!r}>"

    def read(self, size: int | None = -1, /) -> bytes:
        """Read `size` bytes (fewer only at end of file), or all the rest if no size is given."""
        with self._reading:
            return super().read(size)

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        """Read into the buffer and return the byte count, which is short only at end of file."""
        with self._reading:
            return super().readinto(buffer)

    def readline(self, size: int | None = -1, /) -> bytes:
        """Read one line, of at most `size` bytes."""
        with self._reading:
            return super().readline(size)

    read1 = read
    readinto1 = readinto

    def peek(self, size: int = 0, /) -> bytes:
        """Return upcoming bytes without advancing the position."""
        return self._read_at(max(size, READ_BUFFER_BYTES), self._native.position)

    def detach(self) -> File:
        """Return the unbuffered file, and make this one unusable."""
        self._native.drain()
        self._native = cast(OpenFile, _Detached())
        return self.raw


class _Detached:
    def __getattr__(self, name: str) -> NoReturn:
        raise ValueError("raw stream has been detached")
