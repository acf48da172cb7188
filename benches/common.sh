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

# moosefs_settings NAME LINE...: writes the settings of a daemon of MooseFS.
moosefs_settings() {
    mkdir -p mfs/$1
    # Its programs would otherwise take the highest priority, and so the processors from the measuring program.
    printf '%s\n' WORKING_{USER,GROUP}=root NICE_LEVEL=0 DISABLE_OOM_KILLER=0 "DATA_PATH=$WORK/mfs/$1" "${@:2}" > mfs/$1.cfg
}

# moosefs_master ADDRESS [PREFIX]: starts its master. The prefix chooses the machine.
moosefs_master() {
    moosefs_settings master "EXPORTS_FILENAME=$WORK/mfs/exports" MATO{ML,CS,CL}_LISTEN_HOST=$1 \
        MATOML_LISTEN_PORT=8419 MATOCS_LISTEN_PORT=8420 MATOCL_LISTEN_PORT=8421
    printf 'MFSM NEW' > mfs/master/metadata.mfs
    echo "* / rw,admin,alldirs,maproot=0:0" > mfs/exports
    "${@:2}" mfsmaster -c mfs/master.cfg start
}

# moosefs_chunkserver NUMBER MASTER ADDRESS [PREFIX]
moosefs_chunkserver() {
    moosefs_settings $1 "HDD_CONF_FILENAME=$WORK/mfs/$1/disks" MASTER_HOST=$2 MASTER_PORT=8420 \
        CSSERV_LISTEN_HOST=$3 CSSERV_LISTEN_PORT=$((8430 + $1))
    mkdir mfs/$1/disk && echo "$WORK/mfs/$1/disk" > mfs/$1/disks
    "${@:4}" mfschunkserver -c mfs/$1.cfg start
}

# moosefs_has_two_copies MOUNT: waits until new files get two copies.
moosefs_has_two_copies() { soon "echo x > $1/probe && mfsfileinfo $1/probe | grep 'copy 2' || { rm $1/probe; false; }"; }

# moosefs NAME...: starts one master and three chunkservers of MooseFS, and mounts them on new directories.
moosefs() {
    # MooseFS refuses loopback addresses.
    local address=10.0.0.1 n
    ip address add $address/32 dev lo
    moosefs_master $address
    for n in 1 2 3; do moosefs_chunkserver $n $address $address; done
    mkdir -p "$@"
    for n; do mfsmount $n -H $address -P 8421 -o mfsnice=0; done
    moosefs_has_two_copies $1
}

# median: of the numbers in the lines of its input.
median() { sort -g | awk '{ all[NR] = $1 } END { print all[int((NR + 1) / 2)] }'; }
