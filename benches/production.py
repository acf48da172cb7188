"""The loads of production.sh. Each yields rows of a title and a value; the title names the unit."""

import fcntl
import mmap
import os
import random
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import TypeVar

KIB, MIB = 1 << 10, 1 << 20
PAGE = 4 * KIB
NOISE = os.urandom(MIB)
NOBODY = 65534
TITLES = {"new": "MooseNG", "old": "other build", "mfs": "MooseFS"}
FORK = get_context("fork")

Item = TypeVar("Item")
Job = Callable[[], object]
Rows = Iterator[tuple[str, float]]


def run(*words: str | Path) -> str:
    """Run a program, and return its output."""
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{words} has failed:\n{done.stdout}{done.stderr}")
    return done.stdout


class System:
    """One filesystem, and a new directory in it."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.top = os.urandom(4).hex()

    @contextmanager
    def mounts(self, count: int = 1) -> Iterator[list[Path]]:
        """Yield the directory's path on each of so many new mounts, whose caches are empty."""
        points = [Path(tempfile.mkdtemp(dir=Path.cwd())) for _ in range(count)]
        for point in points:
            quiet = subprocess.DEVNULL
            subprocess.run([f"{self.name}/mount", point], check=True, stdout=quiet, stderr=quiet)
        (points[0] / self.top).mkdir(exist_ok=True)
        (points[0] / self.top).chmod(0o777)
        yield [point / self.top for point in points]
        run("umount", *points)


def seconds(*jobs: Job) -> float:
    """Run each job in a process, and return the time until the last one has ended."""
    start, ends = FORK.Barrier(len(jobs) + 1), FORK.Array("d", len(jobs))

    def child(nth: int) -> None:
        start.wait()
        began = time.monotonic()
        jobs[nth]()
        ends[nth] = time.monotonic() - began

    children = [FORK.Process(target=child, args=[nth]) for nth in range(len(jobs))]
    for process in children:
        process.start()
    start.wait()
    for process in children:
        process.join()
        assert process.exitcode == 0, "a job has failed"
    return float(max(ends[:]))


@contextmanager
def beside(*steps: Job) -> Iterator[None]:
    """Repeat each step in a process while the block runs."""
    is_over = mmap.mmap(-1, 1)

    def repeat(step: Job) -> None:
        while not is_over[0]:
            step()

    children = [FORK.Process(target=repeat, args=[step]) for step in steps]
    for process in children:
        process.start()
    time.sleep(1)
    yield
    is_over[0] = 1
    for process in children:
        process.join()
        assert process.exitcode == 0, "a background job has failed"


def median_ms(step: Callable[[Item], object], items: Iterable[Item]) -> float:
    """Return the median time of the step."""
    times = []
    for item in items:
        began = time.monotonic()
        step(item)
        times.append(time.monotonic() - began)
    return statistics.median(times) * 1000


@contextmanager
def opened(path: Path, flags: int = os.O_RDONLY) -> Iterator[int]:
    """Yield a descriptor. Python's `open` would add system calls."""
    file = os.open(path, flags, 0o666)
    yield file
    os.close(file)


def write(path: Path, size: int = 0) -> None:
    """Create a file of random bytes, and sync it if it is large."""
    with opened(path, os.O_WRONLY | os.O_CREAT) as file:
        for at in range(0, size, MIB):
            os.write(file, NOISE[: size - at])
        if size >= MIB:
            os.fsync(file)


def scan(path: Path, flags: int = 0) -> None:
    """Read a file from end to end."""
    buffers = [mmap.mmap(-1, MIB)]
    with opened(path, os.O_RDONLY | flags) as file:
        while os.readv(file, buffers):
            pass


def pages(size: int, count: int) -> list[int]:
    """Return the offsets of different random pages."""
    return random.sample(range(0, size, PAGE), count)


def overwrite_durably(file: int, at: int) -> None:
    """Write a page, and call fdatasync."""
    os.pwrite(file, NOISE[:PAGE], at)
    os.fdatasync(file)


def sparse(system: System) -> Rows:
    """Read a fiftieth of a file's 8 KiB pages in order, as a bitmap scan of a database does."""
    size = 256 * MIB
    places = sorted(random.sample(range(0, size, 2 * PAGE), size // (100 * PAGE)))
    with system.mounts() as (top,):
        write(top / "file", size)
    with system.mounts() as (top,), opened(top / "file") as file:
        took = seconds(lambda: [os.pread(file, 2 * PAGE, at) for at in places])
        (top / "file").unlink()
    yield "read sparse pages in order, ms each", took * 1000 / len(places)


def aged(system: System) -> Rows:
    """Scan a file before and after random overwrites."""
    size = 128 * MIB
    for percent in 0, 10, 50:
        with system.mounts() as (top,):
            write(top / "file", size)
            with opened(top / "file", os.O_WRONLY) as file:
                for at in pages(size, size // PAGE * percent // 100):
                    os.pwrite(file, NOISE[at % MIB :][:PAGE], at)
                os.fsync(file)
        with system.mounts() as (top,):
            took = seconds(partial(scan, top / "file"))
            (top / "file").unlink()
        yield (
            f"scan a file with {percent} % of its pages overwritten, ms per MiB",
            took * 1000 * MIB / size,
        )


def synced(system: System) -> Rows:
    """Overwrite a page and call fdatasync."""
    count = 150

    def overwrite(path: Path) -> None:
        with opened(path, os.O_WRONLY) as file:
            for at in pages(MIB, count):
                overwrite_durably(file, at)

    for title, programs, mounts in (
        ("one program", 1, 1),
        ("four programs", 4, 1),
        ("twelve mounts", 12, 12),
    ):
        with system.mounts(mounts) as tops:
            paths = [tops[nth % mounts] / f"{programs}.{nth}" for nth in range(programs)]
            for path in paths:
                write(path, MIB)
            took = seconds(*(partial(overwrite, path) for path in paths))
        yield f"overwrite and fdatasync, {title}, ms", took * 1000 / count


def tree(system: System) -> Rows:
    """Change each file of a tree that another mount has made."""
    dirs, files = 10, 100
    with system.mounts() as (top,):
        for number in range(dirs * files):
            (top / "tree" / str(number // files)).mkdir(parents=True, exist_ok=True)
            write(top / "tree" / str(number // files) / str(number), 100)
    for command, target in ("chmod -R g+w", ""), ("cp -al", "links"):
        with system.mounts() as (top,):
            line = f"cd {top} && {command} tree {target} && sync ."
            took = seconds(partial(run, "sh", "-c", line))
        yield f"`{command}` of an old tree, ms per file", took * 1000 / (dirs * files)


def listing(system: System) -> Rows:
    """List directories that the mount has not seen."""
    dirs, names = [str(number) for number in range(5)], 3000
    with system.mounts() as (top,):
        for name in dirs:
            (top / name).mkdir()
            for number in range(names):
                os.mknod(top / name / f"file-{number}")
    with system.mounts() as (top,):
        yield "list 3,000 names, cold, ms", median_ms(os.listdir, (top / name for name in dirs))


def snapshot(system: System) -> Rows:
    """Repeat a stat of a path with eight directories. A snapshot of MooseFS is an ordinary tree."""
    deep = Path(*"abcdefgh")
    with system.mounts() as (top,):
        (top / deep).mkdir(parents=True)
        write(top / deep / "file")
        places = {"the live tree": top}
        if system.name != "mfs":
            run(f"{system.name}/admin", "snapshot", "create", top.parent, system.top)
            places["a snapshot"] = top / ".snapshots" / system.top
        for title, place in places.items():
            yield (
                f"stat a deep path in {title}, ms",
                median_ms(os.stat, [str(place / deep / "file")] * 2000),
            )
        if system.name != "mfs":
            run(f"{system.name}/admin", "snapshot", "delete", top.parent, system.top)


def locks(system: System) -> Rows:
    """Two mounts take the lock of one file, first in turns and then in competition."""
    count = 300

    def lock(file: int, *, counts: bool = False) -> None:
        fcntl.flock(file, fcntl.LOCK_EX)
        if counts:
            os.pwrite(file, b"%8d" % (int(os.pread(file, 8, 0) or 0) + 1), 0)
        fcntl.flock(file, fcntl.LOCK_UN)

    def compete(file: int) -> None:
        for _ in range(count):
            lock(file)

    with (
        system.mounts(2) as tops,
        opened(tops[0] / "lock", os.O_RDWR | os.O_CREAT) as first,
        opened(tops[1] / "lock", os.O_RDWR) as second,
    ):
        turns = [first, second] * count
        yield "lock and unlock, two mounts in turns, ms", median_ms(lock, turns)
        took = seconds(partial(compete, first), partial(compete, second))
        yield "the same in competition, ms", took * 1000 / len(turns)
        yield (
            "the same in turns, with a read and a write, ms",
            median_ms(partial(lock, counts=True), turns),
        )


def storm(system: System) -> Rows:
    """Sync small writes while eight programs of another user make and remove directories."""

    def make_and_remove(top: Path, nth: int) -> None:
        os.setuid(NOBODY)
        for step in os.mkdir, os.rmdir:
            for number in range(500):
                step(top / f"{nth}" / str(number))

    def sync_times(top: Path) -> float:
        with opened(top / "file", os.O_WRONLY) as file:
            return median_ms(partial(overwrite_durably, file), pages(MIB, 150))

    with system.mounts(2) as tops:
        write(tops[0] / "file", MIB)
        for nth in range(8):
            (tops[1] / str(nth)).mkdir()
            os.chown(tops[1] / str(nth), NOBODY, NOBODY)
        yield "synced write, alone, ms", sync_times(tops[0])
        for title, top in ("another mount", tops[1]), ("the same mount", tops[0]):
            with beside(*(partial(make_and_remove, top, nth) for nth in range(8))):
                yield f"beside another user's mkdir storm on {title}, ms", sync_times(tops[0])


def short_reads(system: System) -> Rows:
    """Read random pages beside four streams."""
    size, buffers = 96 * MIB, [mmap.mmap(-1, PAGE)]
    with system.mounts() as (top,):
        for number in range(5):
            write(top / str(number), size)
    for nth, whose in enumerate(["the same mount", "another mount"]):
        with system.mounts(2) as tops, opened(tops[0] / "0", os.O_RDONLY | os.O_DIRECT) as file:
            streams = (
                partial(scan, tops[nth] / str(number), os.O_DIRECT) for number in range(1, 5)
            )
            with beside(*streams):
                took = median_ms(partial(os.preadv, file, buffers), pages(size, 300))
        yield f"read 4 KiB beside four streams of {whose}, ms", took
    with system.mounts() as (top,):
        run("rm", "-r", top)


def postgres(system: System) -> Rows:
    """Run pgbench with four clients, and then scan its table through a new mount."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
    sql = partial(
        run,
        "runuser",
        "-u",
        "postgres",
        "--",
        "env",
        f"PATH={programs}:/usr/bin",
        "PGHOST=127.0.0.1",
    )

    @contextmanager
    def database(top: Path) -> Iterator[None]:
        sql(
            "pg_ctl",
            "-D",
            top / "data",
            "-l",
            "/dev/null",
            "-o",
            "-k '' -c autovacuum=off",
            "start",
        )
        yield
        sql("pg_ctl", "-D", top / "data", "stop")

    with system.mounts() as (top,):
        sql("initdb", "--no-sync", "-A", "trust", top / "data")
        with database(top):
            sql("pgbench", "-i", "-s", "10")
            report = sql("pgbench", "-n", "-c", "4", "-T", "10")
    yield (
        "pgbench, four clients, ms per transaction",
        float(re.findall(r"latency average = (\S+)", report)[0]),
    )
    with system.mounts() as (top,), database(top):
        took = seconds(partial(sql, "psql", "-c", "select sum(abalance) from pgbench_accounts"))
    yield "scan its table of a million rows, cold, ms", took * 1000


def parquet(system: System) -> Rows:
    """Read two of the 100 columns of a file with 40 row groups."""
    start = "import numpy, pyarrow, sys, time; from pyarrow import parquet; path = sys.argv[1]\n"
    writing = (
        "table = pyarrow.table({f'c{n}': numpy.random.rand(400_000) for n in range(100)})\n"
        "parquet.write_table(table, path, row_group_size=10_000, use_dictionary=False)"
    )
    reading = (
        "began = time.monotonic()\n"
        "parquet.ParquetFile(path).read(columns=['c10', 'c60'])\n"
        "print(time.monotonic() - began)"
    )
    with system.mounts() as (top,):
        run(sys.executable, "-c", start + writing, top / "file")
    with system.mounts() as (top,):
        took = float(run(sys.executable, "-c", start + reading, top / "file"))
        (top / "file").unlink()
    yield "read two of 100 Parquet columns, cold, ms", took * 1000


def on_four_mounts(system: System, command: str) -> str:
    """Run an MPI program with one rank on each mount, as if each had a machine of its own."""
    line = "mpirun --allow-run-as-root --oversubscribe --bind-to none --mca btl self,vader "
    command = f"env IOR_FAKE_NODES=4 IOR_FAKE_TASK_PER_NODES=1 {command}"
    with system.mounts(4) as tops:
        line += " : ".join(f"-n 1 --wdir {top} {command}" for top in tops)
        return run(*line.split())


def ior(system: System) -> Rows:
    """IO500's ior-hard: ranks interleave records in one file, and each reads another's."""
    # MooseFS refuses some of the ranks if all create the file at once.
    with system.mounts() as (top,):
        write(top / "file")
    load = "-C -Q 1 -E -g -e -w -r -R -G 1 -t 47008 -b 47008 -s 1000"
    report = on_four_mounts(system, f"ior {load} -o file")
    for line in report.splitlines():
        if "WARNING" in line and "exists already" not in line:
            print(f"{TITLES[system.name]}: {line}", file=sys.stderr)

    for phase, rate in dict(re.findall(r"^(write|read) +([\d.]+)", report, re.MULTILINE)).items():
        yield f"ior-hard, {phase}, ms per MiB", 1000 / float(rate)


def mdtest(system: System) -> Rows:
    """IO500's mdtest-hard: the ranks make small files in one directory, and each uses another's."""
    report = on_four_mounts(system, "mdtest -F -t -X -N 1 -n 300 -w 3901 -e 3901 -d files")
    rates = dict(re.findall(r"File (creation|stat|read|removal)\s+:?\s+([\d.]+)", report))
    for phase, rate in rates.items():
        yield f"mdtest-hard, {phase}, ms per file", 1000 / float(rate)


def main() -> None:
    """Run the named loads on the SYSTEMS of the environment, and print the medians."""
    usual = [
        postgres,
        parquet,
        ior,
        mdtest,
        sparse,
        aged,
        synced,
        tree,
        listing,
        snapshot,
        locks,
        storm,
        short_reads,
    ]
    loads = {load.__name__: load for load in usual}
    if unknown := set(sys.argv[1:]) - set(loads):
        sys.exit(f"there is no load {unknown.pop()}: choose from {', '.join(loads)}")

    systems = os.environ["SYSTEMS"].split()
    print(
        f"| load | {' | '.join(TITLES[name] for name in systems)} |\n|---|{'---:|' * len(systems)}"
    )
    for load in [loads[name] for name in sys.argv[1:]] or usual:
        rows: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        for name in systems * int(os.environ.get("RUNS", "3")):
            # MooseFS does not sync, so the next system would otherwise wait for its dirty pages.
            os.sync()
            for title, value in load(System(name)):
                rows[title][name].append(value)

        for title, found in rows.items():
            medians = (statistics.median(found[name]) if found[name] else None for name in systems)
            cells = ("" if it is None else f"{float(f'{it:.3g}'):,g}" for it in medians)
            print(f"| {title} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
