#!/usr/bin/env bash
# Measures feeds, limits and `top`. $1 is one of the functions below: feed, limits, neighbour, storm.
# Needs root, and Debian's iproute2 and python3.
. "$(dirname "$0")/common.sh"
export MOOSENG_CLUSTER__MASTERS=$host
work() { python3 "$BENCHES/tenants.py" "$@"; }

# tenant NAME MOUNT...: makes a volume with its export, and mounts that.
tenant() {
    mooseng volume create /$1 > /dev/null
    mooseng export create $1 --volume /$1 --root --out $1.credential > /dev/null
    mkdir "${@:2}"
    for dir in "${@:2}"; do mooseng-mount $1.credential $dir; done
}

# The delay of a change, and creates in two clusters of which one has a feed.
feed() {
    cluster() { mkdir $1 && cd $1 && export MOOSENG_CREDENTIALS=$PWD/credentials && local_cluster 3 && mounts one two; }
    (cluster with && mooseng feed / on > /dev/null)
    (host=127.0.0.2 && cluster without)
    work delay with/one with/two
    work creates with/one without/one
}

limits() {
    local_cluster 3 && tenant blue m{1..20}
    for limit in "calls 1000" "write 20000000" "read 20000000"; do
        mooseng quota /blue --calls none --write none --read none > /dev/null
        mooseng quota /blue --$limit > /dev/null
        work share $limit m1
        work share $limit m{1..20}
    done
}

# A modest tenant's calls alone, and beside a greedy tenant with and without a limit.
neighbour() {
    local_cluster 3 && tenant modest modest && tenant greedy greedy{1..4}
    work neighbour modest greedy{1..4}
}

storm() {
    local_cluster 2 && mounts one && chmod 755 . && work storm one
}

"${1:?name a measurement}"
