#!/usr/bin/env bash
# Measures the trash, snapshots, clones and quotas. $1 is one of the functions below: million, undo, copy, rates, quota, refill,
# thousands, database.
# Needs root, and Debian's acl, attr, iproute2, jq, postgresql, python3 and rsync.
. "$(dirname "$0")/common.sh"
export MOOSENG_CLUSTER__MASTERS=$host
work() { python3 "$BENCHES/upkeep.py" "$@"; }
# timed WHAT COMMAND: prints how long the command takes.
timed() {
    local began=${EPOCHREALTIME/./}
    "${@:2}" > /dev/null
    echo "$1: $(((${EPOCHREALTIME/./} - began) / 1000)) ms"
}
stored() { du -scm server*/chunks | awk 'END {print $1}'; }
# settle: waits until the masters have all that the mount has answered early.
settle() { touch mount/last && sync mount/last mount; }

million() {
    local_cluster 2 && mounts mount
    work many mount "${FILES:-1000000}" && settle
    timed "list snapshots" mooseng snapshot list /
    sleep 5 && timed "mooseng du" mooseng du mount
    echo "$(mooseng --json du mount | jq .[0].size) bytes; du counts $(du -sb mount | cut -f1)"
    mooseng history / off > /dev/null
    timed "take a snapshot" mooseng snapshot create / all
    ls -d mount/*000 | awk 'NR % 10 == 0' | xargs rm -r && settle && sleep 10
    work slowest mount sleep 5
    timed "delete it" mooseng snapshot delete / all
    work slowest mount sh -c 'until [ $(mooseng --json snapshot list / | jq .past_bytes) = 0 ]; do sleep 1; done'
}

undo() {
    local_cluster 2 && mounts mount other && mkdir kept
    for n in $(seq 100); do
        mkdir kept/$n && head -c 970000 /dev/urandom | split -b 10000 - kept/$n/f
        ln kept/$n/faa kept/$n/link && ln -s faa kept/$n/soft && truncate -s 5M kept/$n/holes && echo end >> kept/$n/holes
        setfattr -n user.number -v $n kept/$n/fa? && setfacl -m u:7:r kept/$n/fb? && setfacl -dm g:8:rx kept/$n
    done
    cp -a kept mount/tree && mooseng snapshot create / before
    back() {
        settle && local before=$(stored)
        timed "undo of $1" mooseng undo mount/tree "${@:2}"
        echo "$(rsync -niaHAXc --delete kept/ other/tree/ | wc -l) differences; the disks had $before MiB, and have $(stored)"
    }
    rm -r mount/tree && back "rm -r of $(find kept ! -type d | wc -l) files"
    rm -r mount/tree && back "the same from a snapshot" --to before
    find mount/tree -type f -print0 | xargs -0 shred -n 1 -s 100 && back "overwriting them" --to before
}

copy() {
    local_cluster 2 && mounts mount other
    head -c 64M /dev/urandom > piece && for _ in $(seq $((${GIB:-10} * 16))); do cat piece; done | dd of=mount/large bs=1M conv=fsync status=none
    local before=$(stored)
    timed "cp of ${GIB:-10} GiB" cp mount/large mount/copy
    cmp mount/large other/copy && echo "the disks had $before MiB, and have $(stored)"
}

# Each tree is in a snapshot when it is removed.
rates() {
    local_cluster 2 && mounts mount && mkdir tree && work many tree 10000 && tar -cf tree.tar tree
    for volume in plain past; do mooseng volume create /$volume > /dev/null; done
    mooseng history /plain off > /dev/null && mooseng quota /past --bytes 100G --inodes 10M > /dev/null
    for n in $(seq 50); do mooseng snapshot create /past $n > /dev/null; done
    settled() { "$@" && settle; }
    for round in 1 2 3; do
        for volume in plain past; do
            timed "$volume: tar -x" settled tar -xf tree.tar -C mount/$volume
            mooseng snapshot create /past $round-$volume > /dev/null && sleep 3
            timed "$volume: rm -r" settled rm -r mount/$volume/tree
            sleep 8
        done
    done
}

# Eight mounts write files of all sizes until the quota refuses them.
quota() {
    local_cluster 2 && mounts m1 m2 m3 m4 m5 m6 m7 m8 && mooseng quota / --bytes 1G > /dev/null
    fill() { for ((n = 0; ; n++)); do dd if=/dev/zero of=$1/$1/$n bs=$((4 ** (n % 12))) count=1 status=none || break; done; }
    for m in m?; do mkdir $m/$m && (fill $m 2> $m.err) & writers+=($!); done
    wait "${writers[@]}" && sleep 3
    echo "$(grep -l 'Disk quota exceeded' m?.err | wc -l) writers got EDQUOT; $(mooseng --json quota / | jq .bytes) of $((1 << 30)) bytes are used"
    echo "$(mooseng --json status | jq .sessions) sessions, of which the newest is number $(mooseng --json mounts | jq 'map(.mount) | max')"
}

# The trash has the removed files, and must give way.
refill() {
    for n in 1 2; do mkdir server$n && mount -t tmpfs -o size=400M none server$n; done
    local_cluster 2 && mounts mount
    put() { dd if=/dev/zero of=mount/$1 bs=1M count=16 conv=fsync status=none 2> /dev/null; }
    for _ in $(seq 10); do
        for ((n = 0; ; n++)); do put file$n || break; done
        rm mount/file*
        timed "$n files filled the disks; the next one after rm" soon "put file"
    done
}

thousands() {
    local_cluster 2 && mounts mount other
    for ((n = 0; n < 10000; n++)); do echo $n > mount/file && mooseng snapshot create / $n > /dev/null || break; done
    echo "$n snapshots; another mount lists $(ls other/.snapshots | wc -l), and number 77 has $(cat other/.snapshots/77/file)"
    timed "list them" mooseng snapshot list /
    timed "delete one" mooseng snapshot delete / 77
}

database() {
    local_cluster 2 && mounts mount other && chmod 755 . && install -d -o postgres mount/live mount/clones
    PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
    as() { setpriv --reuid postgres --regid postgres --clear-groups env PGHOST=$host "$@"; }
    start() { as pg_ctl -s -w -t 300 -D $1 -o "-k '' -p $2" -l $1/log start; }
    as initdb -A trust mount/live > /dev/null && start mount/live 5432 && as pgbench -q -i -s 5 2> /dev/null
    as pgbench -n -c 4 -T 20 | grep tps &
    sleep 10 && mooseng snapshot create / busy && wait $!
    mooseng clone other/.snapshots/busy/live other/clones/one && rm other/clones/one/postmaster.pid && start other/clones/one 5433
    as pg_amcheck -p 5433 --install-missing --heapallindexed --parent-check postgres && echo "pg_amcheck finds nothing"
    as psql -p 5433 -Atc "select count(*) || ' transactions; the balances agree: ' || (sum(delta) = (select sum(abalance) from pgbench_accounts)) from pgbench_history"
}

"${1:?name a measurement}"
