#!/usr/bin/env bash
# Measures backups and moves. $1 is one of the functions below: restore, million, balance, compact, convert, churn.
# Needs root, loop devices, and Debian's iproute2, python3, jq and time.
. "$(dirname "$0")/common.sh"
export MOOSENG_CLUSTER__MASTERS=$host
work() { python3 "$BENCHES/upkeep.py" "$@"; }
upkeep() { mooseng --json status | jq -r ".upkeep.$1"; }
timed() { /usr/bin/time -f "$1: %e s, at most %M KiB" "${@:2}"; }
sums() { (cd "$1" && find . -type f -print0 | sort -z | xargs -0 sha256sum); }
# disk NUMBER SIZE: gives that chunkserver a filesystem of its own.
disk() { truncate -s "$2" disk$1 && mkfs.ext4 -q -m 0 disk$1 && mkdir server$1 && mount -o loop disk$1 server$1; }
server() { mkdir -p server$1 && { mooseng-chunkserver --data server$1 --listen $host:943$1 & }; }
# mount_as_job: mounts in a process that `jobs` lists.
mount_as_job() { mkdir mount && { mooseng-mount -f $host mount & } && soon "mountpoint mount"; }
# stored BYTES: what the chunkservers' disks hold, as a multiple of so many bytes.
stored() { du -scB1 server*/chunks 2> /dev/null | awk -v live="$1" 'END {printf "%.2f", $1 / live}'; }
# shrinks WHAT BYTES BOUND: waits until that multiple is within the bound and nothing waits to move, ten minutes at most.
shrinks() {
    local began=$SECONDS before=$(stored "$2")
    local busy=$began
    # The mover searches every 5 s.
    while ((SECONDS < busy + 12 && SECONDS < began + 600)); do
        sleep 2
        awk "BEGIN {exit !($(stored "$2") <= $3)}" && [ "$(upkeep moving_bytes)" = 0 ] || busy=$SECONDS
    done
    echo "$1: from $before to $(stored "$2") times the live bytes of the layout in $((busy - began)) s"
}

# lose_masters SERVERS FILE [FLAGS]: kills all processes, and starts the cluster from a backup.
lose_masters() {
    { kill -9 $(jobs -p) "${master_pids[@]}" && wait && sleep 1; } 2> /dev/null
    master_pids=() && umount -l mount && rm -r master* mount
    timed restore mooseng --json restore "${@:2}" --data master1 > restored
    export MOOSENG_CLUSTER__SURVIVOR=$(jq -r .survivor restored)
    local_master 1
    for n in $(seq "$1"); do server $n; done
    soon "mooseng status | grep restor"
    mount_as_job
    soon "{ mooseng --json restore finish || true; } | grep '\"complete\": *true'"
}

restore() {
    local_cluster 3 3 && mount_as_job && mooseng backup keep 1h
    work mixed mount/kept 300 && work mixed mount/removed 100 && sums mount > before
    python3 "$BENCHES/upkeep.py" busy mount/busy 2> /dev/null &
    sleep 3 && mooseng backup first && rm -r mount/removed && sleep 10
    lose_masters 3 first
    (cd mount && sha256sum --quiet -c ../before) && sums mount/busy > /dev/null && echo "all $(wc -l < before) files are whole"
    mooseng restore finish --yes && soon "touch mount/new" && work mixed mount/later 50

    mooseng backup keep 0 && mooseng backup second && rm -r mount/removed && sleep 20
    lose_masters 3 second
    mooseng --json restore finish --yes | jq -r '.unreadable[]' | sort > listed
    work unreadable mount | sort > failing
    cmp listed failing && echo "an outdated backup: $(wc -l < listed) files are listed, and exactly these give EIO"
}

million() {
    local_cluster 2 && mount_as_job
    work many mount "${FILES:-1000000}"
    work slowest mount sleep 10
    work slowest mount /usr/bin/time -f "backup: %e s, at most %M KiB" mooseng backup all
    timed check mooseng check all
    lose_masters 2 all
    echo "$(mooseng --json status | jq .inodes) inodes are restored"
}

balance() {
    fills() { df --output=used,size server? | awk 'NR > 1 {printf "%.1f ", 100 * $1 / $2}'; }
    spread() { fills | awk '{for (n = 1; n <= NF; n++) for (m = 1; m <= NF; m++) if ($n - $m > most) most = $n - $m; print int(most)}'; }
    replicas() { find "$@" -name '*.dat' | sort; }
    for n in 1 2 3; do disk $n 4G; done
    local_cluster 3 && mounts mount && mooseng move limit 0
    for n in $(seq 40); do dd if=/dev/urandom of=mount/$n bs=1M count=130 conv=fsync status=none; done
    disk 4 12G && server 4 && soon "mooseng chunkserver list | grep s4"
    mooseng umount mount && rmdir mount && mounts mount && sleep 5 && replicas server[123] > old
    echo "percent full: $(fills)"
    local began=$SECONDS paused=0
    for _ in 1 2 3; do
        mooseng move limit 0 > /dev/null && local pause=$SECONDS && sleep 3 && work stream mount paused
        paused=$((paused + SECONDS - pause))
        mooseng move limit 32M > /dev/null && sleep 3 && work stream mount moving
    done
    until (($(spread) < 5)); do sleep 1; done
    echo "percent full after $((SECONDS - began - paused)) s of moves: $(fills); $(du -sm server4 | cut -f1) MiB have moved"
    sleep 30 && echo "$(replicas server[123] | comm -13 old - | wc -l) replicas are new on the old servers"
    local free=$(df --output=avail -m mount | tail -1)
    dd if=/dev/zero of=mount/rest bs=1M count=$((free)) conv=fsync status=none || true
    echo "df shows $((free)) MiB, and $(($(stat -c %s mount/rest) >> 20)) MiB were written"
}

compact() {
    local_cluster 3 && mounts mount
    work image mount/image 256 > before
    shrinks "image" $((2 * 256 << 20)) 1.15
    mooseng umount mount && rmdir mount && mounts mount && sha256sum --quiet -c before && rm mount/image && sleep 15
    work halved mount/small 12000 && sums mount > before
    shrinks "small files" $((2 * 6000 * 8192)) 1.15
    mounts second && (cd second && sha256sum --quiet -c ../before)
}

convert() {
    local_cluster 6 && mounts mount second && mooseng move limit 200M
    work mixed mount/data 2048 && sums mount/data > before && find mount/data -type f -printf '%T@ %p\n' | sort > times
    local live=$(find mount/data -type f -printf '%s\n' | awk '{sum += $1} END {printf "%.0f", sum}')
    python3 "$BENCHES/upkeep.py" hold second/data second/data/written &
    for step in "4+2 3 2" "1+1 2 1"; do
        set -- $step
        sleep 2 && mooseng class set --existing mount/data $1
        shrinks "to $1" $((live * $2 / $3)) 1.1
    done
    kill $! && wait $! && rm second/data/written
    find mount/data -type f -printf '%T@ %p\n' | sort | cmp - times && sums mount/data | cmp - before && echo "no byte and no mtime has changed"
}

churn() {
    for n in 1 2 3; do disk $n 2G; done
    local_cluster 3 && mounts mount
    work churn mount $(($(df --output=size -m mount | tail -1) * 7 / 10)) "${MINUTES:-30}"
}

"${1:?name a measurement}"
