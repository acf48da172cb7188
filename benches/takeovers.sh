#!/usr/bin/env bash
# Upgrades a mount TAKEOVERS (100) times under fsx and two processes of SQLite, and prints the longest pause of a program that only
# asks for attributes. Fails at any error, and at a pause above a second.
# Needs root, Debian's iproute2 and python3, and `fsx` from `cargo install fsx`.
. "$(dirname "$0")/common.sh"
local_cluster 3
mounts here there
fsx -S 1 -P . here/fsx > fsx.log 2>&1 &
fsx=$!
python3 - "${TAKEOVERS:-100}" <<'END'
import multiprocessing, os, sqlite3, statistics, subprocess, sys, time

def insert(over, done):
    base = sqlite3.connect("here/base", timeout=60)
    while not over.is_set():
        with base:
            base.execute("insert into rows values (?)", [os.urandom(3000)])
        with done.get_lock():
            done.value += 1

def look(over, longest):
    while not over.wait(0.001):
        began = time.monotonic()
        os.getxattr("here", "mooseng.stats")
        longest.value = max(longest.value, time.monotonic() - began)

sqlite3.connect("here/base").executescript("pragma journal_mode = wal; create table rows (data)").connection.close()
over, done, longest = multiprocessing.Event(), multiprocessing.Value("i"), multiprocessing.Value("d")
programs = [multiprocessing.Process(target=run, args=(over, value), daemon=True) for run, value in [(insert, done)] * 2 + [(look, longest)]]
for program in programs:
    program.start()
pauses = []
for _ in range(int(sys.argv[1])):
    subprocess.run(["mooseng-mount", "--upgrade", "here"], check=True)
    time.sleep(0.3)
    pauses.append(longest.value)
    longest.value = 0
over.set()
assert all(program.join() or program.exitcode == 0 for program in programs)
base = sqlite3.connect("there/base")
assert base.execute("pragma integrity_check").fetchone() == ("ok",)
assert base.execute("select count(*) from rows").fetchone() == (done.value,)
print(f"{len(pauses)} takeovers, {done.value} transactions; pauses: median {statistics.median(pauses) * 1e3:.0f} ms, longest {max(pauses) * 1e3:.0f} ms")
assert max(pauses) < 1
END
# fsx ends at its first error.
kill $fsx || { tail fsx.log; exit 1; }
