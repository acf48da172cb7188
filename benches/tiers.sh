#!/usr/bin/env bash
# Four chunkservers of the kind `fast` have ports of 96 Mbit/s, and four of the kind `slow` ports of 24. Four streams write and read
# two copies: on the fast servers alone, beside the slow ones without a kind, and with a class that wants the fast kind. Prints
# the medians of RUNS (3) runs in MB/s. Then that class's data ages, and must move to the slow kind.
# Needs root, iproute2 with tbf, and jq.
. "$(dirname "$0")/common.sh"
host=10.0.0.1 streams=4 mib=${MIB:-32}
export MOOSENG_LIMITS__LOCAL_SOCKETS=0 MOOSENG_CLUSTER__MASTERS=$host
cd /run
head -c ${mib}M /dev/urandom > noise
switch
for n in 1 2 3 4; do port $n 96 && port $((n + 4)) 24; done
mooseng init --data master --layout 1+1 > /dev/null
mooseng-master --data master --listen $host &
soon "mooseng history / off"

# servers KIND NUMBER...: starts these chunkservers.
servers() {
    for n in "${@:2}"; do
        mkdir s$n
        on s$n mooseng-chunkserver --data s$n --disk-kinds $1 --join "$(mooseng token chunkserver 2> /dev/null)" &
    done
    soon "mooseng chunkserver list | grep s$n"
}

# timed FILE COMMAND: runs the command for the file {} of each stream on a new mount, and adds its MB/s to FILE.
timed() {
    mkdir -p mount && mooseng-mount $host mount
    local began=$EPOCHREALTIME
    seq -f "mount/%g" $streams | xargs -P 0 -I {} "${@:2}"
    echo $began $EPOCHREALTIME | awk "{ print $streams * $mib * 2^20 / 1e6 / (\$2 - \$1) }" >> "$1"
    umount mount
}

measure() {
    rm -f written read
    for _ in $(seq "${RUNS:-3}"); do
        timed written dd if=noise of={} bs=1M conv=fsync status=none
        timed read cmp noise {}
    done
    for what in written read; do
        sort -n $what | awk "{ all[NR] = \$1 } END { printf \"%-16s %-7s %5.1f MB/s\n\", \"$1\", \"$what\", all[int((NR + 1) / 2)] }"
    done
}

servers fast 1 2 3 4
measure "fast ones alone"
mooseng move limit 0 > /dev/null
servers slow 5 6 7 8
measure "without a kind"
mooseng class create default 1+1 --on fast > /dev/null
measure "on the fast kind"

mooseng class create default 1+1 --on fast --after 5s --on slow > /dev/null
mooseng move limit default > /dev/null
began=$SECONDS
until mooseng --json status | jq -e '[.servers[].disks[] | select(.kind == "fast").replicas] | add == 0' > /dev/null; do
    [ $((SECONDS - began)) -lt 300 ]
    sleep 1
done
echo "after $((SECONDS - began)) s the fast kind has no replica"
timed read cmp noise {}
