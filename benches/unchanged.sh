#!/usr/bin/env bash
# What a mount pays for files that another mount wrote and that do not change: `git status` of $1 files (8,000), and an
# import of large parts of Python's library. Each is measured right after its first run, and again $2 seconds (61) later.
# Needs root, git, iproute2 and python3.
. "$(dirname "$0")/common.sh"
files=${1:-8000} pause=${2:-61}
local_cluster 2
mounts writer mount

mkdir -p local/{repository,library}
python3 -c "
import os
for n in range($files):
    os.makedirs(dir := f'local/repository/{n // 1000}/{n // 50}', exist_ok=True)
    with open(f'{dir}/{n}.c', 'w') as file: file.write(f'{n}\n' * 200)"
export HOME=$WORK GIT_{AUTHOR,COMMITTER}_{NAME=bench,EMAIL=bench@localhost}
# The repository has packed objects, as after a clone.
(cd local/repository && git init -q -b main && git -c core.bigFileThreshold=1 add . && git commit -qm files)
library=$(/usr/bin/python3 -c 'import os; print(os.path.dirname(os.__file__))')
cp -a "$library"/{*.py,__pycache__,asyncio,collections,concurrent,email,http,importlib,json,logging,re,unittest,urllib} local/library
cp -a local/* writer

git_status() { git -C $1/repository status --short; }
import() { PYTHONPATH=$1/library /usr/bin/python3 -S -c 'import asyncio, http.server, json, logging.handlers, unittest, urllib.request'; }
queries() { /usr/bin/python3 -c 'import json, os; print(json.loads(os.getxattr("mount", "mooseng.stats"))["client"]["queries"])'; }
microseconds() {
    local began=${EPOCHREALTIME/[.,]/}
    "$@"
    echo $((${EPOCHREALTIME/[.,]/} - began))
}

# rows WHEN: runs both programs once on the mount, and takes the median of three local runs.
rows() {
    for program in git_status import; do
        local before=$(queries) mounted=$(microseconds $program mount) after=$(queries)
        local here=$(for _ in 1 2 3; do microseconds $program local; done | sort -n | sed -n 2p)
        echo "$mounted $here $((after - before))" | awk -v name="${program/_/ }, $1" '{
            printf "%-26s %7.1f ms, local %6.1f ms: %5.1f times, %d queries\n", name, $1 / 1000, $2 / 1000, $1 / $2, $3 }'
    done
}

# A mount caches less of what has just changed. The first status writes the index anew, because the inodes differ.
sleep 6
for dir in mount local; do git_status $dir && import $dir; done
rows "at once"
sleep "$pause"
rows "$pause s later"
