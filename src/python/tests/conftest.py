"""One real cluster with a mount for all tests. MOOSENG_TEST_BINARIES names its programs."""

import contextlib
import dataclasses
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import mooseng

PROGRAM = Path(os.environ["MOOSENG_TEST_BINARIES"]) / "mooseng"
PORTS = 16
os.environ["HYPOTHESIS_STORAGE_DIRECTORY"] = tempfile.gettempdir() + "/mooseng-hypothesis"


@dataclasses.dataclass
class Cluster:
    process: subprocess.Popen[bytes]
    port: int
    mount: Path
    work: Path

    def admin(self, *words: str | Path) -> Any:
        command = [PROGRAM, "--masters", f"127.0.0.1:{self.port}", "--json", *words]
        return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """No daemon answers, and neither does the mount."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


@dataclasses.dataclass
class Export:
    name: str
    credential: Path
    mount: Path


def free_ports() -> int:
    """The first of enough free ports, below those that the kernel gives to connections."""
    for first in range(7000, 9000, PORTS):
        try:
            for port in range(first, first + PORTS):
                socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        return first
    raise AssertionError("no ports are free")


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(prefix="mooseng-python-") as name:
        work, port = Path(name), free_ports()
        work.chmod(0o755)
        os.environ["MOOSENG_CREDENTIALS"] = str(work / "credentials")
        mount = work / "mount"
        command = [PROGRAM, "dev", "--mount", mount, "--data", work / "data", "--port", str(port)]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
            try:
                deadline = time.monotonic() + 60
                while not mount.is_mount():
                    assert process.poll() is None and time.monotonic() < deadline
                    time.sleep(0.05)
                yield Cluster(process, port, mount, work)
            finally:
                process.terminate()


def new_export(cluster: Cluster, *options: str) -> Export:
    """A new volume with its export."""
    name = uuid.uuid4().hex
    credential = cluster.work / f"{name}.credential"
    cluster.admin("volume", "create", f"/{name}", "--owner", f"{os.getuid()}:{os.getgid()}")
    rights = options or ["--root"]
    cluster.admin("export", "create", name, "--volume", f"/{name}", *rights, "--out", credential)
    return Export(name, credential, cluster.mount / name)


@pytest.fixture
def export(cluster: Cluster) -> Export:
    return new_export(cluster)


@pytest.fixture
def files(export: Export) -> Iterator[mooseng.Filesystem]:
    with mooseng.connect(export.credential) as files:
        yield files


@pytest.fixture
def urls(export: Export, monkeypatch: pytest.MonkeyPatch) -> Iterator[Export]:
    """An export that `mooseng://` leads to."""
    from mooseng.fsspec import MooseNGFileSystem

    monkeypatch.setenv("MOOSENG_CREDENTIAL", str(export.credential))
    yield export
    MooseNGFileSystem().files.close()


@pytest.fixture
def fs(urls: Export) -> Any:
    """The back end of fsspec."""
    import fsspec

    return fsspec.filesystem("mooseng")


def start(program: str) -> subprocess.Popen[str]:
    """Runs a program that has `fs`, the back end of fsspec, and pipes for text."""
    whole = f"import fsspec, mooseng, os, signal\nfs = fsspec.filesystem('mooseng')\n{program}"
    pipes: Any = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    return subprocess.Popen([sys.executable, "-I", "-u", "-c", whole], text=True, **pipes)


def output_of(process: subprocess.Popen[str]) -> str:
    """Waits for a program that must succeed."""
    try:
        output, errors = process.communicate(timeout=60)
    finally:
        process.kill()
    assert (process.returncode, errors) == (0, "")
    return output
