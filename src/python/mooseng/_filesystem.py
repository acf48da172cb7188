"""The files of one export."""

from __future__ import annotations

import errno
import io
import os
from collections.abc import Iterable
from typing import IO, TYPE_CHECKING, Any, Literal, SupportsIndex, TypeAlias, cast, overload

from . import _credentials
from ._file import READ_BUFFER_BYTES, File, Writer, os_error, stat_result
from ._sessions import Connection, Scope, Settings, shared_connection, umask
from ._watch import Watch

if TYPE_CHECKING:
    from _typeshed import OpenBinaryMode, OpenTextMode, ReadableBuffer

# The errors of a path that certainly names no file.
LEADS_NOWHERE = errno.ENOENT, errno.ENOTDIR, errno.ELOOP

Path: TypeAlias = str | bytes | os.PathLike[str] | os.PathLike[bytes]
Range: TypeAlias = tuple[Path, int | None, int | None]

CACHE_BYTES = 8 << 20
CACHED_INODES = 1 << 17
_WRITE_BUFFER_BYTES = 256 << 10


def connect(
    credential: Path | None = None,
    *,
    cache_bytes: int = CACHE_BYTES,
    cached_inodes: int = CACHED_INODES,
    leases: bool = False,
) -> Filesystem:
    """Open a session with the cluster. Operations use the user and umask of this process.

    Args:
        credential: Path of a credential file written by `mooseng export create`. Defaults to the
            environment variable MOOSENG_CREDENTIAL.
        cache_bytes: Size of each process's in-memory data cache, in bytes.
        cached_inodes: Number of files and directories whose attributes each process caches.
        leases: Speeds up creating many small files. However, if the process is killed, it may lose
            files that it already closed, and other clients wait up to 10 s for its files.

    Raises:
        FileNotFoundError: The credential file does not exist.
        PermissionError: The masters rejected the credential.
        TimeoutError: No master responded within 30 s.
        OSError: The credential file is damaged, or readable by other users.
        ValueError: No credential was specified, or a number is negative.
    """
    connection = Connection(settings(credential, cache_bytes, cached_inodes, leases))
    connection.connect()
    return Filesystem(connection)


def settings(
    credential: Path | None, cache_bytes: int, cached_inodes: int, leases: bool
) -> Settings:
    """Check the arguments of `connect`."""
    path = _credentials.resolve(credential)
    for name, number in ("cache_bytes", cache_bytes), ("cached_inodes", cached_inodes):
        if not isinstance(number, int) or not 0 <= number < 2**40:
            raise ValueError(f"{name} is {number!r}: it must be an integer from 0 to 2**40 - 1")
    return Settings(path, cache_bytes, cached_inodes, bool(leases))


def shared(settings: Settings) -> Filesystem:
    """Return a filesystem that shares its session with the others of this function."""
    return Filesystem(shared_connection(settings))


class Filesystem:
    """The files of one export, as returned by `mooseng.connect`.

    Paths are relative to the root of the export. The methods work like the `os` and `shutil`
    functions of the same name, and raise OSError with the errno that Linux would return. EIO means
    that the cluster did not respond in time; the operation may still have taken effect. The same
    applies to a call interrupted by Ctrl-C.

    Threads can share a filesystem. A forked child or an unpickled copy connects on its first call,
    which raises ConnectionError or TimeoutError if it cannot connect. A pickle contains the path of
    the credential file, but not the identity key.
    """

    def __init__(self, connection: Connection) -> None:
        self._settings = connection.settings
        self._scope = Scope(connection)
        self._session = self._scope.session

    def __repr__(self) -> str:
        return f"<mooseng.Filesystem credential={self._settings.credential!r}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return shared, (self._settings,)

    def __enter__(self) -> Filesystem:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @overload
    def open(self, path: Path, mode: OpenBinaryMode, buffering: Literal[0]) -> File: ...  # type: ignore[overload-overlap]

    @overload
    def open(self, path: Path, mode: OpenBinaryMode, buffering: int = -1) -> IO[bytes]: ...

    @overload
    def open(
        self,
        path: Path,
        mode: OpenTextMode = "r",
        buffering: int = -1,
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
    ) -> io.TextIOWrapper: ...

    @overload
    def open(self, path: Path, mode: str, buffering: int = -1) -> IO[Any]: ...

    def open(
        self,
        path: Path,
        mode: str = "r",
        buffering: int = -1,
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
    ) -> IO[Any] | File:
        """Open a file, as the built-in `open` does.

        The file has no `fileno`. It can be pickled if it is buffered and opened in mode "rb".
        """
        letters = set(mode)
        is_text = "b" not in letters
        if (
            len(letters) < len(mode)
            or len(letters & set("rwxa")) != 1
            or not (letters <= set("rwxa+t") or letters <= set("rwxa+b"))
        ):
            raise ValueError(f"invalid mode: {mode!r}")
        if is_text and buffering == 0:
            raise ValueError("can't have unbuffered text I/O")
        if not is_text and (encoding, errors, newline) != (None, None, None):
            raise ValueError("binary mode takes no encoding, errors or newline")
        raw_mode = mode.strip("+bt") + "b" + "+" * ("+" in letters)
        path = os.fsdecode(path)
        native = self._session().open(path, raw_mode, 0 if "r" in letters else umask())
        raw = File(self._scope, native, path, raw_mode)

        file: io.IOBase = raw
        if buffering != 0:
            file = buffered = _buffered(raw, buffering)
            if is_text:
                file = io.TextIOWrapper(buffered, encoding, errors, newline, buffering == 1)
                file.mode = mode  # type: ignore[misc]
        self._scope.files.add(file)
        return cast("IO[Any]", file)

    def _draft(self, path: str, mode: str = "wb", *, is_private: bool = False) -> Writer:
        """Open a file without a name, which its `_native` can publish at `path` or discard."""
        native = self._session().draft(path, 0o077 if is_private else umask())
        return Writer(File(self._scope, native, path, mode), _WRITE_BUFFER_BYTES)

    def _reopen_draft(self, closed: Writer, mode: str) -> Writer:
        """Open a closed draft again, which the result takes over."""
        raw = File(self._scope, closed._native.reopen(), closed.name, mode)
        return Writer(raw, _WRITE_BUFFER_BYTES)

    def read_bytes(self, path: Path, start: int | None = None, end: int | None = None) -> bytes:
        """Return the contents of a file, or the byte range `[start:end]`."""
        return self._session().read((os.fsdecode(path), start, end))

    @overload
    def read_many(
        self, wanted: Iterable[Path | Range], *, return_errors: Literal[False] = False
    ) -> list[bytes]: ...

    @overload
    def read_many(
        self, wanted: Iterable[Path | Range], *, return_errors: bool
    ) -> list[bytes | OSError]: ...

    def read_many(
        self, wanted: Iterable[Path | Range], *, return_errors: bool = False
    ) -> list[bytes] | list[bytes | OSError]:
        """Read many files concurrently, and return their contents in the order requested.

        Each item is a path, or a `(path, start, end)` tuple as for `read_bytes`. The first error is
        raised. With `return_errors`, each error is returned in place of that item's data instead.
        """
        if isinstance(wanted, str | bytes):
            raise TypeError("read_many takes a list of paths: use read_bytes for one file")
        ranges = (item if isinstance(item, tuple) else (item, None, None) for item in wanted)
        slices = [(os.fsdecode(path), start, end) for path, start, end in ranges]
        results = self._session().read_many(slices)
        for result in results:
            if isinstance(result, OSError) and not return_errors:
                raise result
        return results

    def write_bytes(self, path: Path, data: ReadableBuffer) -> int:
        """Write `data` as the entire contents of a file, and return its length."""
        # An argument of a wrong type must not empty the file.
        with memoryview(data) as view, self.open(path, "wb", 0) as file:
            return int(file.write(data if isinstance(data, bytes) else view))

    def stat(self, path: Path, *, follow_symlinks: bool = True) -> os.stat_result:
        """Return the attributes of a file. `st_dev` is 0, and the block fields are None."""
        session = self._session()
        return stat_result((session.stat if follow_symlinks else session.lstat)(os.fsdecode(path)))

    def exists(self, path: Path) -> bool:
        """Return whether the path exists. Raise OSError if that cannot be determined."""
        try:
            self.stat(path)
        except OSError as error:
            if error.errno not in LEADS_NOWHERE:
                raise
            return False
        return True

    def listdir(self, path: Path = "/") -> list[str]:
        """Return the names in a directory, in no particular order."""
        return self._session().names(os.fsdecode(path))

    def listdir_stat(self, path: Path = "/") -> dict[str, os.stat_result]:
        """Return the names in a directory with their attributes. Links are not followed."""
        entries = self._session().entries(os.fsdecode(path))
        return {name: stat_result(found) for name, found in entries}

    def readlink(self, path: Path) -> str:
        """Return the target of a symbolic link."""
        return self._session().readlink(os.fsdecode(path))

    def mkdir(self, path: Path) -> None:
        """Create a directory."""
        self._session().mkdir(os.fsdecode(path), umask())

    def makedirs(self, path: Path, *, exist_ok: bool = False) -> None:
        """Create a directory and any missing parent directories."""
        path = os.fsdecode(path)
        if exist_ok:
            self._session().makedirs(path, umask())
        else:
            self._session().makedirs(os.path.dirname(path.rstrip("/")), umask())
            self.mkdir(path)

    def remove(self, path: Path) -> None:
        """Remove a file or a symbolic link."""
        self._session().remove(os.fsdecode(path))

    def rmdir(self, path: Path) -> None:
        """Remove an empty directory."""
        self._session().rmdir(os.fsdecode(path))

    def rmtree(self, path: Path) -> None:
        """Remove a directory and all its contents. Symbolic links are not followed."""
        self._session().rmtree(os.fsdecode(path))

    def rename(self, source: Path, target: Path) -> None:
        """Atomically rename a file or directory. An existing file at `target` is replaced."""
        self._session().rename(os.fsdecode(source), os.fsdecode(target))

    def copyfile(self, source: Path, target: Path) -> None:
        """Copy a file. Within the same volume and storage class, the two files share their data."""
        self._session().copy(os.fsdecode(source), os.fsdecode(target), umask())

    def symlink(self, target: Path, link: Path) -> None:
        """Create `link` as a symbolic link to `target`."""
        self._session().symlink(os.fsdecode(target), os.fsdecode(link))

    def link(self, original: Path, link: Path) -> None:
        """Create `link` as a hard link to `original`."""
        self._session().link(os.fsdecode(original), os.fsdecode(link))

    def chmod(self, path: Path, mode: int) -> None:
        """Set the permission bits."""
        self._session().chmod(os.fsdecode(path), mode)

    def touch(self, path: Path) -> None:
        """Set a file's timestamps to the current time, creating the file if it does not exist."""
        try:
            self._session().touch(os.fsdecode(path))
        except FileNotFoundError:
            self.open(path, "ab", 0).close()

    def watch(self, path: Path, cursor: str = "now") -> Watch:
        """Start watching a directory from `now`, from the `oldest` change, or from a saved cursor.

        Raises:
            PermissionError: The process is not root, or the export does not allow root.
            OSError: ENODATA if the volume has no change feed, or EINVAL if `cursor` is invalid.
        """
        return Watch(self._session().watch(os.fsdecode(path), cursor))

    def sync(self) -> None:
        """Make all changes durable, except for data still buffered in open files."""
        self._session().sync()

    def close(self) -> None:
        """Close the open files, make all changes durable, and end the session.

        Unpickled copies share a session, which ends when the last of them is closed.
        """
        self._scope.close()


class _Reader(io.BufferedReader):
    """A binary file that can be pickled, which xarray and Dask expect of fsspec's files."""

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[Any, ...]:
        raw = cast(File, self.raw)
        settings = raw._scope.connection.settings
        return _reopen, (settings, raw.name, raw._inode, self.tell()), vars(self)

    def close(self) -> None:
        try:
            super().close()
        except RuntimeError:
            # A signal handler has interrupted a read, which holds the lock of the buffer.
            self.raw.close()


def _reopen(settings: Settings, path: str, inode: int, position: int) -> io.BufferedReader:
    file = cast(_Reader, shared(settings).open(path, "rb"))
    if cast(File, file.raw)._inode != inode:
        raise os_error(errno.ESTALE, path)
    file.seek(position)
    return file


def _buffered(raw: File, buffering: int) -> Writer | _Reader:
    if raw.writable():
        return Writer(raw, buffering if buffering > 1 else _WRITE_BUFFER_BYTES)
    return _Reader(raw, buffering if buffering > 1 else READ_BUFFER_BYTES)
