"""Open files."""

from __future__ import annotations

import errno
import io
import operator
import os
from typing import TYPE_CHECKING

from ._native import OpenFile
from ._sessions import Connection

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer, WriteableBuffer

    from ._native import _Stat

# A long read or write is copied in pieces of this length, so that it needs little further memory.
_PIECE_BYTES = 4 << 20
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


class File(io.RawIOBase):
    """An unbuffered binary file, like `io.FileIO` but without a descriptor.

    `Filesystem.open` returns it for `buffering=0`. A buffered file has it as `raw`.

    After a fork the child opens a read-only file again, and has a position of its own. That fails
    with ESTALE if the path leads to another file by then. A file that is open for writing gives
    EBADF in the child.
    """

    _file: OpenFile | None = None

    def __init__(self, connection: Connection, path: str, mode: str) -> None:
        self.name = path
        self.mode = mode
        self._connection = connection
        self._file = connection.session().open(path, mode)
        found = stat_result(self._file.stat())
        self._inode = found.st_ino
        self._position = found.st_size if "a" in mode else 0

    def __repr__(self) -> str:
        return f"<mooseng.File name={self.name!r} mode={self.mode!r}>"

    def _open_file(self) -> OpenFile:
        file = self._file
        if file is None:
            raise ValueError("I/O operation on closed file")
        if file.is_inherited() and not self.writable():
            file = self._connection.session().open(self.name, self.mode)
            if stat_result(file.stat()).st_ino != self._inode:
                raise os_error(errno.ESTALE, self.name)
            self._file = file
        return file

    def _offset(self, offset: int) -> int:
        if not 0 <= operator.index(offset) <= _OFFSET_MAX:
            raise os_error(errno.EINVAL, self.name)
        return operator.index(offset)

    def readable(self) -> bool:
        """Return whether the file was opened for reading."""
        return "r" in self.mode or "+" in self.mode

    def writable(self) -> bool:
        """Return whether the file was opened for writing."""
        return "r" not in self.mode or "+" in self.mode

    def seekable(self) -> bool:
        """Return True."""
        return True

    def pread(self, size: int, offset: int) -> bytes:
        """Read `size` bytes at `offset`, and fewer only at the end of the file.

        The position stays as it is, so threads can share the file.
        """
        if not self.readable():
            raise io.UnsupportedOperation("File not open for reading")
        offset = self._offset(offset)
        if size > _PIECE_BYTES:
            size = min(size, max(self.stat().st_size - offset, 0))
        return self._open_file().read_at(self._offset(size), offset)

    def pwrite(self, data: ReadableBuffer, offset: int) -> int:
        """Write all of `data` at `offset`, or in the mode "a" at the end. Return its length.

        The position stays as it is, so threads can share the file.
        """
        if not self.writable():
            raise io.UnsupportedOperation("File not open for writing")
        file = self._open_file()
        offset = self._offset(offset)
        with memoryview(data) as whole:
            for start in range(0, whole.nbytes, _PIECE_BYTES):
                file.write_at(bytes(whole.cast("B")[start : start + _PIECE_BYTES]), offset + start)
            return whole.nbytes

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        """Fill the buffer, and return the number of bytes. It is smaller only at the end."""
        filled = 0
        with memoryview(buffer) as whole:
            while filled < whole.nbytes:
                wanted = min(whole.nbytes - filled, _PIECE_BYTES)
                piece = self.pread(wanted, self._position + filled)
                whole.cast("B")[filled : filled + len(piece)] = piece
                filled += len(piece)
                if len(piece) < wanted:
                    break
        self._position += filled
        return filled

    def read(self, size: int | None = -1, /) -> bytes:
        """Read `size` bytes, and fewer only at the end of the file. Without a size, read all."""
        data = self.pread(_OFFSET_MAX if size is None or size < 0 else size, self._position)
        self._position += len(data)
        return data

    def readall(self) -> bytes:
        """Read up to the end of the file."""
        return self.read()

    def write(self, data: ReadableBuffer, /) -> int:
        """Write all of `data`, and return its length. Other clients find it after `close`."""
        written = self.pwrite(data, self._position)
        is_appended = written > 0 and "a" in self.mode
        self._position = self.stat().st_size if is_appended else self._position + written
        return written

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        """Move the position, and return the new one."""
        if self.closed:
            raise ValueError("I/O operation on closed file")
        if whence == os.SEEK_CUR:
            offset += self._position
        elif whence == os.SEEK_END:
            offset += self.stat().st_size
        elif whence != os.SEEK_SET:
            raise os_error(errno.EINVAL, self.name)
        self._position = self._offset(offset)
        return self._position

    def truncate(self, size: int | None = None, /) -> int:
        """Cut the file off or extend it with zeros, by default at the position. Return the size."""
        if not self.writable():
            raise io.UnsupportedOperation("File not open for writing")
        size = self._offset(self._position if size is None else size)
        self._open_file().truncate(size)
        return size

    def stat(self) -> os.stat_result:
        """Return the attributes, as `os.fstat` does."""
        return stat_result(self._open_file().stat())

    def sync(self) -> None:
        """Make the written bytes durable, as `os.fsync` does."""
        self._open_file().sync()

    def close(self) -> None:
        """Close the file. Raise OSError if written bytes could not be stored."""
        file, self._file = self._file, None
        super().close()
        if file is not None and not file.is_inherited():
            file.close()
