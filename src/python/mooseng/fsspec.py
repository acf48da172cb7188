"""The fsspec backend for URLs such as `mooseng://sets/a.parquet`.

It uses none of fsspec's caches, because the client's own caches track other clients' changes.
"""

from __future__ import annotations

import contextlib
import datetime
import errno
import functools
import glob
import os
import posixpath
import stat
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from fsspec import AbstractFileSystem
from fsspec.callbacks import DEFAULT_CALLBACK
from fsspec.compression import compr
from fsspec.config import apply_config
from fsspec.core import get_compression
from fsspec.utils import stringify_path

from . import _caching, _credentials
from ._file import Writer, os_error
from ._filesystem import CACHE_BYTES, CACHED_INODES, LEADS_NOWHERE, Filesystem, Path, settings
from ._moving import DRAFT_PREFIX, move
from ._sessions import shared_connection
from ._transactions import Transaction, Transactions

T = TypeVar("T")

_DEFAULTS = {
    "auto_mkdir": True,
    "cache_bytes": CACHE_BYTES,
    "cached_inodes": CACHED_INODES,
    "leases": False,
}


class _CachedByCredential(type(AbstractFileSystem)):  # type: ignore[misc]
    """Makes the credential part of the key in fsspec's instance cache, and of pickles."""

    def __call__(cls, *arguments: Any, **options: Any) -> Any:
        backend = cls._without_connecting(*arguments, **options)
        # A wrong setting should fail where the program makes it, and not in a distant worker.
        if _credentials.may_be_unusable(backend._connection.settings.credential):
            backend._connection.session()

        transactions = backend._transactions.for_caller()
        if transactions is backend._transactions:
            return backend
        view = object.__new__(type(backend))
        vars(view).update(vars(backend), _transactions=transactions)
        return view

    def _without_connecting(cls, *arguments: Any, **options: Any) -> Any:
        if cls.__init__ is not MooseNGFileSystem.__init__ or len(arguments) > 1:  # type: ignore[misc]
            # Only a subclass knows what its arguments mean.
            return super().__call__(*arguments, **{**options, "skip_instance_cache": True})

        options = {**_DEFAULTS, **apply_config(cls, options)}
        credential = arguments[0] if arguments else options.get("credential")
        options = dict(sorted({**options, "credential": _credentials.resolve(credential)}.items()))
        backend = super().__call__(**options)
        if backend._connection is not shared_connection(backend._connection.settings):
            # The file has been replaced by another credential.
            cls._cache.pop(backend._fs_token, None)
            backend = super().__call__(**options)
        return backend


def _unpickle(cls: Any, arguments: Any, options: dict[str, Any], key: bytes | None) -> Any:
    """A scheduler only passes the back end on, so it needs no credential."""
    own = os.environ.get("MOOSENG_CREDENTIAL")
    is_missing = "credential" in options and not os.path.exists(options["credential"])
    if is_missing and own and key and _credentials.key_in(_credentials.resolve(own)) == key:
        options = {**options, "credential": own}
    return cls._without_connecting(*arguments, **options)


class MooseNGFileSystem(AbstractFileSystem, metaclass=_CachedByCredential):
    """The files of one export, for fsspec. All instances with the same settings share a session.

    The first call connects, and raises ConnectionError or TimeoutError if that fails. If the
    credential file is missing or damaged, the constructor itself raises ConnectionError.

    Args:
        credential: Path of an export's credential file. Defaults to MOOSENG_CREDENTIAL.
        auto_mkdir: Whether to create the missing parent directories of a new file, as zarr expects.
        cache_bytes, cached_inodes, leases: As for `mooseng.connect`.
    """

    protocol = "mooseng"
    root_marker = "/"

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
        chosen = settings(credential, cache_bytes, cached_inodes, leases)
        self._connection = shared_connection(chosen)
        self._files = Filesystem(self._connection)
        self._transactions = Transactions((chosen, auto_mkdir, repr(sorted(kwargs.items()))))

    def __reduce__(self) -> tuple[Any, ...]:
        key = _credentials.key_in(self._connection.settings.credential)
        return _unpickle, (type(self), self.storage_args, self.storage_options, key)

    @property
    def transaction(self) -> Transaction:
        """A context manager that commits the written files only if it exits without an error."""
        return Transaction(self)

    def start_transaction(self) -> Transaction:
        """Start a transaction, which `end_transaction` commits."""
        transaction = self.transaction
        transaction.start()
        return transaction

    @property
    def _intrans(self) -> bool:
        return self._transactions.current() is not None

    @_intrans.setter
    def _intrans(self, _: bool) -> None:
        """fsspec resets this in its constructor."""

    @property
    def files(self) -> Filesystem:
        """The same files as a `mooseng.Filesystem`."""
        if self._files._scope.is_closed:
            self._files = Filesystem(self._connection)
        return self._files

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
            if _is_unknown(error):
                raise
        return self._describe(path, found, is_link)

    def ls(self, path: str, detail: bool = False, **kwargs: Any) -> list[Any]:
        """Return the sorted paths in a directory, or with `detail` their attributes."""
        path = self._strip_protocol(path)
        try:
            if not detail:
                names = filter(_is_listed, self.files.listdir(path))
                return [posixpath.join(path, name) for name in sorted(names)]
            entries = self.files.listdir_stat(path)
        except NotADirectoryError:
            info = self.info(path)
            return [info if detail else path]
        names = filter(_is_listed, entries)
        return [self._entry(posixpath.join(path, name), entries[name]) for name in sorted(names)]

    # fsspec's own versions of the next five methods take every error for a missing file. A data set
    # would then silently lack files while the cluster does not answer.

    def exists(self, path: str, **kwargs: Any) -> bool:
        """Return whether the path exists. Raise OSError if undetermined."""
        return self.files.exists(self._strip_protocol(path))

    def lexists(self, path: str, **kwargs: Any) -> bool:
        """Return whether the path exists, even as a broken symbolic link."""
        return self._own_mode(self._strip_protocol(path)) is not None

    def isdir(self, path: str) -> bool:
        """Return whether the path is a directory. Raise OSError if undetermined."""
        return self._type(path) == "directory"

    def isfile(self, path: str) -> bool:
        """Return whether the path is a regular file. Raise OSError if undetermined."""
        return self._type(path) == "file"

    def walk(
        self,
        path: str,
        maxdepth: int | None = None,
        topdown: bool = True,
        on_error: str | Callable[[OSError], None] | None = None,
        **kwargs: Any,
    ) -> Iterator[Any]:
        """Walk a tree. Only directories that are missing or deny access are skipped."""
        on_error = self._raise_if_unknown if on_error in (None, "omit") else on_error
        yield from super().walk(path, maxdepth, topdown, on_error, **kwargs)

    def _raise_if_unknown(self, error: OSError) -> None:
        if _is_unknown(error):
            raise error
        if isinstance(error, PermissionError):
            # This needs no permission, so it fails only if the export has been revoked.
            self.files.stat("/")

    def _own_mode(self, path: str) -> int | None:
        try:
            return self.files.stat(path, follow_symlinks=False).st_mode
        except OSError as error:
            if error.errno not in LEADS_NOWHERE:
                raise
            return None

    def _type(self, path: str) -> str | None:
        try:
            return str(self.info(path)["type"])
        except OSError as error:
            if error.errno not in LEADS_NOWHERE:
                raise
            return None

    def created(self, path: str) -> datetime.datetime:
        """Return the time at which the file was created."""
        time_ns = self.files._session().created(self._strip_protocol(path))
        return datetime.datetime.fromtimestamp(time_ns / 10**9, datetime.timezone.utc)

    def modified(self, path: str) -> datetime.datetime:
        """Return the time at which the contents were last modified."""
        return datetime.datetime.fromtimestamp(self.info(path)["mtime"], datetime.timezone.utc)

    def _with_parents(self, path: str, make: Callable[[], T]) -> T:
        try:
            return make()
        except FileNotFoundError:
            if not self.auto_mkdir:
                raise
        self.files.makedirs(posixpath.dirname(path), exist_ok=True)
        return make()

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
        keeps_content = "a" in mode or ("r" in mode and "+" in mode)
        if keeps_content and (earlier := self._written(path)):
            # The commit would replace the file that the path has now.
            file = self._as_draft(files._reopen_draft(earlier, mode), earlier.is_new)
            self.transaction.files.append(file)
            files._scope.files.add(file)
        elif "r" in mode:
            file = files.open(path, mode)
            file.size = file.raw.stat().st_size
        elif autocommit or "a" in mode:
            file = self._with_parents(path, lambda: files.open(path, mode))
            if not autocommit:
                # An append, such as that to a log, cannot be taken back.
                file.commit = file.discard = lambda: None
        else:
            file = self._draft(path, mode)
            self._transactions.forget_settled()
            self.transaction.files.append(file)
            files._scope.files.add(file)
        file.fs = self
        file.path = path
        return file

    def _written(self, path: str) -> Any:
        """Return the newest draft for this path in the caller's transaction."""
        pending = self._transactions.current()
        for file in list(pending.files)[::-1] if pending else ():
            if isinstance(file, Writer) and file.name == path and file._native.is_draft():
                return file
        return None

    def _draft(self, path: str, mode: str) -> Any:
        """Open a file that gets its name by `commit`, and leaves nothing behind before that."""
        if "x" in mode and self._own_mode(path) is not None:
            raise os_error(errno.EEXIST, path)
        file = self._with_parents(path, lambda: self.files._draft(path, mode))
        return self._as_draft(file, is_new="x" in mode)

    @staticmethod
    def _as_draft(file: Any, is_new: bool) -> Any:
        file.is_new = is_new
        file.commit = functools.partial(file._native.publish, is_new)
        file.discard = file._native.discard
        return file

    @contextlib.contextmanager
    def _replacing(self, path: str, mode: str) -> Iterator[Writer]:
        """Open a file for its whole content, which replaces the old one in one step if it can."""
        mode = "xb" if mode == "create" else "wb"
        pending = self._transactions.current()
        draft = None
        try:
            draft = self._draft(path, mode)
        except PermissionError:
            # A file may be writable although its directory is not.
            if pending:
                raise
        if draft is None:
            with self.open(path, mode) as file:
                yield file
            return

        try:
            yield draft
            draft.close()
            # Another thread may have ended the transaction meanwhile.
            if pending and pending.is_alive():
                pending.files.append(draft)
            elif pending and not pending.is_committed:
                raise os_error(errno.ECANCELED, path)
            else:
                draft.commit()
        except BaseException:
            draft.discard()
            raise

    def cat_file(
        self, path: str, start: int | None = None, end: int | None = None, **kwargs: Any
    ) -> bytes:
        """Return the contents of a file, or the byte range `[start:end]`."""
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
        """Read many byte ranges concurrently."""
        if not isinstance(paths, list):
            raise TypeError("cat_ranges takes a list of paths: use cat_file for one file")
        starts = starts if isinstance(starts, list) else [starts] * len(paths)
        ends = ends if isinstance(ends, list) else [ends] * len(paths)
        ranges = zip(self._strip_protocol(paths), starts, ends, strict=True)
        return self.files.read_many(ranges, return_errors=on_error == "return")

    def cat(
        self, path: str | list[str], recursive: bool = False, on_error: str = "raise", **kwargs: Any
    ) -> Any:
        """Return a file's contents. A list or a glob pattern is read concurrently into a dict."""
        paths = self.expand_path(path, recursive=recursive)
        start, end = kwargs.get("start"), kwargs.get("end")
        if not isinstance(path, list) and paths == [self._strip_protocol(path)]:
            return self.cat_file(paths[0], start, end)
        results = self.cat_ranges(paths, start, end, on_error="return")
        if on_error == "return" and any(map(_may_be_outage, results)):
            # fsspec's mapper omits the returned errors. This raises if they concern all files.
            self.files.stat("/")

        found = {}
        for one, result in zip(paths, results, strict=True):
            if recursive and isinstance(result, IsADirectoryError):
                continue
            if isinstance(result, OSError) and on_error == "raise":
                raise result
            if isinstance(result, OSError) and on_error != "return":
                self._raise_if_unknown(result)
            if isinstance(result, bytes) or on_error == "return":
                found[one] = result
        return found

    def pipe_file(self, path: str, value: Any, mode: str = "overwrite", **kwargs: Any) -> None:
        """Atomically replace a file with `value`. With `mode="create"`, it must not exist."""
        with memoryview(value) as view, self._replacing(self._strip_protocol(path), mode) as file:
            file.write(value if isinstance(value, bytes) else view)

    def put_file(
        self,
        lpath: str,
        rpath: str,
        callback: Any = DEFAULT_CALLBACK,
        mode: str = "overwrite",
        **kwargs: Any,
    ) -> None:
        """Atomically replace a file with a local one. With `mode="create"`, it must not exist."""
        path = self._strip_protocol(rpath)
        if os.path.isdir(lpath):
            return self.makedirs(path, exist_ok=mode != "create")

        compress = compr[get_compression(path, kwargs.get("compression"))]
        with open(lpath, "rb") as local:
            callback.set_size(os.fstat(local.fileno()).st_size)
            if not self.auto_mkdir:
                self.makedirs(posixpath.dirname(path), exist_ok=True)
            with self._replacing(path, mode) as file:
                target = compress(file, mode="w")
                while piece := local.read(self.blocksize):
                    target.write(piece)
                    callback.relative_update(len(piece))
                target.close()

    def touch(self, path: str, truncate: bool = True, **kwargs: Any) -> None:
        """Create an empty file. Without `truncate`, only update an existing file's timestamps."""
        path = self._strip_protocol(path)
        if truncate:
            self.open(path, "wb").close()
        else:
            self._with_parents(path, lambda: self.files.touch(path))

    def mkdir(self, path: str, create_parents: bool = True, **kwargs: Any) -> None:
        """Create a directory, which must not exist yet."""
        (self.files.makedirs if create_parents else self.files.mkdir)(self._strip_protocol(path))

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        """Create a directory and any missing parent directories."""
        self.files.makedirs(self._strip_protocol(path), exist_ok=exist_ok)

    def rmdir(self, path: str) -> None:
        """Remove an empty directory."""
        self.files.rmdir(self._strip_protocol(path))

    def rm_file(self, path: str) -> None:
        """Remove a file or a symbolic link."""
        self.files.remove(self._strip_protocol(path))

    def _matches(self, path: str | list[str], maxdepth: int | None = None) -> list[str]:
        """The paths of a list or a pattern. An existing name is no pattern, even with a `[`."""
        found: list[str] = []
        for one in self._strip_protocol(path if isinstance(path, list) else [path]):
            is_pattern = glob.has_magic(one) and not self.lexists(one)
            found += self.glob(one, maxdepth) if is_pattern else [one]
        if path and not found:
            raise os_error(errno.ENOENT, str(path))
        return found

    def rm(
        self, path: str | list[str], recursive: bool = False, maxdepth: int | None = None
    ) -> None:
        """Remove files, or whole trees with `recursive`. Symbolic links are not followed.

        With `maxdepth`, deeper files and their parent directories are kept.
        """
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        if maxdepth is not None and isinstance(path, list):
            for one in path:
                self.rm(one, recursive, maxdepth)
            return

        matches = self._matches(path, maxdepth)
        if maxdepth is not None and matches != [self._strip_protocol(path)]:
            # The pattern has taken the first level, or with `**` all of them.
            maxdepth = 0 if "**" in str(path) else maxdepth - 1
        # A pattern may also match names inside a directory that it matches.
        for one in sorted(set(matches), reverse=True):
            try:
                self.files.remove(one)
            except IsADirectoryError:
                if not recursive:
                    raise
                self._remove_tree(one, maxdepth)

    def _remove_tree(self, path: str, depth: int | None) -> None:
        if depth is None:
            return self.files.rmtree(path)
        for name, found in self.files.listdir_stat(path).items() if depth > 0 else ():
            if stat.S_ISDIR(found.st_mode):
                self._remove_tree(posixpath.join(path, name), depth - 1)
            else:
                self.files.remove(posixpath.join(path, name))
        if not self.files.listdir(path):
            self.files.rmdir(path)

    def cp_file(self, path1: str, path2: str, **kwargs: Any) -> None:
        """Clone a file. For a directory, create an empty one."""
        source, target = self._strip_protocol([path1, path2])
        if self.info(source)["type"] == "directory":
            self.files.makedirs(target, exist_ok=True)
        else:
            self._with_parents(target, lambda: self.files.copyfile(source, target))

    def mv(
        self,
        path1: str | list[str],
        path2: str | list[str],
        recursive: bool = False,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        """Move files or trees. They move into `path2` if that is a directory.

        Glob matches keep their paths relative to their common directory, as with `cp`.
        Directories with the same name are merged. Within a volume, each move is a rename.
        """
        if maxdepth is not None:
            raise ValueError("mv does not support maxdepth: select the files with a glob pattern")
        merges = True
        if isinstance(path2, list):
            pairs = list(zip(self._strip_protocol(path1), self._strip_protocol(path2), strict=True))
        elif isinstance(path1, list):
            into = self._strip_protocol(path2)
            sources = _topmost(self._matches(path1))
            pairs = [(one, posixpath.join(into, posixpath.basename(one))) for one in sources]
        elif (matches := self._matches(path1)) == [self._strip_protocol(path1)]:
            pairs = [(matches[0], self._target_of(path1, path2))]
            # Back ends disagree on where the content of `source/` would go in that case.
            merges = not stringify_path(path1).endswith("/")
        else:
            pairs = _targets_of(matches, *self._strip_protocol([path1, path2]))

        targets = {target for _, target in pairs}
        moved = {source for source, target in pairs if source != target}
        if len(targets) < len(pairs) or (not isinstance(path2, list) and targets & moved):
            raise ValueError(f"{path2}: mv would give several files one name: specify each target")
        for source, target in pairs:
            # A missing source must not leave new directories behind.
            self.files.stat(source, follow_symlinks=False)
            if source != target:
                step = functools.partial(move, self.files, source, target, merges=merges)
                self._with_parents(target, step)

    def _target_of(self, path1: str, path2: str) -> str:
        source, target = self._strip_protocol([path1, path2])
        has_slash1, has_slash2 = (stringify_path(one).endswith("/") for one in (path1, path2))
        if source != target and (self.isdir(target) or (has_slash2 and not has_slash1)):
            target = posixpath.join(target, posixpath.basename(source))
        return str(target)

    def chmod(self, path: str, mode: int) -> None:
        """Set the permission bits."""
        self.files.chmod(self._strip_protocol(path), mode)


_caching.report_errors_of(MooseNGFileSystem)


def _targets_of(matches: list[str], pattern: str, into: str) -> list[tuple[str, str]]:
    """Pair each match with its path below `into`. A match keeps at least its own name."""
    sources = _topmost(matches)
    if [pattern] == [f"{source}/**" for source in sources]:
        return [(sources[0], into)]
    top = posixpath.commonpath([posixpath.dirname(source) for source in sources])
    return [(one, posixpath.join(into, posixpath.relpath(one, top))) for one in sources]


def _topmost(paths: list[str]) -> list[str]:
    """Return the paths that lie below none of the others."""
    all_paths = dict.fromkeys(paths)

    def is_below(path: str) -> bool:
        parent = posixpath.dirname(path)
        return parent != path and (parent in all_paths or is_below(parent))

    return [path for path in all_paths if not is_below(path)]


def _is_listed(name: str) -> bool:
    return not name.startswith(DRAFT_PREFIX)


def _may_be_outage(result: bytes | OSError) -> bool:
    return isinstance(result, PermissionError) or (
        isinstance(result, OSError) and _is_unknown(result)
    )


def _is_unknown(error: OSError) -> bool:
    """Return whether the error leaves open if the path exists."""
    answers = errno.ENOENT, errno.ENOTDIR, errno.EISDIR, errno.EACCES, errno.EPERM, errno.ELOOP
    return isinstance(error, ConnectionError) or error.errno not in (*answers, errno.ENXIO)
