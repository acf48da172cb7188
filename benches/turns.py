"""Times calls on several mounts. They take turns at each call, so that a drift of the machine's speed hits all alike.

`prepare DIR` makes the files, and `measure DIR...` prints the medians in microseconds.
"""
import os
import random
import statistics
import sys
import time

# Each directory has one file, so that no answer of the masters serves two stats.
DIRS = 200
READS = 1000
READS_APART = 64 << 10


def prepare(top):
    with open(f"{top}/large", "wb") as large:
        large.write(os.urandom(READS * READS_APART))
    for n in range(DIRS):
        os.mkdir(f"{top}/{n}")
        open(f"{top}/{n}/file", "w").close()


def report(what, tops, turns, call):
    times = {top: [] for top in tops}
    for n in range(turns):
        for top in random.sample(tops, len(tops)):
            began = time.perf_counter()
            call(top, n)
            times[top].append(time.perf_counter() - began)
    print(f"{what}:", ", ".join(f"{top} {statistics.median(times[top]) * 1e6:.0f} us" for top in tops))


def create(top, n):
    with open(f"{top}/new/{n}", "wb", buffering=0) as file:
        file.write(b"x" * 4096)


def measure(tops):
    dirs = {top: [os.open(f"{top}/{n}", os.O_PATH) for n in range(DIRS)] for top in tops}
    report("stat, cold", tops, DIRS, lambda top, n: os.stat("file", dir_fd=dirs[top][n]))
    large = {top: os.open(f"{top}/large", os.O_RDONLY) for top in tops}
    for top in tops:
        os.posix_fadvise(large[top], 0, 0, os.POSIX_FADV_RANDOM)
        os.mkdir(f"{top}/new")
    places = random.sample(range(READS), READS)
    report("random 4 KiB read", tops, READS, lambda top, n: os.pread(large[top], 4096, places[n] * READS_APART))
    report("mkdir", tops, 3000, lambda top, n: os.mkdir(f"{top}/new/dir{n}"))
    report("create + 4 KiB + close", tops, 3000, create)


if sys.argv[1] == "prepare":
    prepare(sys.argv[2])
else:
    measure(sys.argv[2:])
