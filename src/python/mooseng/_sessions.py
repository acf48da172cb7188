"""Gives each process sessions of its own, and ends them when the process exits."""

from __future__ import annotations

import atexit
import contextlib
import dataclasses
import errno
import gc
import io
import os
import sys
import threading
import weakref
from typing import Generic, TypeVar

from . import _credentials
from ._native import Session

T = TypeVar("T")


@dataclasses.dataclass(frozen=True)
class Settings:
    """All that a process needs to connect. The key stays in the file."""

    credential: str
    cache_bytes: int
    cached_inodes: int
    leases: bool


class RefusedError(ConnectionError, PermissionError):
    """The masters refuse the credential, or this user cannot read it."""


class _Alive(Generic[T]):
    """Objects that still exist. Unlike a WeakSet, it can be listed while other threads add."""

    def __init__(self) -> None:
        self._by_id = weakref.WeakValueDictionary[int, T]()

    def add(self, item: T) -> None:
        self._by_id[id(item)] = item

    def list(self) -> list[T]:
        items = (reference() for reference in self._by_id.valuerefs())
        return [item for item in items if item is not None]


class Connection:
    """A session that is opened when a process first needs it."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.scopes = _Alive[Scope]()
        self.lock = threading.RLock()
        self._session: Session | None = None
        self._key: bytes | None = None
        _connections.add(self)

    def connect(self) -> Session:
        """Return the session of this process. The errors are those of `mooseng.connect`."""
        with self.lock:
            if (session := self.own_session()) is None:
                self._key = _credentials.key_in(self.settings.credential)
                session = self._session = Session(**dataclasses.asdict(self.settings))
                _end_with_worker()
            return session

    def session(self) -> Session:
        """Return the session for a call about a file.

        Libraries take FileNotFoundError and its like as answers about that file, so a failure to
        connect is a ConnectionError or a TimeoutError.
        """
        try:
            return self.own_session() or self.connect()
        except TimeoutError:
            raise
        except PermissionError as error:
            raise RefusedError(errno.EACCES, error.strerror) from error
        except OSError as error:
            raise ConnectionError(errno.ENOTCONN, error.strerror) from error

    def own_session(self) -> Session | None:
        """Return the session if this process has opened it."""
        session = self._session
        return None if session is None or session.is_inherited() else session

    def has_replaced_credential(self) -> bool:
        """Return whether the credential file has another key than the session."""
        if self.own_session() is None:
            return False
        return _credentials.key_in(self.settings.credential) not in (None, self._key)

    def end_session(self) -> None:
        """Make all changes durable, and end the session. A later call opens a new one."""
        with self.lock:
            session, self._session = self.own_session(), None
            if session is not None:
                session.close()


class Scope:
    """The open files of one `Filesystem`. Several scopes can share a connection."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.is_closed = False
        self.files = _Alive[io.IOBase]()
        connection.scopes.add(self)

    def session(self) -> Session:
        """Return the session of this process."""
        if self.is_closed:
            raise ValueError("the filesystem is closed: call mooseng.connect again")
        return self.connection.session()

    def open_files(self) -> list[io.IOBase]:
        """Return the files that are flushed at the exit, and closed with the scope."""
        found = []
        for file in self.files.list():
            # A file whose buffer was detached raises ValueError.
            with contextlib.suppress(ValueError):
                if not file.closed:
                    found.append(file)
        return found

    def close(self) -> None:
        """Close the files and then leave the session, also if one of these steps fails."""
        self.is_closed = True
        with contextlib.ExitStack() as steps:
            steps.callback(self._leave_session)
            for file in _with_text_wrappers(self.open_files()):
                steps.callback(file.close)

    def _leave_session(self) -> None:
        connection = self.connection
        with connection.lock:
            if all(scope.is_closed for scope in connection.scopes.list()):
                connection.end_session()
            elif (session := connection.own_session()) is not None:
                session.sync()


def _with_text_wrappers(files: list[io.IOBase]) -> list[io.IOBase]:
    """Add the text files that others have put around these, as `fsspec.open` does."""
    written = [file for file in files if isinstance(file, io.BufferedIOBase) and file.writable()]
    referrers = gc.get_referrers(*written) if written else []
    return files + [one for one in referrers if issubclass(type(one), io.TextIOWrapper)]


_connections = _Alive[Connection]()
_shared: dict[Settings, Connection] = {}


def shared_connection(settings: Settings) -> Connection:
    """Return the connection that pickles and fsspec use, so that not each task opens a session."""
    connection = _shared.get(settings) or _shared.setdefault(settings, Connection(settings))
    if connection.has_replaced_credential():
        connection = _shared[settings] = Connection(settings)
    return connection


def umask() -> int:
    """Return the umask of this process."""
    # os.umask changes the value for other threads while it reads it.
    with contextlib.suppress(OSError), open("/proc/self/status", "rb", buffering=0) as status:
        if value := status.read(4096).partition(b"\nUmask:")[2]:
            return int(value.split(None, 1)[0], 8)
    value_before = os.umask(0o077)
    os.umask(value_before)
    return value_before


def _forget_parent() -> None:
    """Replace what a thread of the parent may have held, and what the parent will close."""
    for connection in _connections.list():
        connection.lock = threading.RLock()
        for scope in connection.scopes.list():
            scope.files = _Alive()


def _prepare_exit() -> None:
    """Make all that was written durable.

    The files stay open, because a wrapper such as GzipFile writes its last bytes when the
    interpreter collects it. A session ends when the interpreter collects that.
    """
    with contextlib.ExitStack() as steps:
        for connection in _connections.list():
            if (session := connection.own_session()) is not None:
                steps.callback(session.prepare_exit)
            for scope in connection.scopes.list():
                for file in _with_text_wrappers(scope.open_files()):
                    steps.callback(file.flush)


def _end_all() -> None:
    with contextlib.ExitStack() as steps:
        for connection in _connections.list():
            steps.callback(connection.end_session)
            for scope in connection.scopes.list():
                for file in _with_text_wrappers(scope.open_files()):
                    steps.callback(file.close)


_CLOSER = "mooseng-closer"


def _awaited_threads() -> list[threading.Thread]:
    """Return the threads that keep a worker alive after its function has returned."""
    others = (one for one in threading.enumerate() if one is not threading.main_thread())
    return [one for one in others if one.is_alive() and not one.daemon and one.name != _CLOSER]


def _end_after_threads() -> None:
    """Python 3.11 runs a worker's finalizers first, and waits for its threads afterwards."""

    def wait_and_end() -> None:
        while threads := _awaited_threads():
            threads[0].join()
        _end_all()

    if _awaited_threads():
        # The threads of an executor end only after the main thread has gone on.
        threading.Thread(target=wait_and_end, name=_CLOSER, daemon=False).start()
    else:
        _end_all()


def _end_with_worker() -> None:
    """A forked worker of multiprocessing ends without atexit, but runs its own finalizers."""
    if "multiprocessing.util" not in sys.modules:
        return
    from multiprocessing import get_start_method, parent_process, util

    if parent_process() is None or get_start_method(allow_none=True) == "spawn":
        return
    if not util.is_exiting():
        util.Finalize(None, _end_after_threads, exitpriority=-100)
    elif _awaited_threads():
        _end_after_threads()


atexit.register(_prepare_exit)
os.register_at_fork(after_in_child=_forget_parent)
