"""The back end of fsspec for URLs such as `mooseng://sets/a.parquet`.

It uses none of fsspec's caches, because the client's own caches follow other clients' changes.
"""

from __future__ import annotations

import datetime
import errno
import functools
import glob
import io
import os
import posixpath
import stat
import uuid
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from fsspec import AbstractFileSystem
from fsspec.utils import stringify_path

from ._file import os_error
from ._filesystem import CACHE_BYTES, CACHED_INODES, Filesystem, Path, settings, shared

T = TypeVar("T")


class MooseNGFileSystem(AbstractFileSystem):
    """The files of one export, for fsspec. All instances with the same settings share a session.

    Args:
        credential: The file of an export. The default is the value of MOOSENG_CREDENTIAL.
        auto_mkdir: Whether a new file gets its missing parent directories, as zarr expects.
        cache_bytes, cached_inodes, leases: As for `mooseng.connect`.
    """

    protocol = "mooseng"
    root_marker = "/"
    # A cached instance would outlive a change of MOOSENG_CREDENTIAL, and a new one costs nothing.
    cachable = False

    def __init__(
        self,
        credential: Path | None = None,
        *,
        auto_mkdir: bool = True,
        cache_bytes: int = CACHE_BYTES,
        cached_inodes: int = CACHED_INODES,
        leases: bool = False,
        **kwargs: Any,
    ) -> None:
        super().__init__(**kwargs)
        self.auto_mkdir = auto_mkdir
        self._settings = settings(credential, cache_bytes, cached_inodes, leases)

    @property
    def files(self) -> Filesystem:
        """The same files with the methods of `mooseng.Filesystem`."""
        return shared(self._settings)

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(one) for one in path]
        return "/" + stringify_path(path).removeprefix("mooseng://").strip("/")

    def _describe(self, path: str, found: os.stat_result, is_link: bool) -> dict[str, Any]:
        kinds = {stat.S_IFREG: "file", stat.S_IFDIR: "directory"}
        return {
            "name": path,
            "size": found.st_size,
            "type": kinds.get(stat.S_IFMT(found.st_mode), "other"),
            "islink": is_link,
            "mode": found.st_mode,
            "uid": found.st_uid,
            "gid": found.st_gid,
            "mtime": found.st_mtime,
            "ino": found.st_ino,
            "nlink": found.st_nlink,
        }

    def info(self, path: str, **kwargs: Any) -> dict[str, Any]:
        """Return the attributes of a path. A symbolic link is followed."""
        path = self._strip_protocol(path)
        found = self.files.stat(path, follow_symlinks=False)
        is_link = stat.S_ISLNK(found.st_mode)
        return self._describe(path, self.files.stat(path) if is_link else found, is_link)

    def _entry(self, path: str, found: os.stat_result) -> dict[str, Any]:
        """A link to a file counts as that file. A link to a directory could make a walk endless."""
        is_link = stat.S_ISLNK(found.st_mode)
        try:
            if is_link and stat.S_ISREG((target := self.files.stat(path)).st_mode):
                found = target
        except OSError as error:
            if error.errno == errno.EIO:
                raise
        return self._describe(path, found, is_link)

    def ls(self, path: str, detail: bool = False, **kwargs: Any) -> list[Any]:
        """Return the sorted paths in a directory, or with `detail` their attributes."""
        path = self._strip_protocol(path)
        try:
            if not detail:
                return [posixpath.join(path, name) for name in sorted(self.files.listdir(path))]
            entries = sorted(self.files.listdir_stat(path).items())
        except NotADirectoryError:
            info = self.info(path)
            return [info if detail else path]
        return [self._entry(posixpath.join(path, name), found) for name, found in entries]

    # fsspec's own versions of the next four methods take every error for a missing file. A data set
    # would then silently lack files while the cluster does not answer.

    def exists(self, path: str, **kwargs: Any) -> bool:
        """Return whether the path exists. Raise OSError if that is unknown."""
        return self.files.exists(self._strip_protocol(path))

    def isdir(self, path: str) -> bool:
        """Return whether the path is a directory. Raise OSError if that is unknown."""
        return self._type(path) == "directory"

    def isfile(self, path: str) -> bool:
        """Return whether the path is a regular file. Raise OSError if that is unknown."""
        return self._type(path) == "file"

    def walk(
        self,
        path: str,
        maxdepth: int | None = None,
        topdown: bool = True,
        on_error: str | Callable[[OSError], None] | None = None,
        **kwargs: Any,
    ) -> Iterator[Any]:
        """Walk a tree. By default only missing and forbidden directories are left out."""
        yield from super().walk(path, maxdepth, topdown, on_error or _raise_if_unknown, **kwargs)

    def _type(self, path: str) -> str | None:
        try:
            return str(self.info(path)["type"])
        except (FileNotFoundError, NotADirectoryError):
            return None

    def modified(self, path: str) -> datetime.datetime:
        """Return the time of the last change of the content."""
        return datetime.datetime.fromtimestamp(self.info(path)["mtime"], datetime.timezone.utc)

    def _with_parents(self, path: str, make: Callable[[], T]) -> T:
        try:
            return make()
        except FileNotFoundError:
            if not self.auto_mkdir:
                raise
        self.files.makedirs(posixpath.dirname(path), exist_ok=True)
        return make()

    def open(self, *args: Any, **kwargs: Any) -> Any:
        """Open a file. The exit of the interpreter also flushes fsspec's wrapper for text."""
        file = super().open(*args, **kwargs)
        if isinstance(file, io.TextIOWrapper):
            self.files._connection.watch(file)
        return file

    def _open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        autocommit: bool = True,
        cache_options: Any = None,
        **kwargs: Any,
    ) -> Any:
        path = self._strip_protocol(path)
        files = self.files
        file: Any
        if "r" in mode:
            file = files.open(path, mode)
            file.size = file.raw.stat().st_size
        elif autocommit:
            file = self._with_parents(path, lambda: files.open(path, mode))
        elif "w" in mode:
            draft = posixpath.join(posixpath.dirname(path), f".mooseng-draft-{uuid.uuid4().hex}")
            file = self._with_parents(draft, lambda: files.open(draft, mode))
            file.commit = functools.partial(_after_close, file, files.rename, draft, path)
            file.discard = functools.partial(_after_close, file, files.remove, draft)
        else:
            raise ValueError(f"{path}: a transaction can only replace files: use the mode 'wb'")
        file.fs = self
        file.path = path
        return file

    def cat_file(
        self, path: str, start: int | None = None, end: int | None = None, **kwargs: Any
    ) -> bytes:
        """Return the bytes of a file, or those of the slice `[start:end]`."""
        return self.files.read_bytes(self._strip_protocol(path), start, end)

    def cat_ranges(
        self,
        paths: list[str],
        starts: list[int | None] | int | None,
        ends: list[int | None] | int | None,
        max_gap: int | None = None,
        on_error: str = "return",
        **kwargs: Any,
    ) -> list[bytes | OSError]:
        """Read many slices of files at the same time."""
        if not isinstance(paths, list):
            raise TypeError("cat_ranges takes a list of paths: use cat_file for one file")
        starts = starts if isinstance(starts, list) else [starts] * len(paths)
        ends = ends if isinstance(ends, list) else [ends] * len(paths)
        ranges = zip(self._strip_protocol(paths), starts, ends, strict=True)
        return self.files.read_many(ranges, return_errors=on_error == "return")

    def cat(
        self, path: str | list[str], recursive: bool = False, on_error: str = "raise", **kwargs: Any
    ) -> Any:
        """Return the bytes of one path. Read a list or a pattern at the same time, into a dict."""
        paths = self.expand_path(path, recursive=recursive)
        start, end = kwargs.get("start"), kwargs.get("end")
        if not isinstance(path, list) and paths == [self._strip_protocol(path)]:
            return self.cat_file(paths[0], start, end)
        results = self.cat_ranges(paths, start, end, on_error="return")
        found = {}
        for one, result in zip(paths, results, strict=True):
            if recursive and isinstance(result, IsADirectoryError):
                continue
            if isinstance(result, OSError) and on_error == "raise":
                raise result
            if isinstance(result, bytes) or on_error == "return":
                found[one] = result
        return found

    def pipe_file(self, path: str, value: Any, mode: str = "overwrite", **kwargs: Any) -> None:
        """Make `value` the content of a file. With `mode="create"` the file must be new."""
        with memoryview(value) as view, self.open(path, "xb" if mode == "create" else "wb") as file:
            file.write(view)

    def touch(self, path: str, truncate: bool = True, **kwargs: Any) -> None:
        """Make an empty file. Without `truncate` an existing file only gets new times."""
        path = self._strip_protocol(path)
        if truncate:
            self.pipe_file(path, b"")
        else:
            self._with_parents(path, lambda: self.files.touch(path))

    def mkdir(self, path: str, create_parents: bool = True, **kwargs: Any) -> None:
        """Make a directory that does not exist yet."""
        (self.files.makedirs if create_parents else self.files.mkdir)(self._strip_protocol(path))

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        """Make a directory, and those above it that are missing."""
        self.files.makedirs(self._strip_protocol(path), exist_ok=exist_ok)

    def rmdir(self, path: str) -> None:
        """Remove an empty directory."""
        self.files.rmdir(self._strip_protocol(path))

    def rm_file(self, path: str) -> None:
        """Remove a file or a symbolic link."""
        self.files.remove(self._strip_protocol(path))

    def _matches(self, path: str | list[str]) -> list[str]:
        """The paths of a list or a pattern. An existing name is no pattern, even with a `[`."""
        found: list[str] = []
        for one in self._strip_protocol(path if isinstance(path, list) else [path]):
            found += self.glob(one) if glob.has_magic(one) and not self.exists(one) else [one]
        if path and not found:
            raise os_error(errno.ENOENT, str(path))
        return found

    def rm(
        self, path: str | list[str], recursive: bool = False, maxdepth: int | None = None
    ) -> None:
        """Remove files, and with `recursive` trees. Symbolic links are not followed."""
        if maxdepth is not None:
            raise ValueError("rm takes no maxdepth: name the files by a pattern")
        # A pattern may also match names inside a directory that it matches.
        for one in sorted(set(self._matches(path)), reverse=True):
            try:
                self.files.remove(one)
            except IsADirectoryError:
                if not recursive:
                    raise
                self.files.rmtree(one)

    def cp_file(self, path1: str, path2: str, **kwargs: Any) -> None:
        """Clone a file. For a directory, make an empty one."""
        source, target = self._strip_protocol([path1, path2])
        if self.info(source)["type"] == "directory":
            self.files.makedirs(target, exist_ok=True)
        else:
            self._with_parents(target, lambda: self.files.copyfile(source, target))

    def mv(self, path1: str | list[str], path2: str | list[str], **kwargs: Any) -> None:
        """Rename files or trees, each in one step. They move into `path2` if it is a directory."""
        if kwargs.get("maxdepth") is not None:
            raise ValueError("mv takes no maxdepth: name the files by a pattern")
        if isinstance(path2, list):
            sources, targets = self._strip_protocol(path1), self._strip_protocol(path2)
        else:
            sources, target = self._matches(path1), self._strip_protocol(path2)
            if sources == [target]:
                return
            is_one = sources == [self._strip_protocol(path1)]
            if is_one and not stringify_path(path2).endswith("/") and not self.isdir(target):
                targets = [target]
            else:
                targets = [posixpath.join(target, posixpath.basename(one)) for one in sources]
        if len(set(targets)) < len(targets):
            raise ValueError(f"{path2}: mv would give several files one name: name each target")
        for source, target in list(zip(sources, targets, strict=True)):
            self._rename(source, target)

    def _rename(self, source: str, target: str) -> None:
        # A missing source must not leave new directories behind.
        self.files.stat(source, follow_symlinks=False)
        self._with_parents(target, lambda: self.files.rename(source, target))

    def chmod(self, path: str, mode: int) -> None:
        """Set the permission bits."""
        self.files.chmod(self._strip_protocol(path), mode)


def _after_close(file: Any, step: Callable[..., None], *paths: str) -> None:
    file.close()
    step(*paths)


def _raise_if_unknown(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError | NotADirectoryError | PermissionError):
        raise error
