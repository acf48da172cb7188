#!/usr/bin/env bash
# Compares a mount with one of MooseFS and with libfuse's passthrough. Both clusters have one master, three chunkservers
# and two copies. The arguments go to `mooseng bench`. With FIO=1, fio then reads at random through io_uring.
# Needs root, and Debian's fio, iproute2, libfuse3-dev, moosefs-chunkserver, moosefs-client, moosefs-master and pkg-config.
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

[ -n "${FIO:-}" ] || exit 0
echo "random 4 KiB reads with O_DIRECT, per second"
for dir in mount moosefs; do dd if=/dev/urandom of=$dir/fio bs=1M count=512 conv=fsync status=none; done
for _ in 1 2 3; do
    for job in "psync --numjobs=1" "psync --numjobs=16" "io_uring --iodepth=16"; do
        for dir in mount moosefs; do
            sync && echo 3 > /proc/sys/vm/drop_caches
            echo "$dir $job: $(fio --name=reads --filename=$dir/fio --rw=randread --direct=1 --randrepeat=0 --runtime=2 \
                --thread --group_reporting --minimal --ioengine=$job | cut -d';' -f8)"
        done
    done
done | sort -s -t: -k1,1
