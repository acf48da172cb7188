"""The programs of tenants.sh. The first argument names a function below."""

import contextlib
import itertools
import json
import mmap
import multiprocessing
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

PIECE = 64 << 10
SECONDS = 10


def admin(*words: str) -> Any:
    """The result of a command."""
    command = ["mooseng", "--json", *words]
    return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def delay(one: str, two: str) -> None:
    """From before a change on one mount until the watcher on the other one has printed it."""
    pipe = subprocess.PIPE
    with subprocess.Popen(["mooseng", "watch", two], stdout=pipe, stderr=pipe) as watch:
        assert watch.stdout and watch.stderr
        watch.stderr.readline()
        directory = os.open(one, os.O_RDONLY)
        times = []
        for number in range(500):
            time.sleep(number % 20 / 1000)
            began = time.monotonic()
            os.mkdir(f"{one}/{number}")
            os.fsync(directory)
            watch.stdout.readline()
            times.append((time.monotonic() - began) * 1000)
        watch.terminate()
    times.sort()
    print(f"a change is printed after {times[250]:.1f} ms; the slowest of 500 {times[-1]:.1f} ms")
    assert times[495] < 50


def creates(*mounts: str) -> None:
    """Files of 4 KiB with the commit of the last one, on both mounts in turns."""
    rates: dict[str, list[float]] = {mount: [] for mount in mounts}
    data = os.urandom(4096)
    for turn in range(15):
        for mount in mounts[:: 1 if turn % 2 else -1]:
            folder = f"{mount}/deep/in/a/tree/{turn}"
            os.makedirs(folder)
            began = time.monotonic()
            for number in range(3000):
                with open(f"{folder}/{number}", "wb", 0) as file:
                    file.write(data)
                    if number == 2999:
                        os.fsync(file)
            rates[mount].append(3000 / (time.monotonic() - began))
            time.sleep(0.5)
    fed, plain = (statistics.median(rates[mount]) for mount in mounts)
    print(f"creates in a second: {fed:.0f} with a feed, {plain:.0f} without, {fed / plain:.2f}")
    assert fed >= 0.9 * plain


def step_of(kind: str, mount: str) -> Callable[[], int]:
    """A function that does one step, and returns the calls or bytes of that."""
    file = os.open(f"{mount}/{os.getpid()}", os.O_CREAT | os.O_RDWR | os.O_DIRECT)
    buffer = mmap.mmap(-1, PIECE)
    buffer.write(os.urandom(PIECE))
    os.pwrite(file, buffer, 0)
    os.fsync(file)
    if kind == "write":
        return lambda: os.pwrite(file, buffer, 0)
    if kind == "read":
        return lambda: os.preadv(file, [buffer], 0)
    if kind == "creates":
        own = tempfile.mkdtemp(dir=mount)
        return lambda: bool(tempfile.mkdtemp(dir=own))
    modes = itertools.cycle([0o600, 0o644])

    def change_mode() -> int:
        os.fchmod(file, next(modes))
        return 1

    return change_mode


@contextlib.contextmanager
def greedy(kind: str, mounts: tuple[str, ...]) -> Iterator[Callable[[], int]]:
    """Runs a program on each mount. Gives a function that says how much they have done."""
    done = multiprocessing.RawArray("q", len(mounts))
    ready = multiprocessing.Barrier(len(mounts) + 1)

    def run(nth: int) -> None:
        step = step_of(kind, mounts[nth])
        ready.wait()
        while True:
            done[nth] += step()

    programs = [multiprocessing.Process(target=run, args=[nth]) for nth in range(len(mounts))]
    for program in programs:
        program.start()
    ready.wait()
    try:
        yield lambda: sum(done)
    finally:
        for program in programs:
            program.kill()
        for program in programs:
            program.join()


def share(kind: str, limit: str, *mounts: str) -> None:
    """The part of a limit that greedy programs get together."""
    with greedy(kind, mounts) as done:
        time.sleep(SECONDS)
        part = done() / SECONDS / int(limit)
    print(f"--{kind} {limit}: {len(mounts)} mounts get {part:.2f} of it in their first {SECONDS} s")
    assert 0.9 <= part <= 1.1


def neighbour(modest: str, *others: str) -> None:
    """The modest tenant syncs a new mode each 5 ms."""
    file = os.open(f"{modest}/file", os.O_CREAT | os.O_RDWR)

    def median_ms() -> float:
        times = []
        for number in range(400):
            began = time.monotonic()
            os.fchmod(file, 0o600 + number % 2)
            os.fsync(file)
            times.append((time.monotonic() - began) * 1000)
            time.sleep(0.005)
        return statistics.median(times)

    found: dict[str, list[float]] = {"alone": [], "none": [], "500": []}
    for _ in range(5):
        found["alone"].append(median_ms())
        for limit in "none", "500":
            admin("quota", "/greedy", "--calls", limit)
            with greedy("creates", others * 2):
                time.sleep(1)
                found[limit].append(median_ms())
        time.sleep(1)
    alone, free, limited = (statistics.median(times) for times in found.values())
    print(f"a call takes {alone:.2f} ms alone, {free:.2f} ms beside a greedy tenant,", end=" ")
    print(f"and {limited:.2f} ms if that has 500 calls a second")
    assert limited <= 1.5 * alone


def storm(mount: str) -> None:
    """From the start of a storm of stat calls until `top` has its user and job first."""
    program = f"import os\nfor n in range(10**9): os.path.exists(f'{mount}/{{n}}')"
    times = []
    for user in range(1000, 1010):
        time.sleep(2.3)
        began = time.monotonic()
        with subprocess.Popen(["/usr/bin/python3", "-c", program], user=user) as stats:
            while not any(
                it["uid"] == user and it["job"] for it in admin("top", "--by", "job")[:1]
            ):
                time.sleep(0.05)
            times.append(time.monotonic() - began)
            stats.kill()
    print(f"top names a storm after {statistics.median(times):.1f} s, at most {max(times):.1f} s")
    assert max(times) < 3


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
