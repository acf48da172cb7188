#!/usr/bin/env bash
# Measures databases, images, data sets and many files. $1 is one of the functions below: database, synced, image, stopped,
# slow, cached, files, names, replicas.
# Needs root, and Debian's fio, iproute2, jq, postgresql and python3.
. "$(dirname "$0")/common.sh"
export MOOSENG_CLUSTER__MASTERS=$host
work() { python3 "$BENCHES/loads.py" "$@"; }
fill() { dd if=/dev/urandom of=$1 bs=1M count=$2 iflag=fullblock conv=fsync status=none; }
remount() { mooseng umount mount > /dev/null && mooseng-mount $host mount && cold; }
# rate FILE FLAGS: the reads or writes of 4 KiB that fio does in a second.
rate() { fio --name=job --filename=$1 --randrepeat=0 --minimal "${@:2}" | awk -F';' '{ print $8 + $49 }'; }
# speed OPERANDS: what dd reaches, in MB/s.
speed() { dd bs=1M "$@" 2>&1 | awk '/copied/ { printf "%d", $1 / $(NF - 3) / 1e6 }'; }

# far NAME: a machine at 10.0.1.2 whose link leads to this one, where the cluster then starts.
far() {
    host=10.0.1.1 MOOSENG_CLUSTER__MASTERS=10.0.1.1
    machine $1 && ip link add $1 type veth peer name eth0 netns $1
    ip address add $host/24 dev $1 && ip link set $1 up
    on $1 sh -c "ip address add 10.0.1.2/24 dev eth0 && ip link set eth0 up && ip route add default via $host"
}
# limit NAME MBITS: sets the speed of the link to that machine.
limit() { tc qdisc replace dev $1 root tbf rate $2mbit burst 128k latency 50ms; }

database() {
    local_cluster 3 && mounts mount && mkdir local && chmod 755 . && chown postgres mount local
    as() { runuser -u postgres -- env PATH="$(echo /usr/lib/postgresql/*/bin):$PATH" PGHOST=$host "$@"; }
    for dir in mount local; do as initdb -A trust $dir/data > /dev/null; done
    for round in 1 2 3; do
        for dir in mount local; do
            as pg_ctl -D $dir/data -o "-k ''" -w start > /dev/null
            [ $round != 1 ] || as pgbench -q -i -s 5 2> /dev/null
            for clients in 1 4; do echo "$dir, $clients: $(as pgbench -n -c $clients -T 4 | grep -o 'tps = [0-9]*')"; done
            as pg_ctl -D $dir/data -w stop > /dev/null
        done
    done | sort -s -t: -k1,1
}

# OLD names the directory with the programs of another build.
synced() {
    cluster() { mkdir $1 && cd $1 && export MOOSENG_CREDENTIALS=$PWD/credentials && local_cluster 3 3 && mounts mount && fill mount/file 256; }
    (cluster new)
    (PATH=${OLD:?name another build}:$PATH host=127.0.0.2 && cluster old)
    for _ in 1 2 3 4 5; do
        for build in new old; do
            echo "synced overwrites with three masters, $build: $(rate $build/mount/file --rw=randwrite --fdatasync=1 --runtime=2)"
        done
    done | sort -s -t: -k1,1
}

image() {
    local_cluster 3 && mounts mount && fill mount/image 2048
    reads() { remount && echo "random reads $1: $(rate mount/image --rw=randread --direct=1 --runtime=10)"; }
    reads "of the fresh image"
    echo "random writes: $(rate mount/image --rw=randwrite --norandommap --io_size=${GIB:-40}g --end_fsync=1)"
    reads "afterwards"
}

stopped() {
    local_cluster 4 && mounts mount
    local server
    for server in $(pgrep -f mooseng-chunkserver); do
        work stream write mount/file $server && kill -CONT $server && sleep 3 && remount
        work stream read mount/file $server && kill -CONT $server && rm mount/file && sleep 3
    done
}

slow() {
    far slow && local_cluster 3 && mounts mount
    # /dev/urandom itself is too slow for a timed stream.
    head -c 512M /dev/urandom > /run/noise
    writes() { for _ in 1 2 3; do echo "$1: $(speed if=/run/noise of=mount/$RANDOM conv=fsync) MB/s"; done; }
    writes "three servers"
    mkdir server4 && limit slow 50
    on slow mooseng-chunkserver --data server4 --listen 10.0.1.2 --masters $host &
    soon "mooseng chunkserver list | grep s4" && writes "and a fourth at 50 Mbit/s"
}

cached() {
    far home && local_cluster 2 && mounts near && mkdir mount local
    head -c 512M /dev/urandom | tee local/set > near/set && sync near/set
    on home mooseng-mount -o cache_dir=$WORK/cache,cache_size=640M $host mount
    mooseng warm mount/set && limit home 100
    for _ in 1 2 3; do
        for dir in mount local; do cold && echo "$dir: $(speed if=$dir/set of=/dev/null) MB/s"; done
    done | sort -s -t: -k1,1
    limit home 10000
    dd if=/dev/urandom of=cache/mooseng-cache.blocks bs=1000K seek=100 count=200 conv=notrunc,nocreat status=none
    cold && cmp mount/set local/set
    cold
    (sleep 0.2 && rm -r cache) &
    cmp mount/set local/set
    echo "a damaged cache, and one that is deleted meanwhile, give the right bytes"
}

# The first and the last tenth of the files have 5 KB, in one copy. With FULL=1 all have, which takes 90 GB.
files() {
    LAYOUT=1+0 local_cluster 1 && mounts mount && mooseng history / off > /dev/null
    local count=${FILES:-10000000} step from=0 to
    step=$((count / 10))
    for to in 100000 $(seq $step $step $count); do
        work create mount $from $to && from=$to
        echo "  tables $(du -m master1/tables.redb | cut -f1) MiB, master $(($(ps -o rss= ${master_pids[1]}) >> 10)) MiB resident, chunks $(du -sm server1 | cut -f1) MiB"
        [ $to = 100000 ] || [ $to = $count ] || continue
        mooseng umount mount > /dev/null && kill ${master_pids[1]} && soon "! kill -0 ${master_pids[1]}"
        cold && local_master 1 && soon "mooseng-mount $host mount" && work stat mount $to ${master_pids[1]}
    done
    work create mount $count $((count + step / 2)) &
    local load=$! began=$SECONDS
    local_master 2 --join "$(mooseng token master 2> /dev/null)"
    until mooseng master add $(master_address 2); do sleep 1; done
    echo "a second master has joined in $((SECONDS - began)) s" && wait $load
}

# A new mount lists the names of a directory with FILES (200,000) files.
names() {
    LAYOUT=1+0 local_cluster 1 && mounts mount && mkdir mount/all
    (cd mount/all && seq -f file-%.0f "${FILES:-200000}" | shuf | xargs touch)
    for _ in 1 2 3 4 5; do remount && work names mount/all; done | sort -n | sed -n 3p
}

# A chunkserver with REPLICAS (200,000) replicas restarts, while a mount syncs a small file.
replicas() {
    LAYOUT=1+0 local_cluster 1
    local server=$! count=${REPLICAS:-200000} n
    MOOSENG_LIMITS__CHUNK_BYTES=65536 mounts mount{1..8}
    for n in {1..8}; do echo mount$n/$n; done | xargs -P 0 -I {} dd if=/dev/urandom of={} bs=64K count=$((count / 8)) conv=fsync status=none
    umount mount? && mounts mount && sleep 5
    mooseng --json status | jq -r '"\(.servers[0].replicas) replicas"'
    work calls mount 30 ${master_pids[1]} &
    local load=$!
    kill $server && wait $server
    mooseng-chunkserver --data server1 --listen $host:9431 &
    wait $load && mooseng health
}

"${1:?name a measurement}"
