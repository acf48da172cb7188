"""`upgrade.py DIR DIR STOP`: each of two mounts of one directory changes files that the other one reads at once, until
the file STOP exists. Prints the rounds and the longest one of each.
"""
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor

*mounts, stop = sys.argv[1:]
FILES = 50


def work(here, there):
    own = here.split("/")[0]
    os.mkdir(f"{here}/{own}")
    contents, rounds, longest = {}, 0, 0
    while not os.path.exists(stop):
        began, name = time.monotonic(), f"{own}/{rounds % FILES}"
        contents[name] = random.randbytes(random.choice([100, 20_000, 300_000]))
        with open(f"{here}/{name}.new", "wb", buffering=0) as file:
            file.write(contents[name])
            os.setxattr(file.fileno(), "user.round", b"%d" % rounds)
            os.fsync(file.fileno())
        os.rename(f"{here}/{name}.new", f"{here}/{name}")
        os.mkdir(f"{here}/{name}.dir")
        os.rmdir(f"{there}/{name}.dir")
        with open(f"{there}/{name}", "rb") as file:
            assert file.read() == contents[name], f"{there}/{name} has other bytes"
        assert os.getxattr(f"{there}/{name}", "user.round") == b"%d" % rounds
        rounds, longest = rounds + 1, max(longest, time.monotonic() - began)
    for name, content in contents.items():
        with open(f"{there}/{name}", "rb") as file:
            assert file.read() == content, f"{there}/{name} has other bytes at the end"
    return f"{own} mount: {rounds} rounds, the longest {longest:.1f} s"


with ThreadPoolExecutor() as pool:
    print(*pool.map(work, mounts, reversed(mounts)), sep="\n")
