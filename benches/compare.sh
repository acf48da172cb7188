#!/usr/bin/env bash
# Compares this build with the programs in the directory $1, on two clusters of each with $2 masters (1).
# Needs root, and Debian's iproute2 and python3.
old=$(realpath "${1:?name the directory with the programs of another build}")
for program in mooseng mooseng-master mooseng-chunkserver mooseng-mount; do
    # PATH would lead to this build's program, and the build would be compared with itself.
    [[ -x $old/$program ]] || { echo "$old has no $program: name the directory with the programs of another build" >&2; exit 1; }
done
. "$(dirname "$0")/common.sh"
masters=${2:-1}
clusters=(new1 old1 old2 new2)

# How a program's file lies in the page cache changes its speed by some percent, so both builds run from copies in memory.
mkdir /run/old /run/new
cp "$old"/mooseng{,-master,-chunkserver,-mount} /run/old
cp "${PATH%%:*}"/mooseng{,-master,-chunkserver,-mount} /run/new

# at CLUSTER COMMAND: runs a command on the machine of that cluster, with its build.
at() {
    on "$1" env PATH="/run/${1%?}:$PATH" MOOSENG_CREDENTIALS="$WORK/$1.data/credentials" "${@:2}"
}

for c in "${clusters[@]}"; do
    machine $c && mkdir -p $c $c.data/{1,2,3}
    admin="at $c mooseng --masters 127.0.0.1"
    at $c mooseng init --data $c.data/master > /dev/null
    at $c mooseng-master --data $c.data/master --listen 127.0.0.1 &
    soon "$admin token master"
    for n in $(seq 2 "$masters"); do
        at $c mooseng-master --data $c.data/master$n --listen 127.0.0.1:95${n}0 --join "$($admin token master 2> /dev/null)" &
        soon "$admin master add 127.0.0.1:95${n}0"
    done
    for n in 1 2 3; do at $c mooseng-chunkserver --data $c.data/$n --listen 127.0.0.1:943$n --masters 127.0.0.1 & done
    soon "$admin chunkserver list | grep s3"
    at $c mooseng-mount 127.0.0.1 $c
    python3 "$BENCHES/turns.py" prepare $c
    # A new mount has nothing cached.
    umount $c && at $c mooseng-mount 127.0.0.1 $c
done
python3 "$BENCHES/turns.py" measure "${clusters[@]}"
