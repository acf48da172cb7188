"""fsspec's transactions, for back ends that the instance cache gives to unrelated code.

fsspec keeps one transaction in the instance. Here each belongs to the thread or asyncio task that
has started it, so that one caller cannot end, empty or roll back the transaction of another. A
write whose owner is in doubt goes directly to its file: a rollback would lose it without an error.
"""

from __future__ import annotations

import collections
import contextlib
import contextvars
import copy
import functools
import os
import signal
import sys
import threading
from collections.abc import Hashable
from types import CodeType, FrameType
from typing import Any

import fsspec.transaction

from ._native import Forward, end_block


class Pending:
    """The files of one transaction."""

    def __init__(self, key: Hashable) -> None:
        self.key = key
        self.files: collections.deque[Any] = collections.deque()
        self.thread = threading.current_thread()
        self.has_ended = False
        self.is_committed = False
        # No `with` block ends it, so the program may have abandoned it.
        self.is_open_ended = True
        # It keeps its files for `end_transaction`, but takes no more.
        self.is_suspended = False
        self._pid = os.getpid()
        self._handlers: set[CodeType] = set()
        self._running_handlers = 0

    def is_alive(self) -> bool:
        """A forked child writes directly, because its parent cannot commit for it."""
        return not self.has_ended and self._pid == os.getpid()

    def note_signal_handlers(self) -> None:
        """Let `takes_files` recognise the handlers that interrupt the transaction."""
        if self.thread is threading.main_thread():
            handlers = map(signal.getsignal, signal.valid_signals())
            self._handlers = {code for code in map(_code_of, handlers) if code}
            self._running_handlers = _count_frames(self._handlers)

    def takes_files(self) -> bool:
        """A handler often saves its work and then exits, which rolls the transaction back."""
        is_interrupted = _count_frames(self._handlers) > self._running_handlers
        return self.is_alive() and not self.is_suspended and not is_interrupted

    def end(self, commit: bool) -> None:
        """Commit the files one by one, or discard them. After an error the rest is discarded."""
        self.has_ended, self.is_committed = True, commit
        files = {id(file): file for file in self.files}.values()
        self.files.clear()

        # Some versions of fsspec also list the compressor around a file.
        drafts = collections.deque(file for file in files if hasattr(file, "commit"))
        try:
            while commit and drafts:
                drafts[0].commit()
                drafts.popleft()
        finally:
            for file in drafts:
                file.discard()


def _code_of(handler: Any) -> CodeType | None:
    while isinstance(handler, functools.partial):
        handler = handler.func
    function = handler if hasattr(handler, "__code__") else type(handler).__call__
    return getattr(function, "__code__", None)


def _count_frames(codes: set[CodeType]) -> int:
    frame: FrameType | None = sys._getframe() if codes else None
    count = 0
    while frame is not None:
        count += frame.f_code in codes
        frame = frame.f_back
    return count


_own = contextvars.ContextVar[tuple[Pending, ...]]("mooseng transactions", default=())


class Transactions:
    """The transactions that one back end knows. Back ends with one key have the same options."""

    def __init__(self, key: Hashable) -> None:
        self.key = key
        self.started: list[Pending] = []
        # The files of `autocommit=False` outside of a transaction.
        self.loose = Pending(key)
        self._thread = threading.current_thread()
        # What was under way when a caller got this back end: its own transaction, and all.
        self._home: Pending | None = None
        self._earlier: list[Pending] = []

    def own(self) -> list[Pending]:
        """Return the caller's transactions, newest first."""
        return [one for one in reversed(_own.get()) if one.key == self.key and one.is_alive()]

    def for_caller(self) -> Transactions:
        """Return the view for a back end that a library may pass to its pool of threads."""
        home = next(filter(Pending.takes_files, self.own()), None)
        earlier = list(filter(Pending.is_alive, self.started))
        if home is None and not earlier:
            return self
        view = copy.copy(self)
        view._home, view._earlier = home, earlier
        return view

    def current(self) -> Pending | None:
        """Return the transaction that covers a write of the caller."""
        if own := self.own():
            return next(filter(Pending.takes_files, own), None)

        # Another thread has the back end only because the program has handed it over.
        thread = threading.current_thread()
        if self._home and self._home.is_alive():
            candidates = [self._home]
        else:
            later = (one for one in self.started[::-1] if one not in self._earlier)
            candidates = [one for one in later if one.thread is self._thread]
        for pending in candidates:
            if pending.thread is not thread and pending.thread.is_alive() and pending.takes_files():
                return pending
        return None

    def forget_settled(self) -> None:
        """Drop the files of `autocommit=False` that the program has committed or discarded."""
        for file in list(self.loose.files):
            if not hasattr(file, "_native") or not file._native.is_draft():
                with contextlib.suppress(ValueError):
                    self.loose.files.remove(file)


class Transaction(fsspec.transaction.Transaction):
    """What `fs.transaction` returns. Until its start it stands for the caller's transaction."""

    # Ctrl-C can end a Python function before its first line, and later writes would then vanish.
    __exit__: Any = Forward("__call__", "Commit the files, or after an exception discard them.")

    def __init__(self, fs: Any, **kwargs: Any) -> None:
        self.fs = fs
        self._known: Transactions = fs._transactions
        self._pending: Pending | None = None

    @property
    def files(self) -> collections.deque[Any]:
        """The files that wait for the commit."""
        return (self._pending or self._known.current() or self._known.loose).files

    def __enter__(self) -> Transaction:
        try:
            if self._pending is None or not self._pending.is_alive():
                # In fsspec the end of the block also ends an earlier `start_transaction`.
                for earlier in self._known.own():
                    earlier.is_suspended |= earlier.is_open_ended
                self._begin()
            assert self._pending is not None
            self._pending.is_open_ended = False
            self._native = functools.partial(end_block, self._pending)
            return self
        except BaseException:
            if self._pending is not None:
                self._pending.has_ended = True
            raise

    def start(self) -> None:
        """Begin a transaction. As in fsspec, that discards one which was started and not ended."""
        for earlier in self._known.own():
            if earlier.is_open_ended:
                earlier.end(commit=False)
        self._begin()

    def _begin(self) -> None:
        started = self._known.started
        for ended in [one for one in started if not one.is_alive()]:
            with contextlib.suppress(ValueError):
                started.remove(ended)

        self._pending = pending = Pending(self._known.key)
        pending.note_signal_handlers()
        started.append(pending)
        _own.set((*filter(Pending.is_alive, _own.get()), pending))

    def complete(self, commit: bool = True) -> None:
        """Commit the files one by one, or discard them. After an error the rest is discarded."""
        known = self._known
        others = [one for one in known.started[::-1] if one.is_alive() and one.is_open_ended]
        (self._pending or [*known.own(), *others, known.loose][0]).end(commit)
