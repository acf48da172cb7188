"""The loads of python.sh: shuffled files of 100 kB, and workers that come and die."""

import multiprocessing
import os
import random
import signal
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import Connection
from pathlib import Path

import mooseng

FILES = int(os.environ.get("FILES", "4000"))
FILE_BYTES = 100_000
BATCH = 32
PATHS = [f"set/{number // 1000}/{number}" for number in range(FILES)]

Reader = Callable[[list[str]], list[bytes]]


def prepare() -> None:
    """Write the files through a mount."""
    for path in PATHS:
        Path("writer", path).parent.mkdir(parents=True, exist_ok=True)
        Path("writer", path).write_bytes(os.urandom(FILE_BYTES))
    # Another client makes the writer give its leases back.
    with mooseng.connect() as files:
        files.read_many((path, 0, 1) for path in PATHS)


def reader(system: str, in_batches: bool) -> Reader:
    """Connect, and return a function that reads a batch of files."""
    if system == "mooseng":
        files = mooseng.connect()
        return files.read_many if in_batches else lambda paths: [*map(files.read_bytes, paths)]
    if system == "mount":
        each = ThreadPoolExecutor(8).map if in_batches else map
        return lambda paths: [*each(lambda path: Path("mount", path).read_bytes(), paths)]
    import s3fs

    s3 = s3fs.S3FileSystem()
    s3.ls("")
    if in_batches:
        return lambda paths: s3.cat_ranges(paths, None, None, on_error="raise")
    return lambda paths: [*map(s3.cat_file, paths)]


def rate(read: Reader) -> float:
    """Return the files per second of one shuffled pass."""
    paths = random.sample(PATHS, FILES)
    began = time.perf_counter()
    for first in range(0, FILES, BATCH):
        assert all(len(data) == FILE_BYTES for data in read(paths[first : first + BATCH]))
    return FILES / (time.perf_counter() - began)


def resident_mb() -> float:
    """Return the memory of this process, with the interpreter and with shared pages."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6


def work(files: mooseng.Filesystem, reads: int, answer: Connection) -> None:
    """Read, rest, report, and wait to be killed."""
    began = time.perf_counter()
    files.read_bytes(PATHS[0], 0, 1)
    first_ms = (time.perf_counter() - began) * 1000
    for first in range(0, reads, BATCH):
        files.read_many(PATHS[first : first + BATCH])
    time.sleep(3 if reads else 0)
    answer.send((first_ms, resident_mb()))
    signal.pause()


def worker(files: mooseng.Filesystem, method: str, reads: int) -> tuple[float, float, float]:
    """Return a worker's time to its first byte, its memory, and the delay that its death causes."""
    ours, theirs = multiprocessing.Pipe()
    context = multiprocessing.get_context(method)
    process = context.Process(target=work, args=(files, reads, theirs))  # type: ignore[attr-defined]
    process.start()
    first_ms, mb = ours.recv()
    process.kill()
    began = time.perf_counter()
    Path("writer", PATHS[0]).write_bytes(os.urandom(FILE_BYTES))
    return first_ms, mb, time.perf_counter() - began


def workers() -> None:
    """Print the figures of new workers, and of workers that have read all files."""
    with mooseng.connect() as files:
        for method, reads in ("fork", 0), ("spawn", 0), ("fork", FILES), ("spawn", FILES):
            ms, mb, seconds = zip(*(worker(files, method, reads) for _ in range(5)), strict=True)
            print(
                f"{method}, {reads} files read: first byte after {statistics.median(ms):.0f} ms,",
                f"{statistics.median(mb):.0f} MB when idle,",
                f"longest delay after a kill {max(seconds):.1f} s",
            )


def writes() -> None:
    """Print the microseconds of whole writes and of flushed lines, beside those on a mount."""
    import fsspec

    backend, data = fsspec.filesystem("mooseng"), os.urandom(FILE_BYTES)
    backend.makedirs("piped")
    backend.makedirs("written")
    Path("writer/renamed").mkdir()

    def replace_on_mount(number: int) -> None:
        with open("writer/renamed/draft", "wb") as draft:
            draft.write(data)
            draft.flush()
            os.fsync(draft.fileno())
        os.rename("writer/renamed/draft", f"writer/renamed/{number}")

    def sync_on_mount(number: int) -> None:
        print(number, file=mount_log, flush=True)
        os.fsync(mount_log.fileno())

    with backend.open("log", "a") as log, open("writer/mount-log", "a") as mount_log:
        calls: dict[str, Callable[[int], object]] = {
            "in place, new file": lambda n: backend.files.write_bytes(f"written/{n}", data),
            "in place, old file": lambda n: backend.files.write_bytes(f"written/{n}", data),
            "pipe_file, new file": lambda n: backend.pipe_file(f"piped/{n}", data),
            "pipe_file, old file": lambda n: backend.pipe_file(f"piped/{n}", data),
            "mount, fsync and rename": replace_on_mount,
            "line with flush": lambda n: print(n, file=log, flush=True),
            "mount, line with flush": lambda n: print(n, file=mount_log, flush=True),
            "mount, line with fsync": sync_on_mount,
        }
        for name, call in calls.items():
            times = []
            for number in range(FILES // 4):
                began = time.perf_counter()
                call(number)
                times.append(time.perf_counter() - began)
            print(f"{name}: {statistics.median(times) * 1e6:.0f} microseconds")


if __name__ == "__main__":
    match sys.argv[1].split("_", 1):
        case ["prepare"]:
            prepare()
        case ["workers"]:
            workers()
        case ["writes"]:
            writes()
        case [system, manner]:
            print(round(rate(reader(system, manner == "batches"))))
