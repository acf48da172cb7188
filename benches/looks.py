"""Times single calls on the directories 1 to 100 below the given one, each with `file` and `empty` in it."""

import os
import sys
import time


def timed(times, call, *args, **named):
    began = time.perf_counter()
    call(*args, **named)
    times.append((time.perf_counter() - began) * 1000)


def expire():
    """Waits until the kernel and the mount have to ask again."""
    time.sleep(1.2)


os.chdir(sys.argv[1])
found = {"stat": [], "lookup": [], "readdir": [], "read": []}
dirs = [os.open(str(n), os.O_PATH) for n in range(1, 101)]
expire()
for one in dirs:
    timed(found["stat"], os.fstat, one)
for one in dirs:
    timed(found["lookup"], os.stat, "file", dir_fd=one)
for one in dirs:
    empty = os.open("empty", os.O_RDONLY, dir_fd=one)
    timed(found["readdir"], os.listdir, empty)
for one in dirs:
    file = os.open("file", os.O_RDONLY, dir_fd=one)
    timed(found["read"], os.read, file, 32 << 10)
print(", ".join(f"{name} {sorted(times)[98]:.1f} ms" for name, times in found.items()), "(99 of 100)")
