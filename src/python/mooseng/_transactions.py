"""fsspec's transactions, for back ends that the instance cache gives to unrelated code.

fsspec keeps one transaction in the instance. Here each belongs to the thread or asyncio task that
has started it, so that one caller cannot end, empty or roll back the transaction of another.
"""

from __future__ import annotations

import collections
import contextlib
import contextvars
import os
import threading
from collections.abc import Hashable
from typing import Any

import fsspec.transaction


class Pending:
    """The files of one transaction."""

    def __init__(self, key: Hashable) -> None:
        self.key = key
        self.files: collections.deque[Any] = collections.deque()
        self.thread = threading.current_thread()
        self.has_ended = False
        self._pid = os.getpid()

    def is_active(self) -> bool:
        """A forked child writes directly, because its parent cannot commit for it."""
        return not self.has_ended and self._pid == os.getpid()


_own = contextvars.ContextVar[tuple[Pending, ...]]("mooseng transactions", default=())


class Transactions:
    """The transactions that one back end knows. Back ends with one key have the same options."""

    def __init__(self, key: Hashable) -> None:
        self.key = key
        self.started: list[Pending] = []
        # The files of `autocommit=False` outside of a transaction.
        self.loose = Pending(key)
        self._thread = threading.current_thread()

    def current(self) -> Pending | None:
        """Return the transaction that covers a write of the caller."""
        for pending in reversed(_own.get()):
            if pending.key == self.key and pending.is_active():
                return pending

        # Another thread has the back end only because the program has handed it over.
        thread = threading.current_thread()
        for pending in self.started[::-1] if thread is not self._thread else ():
            if pending.thread is not thread and pending.is_active():
                return pending
        return None


class Transaction(fsspec.transaction.Transaction):
    """What `fs.transaction` returns. Until its start it stands for the caller's transaction."""

    def __init__(self, fs: Any, **kwargs: Any) -> None:
        self.fs = fs
        self._known: Transactions = fs._transactions
        self._pending: Pending | None = None

    @property
    def files(self) -> collections.deque[Any]:
        """The files that wait for the commit."""
        return (self._pending or self._known.current() or self._known.loose).files

    def __exit__(self, error_type: object, *_: object) -> None:
        self.complete(commit=error_type is None)

    def start(self) -> None:
        """Begin a transaction. One inside another is committed by itself."""
        self._pending = pending = Pending(self._known.key)
        self._known.started.append(pending)
        _own.set((*filter(Pending.is_active, _own.get()), pending))

    def complete(self, commit: bool = True) -> None:
        """Commit the files one by one, or discard them. After an error the rest is discarded."""
        known = self._known
        pending = self._pending or known.current() or [known.loose, *known.started][-1]
        pending.has_ended = True
        with contextlib.suppress(ValueError):
            known.started.remove(pending)
        files = {id(file): file for file in pending.files}.values()
        pending.files.clear()

        # Some versions of fsspec also list the compressor around a file.
        drafts = collections.deque(file for file in files if hasattr(file, "commit"))
        try:
            while commit and drafts:
                drafts[0].commit()
                drafts.popleft()
        finally:
            for file in drafts:
                file.discard()
