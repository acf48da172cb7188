"""The changes below a directory."""

from __future__ import annotations

import math
from typing import NamedTuple

from ._native import Watcher


class Change(NamedTuple):
    """One change below the directory of a `Watch`.

    Attributes:
        kind: `create`, `remove`, `rename`, `exchange`, `write`, `close` or `attrib`. `gap` says
            that changes are missing, so the reader must look at the whole directory.
        path: From the watched directory on, and empty for that itself. None for a gap, and for a
            name that has moved out of the directory.
        old_path: The path before a rename or exchange, if it lay in the directory.
        is_dir: Whether a directory has changed.
        inode: Its `st_ino`.
        size: Its size after the change, bytes.
        time_ns: When it has happened, nanoseconds since 1970.
        uid: The user whose program has made it; None if its mount has not said that.
        host: The machine of that mount, gateway or program.
        cursor: A watch from this cursor begins with the next change.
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
    """Iterates over the changes of all clients, each once and in order.

    `Filesystem.watch` returns it. It follows its directory through renames, and ends after its
    removal. After an OSError it goes on where it was. A forked child needs a watch of its own.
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
        """Return the next change, or None after the removal of the directory.

        Raises:
            TimeoutError: No change has come within `timeout` seconds.
        """
        fields = self._watcher.next(math.inf if timeout is None else max(timeout, 0))
        return None if fields is None else Change(*fields)

    @property
    def cursor(self) -> str:
        """Where this watch is. That moves on also while only other directories change."""
        return self._watcher.cursor()
