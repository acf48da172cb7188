"""Forks, pools of processes, and processes that end without closing."""

import errno
import gzip
import multiprocessing
import os
import random
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import Cluster, Export

import mooseng

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")


def content(number: int) -> bytes:
    return random.Random(number).randbytes(100_000)


def fork(work: Callable[[], None]) -> int:
    """Starts a child that ends without any cleanup. SIGALRM ends one that hangs."""
    pid = os.fork()
    if pid == 0:
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(60)
            work()
            os._exit(0)
        except BaseException:
            traceback.print_exc()
            os._exit(1)
    return pid


def exit_code(pid: int) -> int:
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def test_a_thousand_forks_during_reads(export: Export) -> None:
    right = [content(number) for number in range(32)]
    for number, data in enumerate(right):
        (export.mount / str(number)).write_bytes(data)
    ends = threading.Event()

    def read_on(is_connecting: bool) -> int:
        rounds = 0
        while not ends.wait(0.001):
            if is_connecting:
                with mooseng.connect(export.credential) as other:
                    assert other.read_bytes("0") == right[0]
            else:
                assert files.read_many(map(str, range(8, 16))) == right[8:16]
            rounds += 1
        return rounds

    def child(number: int) -> None:
        assert files.read_bytes(str(number % 32)) == right[number % 32]
        assert inherited.read() == right[1][10:]

    # Without a cache the parent's reads keep its connections busy.
    with mooseng.connect(export.credential, cache_bytes=0) as files, ThreadPoolExecutor() as pool:
        inherited = files.open("1", "rb")
        inherited.read(10)
        readers = [pool.submit(read_on, is_connecting) for is_connecting in (False, False, True)]
        try:
            for first in range(0, 1000, 4):
                pids = [fork(lambda nth=nth: child(nth)) for nth in range(first, first + 4)]
                assert [exit_code(pid) for pid in pids] == [0] * 4, first
        finally:
            ends.set()
        assert all(reader.result() > 0 for reader in readers)
        assert inherited.read() == right[1][10:]


def test_a_child_leaves_its_parent_s_files_alone(files: mooseng.Filesystem) -> None:
    files.write_bytes("old", b"old")
    replaced, written = files.open("old", "rb"), files.open("new", "wb")
    files.write_bytes("other", b"other")
    files.rename("other", "old")
    written.write(b"once")

    def child() -> None:
        for call, code in (replaced.read, errno.ESTALE), (written.flush, errno.EBADF):
            with pytest.raises(OSError) as caught:
                call()
            assert caught.value.errno == code
        assert exit_code(fork(lambda: files.mkdir("grandchild"))) == 0
        files.close()

    assert exit_code(fork(child)) == 0
    written.close()
    assert (replaced.read(), files.read_bytes("new")) == (b"old", b"once")
    assert files.exists("grandchild")


def test_a_killed_worker_loses_no_closed_file(files: mooseng.Filesystem, export: Export) -> None:
    def child() -> None:
        for number in range(20):
            files.write_bytes(str(number), content(number)[: number * 5000])
        os.kill(os.getpid(), signal.SIGKILL)

    assert exit_code(fork(child)) == -signal.SIGKILL
    for number in range(20):
        assert (export.mount / str(number)).read_bytes() == content(number)[: number * 5000]


def sessions_of(cluster: Cluster, pids: set[int]) -> list[str]:
    hosts = [mount["host"] for mount in cluster.admin("mounts")]
    assert any(host.endswith(f":{os.getpid()}") for host in hosts), hosts
    return [host for host in hosts if any(host.endswith(f":{pid}") for pid in pids)]


def read_in_worker(files: mooseng.Filesystem, name: str) -> tuple[int, bytes]:
    time.sleep(0.01)
    return os.getpid(), files.read_bytes(name)


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_workers_end_their_sessions(
    files: mooseng.Filesystem, cluster: Cluster, method: str
) -> None:
    files.write_bytes("f", b"bytes")
    with multiprocessing.get_context(method).Pool(2) as pool:
        results = pool.starmap(read_in_worker, [(files, "f")] * 20, chunksize=1)
        pids = {pid for pid, _ in results}
        assert len(sessions_of(cluster, pids)) == len(pids)
        pool.close()
        pool.join()
    assert {data for _, data in results} == {b"bytes"}
    assert sessions_of(cluster, pids) == []


UNCLOSED = {
    "text": "file = files.open('f', 'w')\nfile.write('not closed')",
    "collected": "files.write_bytes('f', b'not closed')\ndel files\nimport os\nos._exit(0)",
    "cycle": "file = files.open('f', 'w')\nfile.write('not closed')\nfile.cycle = file",
    "fsspec": """import fsspec
file = fsspec.open('mooseng://f', 'w').open()
file.write('not closed')""",
    "fsspec beside a thread": """import fsspec, time
file = fsspec.open('mooseng://f', 'w').open()
file.write('not closed')
threading.Thread(target=lambda: time.sleep(60), daemon=True).start()""",
    "gzip": """import gzip
file = gzip.open(files.open('f', 'wb'), 'wb')
file.write(b'not closed')""",
    "logging": """stream = logging.StreamHandler(files.open('f', 'w'))
stream.terminator = ''
logging.root.addHandler(logging.handlers.MemoryHandler(100, target=stream))
logging.warning('not closed')""",
    "thread": """files.write_bytes('f', b'not closed')
def write():
    while True:
        files.write_bytes('other', b'x')
threading.Thread(target=write, daemon=True).start()""",
}


@pytest.mark.parametrize("leases", [False, True])
@pytest.mark.parametrize("case", UNCLOSED)
def test_the_exit_loses_nothing(export: Export, case: str, leases: bool) -> None:
    start = f"import logging.handlers, threading, mooseng\nfiles = mooseng.connect(leases={leases})"
    export.credential.chmod(0o444)
    environment = {
        "MOOSENG_CREDENTIAL": str(export.credential),
        "MOOSENG_CLUSTER__READABLE_CREDENTIALS": "true",
    }
    command = [sys.executable, "-I", "-c", f"{start}\n{UNCLOSED[case]}"]
    ended = subprocess.run(command, env=environment, umask=0o077, capture_output=True)
    assert (ended.returncode, ended.stderr) == (0, b"")
    found = (export.mount / "f").read_bytes()
    assert (gzip.decompress(found) if case == "gzip" else found) == b"not closed"
    assert (export.mount / "f").stat().st_mode == 0o100600


def test_the_exit_ends_the_sessions(
    files: mooseng.Filesystem, cluster: Cluster, urls: Export
) -> None:
    program = """import fsspec, mooseng
def keep(): pass
file = mooseng.connect().open('a', 'w')
fsspec.filesystem('mooseng').touch('b')"""
    with subprocess.Popen([sys.executable, "-I", "-c", program]) as process:
        assert process.wait() == 0
    assert sorted(files.listdir()) == ["a", "b"] and sessions_of(cluster, {process.pid}) == []


def save_later(files: mooseng.Filesystem, how: str) -> None:
    """Returns while a thread still writes."""
    opened = None if how == "connects late" else files.open("f", "wb")

    def save() -> None:
        time.sleep(0.2)
        file = opened or files.open("f", "wb")
        KEPT.append(file)
        for number in range(10):
            file.write(content(number))
            time.sleep(0.01)

    if how == "executor":
        KEPT.append(pool := ThreadPoolExecutor())
        pool.submit(save)
    else:
        threading.Thread(target=save).start()


KEPT: list[object] = []


@pytest.mark.parametrize("how", ["thread", "executor", "connects late"])
@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_a_worker_keeps_the_files_of_its_threads(
    files: mooseng.Filesystem, cluster: Cluster, method: str, how: str
) -> None:
    worker = multiprocessing.get_context(method).Process(target=save_later, args=(files, how))
    worker.start()
    worker.join(60)
    assert worker.exitcode == 0
    assert files.read_bytes("f") == b"".join(map(content, range(10)))
    assert sessions_of(cluster, {worker.pid or 0}) == []
