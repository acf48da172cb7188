"""The changes below a directory."""

from __future__ import annotations

import math
from typing import NamedTuple

from ._native import Watcher


class Change(NamedTuple):
    """A change under the directory of a `Watch`.

    Attributes:
        kind: `create`, `remove`, `rename`, `exchange`, `write`, `close` or `attrib`. `gap` means
            that changes are missing, so the application must rescan the whole directory.
        path: Relative to the watched directory; empty for that directory itself. None for a gap,
            and for an entry that was moved out of the directory.
        old_path: The path before a rename or exchange, if it was inside the directory.
        is_dir: Whether the changed entry is a directory.
        inode: The entry's inode number (`st_ino`).
        size: The size in bytes after the change.
        time_ns: The time of the change, in nanoseconds since the Unix epoch.
        uid: The user whose process made the change, or None if the client did not report it.
        host: The host of the client (mount, S3 gateway or application) that made the change.
        cursor: A cursor that resumes the watch right after this change.
    """

    kind: str
    path: str | None
    old_path: str | None
    is_dir: bool
    inode: int
    size: int
    time_ns: int
    uid: int | None
    host: str
    cursor: str


class Watch:
    """An iterator over the changes made by all clients, each delivered once and in order.

    Returned by `Filesystem.watch`. It follows the directory across renames, and ends when the
    directory is removed. After an OSError, it resumes where it left off. A forked child needs its
    own watch.
    """

    def __init__(self, watcher: Watcher) -> None:
        self._watcher = watcher

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Change:
        change = self.wait()
        if change is None:
            raise StopIteration
        return change

    def wait(self, timeout: float | None = None) -> Change | None:
        """Return the next change, or None once the directory has been removed.

        Raises:
            TimeoutError: No change arrived within `timeout` seconds.
        """
        fields = self._watcher.next(math.inf if timeout is None else max(timeout, 0))
        return None if fields is None else Change(*fields)

    @property
    def cursor(self) -> str:
        """The current position, which also advances when only other directories change."""
        return self._watcher.cursor()
