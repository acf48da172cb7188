"""The rounds of all.sh. `measure.py RESULTS SECONDS [--quick]` measures the mounts in the current directory.

The file RESULTS gets the conditions and every value of every round. It is written after each round.
"""
import json
import os
import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

MIB = 1 << 20
FULL = {"size-mib": 256, "files": 1000, "accesses": 1000, "tree-files": 1000, "exchanges": 100, "seconds": 2}
QUICK = {"size-mib": 8, "files": 40, "accesses": 40, "tree-files": 40, "exchanges": 5, "seconds": 1}
ROUNDS_MAX = 5
# The directories of the mounts. A system with a second mount has it on the same name with "-2".
SYSTEMS = ["mooseng", "tls", "moosefs", "passthrough"]
SHARED = SYSTEMS[:3]


def output(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False).stdout.strip()


def conditions():
    def version(*command):
        return re.search(r"\d+(\.\d+)+", output(*command))[0]

    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return {
        "cores": len(os.sched_getaffinity(0)),
        "processor": re.sub(r"\((R|TM)\)", "", model[1]) if model else os.uname().machine,
        "memory_gib": round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30),
        "disk": output("findmnt", "--noheadings", "--first-only", "--output", "FSTYPE", "--target", "."),
        "linux": re.match(r"\d+\.\d+", os.uname().release)[0],
        "mooseng": version("mooseng", "--version"),
        "moosefs": version("mfsmaster", "-v"),
        "libfuse": version("pkg-config", "--modversion", "fuse3"),
    }


def bench(workloads, *, shared=False):
    """A measurement that runs these workloads of `mooseng bench`. Counts of errors come with the number of attempts."""

    def measure(system, sizes):
        flags = [f"--{name}={size}" for name, size in sizes.items()] + [f"--second={system}-2"] * shared
        report = output("mooseng", "--json", "bench", system, "--rounds=1", f"--only={workloads}", *flags)
        report = json.loads(report or "{}")
        if "results" not in report:
            sys.exit(f"{workloads} has failed on {system}")
        for one in report["left_out"]:
            print(f"not measured on {system}: {one['name']}: {one['reason']}", file=sys.stderr)
        for row in report["results"]:
            place = row["places"][0]
            yield f"{row['name']} [{row['unit']}]", [place["count"], place["of"]] if "of" in place else place["median"]

    measure.__name__ = workloads
    return measure


def drop_caches(system):
    os.sync()
    if system in ("mooseng", "tls"):
        os.setxattr(system, "mooseng.drop_caches", b"1")
    Path("/proc/sys/vm/drop_caches").write_text("3")


def small_files(system, sizes):
    """The workload `small-files` of `mooseng bench` has sixteen measurements and pauses, which would leave time for fewer rounds."""
    top, content = Path(system, "small"), os.urandom(4096)
    files = [f"{top}/{number}" for number in range(sizes["files"])]

    def rate(step):
        began = time.monotonic()
        for file in files:
            step(file)
        return len(files) / (time.monotonic() - began)

    # Python's `open` would add calls of its own, each of which may be a FUSE request.
    def create(path):
        file = os.open(path, os.O_CREAT | os.O_WRONLY)
        os.write(file, content)
        os.close(file)

    def check(path):
        file = os.open(path, os.O_RDONLY)
        found = os.read(file, len(content))
        os.close(file)
        assert found == content, f"{path} has other bytes"

    top.mkdir()
    yield "small files created [1/s]", rate(create)
    drop_caches(system)
    yield "small files stat [1/s]", rate(os.stat)
    drop_caches(system)
    yield "small files read [1/s]", rate(check)
    shutil.rmtree(top)


def together(step, places, mib):
    """Calls `step(path, offset, mib)` for all places at once. Returns the MB/s of all."""
    began = time.monotonic()
    with ThreadPoolExecutor(len(places)) as pool:
        list(pool.map(lambda place: step(*place, mib), places))
    return len(places) * mib * MIB / 1e6 / (time.monotonic() - began)


def write(path, offset, mib):
    # MooseFS does not store zeros.
    piece = os.urandom(MIB)
    with open(path, "r+b") as file:
        file.seek(offset)
        for _ in range(mib):
            file.write(piece)
        file.flush()
        os.fsync(file.fileno())


def read(path, offset, mib):
    piece = bytearray(MIB)
    with open(path, "rb") as file:
        file.seek(offset)
        for _ in range(mib):
            assert file.readinto(piece) == MIB, f"{path} is too short"


def two_streams(system, sizes):
    mib, files = sizes["size-mib"] // 2, [Path(system, name) for name in ("a", "b")]
    for file in files:
        file.touch()
    places = [(file, 0) for file in files]
    yield "two streams written [MB/s]", together(write, places, mib)
    drop_caches(system)
    yield "two streams read [MB/s]", together(read, places, mib)
    for file in files:
        file.unlink()


def one_file(system, sizes):
    # The second mount may remember a name of an earlier round.
    mib, name = sizes["size-mib"] // 2, f"file-{time.monotonic_ns()}"
    Path(system, name).touch()
    places = [(Path(system, name), 0), (Path(f"{system}-2", name), mib * MIB)]
    yield "two mounts write one file [MB/s]", together(write, places, mib)
    Path(system, name).unlink()


MEASUREMENTS = [
    (bench("large-file"), SYSTEMS),
    (two_streams, SYSTEMS),
    (small_files, SYSTEMS),
    (bench("data-set"), SYSTEMS),
    (bench("source-tree"), SYSTEMS),
    (one_file, SHARED),
    (bench("exchanges,hand-overs,appends,creates,names", shared=True), SHARED),
]


def one_round(number, sizes):
    values = {system: {} for system in SYSTEMS}
    for measure, systems in MEASUREMENTS:
        first = number % len(systems)
        for system in systems[first:] + systems[:first]:
            # What one system has left in the page cache must not be written while the next one is measured.
            os.sync()
            print(f"round {number + 1}: {measure.__name__}, {system}", file=sys.stderr)
            values[system].update(measure(system, sizes))
    return values


def main(path, seconds, is_quick):
    end, longest = time.monotonic() + seconds, 0
    results = {"quick": is_quick, "sizes": QUICK if is_quick else FULL, **conditions(), "rounds": []}
    path.parent.mkdir(parents=True, exist_ok=True)
    for number in range(1 if is_quick else ROUNDS_MAX):
        began = time.monotonic()
        if began + longest > end:
            break
        results["rounds"].append(one_round(number, results["sizes"]))
        path.write_text(json.dumps(results, indent=1))
        took = time.monotonic() - began
        longest = max(longest, took)
        print(f"round {number + 1} took {took:.0f} s", file=sys.stderr)


main(Path(sys.argv[1]), int(sys.argv[2]), "--quick" in sys.argv)
