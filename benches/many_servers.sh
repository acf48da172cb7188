#!/usr/bin/env bash
# Mounts with fast ports write and read streams on chunkservers with slow ones, whose disks are in memory. Prints the median of
# RUNS (3) runs in MB/s, and its share of what all servers carry. The arguments are the systems: layouts of MooseNG, and
# `moosefs` with two copies (1+1 4+2 moosefs). SERVERS (12), MBITS (24), MOUNTS (1) and MIB (12, for each server) set the sizes.
# Needs root, iproute2 with tbf, jq, and MooseFS in PATH.
. "$(dirname "$0")/common.sh"
servers=${SERVERS:-12} mbits=${MBITS:-24} mounts=${MOUNTS:-1} host=10.0.0.1
bytes=$((servers * ${MIB:-12} << 20))
[ $# -gt 0 ] || set -- 1+1 4+2 moosefs
export MOOSENG_LIMITS__LOCAL_SOCKETS=0
cd /run
head -c $bytes /dev/urandom > noise1
head -c $((bytes / servers)) /dev/urandom > noise$servers
switch
for n in $(seq "$servers"); do port $n $mbits; done

# serve NUMBER COMMAND: starts a chunkserver on its machine, as a job of this shell.
serve() { nsenter --net=/run/netns/s$1 "${@:2}" & }

start_mooseng() {
    local admin="mooseng --masters $host" n
    export MOOSENG_CREDENTIALS=$PWD/credentials
    mooseng init --data master --layout "$system" > /dev/null
    mooseng-master --data master --listen $host &
    soon "$admin token chunkserver"
    for n in $(seq "$servers"); do
        mkdir s$n && serve $n mooseng-chunkserver --data s$n --join "$($admin token chunkserver 2> /dev/null)"
    done
    soon "$admin chunkserver list | grep s$servers"
    attach() { mooseng-mount $host "$1"; }
}

start_moosefs() {
    local n
    mkdir "$WORK/mfs" && mount -t tmpfs none "$WORK/mfs"
    (
        cd "$WORK"
        moosefs_master $host
        for n in $(seq "$servers"); do moosefs_chunkserver $n $host 10.0.0.$((n + 1)) on s$n; done
    )
    attach() { mfsmount "$1" -H $host -P 8421 -o mfsnice=0 > /dev/null 2>&1; }
    # All chunkservers must have registered, not only the two that a first file needs.
    sleep 10
    mkdir probe && attach probe && moosefs_has_two_copies probe && umount probe
} > /dev/null 2>&1

# measure WHAT STREAMS COMMAND: runs the command for the file {} of each stream, on new mounts.
measure() {
    local n began
    for n in $(seq "$mounts"); do mkdir -p mount$n && attach mount$n; done
    began=$EPOCHREALTIME
    for n in $(seq "$2"); do echo mount$((n % mounts + 1))/$run-$2-$n; done | xargs -P 0 -I {} "${@:3}"
    echo $began $EPOCHREALTIME | awk "{ print $bytes / 1e6 / (\$2 - \$1) }" >> "$1-$2"
    [ "$system" = moosefs ] || for n in $(seq "$2"); do
        mooseng --masters $host --json file info /$run-$2-$n | jq ".extents | length" >> extents-$2
    done
    umount mount*
}

for system; do
    mkdir /run/data && cd /run/data
    if [ "$system" = moosefs ]; then start_moosefs; stored=2; else start_mooseng; stored="(($system) / ${system%+*})"; fi
    for streams in ${STREAMS:-$servers 1}; do
        for run in $(seq "${RUNS:-3}"); do
            measure written $streams dd if=../noise$streams of={} bs=1M conv=fsync status=none
            measure read $streams cmp ../noise$streams {}
        done
        for what in "written $stored" "read 1"; do
            sort -n ${what%% *}-$streams | awk "{ all[NR] = \$1 } END { rate = all[int((NR + 1) / 2)]
                printf \"%-8s %3d streams %-7s %6.1f MB/s, %.2f of all servers\n\", \"$system\", $streams, \"${what%% *}\", rate,
                    rate * ${what#* } * 8 / $mbits / $servers }"
        done
        [ "$system" = moosefs ] || awk "{ sum += \$1 } END { printf \"%35.1f MiB in an extent\n\", $bytes / $streams / 2^20 * NR / sum }" extents-$streams
    done
    # Idle daemons of MooseFS end with the namespace.
    [ "$system" = moosefs ] || { kill $(jobs -p) && wait; }
    cd /run && rm -r data
done
