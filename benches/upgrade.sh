#!/usr/bin/env bash
# Upgrades a cluster from the programs in the directory $1 to this build, daemon by daemon, while an old and a new mount
# work. Fails if a call fails, if a synced file is wrong, or if the rules rise before the last master knows them. Prints
# the longest wait of each mount. With --roll-back as $2 it first holds the upgrade, and takes all daemons back to the old
# programs. Needs root, and Debian's iproute2 and python3.
old=$(realpath "${1:?name the directory with the programs of an earlier release}")
for program in mooseng mooseng-master mooseng-chunkserver mooseng-mount; do
    [[ -x $old/$program ]] || { echo "$old has no $program: name the directory with the programs of an earlier release" >&2; exit 1; }
done
. "$(dirname "$0")/common.sh"
admin="mooseng --masters $host"

# replace PID: stops a daemon, and waits until it has ended.
replace() { kill "$1" && soon "! kill -0 $1"; }
# rises: counts the masters' reports that the rules have risen.
rises() { grep -cE 'all masters (know rules|support feature level)' masters.log || true; }

export MOOSENG_LOG__LEVEL=info
PATH=$old:$PATH local_cluster 3 3 2>> masters.log
export MOOSENG_LOG__LEVEL=error
"$old/mooseng" --masters $host volume create /load > /dev/null
"$old/mooseng" --masters $host quota /load --bytes 100G > /dev/null
PATH=$old:$PATH mounts old
mounts new
python3 "$BENCHES/upgrade.py" old/load new/load stop &
load=$!

before=$(rises)

# install_masters PROGRAMS [COMMAND]: restarts each master with the programs in that directory, and runs the command after
# the first one.
install_masters() {
    for n in 1 2 3; do
        sleep 5
        [[ $before = "$(rises)" ]]
        replace "${master_pids[$n]}"
        PATH=$1:$PATH MOOSENG_LOG__LEVEL=info local_master $n 2>> masters.log
        soon "mooseng --masters $(master_address $n) status"
        [[ $n != 1 ]] || ${2:-true}
        "$old/mooseng" --masters $host snapshot create /load "after-$((++snapshots))" > /dev/null
    done
}

install_chunkservers() {
    for n in 1 2 3; do
        sleep 5
        replace "$(pgrep -f "mooseng-chunkserver --data server$n")"
        PATH=$1:$PATH mooseng-chunkserver --data server$n --listen $host:943$n --masters $host &
    done
}

new=$(dirname "$(command -v mooseng)")
snapshots=0
if [[ ${2:-} = --roll-back ]]; then
    install_masters "$new" "$admin upgrade hold"
    install_chunkservers "$new"
    $admin upgrade status
    $admin check
    install_masters "$old"
    install_chunkservers "$old"
    "$old/mooseng" --masters $host check
    install_masters "$new"
    sleep 5
    [[ $before = "$(rises)" ]]
    $admin upgrade finalize
else
    install_masters "$new"
fi
soon '[[ $(rises) -gt $before ]]'
install_chunkservers "$new"
sleep 5
touch stop
wait $load
for n in $(seq $snapshots); do diff -r {old,new}/load/.snapshots/after-$n; done
$admin check
