"""`pauses.py DIR PID SIGNAL` sends a signal, and then replaces the files 0 to 9 of a directory in turns.

It prints the seconds that slow replacements took, and their number. It ends when a second had no slow one.
"""
import itertools
import os
import signal
import sys
import time

SLOW = 0.2
LONGEST_RUN = 60
turns = itertools.count()


def replace():
    """Replaces the next file durably, and returns the seconds that this took."""
    began = time.monotonic()
    with open("new", "wb", buffering=0) as file:
        file.write(b"x" * 100)
        os.fsync(file.fileno())
    os.rename("new", str(next(turns) % 10))
    return time.monotonic() - began


os.chdir(sys.argv[1])
os.kill(int(sys.argv[2]), signal.Signals["SIG" + sys.argv[3]])
slow = []
began = quick_since = time.monotonic()
while time.monotonic() < min(quick_since + 1, began + LONGEST_RUN):
    if (took := replace()) > SLOW:
        slow.append(took)
        quick_since = time.monotonic()
print(f"{sum(slow):.2f} {len(slow)}")
