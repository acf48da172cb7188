"""Gives each process sessions of its own, and ends them when the process exits."""

from __future__ import annotations

import atexit
import contextlib
import dataclasses
import io
import os
import sys
import threading
import weakref
from collections.abc import Callable

from ._native import Session


@dataclasses.dataclass(frozen=True)
class Settings:
    """All that a process needs to connect. The key stays in the file."""

    credential: str
    cache_bytes: int
    cached_inodes: int
    leases: bool


class Connection:
    """A session that is opened when a process first needs it."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.is_closed = False
        self._session: Session | None = None
        self.forget_parent()
        _connections[id(self)] = self

    def forget_parent(self) -> None:
        """Replace what a thread of the parent may have held, and what the parent will close."""
        self._lock = threading.RLock()
        # Unlike a WeakSet, this can be listed while other threads add to it.
        self._files = weakref.WeakValueDictionary[int, io.IOBase]()

    def watch(self, file: io.IOBase) -> None:
        """Flush this file at the exit, and close it with the session."""
        self._files[id(file)] = file

    def session(self) -> Session:
        """Return the session of this process."""
        session = self._session
        if session is not None and not session.is_inherited():
            return session
        with self._lock:
            if self.is_closed:
                raise ValueError("the filesystem is closed: call mooseng.connect again")
            if self._session is None or self._session.is_inherited():
                self._session = Session(**dataclasses.asdict(self.settings), umask=_umask())
                _end_with_worker()
            return self._session

    def end(self) -> None:
        """Close the open files and then the session, also if one of these steps fails."""
        with self._lock, contextlib.ExitStack() as steps:
            steps.callback(self._end_session)
            for file in self._open_files():
                steps.callback(file.close)

    def prepare_exit(self) -> None:
        """Make all that was written durable.

        The files stay open, because a wrapper such as GzipFile writes its last bytes when the
        interpreter collects it. The session ends when the interpreter collects that.
        """
        with contextlib.ExitStack() as steps:
            if self._session is not None and not self._session.is_inherited():
                steps.callback(self._session.prepare_exit)
            for file in self._open_files():
                steps.callback(file.flush)

    def _open_files(self) -> list[io.IOBase]:
        found = []
        for reference in self._files.valuerefs():
            # A text file whose buffer was detached raises ValueError.
            with contextlib.suppress(ValueError):
                if (file := reference()) is not None and not file.closed:
                    found.append(file)
        return found

    def _end_session(self) -> None:
        session, self._session = self._session, None
        if session is not None and not session.is_inherited():
            session.close()


_connections = weakref.WeakValueDictionary[int, Connection]()


def _umask() -> int:
    # os.umask would change the value for other threads while it reads it.
    with contextlib.suppress(OSError), open("/proc/self/status", "rb") as status:
        for line in status:
            if line.startswith(b"Umask:"):
                return int(line.split()[1], 8)
    return 0o022


def _for_all(step: Callable[[Connection], None]) -> None:
    with contextlib.ExitStack() as steps:
        for reference in _connections.valuerefs():
            if (connection := reference()) is not None:
                steps.callback(step, connection)


def _end_with_worker() -> None:
    """A forked worker of multiprocessing ends without atexit, but runs its own finalizers."""
    if "multiprocessing.util" in sys.modules:
        from multiprocessing import parent_process, util

        if parent_process() is not None:
            util.Finalize(None, _for_all, (Connection.end,), exitpriority=-100)


atexit.register(_for_all, Connection.prepare_exit)
os.register_at_fork(after_in_child=lambda: _for_all(Connection.forget_parent))
