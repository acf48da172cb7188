# Sourced by the benchmarks that run real daemons. Each runs as root in namespaces of its own, so that its processes,
# mounts and networks end with it. MOOSENG_BINARIES names the directory of the programs.
set -euo pipefail
if [ $$ != 1 ]; then
    work=$(mktemp -d -p /var/tmp)
    trap 'rm -rf "$work"' EXIT
    WORK=$work unshare --net --mount --pid --fork --kill-child --mount-proc bash "$0" "$@"
    exit
fi
BENCHES=$(realpath "$(dirname "$0")")
PATH=$(realpath "${MOOSENG_BINARIES:-$(dirname "$0")/../target/release}"):$PATH
export MOOSENG_CREDENTIALS=$WORK/credentials MOOSENG_LOG__LEVEL=${MOOSENG_LOG__LEVEL:-error}
mount -t tmpfs none /run
ip link set lo up
cd "$WORK"
trap 'echo "failed: $BASH_COMMAND" >&2' ERR

# machine NAME: makes a network namespace.
machine() { ip netns add "$1" && on "$1" ip link set lo up; }

# on NAME COMMAND: runs a command in that namespace. Its mounts are visible to all.
on() { nsenter "--net=/run/netns/$1" "${@:2}"; }

# switch: makes a bridge on which this machine has the address $host, which is 10.0.0.1.
switch() { ip link add switch type bridge && ip address add $host/24 dev switch && ip link set switch up; }

# port NUMBER MBITS: connects a new machine sNUMBER to that bridge, with this speed in both directions.
port() {
    machine s$1 && ip link add port$1 type veth peer name eth0 netns s$1 && ip link set port$1 master switch up
    on s$1 sh -c "ip address add 10.0.0.$(($1 + 1))/24 dev eth0 && ip link set eth0 up"
    tc qdisc add dev port$1 root tbf rate $2mbit burst 128k latency 50ms
    on s$1 tc qdisc add dev eth0 root tbf rate $2mbit burst 128k latency 50ms
}

# soon LINE: repeats a line of shell until it succeeds, for a minute at most.
soon() {
    local until=$((SECONDS + 60))
    while [ $SECONDS -lt $until ]; do
        eval "$1" > /dev/null 2>&1 && return
        sleep 0.1
    done
    eval "$1"
}

# cold: writes everything back, and empties the kernel's caches.
cold() { sync && echo 3 > /proc/sys/vm/drop_caches; }

# local_cluster CHUNKSERVERS [MASTERS]: starts a cluster at the address $host, with its data in the current directory.
# LAYOUT sets its layout.
host=127.0.0.1
local_cluster() {
    local admin="mooseng --masters $host" n
    mooseng init --data master1 ${LAYOUT:+--layout $LAYOUT} > /dev/null
    local_master 1
    soon "$admin token master"
    for n in $(seq 2 "${2:-1}"); do
        local_master $n --join "$($admin token master 2> /dev/null)"
        soon "$admin master add $(master_address $n)"
    done
    for n in $(seq "$1"); do
        mkdir -p server$n
        mooseng-chunkserver --data server$n --listen $host:943$n --masters $host &
    done
    soon "$admin chunkserver list | grep s$1"
}

# local_master NUMBER [FLAGS]: starts a master of that cluster, and keeps its process id in master_pids.
local_master() {
    mooseng-master --data master$1 --listen "$(master_address $1)" "${@:2}" &
    master_pids[$1]=$!
    disown
}
master_address() { echo $host:$((9418 + 2 * $1)); }

# mounts NAME...: mounts that cluster on new directories, ten at a time.
mounts() { mkdir "$@" && printf '%s\n' "$@" | xargs -n 1 -P 10 mooseng-mount $host; }

# passthrough NAME: mounts libfuse's example that hands each call to a local directory on a new directory.
passthrough() {
    mkdir "$1" "$1.behind"
    cc -O2 -w /usr/share/doc/libfuse3-dev/examples/passthrough_ll.c $(pkg-config --cflags --libs fuse3) -o passthrough_ll
    (ulimit -n "$(ulimit -Hn)" && ./passthrough_ll -o "source=$WORK/$1.behind" "$1")
}
