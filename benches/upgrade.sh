#!/usr/bin/env bash
# Upgrades a cluster from the programs in the directory $1 to this build, daemon by daemon, while an old and a new mount
# work. Fails if a call fails, if a synced file is wrong, or if the rules rise before the last master knows them. Prints
# the longest wait of each mount. Needs root, and Debian's iproute2 and python3.
old=$(realpath "${1:?name the directory with the programs of an earlier release}")
for program in mooseng mooseng-master mooseng-chunkserver mooseng-mount; do
    [[ -x $old/$program ]] || { echo "$old has no $program: name the directory with the programs of an earlier release" >&2; exit 1; }
done
. "$(dirname "$0")/common.sh"
admin="mooseng --masters $host"

# replace PID: stops a daemon, and waits until it has ended.
replace() { kill "$1" && soon "! kill -0 $1"; }
# rises: counts the masters' reports that the rules have risen.
rises() { grep -c 'all masters know rules' masters.log || true; }

export MOOSENG_LOG__LEVEL=info
PATH=$old:$PATH local_cluster 3 3 2>> masters.log
export MOOSENG_LOG__LEVEL=error
"$old/mooseng" --masters $host volume create /load > /dev/null
"$old/mooseng" --masters $host quota /load --bytes 100G > /dev/null
PATH=$old:$PATH mounts old
mounts new
python3 "$BENCHES/upgrade.py" old/load new/load stop &
load=$!

for n in 1 2 3; do
    sleep 5
    [[ ${before:=$(rises)} = "$(rises)" ]]
    replace "${master_pids[$n]}"
    MOOSENG_LOG__LEVEL=info local_master $n 2>> masters.log
    soon "mooseng --masters $(master_address $n) status"
    "$old/mooseng" --masters $host snapshot create /load after-$n > /dev/null
done
soon '[[ $(rises) -gt $before ]]'
for n in 1 2 3; do
    sleep 5
    replace "$(pgrep -f "mooseng-chunkserver --data server$n")"
    mooseng-chunkserver --data server$n --listen $host:943$n --masters $host &
done
sleep 5
touch stop
wait $load
for n in 1 2 3; do diff -r {old,new}/load/.snapshots/after-$n; done
$admin check
