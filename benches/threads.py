"""The loads of threads.sh. Times are microseconds for each operation, or for each MiB of a stream.

The sums lack threads that have ended during a load, as those of the mounts and chunkservers of MooseFS may.
"""

import json
import mmap
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from multiprocessing import get_context
from pathlib import Path

MIB = 1 << 20
NOISE = os.urandom(MIB)
STREAM_MIB = 512
COLUMNS = "clock", "master: main", "busiest", "all", "mount: busiest", "all", "server: busiest", "all", "calls"
PROGRAMS = {
    "MooseNG": ("mooseng-master", "mooseng-mount", "mooseng-chunkse"),
    "MooseFS": ("mfsmaster", "mfsmount", "mfschunkserver"),
}
MOUNT = {
    "MooseNG": ["mooseng-mount", "127.0.0.1"],
    "MooseFS": ["mfsmount", "-H", "10.0.0.1", "-P", "8421", "-o", "mfsnice=0"],
}
ROWS: dict[str, dict[str, list[list[float]]]] = {}
Job = Callable[[], object]
Process = get_context("fork").Process


def thread_times(program: str) -> dict[int, float]:
    """The seconds that each living thread of these processes has run, by its id."""
    times = {}
    for task in Path("/proc").glob("[0-9]*/task/*"):
        try:
            if (task / "../../comm").read_text().strip() == program:
                times[int(task.name)] = int((task / "schedstat").read_text().split()[0]) / 1e9
        except OSError:
            continue
    return times


class System:
    """One filesystem, and a new directory in it."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.top = os.urandom(4).hex()
        self.points: list[str] = []

    @contextmanager
    def mounts(self, count: int = 1) -> Iterator[list[str]]:
        """Yields the directory's path on each of so many new mounts."""
        self.points = [tempfile.mkdtemp(dir=os.getcwd()) for _ in range(count)]
        for point in self.points:
            subprocess.run([*MOUNT[self.name], point], check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        os.makedirs(f"{self.points[0]}/{self.top}", exist_ok=True)
        yield [f"{point}/{self.top}" for point in self.points]
        subprocess.run(["umount", *self.points], check=True)

    def calls(self) -> float:
        """The queries and batches that the mounts have sent; unknown for MooseFS."""
        if self.name != "MooseNG":
            return float("nan")
        clients = [json.loads(os.getxattr(point, "mooseng.stats"))["client"] for point in self.points]
        return float(sum(client["queries"] + client["batches"] for client in clients))

    def measure(self, load: str, count: int, *jobs: Job) -> None:
        """Runs each job in a process, and records the cost for each of `count` operations."""
        calls = self.calls()
        before = [thread_times(program) for program in PROGRAMS[self.name]]
        began = time.monotonic()
        children = [Process(target=job) for job in jobs]
        for child in children:
            child.start()
        for child in children:
            child.join()
            assert child.exitcode == 0, f"{load} has failed on {self.name}"
        seconds = [time.monotonic() - began]
        for program, old in zip(PROGRAMS[self.name], before):
            spent = {thread: now - old.get(thread, 0) for thread, now in thread_times(program).items()}
            if program.endswith("master"):
                seconds.append(spent[min(spent)])
            seconds += [max(spent.values()), sum(spent.values())]
        row = [one * 1e6 / count for one in seconds] + [(self.calls() - calls) / count]
        ROWS.setdefault(load, {}).setdefault(self.name, []).append(row)


def write(path: str, size: int = 0) -> None:
    """Creates a file of random bytes. Python's `open` would add system calls."""
    file = os.open(path, os.O_WRONLY | os.O_CREAT)
    for at in range(0, size, MIB):
        os.write(file, NOISE[: size - at])
    if size > MIB:
        os.fsync(file)
    os.close(file)


def read(path: str, size: int = 0, flags: int = 0) -> None:
    """Opens a file, and reads so many bytes."""
    file = os.open(path, os.O_RDONLY | flags)
    buffer = bytearray(min(size, MIB))
    assert sum(os.readv(file, [buffer]) for _ in range(0, size, MIB)) == size
    os.close(file)


def each(step: Callable[[str], object], top: str, names: Sequence[object]) -> Job:
    """A job that takes the step for each name in the directory."""
    return lambda: [step(f"{top}/{name}") for name in names]


def shuffled(count: int) -> list[int]:
    """The numbers below `count`."""
    return random.sample(range(count), count)


def shared(system: System) -> None:
    """Each mount creates files in one directory, a second one looks at them, and a third removes them."""
    files = 2400
    steps: dict[str, Callable[[str], object]] = {"create": write, "stat": os.stat, "remove": os.unlink}
    for count in 4, 24:
        with system.mounts(count) as tops:
            for shift, (name, step) in enumerate(steps.items()):
                jobs = [each(step, tops[rank - shift], range(rank, files, count)) for rank in range(count)]
                system.measure(f"{name}, {count} mounts", files, *jobs)


def hand_over(system: System) -> None:
    """Two mounts take turns: one writes a file and renames it, and the other reads it."""

    def turns() -> None:
        for number in range(300):
            path = f"{tops[number % 2]}/{number}"
            write(f"{path}.new", 12 << 10)
            os.rename(f"{path}.new", path)
            read(f"{tops[1 - number % 2]}/{number}", 12 << 10)

    with system.mounts(2) as tops:
        system.measure("hand a file over", 300, turns)


def long_listing(system: System) -> None:
    """`ls -l` of 5,000 files, which another mount keeps writing."""
    files = 5000

    def rewrite() -> None:
        while True:
            each(partial(write, size=100), tops[0], range(files))()

    def listing() -> None:
        subprocess.run(["ls", "-l", tops[1]], check=True, stdout=subprocess.DEVNULL)

    with system.mounts(2) as tops:
        each(write, tops[0], range(files))()
        writer = Process(target=rewrite)
        writer.start()
        system.measure("ls -l beside a writer", files, listing)
        writer.kill()
        writer.join()


def large_directory(system: System, names: int = 10_000) -> None:
    """One mount fills a directory, and a new one adds a fifth."""
    with system.mounts() as (top,):
        system.measure(f"create {names} names", names, each(write, top, shuffled(names)))
    with system.mounts() as (top,):
        system.measure(f"create beside {names}", names // 5, each(write, top, range(names, names * 6 // 5)))


def million(system: System) -> None:
    """The same with a million names."""
    large_directory(system, 1_000_000)


def cold_open(system: System) -> None:
    """Sixteen programs open files. Each is alone in its directory, so a mount can read nothing ahead."""
    files = [f"{number}/file" for number in shuffled(3000)]
    with system.mounts() as (top,):
        each(os.mkdir, top, range(len(files)))()
        each(write, top, files)()
    with system.mounts(4) as tops:
        system.measure("cold open", len(files), *(each(read, tops[nth % 4], files[nth::16]) for nth in range(16)))


def data_set(system: System) -> None:
    """Two shuffled passes over 300,000 small files."""
    files = [f"{number // 1000}/{number}" for number in range(300_000)]
    with system.mounts() as (top,):
        each(os.mkdir, top, range(len(files) // 1000))()
        each(partial(write, size=8 << 10), top, files)()
    with system.mounts() as (top,):
        for nth in "first", "second":
            random.shuffle(files)
            jobs = (each(partial(read, size=8 << 10), top, files[rank::4]) for rank in range(4))
            system.measure(f"data set, {nth} pass", len(files), *jobs)


def streams(system: System) -> None:
    """One stream is written, and a new mount reads it."""
    with system.mounts() as (top,):
        system.measure("write a stream", STREAM_MIB, partial(write, f"{top}/file", STREAM_MIB * MIB))
    with system.mounts() as (top,):
        system.measure("read a stream", STREAM_MIB, partial(read, f"{top}/file", STREAM_MIB * MIB))
        os.unlink(f"{top}/file")


def short_reads(system: System) -> None:
    """Random reads of 4 KiB beside four streams of the same mount, and beside four of another one."""
    size = 96 * MIB

    def stream(path: str) -> None:
        while True:
            read(path, size, os.O_DIRECT)

    def probe() -> None:
        file = os.open(f"{tops[0]}/0", os.O_RDONLY | os.O_DIRECT)
        for page in shuffled(size // 4096)[:500]:
            os.preadv(file, [mmap.mmap(-1, 4096)], page * 4096)

    with system.mounts() as (top,):
        each(partial(write, size=size), top, range(5))()
    for nth, whose in enumerate(["own", "other"]):
        with system.mounts(2) as tops:
            others = [Process(target=stream, args=[f"{tops[nth]}/{number}"]) for number in range(1, 5)]
            for other in others:
                other.start()
            time.sleep(0.5)
            system.measure(f"4 KiB beside {whose} streams", 500, probe)
            for other in others:
                other.kill()
                other.join()


def main() -> None:
    """Runs the loads that the arguments name on the SYSTEMS of the environment, and prints the medians."""
    usual = [shared, hand_over, long_listing, large_directory, cold_open, streams, short_reads]
    loads = {load.__name__: load for load in [*usual, data_set, million]}
    if unknown := set(sys.argv[1:]) - set(loads):
        sys.exit(f"there is no load {unknown.pop()}: choose from {', '.join(loads)}")
    for load in ([loads[name] for name in sys.argv[1:]] or usual) * int(os.environ.get("RUNS", "3")):
        for name in os.environ.get("SYSTEMS", "MooseNG MooseFS").split():
            load(System(name))
    widths = [max(len(column), 7) + 2 for column in COLUMNS]
    print(" " * 35 + "".join(column.rjust(width) for column, width in zip(COLUMNS, widths)))
    for title, systems in ROWS.items():
        for name, rows in systems.items():
            medians = map(statistics.median, zip(*rows))
            print(f"{title:28}{name}" + "".join(f"{value:{width}.2f}" for value, width in zip(medians, widths)))


if __name__ == "__main__":
    main()
