#!/usr/bin/env bash
# Measures aged files, busy neighbours and real programs over TCP and TLS, beside MooseFS. The arguments are loads of
# production.py. Prints a table with the medians of RUNS (3) runs.
#
#   MASTERS (3)           the number of MooseNG's masters
#   ROUND_TRIP_US (1000)  the round trip between any two daemons; with 0 they use the loopback
#   OLD                   the directory of another build, which gets a column of its own
#   IN_MEMORY=1           the daemons keep their files in memory, so that none waits for a disk
#
# Needs root, MooseFS in PATH, and Debian's gcc, iproute2 and python3. The load `postgres` needs Debian's postgresql,
# `parquet` needs pyarrow and numpy, and `ior` and `mdtest` need these programs with Open MPI.
. "$(dirname "$0")/common.sh"
export MOOSENG_LIMITS__LOCAL_SOCKETS=0
round_trip_us=${ROUND_TRIP_US:-1000}
masters=($(seq 11 $((10 + ${MASTERS:-3}))))
servers=(21 22 23)
chmod 755 .
[ -z "${IN_MEMORY:-}" ] || { mount -t tmpfs none "$WORK" && cd "$WORK"; }

# The mounts run on this machine, which is host 1. Host N has the address 10.0.0.N.
if [ $round_trip_us = 0 ]; then
    for n in 1 "${masters[@]}" "${servers[@]}"; do ip address add 10.0.0.$n/32 dev lo; done
    at() { "${@:2}"; }
else
    cc -O2 -o delay "$BENCHES/delay.c"
    ./delay $((round_trip_us / 2)) 1 "${masters[@]}" "${servers[@]}" &
    soon "ip link show host${servers[-1]}"
    at() { if [ $1 = 1 ]; then "${@:2}"; else on "$@"; fi; }
    for n in "${masters[@]}" "${servers[@]}"; do machine $n && ip link set host$n netns /run/netns/$n; done
    for n in 1 "${masters[@]}" "${servers[@]}"; do
        at $n sh -ec "ip link set host$n mtu 60000 txqueuelen 9000 up; ip address add 10.0.0.$n/24 dev host$n"
    done
fi

# wrapper FILE COMMAND: writes a script that runs the command with further arguments.
wrapper() { printf '#!/bin/sh\nexec %s "$@"\n' "${*:2}" > $1 && chmod +x $1; }

# mooseng_cluster NAME PORT: starts a cluster with the programs in PATH. NAME/mount mounts it, and NAME/admin is `mooseng`.
mooseng_cluster() (
    mkdir $1 && cd $1
    export MOOSENG_CREDENTIALS=$PWD/credentials
    wrapper admin env MOOSENG_CREDENTIALS=$PWD/credentials "$(type -p mooseng)" --masters 10.0.0.11:$2
    wrapper mount "$(type -p mooseng-mount)" "$PWD/all.credential"

    mooseng init --data master11 --layout 1+1 > /dev/null
    at 11 mooseng-master --data master11 --listen 10.0.0.11:$2 &
    soon "at 11 ./admin token master"
    for n in "${masters[@]:1}"; do
        at $n mooseng-master --data master$n --listen 10.0.0.$n:$2 --join "$(./admin token master 2> /dev/null)" &
        soon "./admin master add 10.0.0.$n:$2"
    done

    for n in "${servers[@]}"; do
        mkdir server$n
        at $n mooseng-chunkserver --data server$n --listen 10.0.0.$n:$2 --join "$(./admin token chunkserver 2> /dev/null)" &
    done
    soon "./admin chunkserver list | grep s${#servers[@]}"
    ./admin export create all --volume / --root > /dev/null
)

moosefs_cluster() {
    moosefs_master 10.0.0.11 at 11
    for n in "${servers[@]}"; do moosefs_chunkserver $n 10.0.0.11 10.0.0.$n at $n; done
    wrapper mfs/mount mfsmount -H 10.0.0.11 -P 8421 -o mfsnice=0
    mkdir probe && mfs/mount probe && moosefs_has_two_copies probe && umount probe
}

systems=(new mfs)
mooseng_cluster new 9420
if [ -n "${OLD:-}" ]; then
    PATH=$OLD:$PATH mooseng_cluster old 9520
    systems=(new old mfs)
fi
moosefs_cluster &> moosefs.log &
wait $! || { cat moosefs.log >&2; exit 1; }
SYSTEMS=${SYSTEMS:-${systems[*]}} python3 -Bu "$BENCHES/production.py" "$@"
