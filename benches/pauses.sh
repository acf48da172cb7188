#!/usr/bin/env bash
# How long a writer waits when a mount that shares its files is stopped or killed, and when the leader of three masters
# is killed: alone, and with $1 idle mounts (100) that share its directory. The leader dies $2 times (5) in each case.
# Needs root, iproute2 and python3.
. "$(dirname "$0")/common.sh"
idle=${1:-100} kills=${2:-5}
# The masters would log each call to the dead leader.
MOOSENG_LOG__LEVEL+=,openraft=off
local_cluster 2 3
mounts writer
admin="mooseng --masters $(master_address 1),$(master_address 2),$(master_address 3)"

# pause DIR PID SIGNAL: the seconds for which the writer waits, and in how many calls.
pause() { python3 "$BENCHES/pauses.py" writer/$1 $2 $3; }
prepare() { mkdir writer/$1 && touch writer/$1/{0..9}; }

# leader_dies NAME DIR [MOUNTS]: before each death the mounts list the directory.
leader_dies() {
    local n leader
    prepare $2
    for _ in $(seq "$kills"); do
        for n in "${@:3}"; do ls -l $n/$2; done > /dev/null
        soon "$admin master list | grep leader"
        leader=$($admin master list | awk '/leader/ { print substr($1, 2) }')
        pause $2 ${master_pids[leader]} KILL >> $2.pauses
        local_master $leader
        soon "mooseng --masters $(master_address $leader) status"
        # The next election needs this master, so it must have caught up.
        sleep 1
    done
    sort -n $2.pauses | awk -v name="$1" '{ all[NR] = $1 }
        END { printf "%s: median pause %.2f s (%.2f to %.2f)\n", name, all[int(NR / 2) + 1], all[1], all[NR] }'
}

leader_dies "leader killed under a lone writer" lone
mounts $(seq -f idle%g "$idle")
leader_dies "leader killed, $idle idle mounts share the directory" shared $(seq -f idle%g "$idle")
umount idle*

for signal in STOP KILL; do
    prepare $signal && mkdir sharer-$signal
    mooseng-mount -f $host sharer-$signal &
    sharer=$!
    disown
    soon "mountpoint sharer-$signal"
    ls -l sharer-$signal/$signal > /dev/null && cat sharer-$signal/$signal/*
    pause $signal $sharer $signal | awk -v signal=$signal '{ printf "a sharing mount gets SIG%s: the writer waits %.2f s in %d calls\n", signal, $1, $2 }'
    [ $signal = KILL ] || kill -CONT $sharer
done
