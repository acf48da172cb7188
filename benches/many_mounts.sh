#!/usr/bin/env bash
# The leader's memory and processor time while $1 mounts (200) share a tree of $2 files (1,000): when they walk through
# it, when they are idle for $3 seconds (10), and when another mount changes files. Needs root, iproute2 and python3.
. "$(dirname "$0")/common.sh"
count=${1:-200} files=${2:-1000} idle=${3:-10}
local_cluster 2
mounts writer
names=$(seq -f mount%g "$count")
leader=/proc/${master_pids[1]}

ticks() { awk '{ print $14 + $15 }' $leader/stat; }

# row NAME COMMAND: runs the command, and prints what the leader has used for it.
row() {
    local before=$(ticks) began=${EPOCHREALTIME/[.,]/}
    "${@:2}"
    awk -v name="$1" -v ticks=$(($(ticks) - before)) -v hertz="$(getconf CLK_TCK)" -v us=$((${EPOCHREALTIME/[.,]/} - began)) '/^VmRSS/ {
        printf "%-28s %6.2f s; the leader: %5.2f s of processor time, %d MB\n", name, us / 1e6, ticks / hertz, $2 / 1000 }' $leader/status
}

write_tree() {
    python3 -c "
import os
for n in range($files):
    os.makedirs(dir := f'writer/tree/{n // 100}', exist_ok=True)
    with open(f'{dir}/{n}', 'w') as file: file.write('x' * 100)"
    # The writer gives its directories back, so that the walks do not measure that.
    mounts first && find first/tree -printf '%s\n' > /dev/null && umount first
}
walk() { printf '%s/tree\n' $names | xargs -P 4 -I % find % -printf '%s\n' | wc -l | grep -qx $((count * entries)); }
change() { chmod 600 $(seq -f writer/tree/0/%g 0 19); }

row "$files files are written" write_tree
entries=$(find writer/tree | wc -l)
row "$count mounts start" mounts $names
row "all walk through the tree" walk
row "all are idle" sleep "$idle"
row "all walk again" walk
row "20 shared files change" change
