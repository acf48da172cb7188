#!/usr/bin/env bash
# The bytes that cross between two regions, without and with compression: the log and a snapshot for an observer, and
# copies. The files are those of the directory $1 (/usr/include) and, for the last row, random bytes.
# Needs root and iproute2.
. "$(dirname "$0")/common.sh"
tree=${1:-/usr/include}

# row NAME COMMAND: runs the command, and prints the bytes that the region eu has sent meanwhile.
row() {
    local before=$(sent)
    "${@:2}"
    echo "$1 $(($(sent) - before))"
}
sent() { on $eu awk '/eth0/{ print $10 }' /proc/net/dev; }
admin() { on $eu mooseng --masters 10.0.0.1 "$@"; }
observes() {
    on $us mooseng-master --data $us/$1 --listen 10.0.0.2:$1 --labels region=us --observer \
        --join "$(admin token master 2> /dev/null)" &
    soon "admin status | grep 10.0.0.2:$1"
    sleep 5
}
writes() { cp -r "$1" $eu/mount/ && sync $eu/mount && sleep 3; }
copies() {
    admin class create default 1+0 --home eu --copy us > /dev/null
    soon "admin --json region list | grep -c '\"behind_bytes\": 0' | grep 2"
}
random() { writes noise && copies; }

# The leader purges its log early, so that the second observer needs a snapshot.
export MOOSENG_LIMITS__LOG_ENTRIES_KEPT=8 MOOSENG_LIMITS__OVERLAY_BYTES_CHECKPOINT=1000000
head -c 100M /dev/urandom > noise
for packs in 0 1; do
    eu=eu$packs us=us$packs
    export MOOSENG_LIMITS__COMPRESSION=$packs MOOSENG_LIMITS__COPY_SEAL_MS=2000 MOOSENG_CREDENTIALS=$WORK/$eu/credentials
    mkdir -p $eu/{mount,server} $us/server
    machine $eu && machine $us
    ip link add eth0 netns $eu type veth peer name eth0 netns $us
    on $eu sh -c 'ip address add 10.0.0.1/24 dev eth0 && ip link set eth0 up'
    on $us sh -c 'ip address add 10.0.0.2/24 dev eth0 && ip link set eth0 up'
    mooseng init --data $eu/master > /dev/null
    on $eu mooseng-master --data $eu/master --labels region=eu &
    for r in $eu $us; do on $r mooseng-chunkserver --data $r/server --masters 10.0.0.1 --labels region=${r%?} & done
    soon "admin chunkserver list | grep s2"
    admin class create default 1+0 --home eu > /dev/null
    on $eu mooseng-mount 10.0.0.1 $eu/mount
    observes 9500
    row log writes "$tree"
    row copies copies
    row random random
    row snapshot observes 9600
done > rows
awk '!($1 in plain) { plain[$1] = $2; next }
    { printf "%-9s %6.1f MB, compressed %6.1f MB: %2.0f %% saved\n", $1, plain[$1] / 1e6, $2 / 1e6, 100 - 100 * $2 / plain[$1] }' rows
