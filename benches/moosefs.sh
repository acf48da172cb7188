#!/usr/bin/env bash
# Compares a mount with one of MooseFS and with libfuse's passthrough. Both clusters have one master, three chunkservers
# and two copies. The arguments go to `mooseng bench`. With MORE=1, workloads follow that `mooseng bench` lacks.
# Needs root, and Debian's fio, iproute2, libfuse3-dev, moosefs-chunkserver, moosefs-client, moosefs-master, pkg-config and python3.
. "$(dirname "$0")/common.sh"
mkdir moosefs mfs
passthrough passthrough
local_cluster 3 && mounts mount

# MooseFS refuses loopback addresses.
peer=10.0.0.1
ip address add $peer/32 dev lo
echo "MFSM NEW" | head -c 8 > mfs/metadata.mfs
echo "* / rw,alldirs,maproot=0" > mfs/exports
settings() { printf '%s\n' "WORKING_USER = root" "WORKING_GROUP = root" "NICE_LEVEL = 0" "$@"; }
settings "DATA_PATH = $WORK/mfs" "EXPORTS_FILENAME = $WORK/mfs/exports" "MATO"{ML,CS,CL}"_LISTEN_HOST = $peer" \
    "MATOML_LISTEN_PORT = 8419" "MATOCS_LISTEN_PORT = 8420" "MATOCL_LISTEN_PORT = 8421" > mfs/master.cfg
mfsmaster -c mfs/master.cfg start &> mfs/master.log
for n in 1 2 3; do
    mkdir -p mfs/$n/chunks && echo "$WORK/mfs/$n/chunks" > mfs/$n/disks
    settings "DATA_PATH = $WORK/mfs/$n" "HDD_CONF_FILENAME = $WORK/mfs/$n/disks" "MASTER_HOST = $peer" \
        "MASTER_PORT = 8420" "CSSERV_LISTEN_PORT = 843$n" > mfs/$n.cfg
    mfschunkserver -c mfs/$n.cfg start &> mfs/$n.log
done
mfsmount -H $peer -P 8421 -o mfsnice=0 moosefs > /dev/null
mfssetgoal 2 moosefs > /dev/null && mfssettrashtime 0 moosefs > /dev/null
soon "dd if=/dev/zero of=moosefs/first bs=1 count=1 conv=fsync"

mooseng bench mount --against moosefs --against passthrough "$@"

[ -n "${MORE:-}" ] || exit 0
echo "random 4 KiB reads with O_DIRECT, per second"
for dir in mount moosefs; do dd if=/dev/urandom of=$dir/fio bs=1M count=512 conv=fsync status=none; done
for _ in 1 2 3; do
    for job in "psync --numjobs=1" "psync --numjobs=16" "io_uring --iodepth=16"; do
        for dir in mount moosefs; do
            cold
            echo "$dir $job: $(fio --name=reads --filename=$dir/fio --rw=randread --direct=1 --randrepeat=0 --runtime=2 \
                --thread --group_reporting --minimal --ioengine=$job | cut -d';' -f8)"
        done
    done
done | sort -s -t: -k1,1

# both NAME COMMAND COMMAND: runs two commands at once, which move 256 MiB each.
both() {
    cold
    local began=${EPOCHREALTIME/./}
    $2 &
    $3 && wait $!
    echo "$1: $(((512 << 20) / (${EPOCHREALTIME/./} - began))) MB/s"
}
write="dd if=/dev/zero bs=1M count=256 conv=fsync,notrunc status=none of" read="dd of=/dev/null bs=1M status=none if"
mounts second && mkdir local moosefs.second && mfsmount -H $peer -P 8421 -o mfsnice=0 moosefs.second > /dev/null
for round in 1 2 3; do
    for dir in mount moosefs local; do
        both "two streams written, $dir" "$write=$dir/a$round" "$write=$dir/b$round"
        both "two streams read, $dir" "$read=$dir/a$round" "$read=$dir/b$round"
    done
    touch {mount,moosefs}/c$round
    both "two mounts write one file, mount" "$write=mount/c$round" "$write=second/c$round seek=256"
    both "two mounts write one file, moosefs" "$write=moosefs/c$round" "$write=moosefs.second/c$round seek=256"
done | sort -s -t: -k1,1

for dir in mount moosefs passthrough.behind; do mkdir $dir/names && (cd $dir/names && seq -f name-%g 50000 | xargs -P 4 touch); done
for _ in 1 2 3; do
    mooseng umount mount > /dev/null && mooseng-mount $host mount
    for dir in mount moosefs passthrough; do
        cold
        echo "names of a cold directory, $dir: $(python3 "$BENCHES/loads.py" names $dir/names)"
    done
done | sort -s -t: -k1,1
